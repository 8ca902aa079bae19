//! Schedules the initial syncs of replicas that are being added to this broker.
//!
//! | state of the replica | handling |
//! |---|---|
//! | admitted by the [`SyncQueue`] | fetched on the initial sync channel |
//! | new, or larger than its share | queued; partitions with the smallest ISR go first |
//! | caught up and flushed to disk | moved to the catch-up channel, which frees its share |
//! | caught up earlier, and now has another leader | fetched on the catch-up channel at once |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_disk::DiskSpace;
use chronik_metadata::{MetadataImage, PartitionImage, PartitionKey};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::channel::ChannelState;
use super::sync_queue::SyncQueue;
use super::throttle::throttle_name;
use super::{Channel, ChannelKind, Key, ReplicaFetchers};

/// Initial syncs pause below this percentage of free disk space, because a full disk would take all other partitions
/// out of sync too.
const FREE_PERCENT_MIN: u64 = 5;
/// On a large disk, this much free space suffices.
const FREE_BYTES_ENOUGH: u64 = 10_000_000_000;
/// How often paused syncs recheck the free space, in milliseconds.
const DISK_CHECK_MS: u64 = 5_000;
/// How long a sync may fail to reduce its lag before a warning is logged, in milliseconds.
const NO_PROGRESS_MS_MAX: u64 = 600_000;

/// The initial syncs of this broker.
#[derive(Debug, Default)]
pub(super) struct InitialSyncs(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<Key, Progress>,
    queue: SyncQueue,
    /// The partitions that have caught up once.
    completed: BTreeSet<Key>,
    /// Whether the lack of disk space has been logged.
    is_low_disk_logged: bool,
}

/// The lowest lag of a sync, and since when it has not improved.
#[derive(Clone, Copy, Debug)]
struct Progress {
    missing_records: i64,
    since: MonotonicMs,
}

impl InitialSyncs {
    /// Queues a followed partition if it needs an initial sync, and returns whether it does.
    pub(super) fn enter(&self, key: Key, state: &PartitionImage, own: NodeId) -> bool {
        let mut syncs = self.0.lock();
        if !state.is_copying(own) {
            syncs.completed.remove(&key);
            return false;
        }
        let is_needed = !syncs.completed.contains(&key);
        if is_needed {
            syncs.queue.push(key, state.isr.len());
        }
        is_needed
    }

    /// Removes a partition from the running and queued syncs, when it is no longer followed or its leader changes.
    pub(super) fn leave(&self, key: &Key) {
        let mut syncs = self.0.lock();
        syncs.running.remove(key);
        syncs.queue.remove(key);
    }

    /// Forgets that a partition has caught up, when this broker no longer replicates it.
    pub(super) fn forget(&self, key: &Key) {
        self.0.lock().completed.remove(key);
    }

    /// Marks a sync as complete.
    fn completed(&self, key: Key) {
        let mut syncs = self.0.lock();
        if syncs.running.remove(&key).is_some() {
            syncs.queue.remove(&key);
            syncs.completed.insert(key);
        }
    }

    /// Starts and returns the next queued sync, if it fits.
    fn next(&self) -> Option<Key> {
        let mut syncs = self.0.lock();
        let key = syncs.queue.start_next()?;
        syncs.running.insert(key, Progress { missing_records: i64::MAX, since: MonotonicMs(0) });
        Some(key)
    }

    /// Returns whether a response has shown that a sync lacks records.
    pub(super) fn is_behind(&self, key: &Key) -> bool {
        self.0.lock().queue.is_behind(key)
    }

    /// Updates the size of a running sync. Returns false if it is queued again.
    fn resize(&self, key: Key, missing_bytes: u64) -> bool {
        let mut syncs = self.0.lock();
        let continues = syncs.queue.resize(key, missing_bytes);
        if !continues {
            syncs.running.remove(&key);
        }
        continues
    }

    /// Returns how many bytes of a response with `record_count` records reduced a sync's lag below its previous
    /// minimum. If the lag drops from 900 to 840 after 100 records in 1 MB, the sync gained 0.6 MB; producers added the
    /// rest.
    pub(super) fn gained_bytes(
        &self,
        key: &Key,
        size_bytes: u64,
        record_count: i64,
        missing_records: i64,
    ) -> u64 {
        let syncs = self.0.lock();
        let Some(progress) = syncs.running.get(key) else { return 0 };
        let gained_count = progress.missing_records.saturating_sub(missing_records).min(record_count);
        let [gained_count, record_count] =
            [gained_count, record_count].map(|count| u64::try_from(count).unwrap_or(0));
        size_bytes.saturating_mul(gained_count).checked_div(record_count).unwrap_or(0)
    }

