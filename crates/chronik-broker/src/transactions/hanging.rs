//! Finds and aborts hanging transactions, which are open in a partition but unknown to every coordinator.
//!
//! An unclean election can lose a transaction's marker, and a restored log can hold half a transaction.
//! `read_committed` consumers would then wait forever. On Kafka an operator must find and abort the transaction
//! (KIP-664); here the partition leader does.
//!
//! If a transaction stays open beyond the maximum timeout, the leader queries all coordinators. It aborts the
//! transaction if, twice in a row, none has an active transaction for that producer. One query is not enough: a broker
//! that has just restarted may not know yet which transactions it coordinates, and one of them may be an acknowledged
//! commit.
//!
//! If an election has possibly lost the marker, the transaction may have been committed. Its abort then counts as a loss.
//!
//! A coordinator that has lost records may have forgotten any open transaction. For the length of that timeout after
//! such a loss, the leader therefore queries the coordinators for all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::TRANSACTIONS_TOPIC;
use chronik_metadata::PartitionKey;
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Now, Offset, PartitionIndex, ProducerId, TopicId};
use parking_lot::Mutex;

use crate::partition::{Check, Partition};
use crate::partitions::Partitions;
use crate::timers::Expire;

use super::receiver::MarkerReceiver;

/// The interval between checks, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 60_000;
/// The time that a coordinator gets to abort a timed-out transaction, in milliseconds.
const GRACE_MS: u64 = 60_000;

/// Called once with the producers that have an active transaction, or `None` if any coordinator could not be queried.
pub(crate) type ActiveProducersCallback = Box<dyn FnOnce(Now, Option<BTreeSet<ProducerId>>) + Send>;

/// Queries all transaction coordinators of the cluster.
pub(crate) trait ActiveProducers: Send + Sync {
    /// Returns `transaction.max.timeout.ms`.
    fn timeout_ms_max(&self) -> u64;

    /// Finds which of `producers` have an active transaction. Calls `done` with no lock held, possibly before this
    /// returns.
    fn query(&self, now: Now, producers: BTreeSet<ProducerId>, done: ActiveProducersCallback);
}

/// Identifies an open transaction in a partition. The key is stable until the transaction ends.
type Key = (TopicId, PartitionIndex, ProducerId, Offset);

/// Checks the partitions that this broker leads for hanging transactions.
pub(crate) struct HangingTransactions {
    partitions: Arc<Partitions>,
    receiver: Arc<MarkerReceiver>,
    active_producers: Arc<dyn ActiveProducers>,
    /// When this broker first saw each open transaction. Batch timestamps come from producers, and are not trusted.
    open_since: Mutex<BTreeMap<Key, MonotonicMs>>,
    /// The transactions that no coordinator knew in the last query.
    unknown: Mutex<BTreeSet<Key>>,
    /// The loss epochs of the coordinators' partitions, and when this broker first saw them.
    losses: Mutex<(Vec<(PartitionIndex, LeaderEpoch)>, MonotonicMs)>,
}

impl HangingTransactions {
    /// Starts the periodic check, which runs until the broker stops.
    pub(crate) fn watch(
        now: Now,
        partitions: &Arc<Partitions>,
        receiver: &Arc<MarkerReceiver>,
        active_producers: Arc<dyn ActiveProducers>,
    ) {
        let (partitions, receiver) = (Arc::clone(partitions), Arc::clone(receiver));
        let (open_since, unknown, losses) = (Mutex::default(), Mutex::default(), Mutex::default());
        let checker = Arc::new(Self { partitions, receiver, active_producers, open_since, unknown, losses });
        checker.arm(now);
    }

    fn arm(self: Arc<Self>, now: Now) {
        let cluster = Arc::clone(&self.partitions.cluster);
        if !cluster.is_stopping() {
            cluster.timers.arm(now.monotonic.plus_ms(CHECK_INTERVAL_MS), self);
        }
    }

    /// When this broker first saw the latest loss of a coordinator's records, if there was one.
    fn loss_seen_at(&self, now: Now) -> Option<MonotonicMs> {
        let (cluster, image) = (&self.partitions.cluster, self.partitions.cluster.metadata.image());
        let topic = image.topic(TRANSACTIONS_TOPIC)?;
        let loss_epoch = |index| cluster.loss_epoch(&image, PartitionKey { topic_id: topic.id, index });
        let epochs: Vec<_> =
            topic.partitions().filter_map(|(index, _)| Some((index, loss_epoch(index)?))).collect();
        let mut losses = self.losses.lock();
        if losses.0 != epochs {
            *losses = (epochs, now.monotonic);
        }
        (!losses.0.is_empty()).then_some(losses.1)
    }

