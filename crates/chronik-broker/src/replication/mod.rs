//! The replica fetchers: decides from which leader and on which channel each partition is fetched, and applies the
//! responses.
//!
//! The module also sends this broker's other requests about replicas: corruption repair, compacted offsets, offset
//! ranges and disk usage.

mod bounds;
mod channel;
mod compacted_offsets;
mod confirmations;
mod disk_use;
mod headroom;
mod initial_syncs;
mod leader_channels;
mod paths;
mod repair;
mod request;
mod spread;
mod sync_queue;
mod throttle;
mod unreachable;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use chronik_metadata::{Delta, MetadataImage, PartitionImage};
use chronik_remote::restore;
use chronik_replication::FetchPosition;
use chronik_types::{LeaderEpoch, NodeId, Now, PartitionIndex, TopicId, TopicPartition};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::partitions::Partitions;
use crate::peer::PeerClient;
use crate::timers::Expire;

pub use bounds::{BoundsCallback, PartitionBounds};
pub use headroom::IdleGauge;

use compacted_offsets::CompactedOffsetQueries;
pub(crate) use compacted_offsets::{COMPACTED_OFFSET, metadata_stamp};
pub(crate) use confirmations::{Confirmations, ConfirmedEpochs};
use headroom::Headroom;
use initial_syncs::InitialSyncs;
use leader_channels::{Channel, ChannelKind, LeaderChannels, fixed_fetcher_count};
use paths::{Paths, ReplicationDelays};
pub(crate) use repair::Repairs;
pub(crate) use request::ANY_REPLICA_READER;
pub use request::is_from_node;
#[cfg(test)]
pub(crate) use request::to_leader_response;
pub(crate) use sync_queue::{LARGE_SYNCS_MAX, SMALL_SYNC_BYTES_MAX, SMALL_SYNCS_MAX};
use throttle::Throttle;
use unreachable::{UnreachableLeader, UnreachableLeaders};
pub(crate) use window::{Round, Window, Windows};

/// Identifies a partition.
pub(crate) type Key = (TopicId, PartitionIndex);

/// The number of checks for lagging replicas per `replica.lag.time.max.ms`.
const LAG_CHECKS_PER_LIMIT: u64 = 4;

/// The longest time between two checks, in milliseconds. Each check also repeats ISR proposals with an unknown outcome.
const CHECK_MS_MAX: u64 = 1_000;

/// A partition that is fetched, or queued for its initial sync.
struct Followed {
    /// The catch-up channel of its leader, and of the fetcher that has it now.
    catch_up: Channel,
    leader_epoch: LeaderEpoch,
}

/// The replica fetchers of this broker.
pub struct ReplicaFetchers {
    cluster: Arc<Cluster>,
    partitions: Arc<Partitions>,
    repairs: Repairs,
    peers: Arc<dyn PeerClient>,
    /// Locked after `blocked` and before any channel.
    followed: Mutex<BTreeMap<Key, Followed>>,
    /// The partitions that are not fetched, because their log is not recovered or their role change is postponed. A
    /// fetch acknowledges all earlier records, which for an empty partition is enough to join the ISR. They are retried
    /// periodically, and bounded by the number of such partitions.
    ///
    /// This lock is also held while a partition's leader is chosen, so that the newest image wins.
    blocked: Mutex<BTreeSet<Key>>,
    leaders: Mutex<BTreeMap<NodeId, Arc<LeaderChannels>>>,
    /// `num.replica.fetchers`, or 0 if the number follows each leader's load.
    fixed_fetcher_count: AtomicU8,
    pub(crate) windows: Arc<Windows>,
    /// The size of the records that wait for the sync of a topic id.
    first_records_bytes: Arc<AtomicUsize>,
    unreachable: UnreachableLeaders,
    paths: Paths,
    throttle: Throttle,
    headroom: Headroom,
    initial_syncs: InitialSyncs,
    compacted_offset_queries: CompactedOffsetQueries,
}

