//! The fetch channels to one leader, and the assignment of partitions to fetchers.
//!
//! Each of the `num.replica.fetchers` fetchers has a catch-up channel and a main channel. All share one initial sync
//! channel. Channels are locked in the order in which partitions pass through them: initial sync, catch-up, main.
//!
//! Mirrors have a fetcher of their own, so that local producers do not wait for the large responses of a link's catch-up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use chronik_metadata::{ConfigResource, MetadataImage};
use chronik_replication::FetchPosition;
use chronik_types::NodeId;
use parking_lot::{Mutex, MutexGuard};

use super::channel::ChannelState;
use super::{Key, ReplicaFetchers};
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

    /// Returns all channels.
    pub(super) fn all(self: &Arc<Self>) -> impl Iterator<Item = Channel> {
        let of_fetcher =
            |fetcher| [ChannelKind::Main, ChannelKind::CatchUp].map(|kind| self.channel(kind, fetcher));
        (0..=MIRROR_FETCHER).flat_map(of_fetcher).chain([self.channel(ChannelKind::InitialSync, 0)])
    }

    fn channel(self: &Arc<Self>, kind: ChannelKind, fetcher: u8) -> Channel {
        Channel { leader: Arc::clone(self), kind, fetcher }
    }
}

/// A handle to one fetch channel.
#[derive(Clone)]
pub(super) struct Channel {
    pub(super) leader: Arc<LeaderChannels>,
    pub(super) kind: ChannelKind,
    /// At most [`MIRROR_FETCHER`].
    fetcher: u8,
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

    /// Removes a partition from this fetcher's catch-up and main channels, and returns its position.
    pub(super) fn remove_from_fetcher(&self, key: &Key) -> Option<FetchPosition> {
        let channels = [ChannelKind::CatchUp, ChannelKind::Main].map(|kind| self.sibling(kind));
        // Lock both together, or a partition that is moving between them could be missed in both.
        let [mut catch_up, mut main] = channels.each_ref().map(Self::lock);
        catch_up.stop(key).or_else(|| main.stop(key))
    }
}

impl ReplicaFetchers {
    /// Returns the number of fetchers per leader.
    pub(super) fn fetcher_count(&self) -> u8 {
        self.fetcher_count.load(Ordering::Relaxed)
    }

    /// Spreads all partitions again if `num.replica.fetchers` has changed. Returns the leaders to fetch from.
    pub(super) fn update_fetcher_count(self: &Arc<Self>, image: &MetadataImage) -> BTreeSet<NodeId> {
        let resources = [ConfigResource::Broker(self.cluster.node_id()), ConfigResource::BrokerDefault];
        let dynamic = resources
            .iter()
            .find_map(|resource| image.config(resource, NUM_REPLICA_FETCHERS)?.trim().parse::<u32>().ok());
        let count = dynamic
            .map_or(self.cluster.config.replica_fetchers, |count| u8::try_from(count).unwrap_or(u8::MAX));
        let count = count.clamp(1, REPLICA_FETCHERS_MAX);
        let mut leaders = BTreeSet::new();
        if self.fetcher_count.swap(count, Ordering::Relaxed) == count {
            return leaders;
        }
        let _blocked = self.blocked.lock();
        for (key, followed) in self.followed.lock().iter_mut() {
            if followed.catch_up.fetcher == MIRROR_FETCHER {
                continue;
            }
            let next = followed.catch_up.leader.assign(count);
            if next.fetcher != followed.catch_up.fetcher
                && let Some(position) = followed.catch_up.remove_from_fetcher(key)
            {
                self.follow_in(image, &next, *key, position);
                leaders.insert(next.leader.node);
            }
            followed.catch_up = next;
        }
        leaders
    }
}
