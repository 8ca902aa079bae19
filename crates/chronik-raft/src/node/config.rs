//! A node's configuration, and the settings that it gives the `raft` crate.

use chronik_metadata::{FORMAT_VERSION_MAX, MetadataImage};
use chronik_types::{DiskId, NodeId};
use raft::RawNode;

use super::QuorumRecovery;
use super::elections::{ELECTION_RANK_MAX, ELECTION_STAGGER_TICKS, election_ticks};
use crate::slog_bridge;
use crate::store::{LogStore, raft_id};
use crate::timeouts::RaftTimeouts;

/// The maximum size of the uncommitted entries. Further proposals fail with
/// [`chronik_metadata::ProposeError::Busy`].
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// The maximum size of the entries in one message to a follower.
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// The maximum number of in-flight appends per follower.
const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// Ticks between the leader's heartbeats.
const HEARTBEAT_TICKS: usize = 2;

/// A node's startup configuration.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// This node.
    pub node_id: NodeId,
    /// The voters that bootstrap the cluster. After that, the log defines the voters.
    pub voters: Vec<NodeId>,
    /// A random number that is unique to this process. It distinguishes this process's requests from those of earlier
    /// ones.
    pub incarnation: u64,
    /// A random id for this node's directory, used if it has none yet and the node is not standalone.
    pub new_disk_id: DiskId,
    /// Lets this node vote although it has lost acknowledged entries (`vote.after.loss`). The operator asserts that the
    /// missing entries cannot be recovered.
    pub votes_after_loss: bool,
    /// Makes this node the sole voter (`quorum.recover`). The operator asserts that a majority is permanently lost.
    pub recovery: Option<QuorumRecovery>,
    /// The timeout for proposals and barriers.
    pub proposal_timeout_ms: u64,
    /// A snapshot is taken when the log reaches this many entries.
    pub snapshot_entries_max: u64,
    /// A snapshot is also taken when the log reaches both this size and four times the last snapshot's size.
    pub snapshot_log_bytes_max: u64,
    /// How many entries are kept before a snapshot, so that a slightly lagging follower does not need the whole image.
    pub retained_entries_max: usize,
    /// The metadata format of a single node's new log. Tests may override the build's value.
    pub format_version_max: u32,
}

impl RaftConfig {
    /// Creates a configuration with the default limits. `incarnation` must be unique among this node's processes.
    pub fn new(node_id: NodeId, voters: Vec<NodeId>, incarnation: u64) -> Self {
        Self {
            node_id,
            voters,
            incarnation,
            new_disk_id: DiskId(u128::from(raft_id(node_id)) << 64 | u128::from(incarnation)),
            votes_after_loss: false,
            recovery: None,
            proposal_timeout_ms: 5_000,
            snapshot_entries_max: 10_000,
            snapshot_log_bytes_max: 4 << 20,
            retained_entries_max: 1024,
            format_version_max: FORMAT_VERSION_MAX,
        }
    }
}

/// Creates the `raft` crate's node on top of a store.
pub(super) fn raw_node(
    config: &RaftConfig,
    timeouts: &RaftTimeouts,
    store: LogStore,
    image: &MetadataImage,
) -> raft::Result<RawNode<LogStore>> {
    let rank_ticks_max = ELECTION_RANK_MAX.saturating_mul(ELECTION_STAGGER_TICKS);
    let election_tick = election_ticks(timeouts);
    let raft_config = raft::Config {
        id: raft_id(config.node_id),
        applied: image.applied_index().get(),
        heartbeat_tick: HEARTBEAT_TICKS,
        election_tick,
        min_election_tick: election_tick,
        max_election_tick: election_tick.saturating_add(rank_ticks_max).saturating_add(1),
        max_size_per_msg: APPEND_BYTES_MAX,
        max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        check_quorum: true,
        pre_vote: true,
        ..raft::Config::default()
    };
    RawNode::new(&raft_config, store, &slog_bridge::logger())
}