impl ReplicaFetchers {
    pub(crate) fn new(partitions: Arc<Partitions>, peers: Arc<dyn PeerClient>) -> Self {
        let cluster = Arc::clone(&partitions.cluster);
        Self {
            repairs: Repairs::new(&partitions.logs, (&*cluster.config).into()),
            fixed_fetcher_count: AtomicU8::new(fixed_fetcher_count(&cluster.config, None)),
            windows: Arc::new(Windows::new(&cluster.config)),
            first_records_bytes: Arc::default(),
            cluster,
            partitions,
            peers,
            followed: Mutex::default(),
            blocked: Mutex::default(),
            leaders: Mutex::default(),
            unreachable: UnreachableLeaders::default(),
            paths: Paths::default(),
            throttle: Throttle::default(),
            headroom: Headroom::default(),
            initial_syncs: InitialSyncs::default(),
            compacted_offset_queries: CompactedOffsetQueries::default(),
        }
    }

    /// Sets the gauge that slows initial syncs on a busy CPU. Without one they keep their full rate. Call it once.
    pub fn set_idle_gauge(&self, gauge: IdleGauge) {
        let is_first = self.headroom.set_gauge(gauge);
        debug_assert!(is_first, "the idle gauge is set once");
    }

    /// Records that a partition is followed, and returns the catch-up channel of its fetcher.
    fn assign(&self, key: Key, leader: NodeId, leader_epoch: LeaderEpoch, is_mirror: bool) -> Channel {
        let channels =
            Arc::clone(self.leaders.lock().entry(leader).or_insert_with(|| LeaderChannels::new(leader)));
        let catch_up =
            if is_mirror { channels.assign_mirror() } else { channels.assign(self.fetcher_count(&channels)) };
        catch_up.leader.partition_count.fetch_add(1, Ordering::Relaxed);
        self.followed.lock().insert(key, Followed { catch_up: catch_up.clone(), leader_epoch });
        catch_up
    }

    /// Stops fetching a partition on all channels.
    fn stop(&self, key: &Key) {
        let Some(Followed { catch_up, .. }) = self.followed.lock().remove(key) else { return };
        catch_up.leader.partition_count.fetch_sub(1, Ordering::Relaxed);
        catch_up.sibling(ChannelKind::InitialSync).lock().stop(key);
        catch_up.visit_fetcher(|state| {
            state.stop(key);
        });
        self.initial_syncs.leave(key);
    }

    /// How often the channels have visited a partition.
    #[cfg(test)]
    pub(crate) fn visit_count(&self) -> u64 {
        self.leaders
            .lock()
            .values()
            .flat_map(LeaderChannels::all)
            .map(|channel| channel.lock().visit_count())
            .sum()
    }
}

impl ReplicaFetchers {
    /// Starts and stops fetching partitions according to a metadata change.
    pub(crate) fn follow_image(self: &Arc<Self>, image: &MetadataImage, delta: &Delta) {
        let mut touched = self.update_fetcher_count(image);
        for topic in &delta.topics_deleted {
            for (index, _) in topic.partitions() {
                let key = (topic.id, index);
                self.blocked.lock().remove(&key);
                self.stop(&key);
                self.initial_syncs.forget(&key);
            }
        }
        for change in &delta.partitions_changed {
            let mut blocked = self.blocked.lock();
            let key = (change.topic_id, change.partition);
            touched.extend(self.follow_partition(&mut blocked, image, key, &change.new));
        }
        // A leader that has registered again may have a new address, so retry it at once.
        touched.extend(delta.brokers_changed.iter().copied().filter(|node| *node != self.cluster.node_id()));
        if delta.brokers_changed.contains(&self.cluster.node_id()) {
            // This broker may have just registered, which allows it to fetch.
            touched.extend(self.leaders.lock().keys());
        }
        touched.extend(self.start_queued_syncs());
        self.fetch_at_once(touched);
    }

    fn fetch_at_once(self: &Arc<Self>, leaders: BTreeSet<NodeId>) {
        let now = self.cluster.clock.now();
        for leader in leaders {
            let Some(channels) = self.leaders.lock().get(&leader).cloned() else { continue };
            for channel in channels.all() {
                channel.lock().try_at_once();
                self.send_next(now, &channel);
            }
        }
    }

