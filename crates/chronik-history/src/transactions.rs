//! The outcome of each transaction, as far as its producer and the consumers have learned it.

use std::collections::{BTreeMap, BTreeSet};

use crate::producers::Batches;
use crate::violation::Report;
use crate::{Assertion, Call, Operation, Outcome, Partition, ProducerEpoch};

/// A transaction whose commit was requested.
struct Transaction<'a> {
    id: &'a str,
    /// The start of the first request.
    requested_ms: u64,
    acknowledged_ms: Option<u64>,
    /// When a `read_committed` consumer first received one of its records.
    visible_ms: Option<u64>,
    /// When a later producer first received its transactional id, which ends the transaction.
    fenced_ms: Option<u64>,
    /// When a `read_committed` consumer first passed one of its records without receiving it.
    hidden_ms: Option<u64>,
}

impl Transaction<'_> {
    fn is_fenced(&self) -> bool {
        self.fenced_ms.is_some_and(|fenced_ms| fenced_ms < self.requested_ms)
    }
}

fn keep_earliest(earliest: &mut Option<u64>, at_ms: u64) {
    *earliest = Some(earliest.map_or(at_ms, |it| it.min(at_ms)));
}

/// The transactions whose commit was requested, by number.
pub(crate) struct Transactions<'a>(BTreeMap<u64, Transaction<'a>>);

impl<'a> Transactions<'a> {
    pub(crate) fn new(calls: &'a [Call], partitions: &BTreeMap<Partition, Vec<&Call>>) -> Self {
        let mut inits: BTreeMap<&str, Vec<(ProducerEpoch, u64)>> = BTreeMap::new();
        for call in calls {
            if let Operation::InitTransactions(id, producer) = &call.operation {
                inits.entry(id).or_default().push((*producer, call.end_ms));
            }
        }
        let mut transactions = Self(BTreeMap::new());
        for call in calls.iter().filter(|call| call.outcome != Outcome::Refusal) {
            let Operation::CommitTransaction { id, producer, transaction } = &call.operation else {
                continue;
            };
            let later = inits.get(id.as_str()).into_iter().flatten().filter(|(other, _)| producer < other);
            let it = transactions.0.entry(*transaction).or_insert_with(|| Transaction {
                id,
                requested_ms: call.start_ms,
                acknowledged_ms: None,
                visible_ms: None,
                fenced_ms: later.map(|(_, at_ms)| *at_ms).min(),
                hidden_ms: None,
            });
            it.requested_ms = it.requested_ms.min(call.start_ms);
            if call.outcome == Outcome::Success {
                keep_earliest(&mut it.acknowledged_ms, call.end_ms);
            }
        }
        if !transactions.0.is_empty() {
            for calls in partitions.values() {
                transactions.add_reads(calls);
            }
        }
        transactions
    }

    /// Learns from the `read_committed` consumers of a partition.
    fn add_reads(&mut self, calls: &[&Call]) {
        let batches = Batches::new(calls);
        let placed =
            calls.iter().filter_map(|call| call.produce()).filter_map(|it| Some((it.offset?, it.first)));
        let placed: BTreeMap<_, _> = placed.collect();
        for call in calls {
            let Some(read) = call.read().filter(|read| read.is_read_committed) else { continue };
            let visible: BTreeSet<_> =
                read.records().filter_map(|(_, value)| batches.transaction_of(value)).collect();
            let passed = placed.range(read.offsets.start..read.offsets.end.max(read.offsets.start));
            let passed = passed.filter_map(|(_, value)| batches.transaction_of(*value));
            for number in passed.chain(visible.iter().copied()) {
                let Some(it) = self.0.get_mut(&number) else { continue };
                let earliest = if visible.contains(&number) { &mut it.visible_ms } else { &mut it.hidden_ms };
                keep_earliest(earliest, call.end_ms);
            }
        }
    }

    /// When a client first learned that a transaction is committed.
    pub(crate) fn committed_ms(&self, number: u64) -> Option<u64> {
        let it = self.0.get(&number).filter(|it| !it.is_fenced())?;
        it.acknowledged_ms.into_iter().chain(it.visible_ms).min()
    }

    /// The outcome of a transaction, and the time by which it was decided.
    pub(crate) fn outcome(&self, number: u64) -> (Outcome, u64) {
        let Some(it) = self.0.get(&number).filter(|it| !it.is_fenced()) else { return (Outcome::Refusal, 0) };
        let ended_ms = it.fenced_ms.unwrap_or(u64::MAX);
        match (self.committed_ms(number), it.hidden_ms) {
            (Some(committed_ms), _) => (Outcome::Success, committed_ms.min(ended_ms)),
            (None, Some(hidden_ms)) => (Outcome::Refusal, hidden_ms),
            (None, None) => (Outcome::Unknown, ended_ms),
        }
    }

    /// The assertion that a `read_committed` consumer violates if it has a record of a transaction at this time, and why.
    pub(crate) fn forbids_read(&self, number: u64, at_ms: u64) -> Option<(Assertion, &'static str)> {
        match self.0.get(&number).filter(|it| it.requested_ms <= at_ms) {
            None => Some((Assertion::Isolation, "its commit was not requested")),
            Some(it) => it.is_fenced().then_some((Assertion::Fencing, "its producer was fenced")),
        }
    }

    pub(crate) fn check_fencing(&self, report: &mut Report<'_>) {
        for (number, it) in self.0.iter().filter(|(_, it)| it.is_fenced()) {
            if let Some(at_ms) = it.acknowledged_ms {
                let text = format_args!(
                    "transaction {number} of {} was committed, but its producer was fenced",
                    it.id
                );
                report.add(Assertion::Fencing, at_ms, text);
            }
        }
    }
}
