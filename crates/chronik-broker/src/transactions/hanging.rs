//! Transactions that no coordinator knows, and that nobody would end.
//!
//! An unclean election may lose the marker of a transaction, and a log that is restored from elsewhere may hold half of one. Readers of
//! decided records would wait for its end for ever; on Kafka an operator has to find it and abort it (KIP-664). Here the leader does:
//! whatever is open for longer than any transaction may take is asked about, of all coordinators, and aborted if twice in a row none of
//! them has a transaction of that producer under way. Once is not enough: a broker that has just returned may not have heard yet which
//! transactions it coordinates, and one of them may be a commit that its client knows of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::{MonotonicMs, Now, Offset, PartitionIndex, ProducerId, TopicId};
use parking_lot::Mutex;

use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::timers::Expire;

use super::receiver::MarkerReceiver;

/// How often leaders look, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 60_000;
/// What a coordinator may take to end a transaction whose time is up, in milliseconds.
const GRACE_MS: u64 = 60_000;

/// Called once with the producers that have a transaction under way; `None` where some coordinator could not be asked.
pub(crate) type ActiveProducersCallback = Box<dyn FnOnce(Now, Option<BTreeSet<ProducerId>>) + Send>;

/// Whoever can ask all coordinators of the cluster.
pub(crate) trait ActiveProducers: Send + Sync {
    /// The longest that a transaction may take, in milliseconds (`transaction.max.timeout.ms`).
    fn timeout_ms_max(&self) -> u64;

    /// Asks which of these producers have a transaction under way. `done` is called with no lock held, before this returns perhaps.
    fn query(&self, now: Now, producers: BTreeSet<ProducerId>, done: ActiveProducersCallback);
}

/// A transaction in a partition, which nothing but its end changes.
type Key = (TopicId, PartitionIndex, ProducerId, Offset);

/// Looks for such transactions in the partitions that this broker leads.
pub(crate) struct HangingTransactions {
    partitions: Arc<Partitions>,
    receiver: Arc<MarkerReceiver>,
    active_producers: Arc<dyn ActiveProducers>,
    /// Since when each transaction is known to be open here. What batches say of their time is their producers' word.
    open_since: Mutex<BTreeMap<Key, MonotonicMs>>,
    /// Those that no coordinator knew at the last answer.
    unknown: Mutex<BTreeSet<Key>>,
}

impl HangingTransactions {
    /// Looks from now on, for as long as the broker lives.
    pub(crate) fn watch(
        now: Now,
        partitions: &Arc<Partitions>,
        receiver: &Arc<MarkerReceiver>,
        active_producers: Arc<dyn ActiveProducers>,
    ) {
        let (partitions, receiver) = (Arc::clone(partitions), Arc::clone(receiver));
        let (open_since, unknown) = (Mutex::default(), Mutex::default());
        let checker = Arc::new(Self { partitions, receiver, active_producers, open_since, unknown });
        checker.arm(now);
    }

    fn arm(self: Arc<Self>, now: Now) {
        let cluster = Arc::clone(&self.partitions.cluster);
        if !cluster.is_stopping() {
            cluster.timers.arm(now.monotonic.plus_ms(CHECK_INTERVAL_MS), self);
        }
    }

    /// The transactions that have been open for too long.
    fn overdue(&self, now: Now) -> Vec<(Arc<Partition>, ProducerId, Offset)> {
        let limit_ms = self.active_producers.timeout_ms_max().saturating_add(GRACE_MS);
        let mut open_since = self.open_since.lock();
        let mut open = BTreeMap::new();
        let mut overdue = Vec::new();
        for partition in self.partitions.open_partitions() {
            if partition.check_leader().is_err() {
                continue;
            }
            for producer in partition.log().open_transactions() {
                let Some(first_offset) = producer.current_txn_start_offset else { continue };
                let key = (partition.topic_id, partition.index, producer.producer_id, first_offset);
                let since = open_since.get(&key).copied().unwrap_or(now.monotonic);
                open.insert(key, since);
                if limit_ms <= now.monotonic.since_ms(since) {
                    overdue.push((Arc::clone(&partition), producer.producer_id, first_offset));
                }
            }
        }
        *open_since = open;
        overdue
    }

    fn check(self: &Arc<Self>, now: Now) {
        let mut suspects = self.overdue(now);
        // From here on whoever goes on with one of them asks its coordinator first, and so ends the doubts.
        suspects.retain(|(partition, producer_id, first_offset)| {
            partition.log().doubt_transaction(*producer_id, *first_offset)
        });
        if suspects.is_empty() {
            return;
        }
        let producers = suspects.iter().map(|(_, producer_id, _)| *producer_id).collect();
        let checker = Arc::clone(self);
        let done = move |now, known: Option<BTreeSet<ProducerId>>| {
            let Some(known) = known else { return };
            suspects.retain(|(_, producer_id, _)| !known.contains(producer_id));
            let key = |(partition, producer_id, first_offset): &(Arc<Partition>, ProducerId, Offset)| {
                (partition.topic_id, partition.index, *producer_id, *first_offset)
            };
            let unknown = suspects.iter().map(key).collect();
            let unknown_before = std::mem::replace(&mut *checker.unknown.lock(), unknown);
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
        // Where that fails it is looked at again.
        receiver.end(now, &partition.topic, partition.index.get(), epoch, end, Box::new(|_, _| ()));
    }
}

impl Expire for HangingTransactions {
    fn expire(self: Arc<Self>, now: Now) {
        self.check(now);
        self.arm(now);
    }
}