    /// Ensures that a partition is fetched from its current leader only, or not at all while it is blocked. Returns the
    /// leader if fetching from it starts now.
    fn follow_partition(
        self: &Arc<Self>,
        blocked: &mut BTreeSet<Key>,
        image: &MetadataImage,
        key: Key,
        state: &PartitionImage,
    ) -> Option<NodeId> {
        let (topic_id, index) = key;
        let was_blocked = blocked.remove(&key);
        let leader = state.leader.filter(|leader| {
            *leader != self.cluster.node_id() && state.replicas.contains(&self.cluster.node_id())
        });
        let Some(leader) = leader else {
            self.stop(&key);
            if !state.is_copying(self.cluster.node_id()) {
                self.initial_syncs.forget(&key);
            }
            return None;
        };
        let is_current = |followed: &Followed| {
            followed.catch_up.leader.node == leader && followed.leader_epoch == state.leader_epoch
        };
        let is_failed = self.is_failed(image, key);
        if !is_failed && self.followed.lock().get(&key).is_some_and(is_current) {
            return None;
        }
        self.stop(&key);
        let topic = image.topic_by_id(topic_id)?;
        if is_failed {
            blocked.insert(key);
            // The state of a directory is logged once for all its partitions.
            if !was_blocked && self.partitions.logs.impaired_version().is_none() {
                tracing::warn!(
                    topic = &*topic.name,
                    partition = index.get(),
                    leader_epoch = state.leader_epoch.get(),
                    "the log could not be recovered; replication is paused until it is"
                );
            }
            return None;
        }
        // The role change is postponed, so a truncation for the previous leader may be in flight. A fetch from the
        // present log end would acknowledge records that this replica is about to drop.
        let open = self.partitions.get(topic_id, index);
        if open.is_some_and(|partition| partition.leader_epoch() < state.leader_epoch) {
            blocked.insert(key);
            return None;
        }
        let position = self.partitions.fetch_position(topic, index, state.leader_epoch);
        // The previous process may have exited before its flush finished, and the first fetch may admit this replica to
        // the ISR.
        if state.is_copying(self.cluster.node_id())
            && position.log_start_offset < position.fetch_offset
            && let Ok(partition) = self.partitions.partition_of(topic, index)
        {
            partition.flush_initial_sync(None, 0);
        }
        let catch_up = self.assign(key, leader, state.leader_epoch, image.read_only_mirror(topic).is_some());
        if self.initial_syncs.enter(key, state, self.cluster.node_id()) {
            return None;
        }
        self.follow_in(image, &catch_up, key, position);
        Some(leader)
    }

    /// Adds a partition to a channel.
    fn follow_in(
        self: &Arc<Self>,
        image: &MetadataImage,
        channel: &Channel,
        key: Key,
        position: FetchPosition,
    ) {
        let rates = self.throttle_rates(image, key);
        let mut state = channel.lock();
        if channel.kind == ChannelKind::InitialSync || !rates.is_empty() {
            state.follow_throttled(key, position, rates);
        } else {
            state.follow(key, position);
        }
        // The leader's session may still have a sync that was queued again, and omit it from a full response.
        if channel.kind == ChannelKind::InitialSync && self.initial_syncs.is_behind(&key) {
            state.behind.insert(key);
        }
        // Even a new leader may admit this replica to the ISR on its first fetch, so keep waiting for the flush.
        self.hold_while_syncing(channel, &mut state, key);
    }

    fn is_failed(&self, image: &MetadataImage, (topic_id, partition): Key) -> bool {
        let name =
            image.topic_by_id(topic_id).map(|it| TopicPartition { topic: Arc::clone(&it.name), partition });
        name.is_some_and(|name| self.partitions.logs.is_failed(&name))
    }

