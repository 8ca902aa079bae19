//! The state of one transactional id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::{ProducerEpoch, ProducerId, TimestampMs};

use crate::runtime::Producer;

/// Partitions, by topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(BTreeMap<Arc<str>, BTreeSet<i32>>);

impl Partitions {
    /// Adds a partition. Returns false if it was already present.
    pub fn insert(&mut self, topic: &str, partition: i32) -> bool {
        match self.0.get_mut(topic) {
            Some(of_topic) => of_topic.insert(partition),
            None => self.0.entry(topic.into()).or_default().insert(partition),
        }
    }

    /// Removes a partition. Returns false if it was not present.
    pub fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let Some(of_topic) = self.0.get_mut(topic) else { return false };
        let was_there = of_topic.remove(&partition);
        if of_topic.is_empty() {
            self.0.remove(topic);
        }
        was_there
    }

    /// Whether the partition is present.
    pub fn contains(&self, topic: &str, partition: i32) -> bool {
        self.0.get(topic).is_some_and(|of_topic| of_topic.contains(&partition))
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each topic with its partitions, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = (&Arc<str>, &BTreeSet<i32>)> {
        self.0.iter()
    }

    /// Every partition.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, i32)> {
        self.0.iter().flat_map(|(topic, of_topic)| of_topic.iter().map(move |partition| (topic, *partition)))
    }

    pub(crate) fn includes(&self, others: &Self) -> bool {
        others
            .0
            .iter()
            .all(|(topic, of_topic)| self.0.get(topic).is_some_and(|own| own.is_superset(of_topic)))
    }

    pub(crate) fn extend(&mut self, others: &Self) {
        for (topic, of_topic) in &others.0 {
            self.0.entry(Arc::clone(topic)).or_default().extend(of_topic);
        }
    }
}

/// The state of a transaction. The numbers are those in the log, and the names those in `DescribeTransactions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Status {
    Empty = 0,
    Ongoing = 1,
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
}

impl Status {
    const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    pub(crate) fn from_number(number: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|status| *status as i8 == number)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether the outcome is decided, but not all markers are written.
    pub(crate) fn is_ending(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Whether no transaction is open or waiting for markers.
    pub(crate) fn is_idle(self) -> bool {
        matches!(self, Self::Empty | Self::CompleteCommit | Self::CompleteAbort)
    }
}

/// The state in the record of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transaction {
    /// The current producer id and epoch.
    pub(crate) producer: Producer,
    /// The producer id before the last transition.
    pub(crate) previous_producer_id: ProducerId,
    /// The producer id that takes over after this transaction, because the current id's epochs are exhausted.
    pub(crate) next_producer_id: ProducerId,
    /// The producer's epoch before the last bump. A request with this epoch is a retry from a producer that has not
    /// received the new one. `NONE` if another producer has taken over since.
    pub(crate) last_epoch: ProducerEpoch,
    /// The transaction timeout.
    pub(crate) timeout_ms: i32,
    pub(crate) status: Status,
    /// The partitions of the transaction, which need markers.
    pub(crate) partitions: Partitions,
    /// When the last record was written.
    pub(crate) updated: TimestampMs,
    /// When the transaction began; −1 if there has been none.
    pub(crate) started: TimestampMs,
    /// The client's transaction version: 2 if every `EndTxn` bumps the epoch (KIP-890), otherwise 0.
    pub(crate) client_version: i16,
}

/// The highest epoch that a producer receives. The coordinator needs one more to fence it.
pub(crate) const PRODUCER_EPOCH_MAX: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

impl Transaction {
    /// Whether another bump would leave no epoch for fencing.
    pub(crate) fn is_exhausted(&self) -> bool {
        PRODUCER_EPOCH_MAX <= self.producer.epoch
    }

    /// When the transaction times out, by the wall clock.
    pub(crate) fn deadline(&self) -> TimestampMs {
        TimestampMs(self.started.get().saturating_add(self.timeout_ms.into()))
    }
}
