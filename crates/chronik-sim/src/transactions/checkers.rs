//! The invariant checkers. They decode the committed log with the generated codec, independently of the coordinator's
//! reader.

use std::collections::{BTreeMap, BTreeSet};

use chronik_coordinator::Record;
use chronik_protocol::messages::{Message, TransactionLogKey, TransactionLogValue};
use chronik_protocol::wire::Reader;

use super::client::Producer;
use super::partitions::number_of;

/// The reason that decoding the log cannot fail.
const READABLE: &str = "the coordinator's records match Kafka's schemas";

/// Kafka's codes for the transaction states.
pub(super) const ONGOING: i8 = 1;
pub(super) const PREPARE_COMMIT: i8 = 2;
pub(super) const PREPARE_ABORT: i8 = 3;
pub(super) const COMPLETE_COMMIT: i8 = 4;
pub(super) const COMPLETE_ABORT: i8 = 5;

/// The latest committed state of each transactional id, and every producer id used so far.
#[derive(Default)]
pub(super) struct CommittedLog {
    values: BTreeMap<String, TransactionLogValue>,
    producer_ids: BTreeSet<i64>,
}

impl CommittedLog {
    pub(super) fn get(&self, id: &str) -> Option<&TransactionLogValue> {
        self.values.get(id)
    }

    /// The producer id and epoch of a transactional id's next transaction.
    pub(super) fn producer(&self, id: &str) -> Option<Producer> {
        self.get(id).map(|value| match value.next_producer_id {
            -1 => (value.producer_id, value.producer_epoch),
            next => (next, 0),
        })
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = (&String, &TransactionLogValue)> {
        self.values.iter()
    }

    /// Whether the latest record of a transactional id includes this partition in its transaction.
    pub(super) fn has_partition(&self, id: &str, partition: i32) -> bool {
        let topics = self.values.get(id).and_then(|value| value.transaction_partitions.as_ref());
        topics
            .into_iter()
            .flatten()
            .any(|topic| topic.partition_ids.iter().any(|index| number_of(&topic.topic, *index) == partition))
    }

    pub(super) fn add(&mut self, record: &Record) -> Result<(), String> {
        let mut key = Reader::new(&record.key);
        key.i16().expect(READABLE);
        let id = TransactionLogKey::decode(&mut key, 0).expect(READABLE).transactional_id;
        let next = record.value.as_ref().map(|value| {
            let mut reader = Reader::new(value);
            let version = reader.i16().expect(READABLE);
            TransactionLogValue::decode(&mut reader, version).expect(READABLE)
        });
        let previous = self.values.remove(&id);
        let states = [&previous, &next].map(|value| value.as_ref().map(|value| value.transaction_status));
        let is_known = matches!(
            states,
            [None | Some(0 | COMPLETE_COMMIT | COMPLETE_ABORT), Some(0)]
                | [Some(0 | COMPLETE_COMMIT | COMPLETE_ABORT), None | Some(ONGOING | PREPARE_ABORT)]
                | [Some(ONGOING), Some(ONGOING | PREPARE_COMMIT | PREPARE_ABORT)]
                | [Some(PREPARE_COMMIT), Some(COMPLETE_COMMIT)]
                | [Some(PREPARE_ABORT), Some(COMPLETE_ABORT)]
        );
        if !is_known {
            return Err(format!("TRANSITION: {id} goes from {previous:?} to {next:?}"));
        }
        let Some(next) = next else { return Ok(()) };
        let has_same_id = previous.as_ref().is_some_and(|previous| previous.producer_id == next.producer_id);
        let is_later =
            previous.as_ref().is_some_and(|previous| previous.producer_epoch <= next.producer_epoch);
        if if has_same_id { !is_later } else { !self.producer_ids.insert(next.producer_id) } {
            return Err(format!("TRANSITION: {id} goes back from {previous:?} to {next:?}"));
        }
        self.values.insert(id, next);
        Ok(())
    }
}

/// Checks that each producer id and epoch is assigned to only one client incarnation.
#[derive(Default)]
pub(super) struct AssignedEpochs(BTreeMap<Producer, (usize, u64)>);

impl AssignedEpochs {
    /// Records that a client incarnation may write with this producer id and epoch.
    pub(super) fn check(
        &mut self,
        producer: Producer,
        client: usize,
        incarnation: u64,
    ) -> Result<(), String> {
        let first = *self.0.entry(producer).or_insert((client, incarnation));
        if first != (client, incarnation) {
            return Err(format!(
                "UNIQUE: {producer:?} was assigned to both {first:?} and {:?}",
                (client, incarnation)
            ));
        }
        Ok(())
    }
}

/// Checks that each transaction is atomic.
#[derive(Default)]
pub(super) struct TransactionOutcomes {
    /// The partitions that each transaction wrote to, and whether the marker there committed it.
    partitions: BTreeMap<u64, BTreeMap<i32, Option<bool>>>,
    /// Whether the producer requested a commit or an abort.
    requested: BTreeMap<u64, bool>,
    /// The outcome that was acknowledged to the producer.
    acknowledged: BTreeMap<u64, bool>,
}

impl TransactionOutcomes {
    pub(super) fn written(&mut self, transaction: u64, partition: i32) -> Result<(), String> {
        let of_partition = self.partitions.entry(transaction).or_default().entry(partition).or_default();
        match of_partition {
            None => Ok(()),
            Some(_) => Err(format!("ATOMIC: transaction {transaction} writes to {partition} after its end")),
        }
    }

    /// Records that a marker ended a transaction in a partition. Only the producer's request can cause a commit.
    pub(super) fn ended(&mut self, transaction: u64, partition: i32, commits: bool) -> Result<(), String> {
        if commits && self.requested.get(&transaction) != Some(&true) {
            return Err(format!("ATOMIC: transaction {transaction} was committed without a request"));
        }
        self.partitions.entry(transaction).or_default().insert(partition, Some(commits));
        Ok(())
    }

    pub(super) fn requested(&mut self, transaction: u64, commits: bool) {
        self.requested.insert(transaction, commits);
    }

    pub(super) fn acknowledged(&mut self, transaction: u64, commits: bool) {
        self.acknowledged.insert(transaction, commits);
    }

    /// Checks the outcomes, once all transactions have ended.
    pub(super) fn check(&self) -> Result<(), String> {
        for (transaction, partitions) in &self.partitions {
            let results: BTreeSet<Option<bool>> = partitions.values().copied().collect();
            let acknowledged = self.acknowledged.get(transaction).copied();
            if results.len() > 1
                || acknowledged.is_some_and(|acknowledged| !results.contains(&Some(acknowledged)))
            {
                return Err(format!(
                    "ATOMIC: transaction {transaction} ended as {partitions:?}, but was acknowledged as {acknowledged:?}"
                ));
            }
        }
        Ok(())
    }
}