    /// Stops fetching the partitions of a log directory that has failed, and fetches those that were given a new one.
    pub(crate) fn follow_directories(self: &Arc<Self>) {
        {
            let (mut blocked, image) = (self.blocked.lock(), self.cluster.metadata.image());
            let followed: Vec<Key> = self.followed.lock().keys().copied().collect();
            blocked.extend(followed.into_iter().filter(|key| self.is_failed(&image, *key)));
        }
        self.follow_blocked();
    }

    /// Follows partitions whose logs are recovered by now, or whose postponed role changes are complete.
    pub(crate) fn follow_blocked(self: &Arc<Self>) {
        let keys = self.blocked.lock().clone();
        let mut touched = BTreeSet::new();
        for key in keys {
            let mut blocked = self.blocked.lock();
            if !blocked.contains(&key) {
                continue;
            }
            let image = self.cluster.metadata.image();
            let state = image.topic_by_id(key.0).and_then(|topic| topic.partition(key.1));
            match state {
                Some(state) => touched.extend(self.follow_partition(&mut blocked, &image, key, state)),
                None => drop(blocked.remove(&key)),
            }
        }
        touched.extend(self.start_queued_syncs());
        self.fetch_at_once(touched);
    }

    /// The leader from which a partition is fetched.
    #[cfg(test)]
    pub(crate) fn fetched_leader(&self, key: Key) -> Option<NodeId> {
        self.followed.lock().get(&key).map(|followed| followed.catch_up.leader.node)
    }

    /// Returns the number of leaders that have been unreachable for longer than a restart takes.
    pub fn unreachable_leader_count(&self) -> usize {
        self.unreachable.warned_count()
    }

    /// Logs a warning for each leader that has been unreachable for long.
    fn warn_of_unreachable_leaders(&self, now: Now) {
        if self.unreachable.is_empty() {
            return;
        }
        // The leaders accept no connections until a restore has ended.
        let may_fetch = !restore::is_pending(&self.cluster.metadata.image());
        let if_followed = |leader: &Arc<LeaderChannels>| {
            (may_fetch && 0 < leader.partition_count.load(Ordering::Relaxed)).then_some(leader.node)
        };
        let followed = self.leaders.lock().values().filter_map(if_followed).collect();
        for UnreachableLeader { leader, lasted_ms, reason } in self.unreachable.due(now.monotonic, &followed)
        {
            tracing::warn!(
                "Records of broker {leader} have not been replicated to this node for {} s: {reason}. Make \
                 that address reachable from this node, or correct it in CHRONIK_CLUSTER_PEERS",
                lasted_ms / 1_000
            );
        }
    }

    /// Starts the periodic check for lagging replicas of the partitions that this broker leads. Call it once.
    pub(crate) fn start_checks(self: &Arc<Self>, now: Now) {
        let pause_ms =
            (self.cluster.config.replica_lag_time_max_ms / LAG_CHECKS_PER_LIMIT).clamp(1, CHECK_MS_MAX);
        let pause_ms = pause_ms.min(self.cluster.config.probe_interval_ms);
        let check = ReplicaCheck { fetchers: Arc::downgrade(self), pause_ms };
        self.cluster.timers.arm(now.monotonic.plus_ms(pause_ms), Arc::new(check));
    }
}

/// The periodic timer that checks for lagging replicas and retries blocked work.
struct ReplicaCheck {
    fetchers: Weak<ReplicaFetchers>,
    pause_ms: u64,
}

impl Expire for ReplicaCheck {
    fn expire(self: Arc<Self>, now: Now) {
        let Some(fetchers) = self.fetchers.upgrade().filter(|fetchers| !fetchers.cluster.is_stopping())
        else {
            return;
        };
        let mut delays = ReplicationDelays::default();
        fetchers.partitions.check_replicas(now, |follower, delay_ms| delays.record(follower, delay_ms));
        fetchers.measure_paths(now.monotonic, delays);
        fetchers.follow_blocked();
        fetchers.warn_of_unreachable_leaders(now);
        fetchers.partitions.first_batches().forget_old(now.monotonic);
        fetchers.cluster.timers.arm(now.monotonic.plus_ms(self.pause_ms), self);
    }
}