    /// Records a sync's lag, and returns whether it has not improved for [`NO_PROGRESS_MS_MAX`]. Returns true once per
    /// such period.
    fn is_stalled(&self, now: MonotonicMs, key: &Key, missing_records: i64) -> bool {
        let mut syncs = self.0.lock();
        let Some(progress) = syncs.running.get_mut(key) else { return false };
        let is_nearer = missing_records < progress.missing_records;
        let is_late = !is_nearer && NO_PROGRESS_MS_MAX <= now.since_ms(progress.since);
        if is_nearer || is_late {
            *progress = Progress { missing_records, since: now };
        }
        is_late
    }
}

/// Estimates the size of the missing records from a response with `record_count` records, unless it had none.
pub(super) fn estimate_missing_bytes(
    size_bytes: u64,
    record_count: i64,
    missing_records: i64,
) -> Option<u64> {
    size_bytes
        .saturating_mul(missing_records.max(0).cast_unsigned())
        .checked_div(record_count.try_into().ok()?)
}

/// Returns whether a disk has enough free space for initial syncs.
fn has_disk_space(space: DiskSpace) -> bool {
    let needed = (space.total_bytes / 100).saturating_mul(FREE_PERCENT_MIN).min(FREE_BYTES_ENOUGH);
    needed <= space.usable_bytes
}

impl ReplicaFetchers {
    /// Starts queued syncs while they fit. Returns the leaders to fetch from.
    pub(super) fn start_queued_syncs(self: &Arc<Self>) -> BTreeSet<NodeId> {
        let mut leaders = BTreeSet::new();
        // Held throughout, so that a concurrent `stop` finds the partition in its channel.
        let followed = self.followed.lock();
        // Read under the lock, so that it is as new as every queued partition.
        let image = self.cluster.metadata.image();
        while let Some(key) = self.initial_syncs.next() {
            let Some((followed, topic)) = followed.get(&key).zip(image.topic_by_id(key.0)) else {
                self.initial_syncs.leave(&key);
                continue;
            };
            let position = self.partitions.fetch_position(topic, key.1, followed.leader_epoch);
            self.follow_in(&image, &followed.catch_up.sibling(ChannelKind::InitialSync), key, position);
            leaders.insert(followed.catch_up.leader.node);
        }
        leaders
    }

    /// Takes the missing bytes of running syncs. Queues those that no longer fit, and starts those that do now.
    pub(super) fn resize_syncs(self: &Arc<Self>, initial_sync: &Channel, sizes: &[(Key, u64)]) {
        for (key, missing_bytes) in sizes {
            // Held so that the sync cannot start again before it has left the channel.
            let _followed = self.followed.lock();
            let mut state = initial_sync.lock();
            // A replica that is no longer throttled may be in the ISR.
            if state.throttled.contains_key(key) && !self.initial_syncs.resize(*key, *missing_bytes) {
                state.stop(key);
            }
        }
        self.fetch_at_once(self.start_queued_syncs());
    }

    /// Moves partitions that have completed their initial sync to their catch-up channels.
    pub(super) fn promote_synced(self: &Arc<Self>, initial_sync: &Channel, keys: &[Key]) {
        for key in keys {
            let followed = self.followed.lock();
            let Some(catch_up) = followed.get(key).map(|followed| &followed.catch_up) else { continue };
            if self.transfer(*key, &mut initial_sync.lock(), catch_up, &mut catch_up.lock()) {
                self.initial_syncs.completed(*key);
            }
        }
        let mut leaders = self.start_queued_syncs();
        leaders.insert(initial_sync.leader.node);
        self.fetch_at_once(leaders);
    }

    /// Delays initial syncs while disk space is low.
    pub(super) fn pause_if_disk_is_low(&self, now: MonotonicMs, state: &mut ChannelState) {
        if state.throttled.is_empty() {
            return;
        }
        let (ample, low): (Vec<_>, Vec<_>) =
            self.partitions.logs.dirs().spaces().partition(|(_, it)| has_disk_space(*it));
        let image = self.cluster.metadata.image();
        // A log that does not exist yet avoids a directory with little space if it can.
        let is_affected = |&(topic_id, index): &Key| {
            let log = self.partitions.log_of(&image, PartitionKey { topic_id, index });
            log.map_or(ample.is_empty(), |log| low.iter().any(|(dir, _)| *dir == log.log_dir()))
        };
        let paused: Vec<Key> =
            state.throttled.keys().copied().filter(|key| !low.is_empty() && is_affected(key)).collect();
        let is_low = !paused.is_empty();
        let was_logged = std::mem::replace(&mut self.initial_syncs.0.lock().is_low_disk_logged, is_low);
        if is_low {
            if !was_logged {
                tracing::warn!(
                    "Pausing reassignments to this node: less than {FREE_PERCENT_MIN} % and less than {} GB \
                     of its disk are free. Free disk space, or reassign partitions to other nodes",
                    FREE_BYTES_ENOUGH / 1_000_000_000
                );
            }
            state.delay_all(&paused, now.plus_ms(DISK_CHECK_MS));
        }
    }

