//! The fetch channels to one leader, and the assignment of partitions to fetchers.
//!
//! Each fetcher has a catch-up channel and a main channel. All share one initial sync channel. Channels are locked in the
//! order in which partitions pass through them: initial sync, catch-up, main. Only the holder of `followed` locks the
//! channels of two fetchers.
//!
//! Mirrors have a fetcher of their own, so that local producers do not wait for the large responses of a link's catch-up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use chronik_metadata::{ConfigResource, MetadataImage};
use chronik_types::{NodeId, Now};
use parking_lot::{Mutex, MutexGuard};

use super::ReplicaFetchers;
use super::channel::ChannelState;
use super::spread::Spread;
use crate::config::BrokerConfig;
use crate::peer::{PeerChannel, REPLICA_FETCHERS_MAX};

const NUM_REPLICA_FETCHERS: &str = "num.replica.fetchers";
/// The number of the fetcher for mirrors, which is the last one.
const MIRROR_FETCHER: u8 = REPLICA_FETCHERS_MAX;

/// The kinds of [`PeerChannel`] that carry replica fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChannelKind {
    InitialSync,
    CatchUp,
    Main,
}

/// The channels to one leader. A channel connects with its first request.
pub(super) struct LeaderChannels {
    pub(super) node: NodeId,
    /// The number of partitions that are followed there.
    pub(super) partition_count: AtomicUsize,
    /// Whether a fetch has failed since the last one succeeded.
    pub(super) has_failed: AtomicBool,
    assigned_count: AtomicUsize,
    /// The [`Channel::bit`] of each unused channel that must get a response before any partition moves.
    connecting: AtomicU64,
    /// No other lock is taken under this one.
    spread: Mutex<Spread>,
    initial_sync: Mutex<ChannelState>,
    catch_up: [Mutex<ChannelState>; MIRROR_FETCHER as usize + 1],
    main: [Mutex<ChannelState>; MIRROR_FETCHER as usize + 1],
}

impl LeaderChannels {
    pub(super) fn new(node: NodeId) -> Arc<Self> {
        Arc::new(Self {
            node,
            partition_count: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
            assigned_count: AtomicUsize::new(0),
            connecting: AtomicU64::new(0),
            spread: Mutex::default(),
            initial_sync: Mutex::default(),
            catch_up: Default::default(),
            main: Default::default(),
        })
    }

    /// Returns the catch-up channel of the next fetcher in turn. The partitions of a topic are followed one after
    /// another, so this spreads each topic evenly, whichever of its partitions the leader has.
    pub(super) fn assign(self: &Arc<Self>, fetcher_count: u8) -> Channel {
        let turn = self.assigned_count.fetch_add(1, Ordering::Relaxed) % usize::from(fetcher_count);
        self.channel(ChannelKind::CatchUp, u8::try_from(turn).unwrap_or(0))
    }

    /// Returns the catch-up channel for mirrors. A promotion begins a new leader epoch, which assigns them again.
    pub(super) fn assign_mirror(self: &Arc<Self>) -> Channel {
        self.channel(ChannelKind::CatchUp, MIRROR_FETCHER)
    }

    /// Whether moves wait for a channel to connect.
    pub(super) fn is_connecting(&self) -> bool {
        self.connecting.load(Ordering::Acquire) != 0
    }

    /// Returns all channels.
    pub(super) fn all(self: &Arc<Self>) -> impl Iterator<Item = Channel> {
        let of_fetcher =
            |fetcher| [ChannelKind::Main, ChannelKind::CatchUp].map(|kind| self.channel(kind, fetcher));
        (0..=MIRROR_FETCHER).flat_map(of_fetcher).chain([self.channel(ChannelKind::InitialSync, 0)])
    }

    pub(super) fn channel(self: &Arc<Self>, kind: ChannelKind, fetcher: u8) -> Channel {
        Channel { leader: Arc::clone(self), kind, fetcher }
    }
}

/// A handle to one fetch channel.
#[derive(Clone)]
pub(super) struct Channel {
    pub(super) leader: Arc<LeaderChannels>,
    pub(super) kind: ChannelKind,
    /// At most [`MIRROR_FETCHER`].
    pub(super) fetcher: u8,
}

impl Channel {
    pub(super) fn lock(&self) -> MutexGuard<'_, ChannelState> {
        let of_kind = match self.kind {
            ChannelKind::InitialSync => return self.leader.initial_sync.lock(),
            ChannelKind::CatchUp => &self.leader.catch_up,
            ChannelKind::Main => &self.leader.main,
        };
        of_kind.get(usize::from(self.fetcher)).expect("the fetcher count is clamped").lock()
    }

    /// Returns the same fetcher's channel of another kind.
    pub(super) fn sibling(&self, kind: ChannelKind) -> Self {
        self.leader.channel(kind, self.fetcher)
    }

    pub(super) fn peer_channel(&self) -> PeerChannel {
        match self.kind {
            ChannelKind::InitialSync => PeerChannel::InitialSync,
            ChannelKind::CatchUp => PeerChannel::CatchUp(self.fetcher),
            ChannelKind::Main => PeerChannel::Main(self.fetcher),
        }
    }

    fn bit(&self) -> u64 {
        match self.kind {
            ChannelKind::InitialSync => 0,
            ChannelKind::CatchUp => 1 << (2 * self.fetcher),
            ChannelKind::Main => 2 << (2 * self.fetcher),
        }
    }

    /// Whether moves wait for this channel's next response, so that it sends a request even without partitions.
    pub(super) fn is_connecting(&self) -> bool {
        self.leader.connecting.load(Ordering::Acquire) & self.bit() != 0
            && 0 < self.leader.partition_count.load(Ordering::Relaxed)
    }

    /// Whether this channel's partitions are spread over the leader's fetchers.
    pub(super) fn is_spread(&self) -> bool {
        self.kind != ChannelKind::InitialSync && self.fetcher != MIRROR_FETCHER
    }

    /// Calls `visit` for this fetcher's catch-up and main channels.
    pub(super) fn visit_fetcher(&self, mut visit: impl FnMut(&mut ChannelState)) {
        let channels = [ChannelKind::CatchUp, ChannelKind::Main].map(|kind| self.sibling(kind));
        // Lock both together, or a partition that is moving between them could be missed in both.
        for state in &mut channels.each_ref().map(Self::lock) {
            visit(state);
        }
    }
}

