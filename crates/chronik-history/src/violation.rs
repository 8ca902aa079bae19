//! The assertions, and their violations.

use std::collections::BTreeMap;
use std::fmt;

use crate::{Partition, Value};

/// A part of the guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assertion {
    /// Each acknowledged value is at its offset, until a request, retention or compaction removes it.
    Acknowledged,
    /// Only retries duplicate a value.
    Retries,
    /// No value appears that was not sent to its partition, or that was refused.
    Sent,
    /// The values of an idempotent producer appear at most once, and in order.
    Order,
    /// The next batch of an idempotent producer is not refused for its sequence number.
    ///
    /// As in Kafka, the retry of a stored batch may be, once a replica's log can lack that batch.
    Sequence,
    /// `read_committed` shows all of a transaction that is committed, or of which it shows anything.
    Atomicity,
    /// `read_committed` shows nothing of an open or aborted transaction.
    Isolation,
    /// A fenced producer commits nothing.
    Fencing,
    /// The offsets of a transaction are committed if and only if its records are.
    TransactionOffsets,
    /// An offset always has one value.
    OneValue,
    /// Nothing that was read disappears, until a request, retention or compaction removes it.
    StableReads,
    /// A consumer receives each retained record once, and in the order of the offsets.
    NoSkips,
    /// An offset fetch returns the last acknowledged commit, or one with an unknown outcome.
    GroupOffsets,
    /// No two responses name different leaders for one leader epoch.
    OneLeader,
    /// A topic disappears only if its deletion was requested.
    Topics,
    /// Writes and commits succeed within the stated time.
    Deadline,
}

/// The records or calls that violate an assertion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The assertion.
    pub assertion: Assertion,
    /// The end of the call that proves it. For a group, that is the fetch.
    pub at_ms: u64,
    /// The partition, if it concerns one.
    pub partition: Option<Partition>,
    /// The values that it concerns, with their offsets if those are known.
    pub records: Vec<(Option<i64>, Value)>,
    /// A description, which names the first of them.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {} ms: {}", self.assertion, self.at_ms, self.text)?;
        if 1 < self.records.len() {
            write!(f, " (the first of {} records)", self.records.len())
        } else {
            Ok(())
        }
    }
}

/// Collects violations.
pub(crate) struct Report<'a> {
    names: &'a BTreeMap<u128, &'a str>,
    /// The partition that is being checked.
    pub(crate) partition: Option<Partition>,
    violations: Vec<Violation>,
}

impl<'a> Report<'a> {
    pub(crate) fn new(names: &'a BTreeMap<u128, &'a str>) -> Self {
        Self { names, partition: None, violations: Vec::new() }
    }

    pub(crate) fn add(&mut self, assertion: Assertion, at_ms: u64, text: fmt::Arguments<'_>) {
        let text = match self.partition {
            Some(Partition { topic, index }) => {
                format!("{}-{index}: {text}", self.names.get(&topic).unwrap_or(&"?"))
            }
            None => text.to_string(),
        };
        self.violations.push(Violation {
            assertion,
            at_ms,
            partition: self.partition,
            records: Vec::new(),
            text,
        });
    }

    /// Adds a record to the last violation if the same call proves it, and otherwise to a new one.
    pub(crate) fn add_record(
        &mut self,
        assertion: Assertion,
        at_ms: u64,
        (offset, value): (Option<i64>, Value),
        problem: fmt::Arguments<'_>,
    ) {
        let last = self.violations.last().filter(|it| !it.records.is_empty());
        if last.map(|it| (it.assertion, it.at_ms, it.partition)) != Some((assertion, at_ms, self.partition)) {
            let at = offset.map_or_default(|offset| format!(" at offset {offset}"));
            self.add(assertion, at_ms, format_args!("{value}{at} {problem}"));
        }
        if let Some(last) = self.violations.last_mut() {
            last.records.push((offset, value));
        }
    }

    pub(crate) fn into_violations(mut self) -> Vec<Violation> {
        self.violations.sort_by_key(|violation| violation.at_ms);
        self.violations
    }
}