    /// The transactions that have been open for too long, or that a coordinator may have forgotten.
    fn overdue(&self, now: Now) -> Vec<(Arc<Partition>, ProducerId, Offset)> {
        let limit_ms = self.active_producers.timeout_ms_max().saturating_add(GRACE_MS);
        let may_be_forgotten =
            self.loss_seen_at(now).is_some_and(|at| now.monotonic.since_ms(at) <= limit_ms);
        let mut open_since = self.open_since.lock();
        let mut open = BTreeMap::new();
        let mut overdue = Vec::new();
        for partition in self.partitions.take_scheduled(Check::Transactions) {
            // The source of a mirror ends its transactions.
            if !partition.role().is_leading() || partition.is_mirror() {
                continue;
            }
            let producers = partition.log().open_transactions();
            if !producers.is_empty() {
                partition.schedule(Check::Transactions);
            }
            if partition.may_be_deposed() {
                continue;
            }
            for producer in producers {
                let Some(first_offset) = producer.current_txn_start_offset else { continue };
                let key = (partition.topic_id, partition.index, producer.producer_id, first_offset);
                let since = open_since.get(&key).copied().unwrap_or(now.monotonic);
                open.insert(key, since);
                if may_be_forgotten || limit_ms <= now.monotonic.since_ms(since) {
                    overdue.push((Arc::clone(&partition), producer.producer_id, first_offset));
                }
            }
        }
        *open_since = open;
        overdue
    }

    fn check(self: &Arc<Self>, now: Now) {
        let mut suspects = self.overdue(now);
        let key = |(partition, producer_id, first_offset): &(Arc<Partition>, ProducerId, Offset)| {
            (partition.topic_id, partition.index, *producer_id, *first_offset)
        };
        // Before the second query, mark them in the log. A producer that continues one must then be verified by its
        // coordinator, which clears the mark.
        let unknown_before = self.unknown.lock().clone();
        suspects.retain(|suspect @ (partition, producer_id, first_offset)| {
            !unknown_before.contains(&key(suspect))
                || partition.log().mark_possibly_hanging(*producer_id, *first_offset)
        });
        if suspects.is_empty() {
            return;
        }
        let producers = suspects.iter().map(|(_, producer_id, _)| *producer_id).collect();
        let checker = Arc::clone(self);
        let done = move |now, known: Option<BTreeSet<ProducerId>>| {
            let Some(known) = known else { return };
            suspects.retain(|(_, producer_id, _)| !known.contains(producer_id));
            *checker.unknown.lock() = suspects.iter().map(key).collect();
            for suspect in suspects.iter().filter(|suspect| unknown_before.contains(&key(suspect))) {
                let (partition, producer_id, first_offset) = suspect;
                abort(&checker.receiver, now, partition, *producer_id, *first_offset);
            }
        };
        self.active_producers.query(now, producers, Box::new(done));
    }
}

fn abort(
    receiver: &MarkerReceiver,
    now: Now,
    partition: &Arc<Partition>,
    producer_id: ProducerId,
    first_offset: Offset,
) {
    tracing::warn!(
        "Aborting a hanging transaction in {}-{} (producer {producer_id}, first offset {first_offset}): no \
         coordinator knows it, and it blocks read_committed consumers",
        partition.topic,
        partition.index,
    );
    if let Some(end) = partition.abort_of_hanging(producer_id) {
        let epoch = Some(partition.leader_epoch());
        let (aborted, may_be_committed) =
            (Arc::clone(partition), partition.may_have_lost_marker(first_offset));
        // If the abort fails, the next check retries it.
        let done = move |_, error: ErrorCode| {
            if may_be_committed && error.is_none() {
                aborted.log().count_lost_offset();
                tracing::error!(
                    "{}-{} may have lost the commit marker of producer {producer_id}, whose records from offset \
                     {first_offset} on are now aborted. Read them with the isolation level read_uncommitted",
                    aborted.topic,
                    aborted.index,
                );
            }
        };
        receiver.end(now, &partition.topic, partition.index.get(), epoch, end, Box::new(done));
    }
}

impl Expire for HangingTransactions {
    fn expire(self: Arc<Self>, now: Now) {
        // The check waits for the appends in progress.
        Arc::clone(&self.partitions.logs).offload(move || {
            self.check(now);
            self.arm(now);
        });
    }
}
