//! Which partitions are copied to this broker, a few at a time, however many are to come.
//!
//! | a partition that this broker is given | what it does |
//! |---|---|
//! | is new here, and fewer than [`INITIAL_SYNCS_MAX`] are copied | it is copied, in the lane of moves |
//! | is new here, and as many are copied | it waits; those with the fewest replicas in sync go first |
//! | has everything, on the disk too | it goes over to the newcomers, and makes room for the next |
//! | had everything before, and has another leader now | it is fetched with the newcomers at once |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_disk::DiskSpace;
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::channel::ChannelState;
use super::throttle::throttle_name;
use super::{Followers, Key};
use crate::peer::Lane;

/// How many partitions are copied to a broker at once: enough to keep a disk busy, and few enough that the first are done soon.
const INITIAL_SYNCS_MAX: usize = 4;
/// Copies stop while less than this is free on the disk, in percent: a full disk takes all other partitions out of sync too.
const FREE_PERCENT_MIN: u64 = 5;
/// On a large disk this is enough to go on.
const FREE_BYTES_ENOUGH: u64 = 10_000_000_000;
/// How soon it is looked again whether there is room, in milliseconds.
const DISK_CHECK_MS: u64 = 5_000;
/// For so long a copy may lack as many records as before until the log says so, in milliseconds.
const NO_PROGRESS_MS_MAX: u64 = 600_000;

/// The partitions that this broker is given.
#[derive(Debug, Default)]
pub(super) struct InitialSyncs(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<Key, Progress>,
    /// Those that wait, by how many replicas are in sync, and the same by key.
    waiting: BTreeSet<(usize, Key)>,
    in_sync: BTreeMap<Key, usize>,
    /// Those that have had everything once.
    arrived: BTreeSet<Key>,
    /// The log has said that there is no room.
    is_low_disk_logged: bool,
}

/// How near a copy has come to the log's end.
#[derive(Clone, Copy, Debug)]
struct Progress {
    missing_records: i64,
    since: MonotonicMs,
}

/// How a partition is to be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    /// In this lane.
    Into(Lane),
    /// Not yet.
    Later,
}

impl InitialSyncs {
    /// A partition is followed from now on.
    pub(super) fn enter(&self, key: Key, state: &PartitionImage, own: NodeId) -> Placement {
        let mut syncs = self.0.lock();
        if !state.is_copying(own) {
            syncs.arrived.remove(&key);
            return Placement::Into(Lane::Newcomers);
        }
        if syncs.arrived.contains(&key) {
            return Placement::Into(Lane::Newcomers);
        }
        syncs.waiting.insert((state.isr.len(), key));
        syncs.in_sync.insert(key, state.isr.len());
        let is_first = syncs.waiting.first().is_some_and(|(_, first)| *first == key);
        if syncs.running.len() < INITIAL_SYNCS_MAX && is_first {
            syncs.take_first();
            return Placement::Into(Lane::Moves);
        }
        Placement::Later
    }

    /// It is followed no more, or not as it was.
    pub(super) fn leave(&self, key: &Key) {
        let mut syncs = self.0.lock();
        syncs.running.remove(key);
        if let Some(in_sync) = syncs.in_sync.remove(key) {
            syncs.waiting.remove(&(in_sync, *key));
        }
    }

    /// It is no business of this broker any more.
    pub(super) fn forget(&self, key: &Key) {
        self.0.lock().arrived.remove(key);
    }

    /// It has everything.
    fn arrived(&self, key: Key) {
        let mut syncs = self.0.lock();
        if syncs.running.remove(&key).is_some() {
            syncs.arrived.insert(key);
        }
    }

    /// The next that waits, where there is room for it.
    fn next(&self) -> Option<Key> {
        let mut syncs = self.0.lock();
        if INITIAL_SYNCS_MAX <= syncs.running.len() { None } else { syncs.take_first() }
    }

    /// How many bytes of an answer with `record_count` records have brought a copy nearer to the end of its log than it ever was.
    /// A copy that lacked 900 records, gets 100 in 1 MB and lacks 840 then has gained 0.6 MB: the writers have added the rest.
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

    /// Whether a copy lacks as many records as long before. It is said again after the same time.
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

impl State {
    fn take_first(&mut self) -> Option<Key> {
        let (_, key) = self.waiting.pop_first()?;
        self.in_sync.remove(&key);
        self.running.insert(key, Progress { missing_records: i64::MAX, since: MonotonicMs(0) });
        Some(key)
    }
}

/// Whether copies may take more of a disk.
fn has_disk_space(space: DiskSpace) -> bool {
    let needed = (space.total_bytes / 100).saturating_mul(FREE_PERCENT_MIN).min(FREE_BYTES_ENOUGH);
    needed <= space.usable_bytes
}

impl Followers {
    /// Begins with what has waited for others to arrive. Gives the leaders that have something to be asked for.
    pub(super) fn begin_waiting(&self, image: &MetadataImage) -> BTreeSet<NodeId> {
        let mut leaders = BTreeSet::new();
        while let Some(key) = self.initial_syncs.next() {
            let followed = self.followed.lock().get(&key).copied();
            let topic = image.topic_by_id(key.0);
            let Some(((leader, epoch), topic)) = followed.zip(topic) else {
                self.initial_syncs.leave(&key);
                continue;
            };
            let position = self.partitions.fetch_position(topic, key.1, epoch);
            self.follow_in(image, leader, Lane::Moves, key, position);
            // Somebody may have stopped it, and have found it in no lane yet.
            if self.followed.lock().get(&key) != Some(&(leader, epoch)) {
                self.channel(leader, Lane::Moves).lock().stop(&key);
                self.initial_syncs.leave(&key);
                continue;
            }
            leaders.insert(leader);
        }
        leaders
    }

