//! The assertions about committed offsets.

use std::collections::BTreeMap;

use crate::transactions::Transactions;
use crate::violation::Report;
use crate::{Assertion, Call, Operation, Outcome};

/// A commit or a fetch of an offset.
#[derive(Clone, Copy)]
struct Access {
    offset: i64,
    generation: i32,
    start_ms: u64,
    /// The time after which it cannot take effect.
    end_ms: u64,
}

/// The accesses to one group's offset in one partition.
#[derive(Default)]
struct Accesses {
    /// The commits that may have taken effect, by offset.
    commits: BTreeMap<i64, Vec<Access>>,
    /// The successful commits and the fetches. Each shows the offset that the group had at some time within it.
    certain: Vec<Access>,
    fetches: Vec<Access>,
    has_transactions: bool,
}

pub(crate) fn check(calls: &[Call], transactions: &Transactions<'_>, report: &mut Report<'_>) {
    let mut groups: BTreeMap<(&str, i32), Accesses> = BTreeMap::new();
    for call in calls {
        let (Operation::CommitOffset(it, _) | Operation::FetchOffset(it)) = &call.operation else { continue };
        let accesses = groups.entry((&it.group, it.index)).or_default();
        let access = Access {
            offset: it.offset,
            generation: it.generation,
            start_ms: call.start_ms,
            end_ms: call.end_ms,
        };
        let Operation::CommitOffset(_, transaction) = call.operation else {
            accesses.certain.push(access);
            accesses.fetches.push(access);
            continue;
        };
        accesses.has_transactions |= transaction.is_some();
        let (outcome, end_ms) = match transaction {
            Some(number) => transactions.outcome(number),
            None if call.outcome == Outcome::Unknown => (call.outcome, u64::MAX),
            None => (call.outcome, call.end_ms),
        };
        let commit = Access { end_ms, ..access };
        if outcome != Outcome::Refusal {
            accesses.commits.entry(it.offset).or_default().push(commit);
        }
        accesses.certain.extend((outcome == Outcome::Success).then_some(commit));
    }
    for ((group, index), accesses) in groups {
        let assertion =
            if accesses.has_transactions { Assertion::TransactionOffsets } else { Assertion::GroupOffsets };
        for fetch in &accesses.fetches {
            if let Some(problem) = accesses.find_problem(fetch) {
                let text = format_args!(
                    "group {group} fetched offset {} of partition {index}, {problem}",
                    fetch.offset
                );
                report.add(assertion, fetch.end_ms, text);
            }
        }
    }
}

impl Accesses {
    /// Describes why no commit explains a fetch.
    fn find_problem(&self, fetch: &Access) -> Option<String> {
        // A group begins without an offset.
        let initial = (fetch.offset < 0).then_some(Access { generation: i32::MIN, ..*fetch });
        let commits = self.commits.get(&fetch.offset).into_iter().flatten().chain(&initial);
        let mut problem = "which was not committed".to_owned();
        for commit in commits.filter(|commit| commit.start_ms <= fetch.end_ms) {
            let replacement = self.certain.iter().rfind(|other| {
                let is_later = commit.end_ms < other.start_ms || commit.generation < other.generation;
                is_later && other.offset != fetch.offset && other.end_ms < fetch.start_ms
            })?;
            problem = format!("which {} had replaced", replacement.offset);
        }
        Some(problem)
    }
}