    /// Logs a warning if a sync is not catching up with its producers.
    pub(super) fn warn_if_not_gaining(
        &self,
        now: MonotonicMs,
        image: &MetadataImage,
        key: Key,
        missing_records: i64,
    ) {
        if self.initial_syncs.is_stalled(now, &key, missing_records) {
            let topic = image.topic_by_id(key.0).map_or("a deleted topic", |topic| &*topic.name);
            tracing::warn!(
                "The initial sync of {topic}-{} is not catching up with its producers: it is \
                 {missing_records} records behind, no fewer than {} minutes ago. Raise {}",
                key.1,
                NO_PROGRESS_MS_MAX / 60_000,
                throttle_name(image, key)
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_metadata::Reassignment;
    use chronik_types::{LeaderEpoch, PartitionEpoch, PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn syncs_pause_before_the_disk_is_full() {
        let space = |usable_bytes, total_bytes| has_disk_space(DiskSpace { usable_bytes, total_bytes });
        assert!(space(5_000, 100_000) && !space(4_999, 100_000));
        let large = 2_000_000_000_000;
        assert!(space(FREE_BYTES_ENOUGH, large) && !space(FREE_BYTES_ENOUGH - 1, large));
    }

    fn key(index: i32) -> Key {
        (TopicId(1), PartitionIndex(index))
    }

    /// Returns a partition with `in_sync` replicas that is being reassigned to node 4.
    fn moving(in_sync: i32) -> PartitionImage {
        let origin: Arc<[NodeId]> = (1..=in_sync).map(NodeId).collect();
        let target: Arc<[NodeId]> = [NodeId(4)].into();
        PartitionImage {
            replicas: target.iter().chain(origin.iter()).copied().collect(),
            isr: Arc::clone(&origin),
            elr: Arc::new([]),
            leader: Some(NodeId(1)),
            is_recovering: false,
            recovery_count: 0,
            recovery_epoch: None,
            elected_logs: Arc::default(),
            last_leader: None,
            rebooted: Arc::default(),
            reports: Arc::default(),
            last_in_sync: None,
            moving: Some(Arc::new(Reassignment { origin, target, is_automatic: false })),
            wanted: None,
            dropped: Arc::new([]),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        }
    }

    #[test]
    fn completed_sync_is_repeated_only_if_the_replica_is_added_again() {
        let (syncs, own) = (InitialSyncs::default(), NodeId(4));
        assert!(syncs.enter(key(0), &moving(3), own));
        assert_eq!((syncs.next(), syncs.next()), (Some(key(0)), None));
        syncs.completed(key(0));
        assert!(!syncs.enter(key(0), &moving(3), own));
        syncs.forget(&key(0));
        assert!(syncs.enter(key(0), &moving(3), own));
    }

    #[test]
    fn gain_excludes_records_added_by_producers() {
        let syncs = InitialSyncs::default();
        syncs.enter(key(0), &moving(3), NodeId(4));
        syncs.next();
        let gained = |record_count, missing| syncs.gained_bytes(&key(0), 1_000_000, record_count, missing);
        assert_eq!(gained(100, 900), 1_000_000, "the first response");
        syncs.is_stalled(MonotonicMs(0), &key(0), 900);
        assert_eq!([800, 840, 900, 950].map(|missing| gained(100, missing)), [1_000_000, 600_000, 0, 0]);
        assert_eq!(
            [0, -5].map(|record_count| gained(record_count, 800)),
            [0, 0],
            "no records arrived, or the log was truncated"
        );
    }

    #[test]
    fn stalled_sync_is_reported_every_ten_minutes() {
        let (syncs, minutes) = (InitialSyncs::default(), |minutes: u64| MonotonicMs(minutes * 60_000));
        syncs.enter(key(0), &moving(3), NodeId(4));
        syncs.next();
        let stalled =
            [(0, 900), (9, 800), (18, 800), (19, 801), (20, 802), (28, 802), (29, 802), (39, 100), (40, 100)];
        let stalled = stalled.map(|(at, missing)| syncs.is_stalled(minutes(at), &key(0), missing));
        assert_eq!(stalled, [false, false, false, true, false, false, true, false, false]);
    }
}