    /// Partitions that were copied have everything, and are fetched with the newcomers from now on.
    pub(super) fn promote_synced(self: &Arc<Self>, leader: NodeId, keys: &[Key]) {
        self.with_channels(leader, |channels| {
            for key in keys {
                channels.initial_sync.transfer(*key, channels.catch_up);
            }
        });
        for key in keys {
            self.initial_syncs.arrived(*key);
        }
        let now = self.cluster.clock.now();
        self.send_next(now, leader, Lane::Newcomers);
        for other in self.begin_waiting(&self.cluster.metadata.image()) {
            if other != leader {
                self.send_next(now, other, Lane::Moves);
            }
        }
    }

    /// Leaves copies alone while there is little room on the disk.
    pub(super) fn pause_if_disk_is_low(&self, now: MonotonicMs, state: &mut ChannelState) {
        if state.throttled.is_empty() {
            return;
        }
        let is_low = self.partitions.logs.space().is_some_and(|space| !has_disk_space(space));
        let was_logged = std::mem::replace(&mut self.initial_syncs.0.lock().is_low_disk_logged, is_low);
        if is_low {
            if !was_logged {
                tracing::warn!(
                    "Pausing reassignments to this node: less than {FREE_PERCENT_MIN} % and less than {} GB \
                     of its disk are free. Free disk space, or reassign partitions to other nodes",
                    FREE_BYTES_ENOUGH / 1_000_000_000
                );
            }
            state.delay_throttled(|_, _| Some(now.plus_ms(DISK_CHECK_MS)));
        }
    }

    /// Says so where a copy does not come nearer to the end of its log, as writers are faster.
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
    fn copies_stop_before_a_disk_is_full() {
        let space = |usable_bytes, total_bytes| has_disk_space(DiskSpace { usable_bytes, total_bytes });
        assert!(space(5_000, 100_000) && !space(4_999, 100_000));
        let large = 2_000_000_000_000;
        assert!(space(FREE_BYTES_ENOUGH, large) && !space(FREE_BYTES_ENOUGH - 1, large));
    }

    fn key(index: i32) -> Key {
        (TopicId(1), PartitionIndex(index))
    }

    /// A partition that moves from so many nodes to node 4.
    fn moving(in_sync: i32) -> PartitionImage {
        let origin: Arc<[NodeId]> = (1..=in_sync).map(NodeId).collect();
        let target: Arc<[NodeId]> = [NodeId(4)].into();
        PartitionImage {
            replicas: target.iter().chain(origin.iter()).copied().collect(),
            isr: Arc::clone(&origin),
            elr: Arc::new([]),
            leader: Some(NodeId(1)),
            is_recovering: false,
            last_in_sync: None,
            moving: Some(Arc::new(Reassignment { origin, target, is_automatic: false })),
            wanted: None,
            dropped: Arc::new([]),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        }
    }

    #[test]
    fn a_few_are_copied_at_once_and_the_next_begins_when_one_has_arrived() {
        let (syncs, own) = (InitialSyncs::default(), NodeId(4));
        let entries: Vec<Placement> = (0..7)
            .map(|index| syncs.enter(key(index), &moving(if index == 6 { 1 } else { 3 }), own))
            .collect();
        let (now, later) = (Placement::Into(Lane::Moves), Placement::Later);
        assert_eq!(entries, [now, now, now, now, later, later, later]);
        assert_eq!(syncs.next(), None);
        syncs.arrived(key(0));
        assert_eq!((syncs.next(), syncs.next()), (Some(key(6)), None), "it has a single replica in sync");
        syncs.leave(&key(1));
        syncs.leave(&key(4));
        assert_eq!(syncs.next(), Some(key(5)), "nobody waits for the fourth any more");
        let again = syncs.enter(key(0), &moving(3), own);
        assert_eq!(
            again,
            Placement::Into(Lane::Newcomers),
            "another leader finds that it has almost everything"
        );
        syncs.forget(&key(0));
        syncs.leave(&key(2));
        assert_eq!(syncs.enter(key(0), &moving(3), own), now, "it went and comes back");
    }

    #[test]
    fn a_copy_gains_what_the_writers_have_not_added() {
        let syncs = InitialSyncs::default();
        syncs.enter(key(0), &moving(3), NodeId(4));
        let gained = |record_count, missing| syncs.gained_bytes(&key(0), 1_000_000, record_count, missing);
        assert_eq!(gained(100, 900), 1_000_000, "the first answer");
        syncs.is_stalled(MonotonicMs(0), &key(0), 900);
        assert_eq!([800, 840, 900, 950].map(|missing| gained(100, missing)), [1_000_000, 600_000, 0, 0]);
        assert_eq!(
            [0, -5].map(|record_count| gained(record_count, 800)),
            [0, 0],
            "nothing came, or the log was cut"
        );
    }

    #[test]
    fn a_copy_that_comes_no_nearer_is_told_every_ten_minutes() {
        let (syncs, minutes) = (InitialSyncs::default(), |minutes: u64| MonotonicMs(minutes * 60_000));
        syncs.enter(key(0), &moving(3), NodeId(4));
        let stalled =
            [(0, 900), (9, 800), (18, 800), (19, 801), (20, 802), (28, 802), (29, 802), (39, 100), (40, 100)];
        let stalled = stalled.map(|(at, missing)| syncs.is_stalled(minutes(at), &key(0), missing));
        assert_eq!(stalled, [false, false, false, true, false, false, true, false, false]);
    }
}