/// Returns the number of fetchers that the operator has set, or 0.
pub(super) fn fixed_fetcher_count(config: &BrokerConfig, dynamic: Option<u32>) -> u8 {
    let dynamic = dynamic.map(|count| u8::try_from(count).unwrap_or(u8::MAX));
    let count = dynamic.or((!config.replica_fetchers_follow_load).then_some(config.replica_fetchers));
    count.map_or(0, |count| count.clamp(1, REPLICA_FETCHERS_MAX))
}

impl ReplicaFetchers {
    /// Returns the number of fetchers over which a leader's partitions are spread.
    pub(super) fn fetcher_count(&self, leader: &LeaderChannels) -> u8 {
        match self.fixed_fetcher_count.load(Ordering::Relaxed) {
            0 => leader.spread.lock().count(),
            count => count,
        }
    }

    /// Spreads all partitions again if `num.replica.fetchers` has changed. Returns the leaders to fetch from.
    pub(super) fn update_fetcher_count(&self, image: &MetadataImage) -> BTreeSet<NodeId> {
        let resources = [ConfigResource::Broker(self.cluster.node_id()), ConfigResource::BrokerDefault];
        let dynamic = resources
            .iter()
            .find_map(|resource| image.config(resource, NUM_REPLICA_FETCHERS)?.trim().parse::<u32>().ok());
        let count = fixed_fetcher_count(&self.cluster.config, dynamic);
        if self.fixed_fetcher_count.swap(count, Ordering::Relaxed) == count {
            return BTreeSet::new();
        }
        let leaders = self.leaders.lock().clone();
        for leader in leaders.values() {
            self.reassign(leader);
        }
        leaders.into_keys().collect()
    }

    /// Lets `change` adapt a leader's number of fetchers, unless the operator has set it. No channel may be locked.
    pub(super) fn change_spread(
        self: &Arc<Self>,
        now: Now,
        channel: &Channel,
        change: impl FnOnce(&mut Spread),
    ) {
        if !channel.is_spread() || self.fixed_fetcher_count.load(Ordering::Relaxed) != 0 {
            return;
        }
        let mut spread = channel.leader.spread.lock();
        let old_count = spread.count();
        change(&mut spread);
        let count = spread.count();
        drop(spread);
        if count != old_count {
            tracing::debug!(
                "the fetchers for broker {} change from {old_count} to {count}",
                channel.leader.node
            );
            self.reassign(&channel.leader);
            channel.leader.all().for_each(|channel| self.send_next(now, &channel));
        }
    }

    /// Records a response, and starts the moves if they waited for it alone. No channel may be locked.
    pub(super) fn set_connected(self: &Arc<Self>, now: Now, channel: &Channel) {
        let bit = channel.bit();
        if channel.is_connecting() && channel.leader.connecting.fetch_and(!bit, Ordering::AcqRel) == bit {
            channel.leader.all().for_each(|channel| self.send_next(now, &channel));
        }
    }

    /// Assigns a leader's partitions to its fetchers again. They move once the fetchers that receive them are connected.
    fn reassign(&self, leader: &Arc<LeaderChannels>) {
        // A partition that is being followed is not in its channel yet.
        let _blocked = self.blocked.lock();
        let count = self.fetcher_count(leader);
        leader.assigned_count.store(0, Ordering::Relaxed);
        let (mut all_followed, mut receivers) = (self.followed.lock(), BTreeSet::new());
        for (key, followed) in all_followed.iter_mut() {
            if followed.catch_up.leader.node != leader.node || !followed.catch_up.is_spread() {
                continue;
            }
            let next = leader.assign(count);
            let leaves_for = (next.fetcher != followed.catch_up.fetcher).then_some(next.fetcher);
            let mut is_fetched = false;
            followed.catch_up.visit_fetcher(|state| is_fetched |= state.set_leaving(*key, leaves_for));
            if is_fetched {
                receivers.extend(leaves_for);
            } else {
                // It gets there after its initial sync.
                followed.catch_up = next;
            }
        }
        let unused = leader.all().filter(|it| receivers.contains(&it.fetcher) && it.lock().is_unused());
        leader.connecting.store(unused.fold(0, |bits, channel| bits | channel.bit()), Ordering::Release);
    }
}
