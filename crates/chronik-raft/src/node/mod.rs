//! One node of the metadata quorum: the `raft` crate, its store and the state machine, as one synchronous value.
//!
//! The inputs are ticks and encoded messages. Messages leave through a [`Transport`], and image changes through an
//! [`Observer`]. Safety depends on which messages wait for a sync (RAFT-4); `persistence.rs` decides that.

mod compaction;
mod formats;
mod lease;
mod liveness;
mod persistence;
mod progress;
mod proposals;
mod quorum;
mod reads;
mod recovery;
mod rejoin;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::Disk;
use chronik_metadata::{
    ApplyError, ApplyResult, CommandBatch, Delta, FORMAT_VERSION_MAX, MetadataImage, QuorumState,
    SnapshotError,
};
use chronik_types::{DiskId, LogIndex, MonotonicMs, NodeId, Term};
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType};
use raft::{GetEntriesContext, RawNode, SnapshotStatus, StateRole};
use thiserror::Error;

use crate::driver::TICK_MS;
use crate::frame::{Body, Frame};
use crate::membership::{self, MembershipError};
use crate::metrics::RaftMetrics;
use crate::slog_bridge;
use crate::store::{LogStore, StoreError, node_id, raft_id};
use crate::timeouts::RaftTimeouts;
use crate::transport::{PeerMessage, Transport};
use crate::wire::{self, WireError};
use crate::writer::RaftWriter;
use compaction::Compaction;
use formats::Formats;
pub use lease::{CONTACT_INTERVAL_MS, CONTACT_TIMEOUT_MS};
use lease::{Fencings, Lease};
use liveness::Liveness;
pub use liveness::{
    FENCED_HEARTBEAT_MS, FORMER_LEADER_MS, HEARTBEAT_MS, LIVENESS_CHECK_MS, SESSION_TIMEOUT_MS,
};
use persistence::{InFlight, Retry};
use progress::Progress;
use proposals::Proposals;
use reads::{ReadPurpose, Reads};
pub use recovery::QuorumRecovery;
use recovery::Recovery;
use rejoin::{PRIORITY_OF_ONE_OF_TWO, apply_vote_after_loss};

/// The maximum encoded size of a batch. A topic with 100,000 partitions fits.
pub const PROPOSAL_BYTES_MAX: usize = 32 << 20;

/// The maximum size of the uncommitted entries. Further proposals fail with
/// [`chronik_metadata::ProposeError::Busy`].
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// The maximum size of the entries in one message to a follower.
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// The maximum number of in-flight appends per follower.
const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// Ticks between the leader's heartbeats.
const HEARTBEAT_TICKS: usize = 2;

/// The additional election timeout for each voter rank. Distinct timeouts make elections deterministic and split votes
/// rare; a vote takes less than two ticks.
const ELECTION_STAGGER_TICKS: usize = 2;

/// The highest rank that raft's timeout range covers. Voters beyond it share one timeout.
const ELECTION_RANK_MAX: usize = 1_000;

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

/// Receives each new image before any proposal in it completes.
pub trait Observer: Send {
    /// `image` is the new image, and `delta` its difference from the previous one.
    fn image_changed(&mut self, image: &Arc<MetadataImage>, delta: &Delta);
}

/// Why a node has stopped participating. All of these errors are fatal.
#[derive(Debug, Error)]
pub enum RaftError {
    /// The directory cannot be used, or a write to it failed.
    #[error("the metadata log failed")]
    Store(#[from] StoreError),
    /// An entry cannot be applied.
    #[error("the metadata log cannot be applied")]
    Apply(#[from] ApplyError),
    /// A snapshot from the leader cannot be used.
    #[error("the leader's metadata snapshot cannot be used")]
    Snapshot(#[from] SnapshotError),
    /// A configuration change cannot be applied.
    #[error("a change of the metadata quorum cannot be applied")]
    Membership(#[from] MembershipError),
    /// The leader's metadata belongs to a different cluster.
    #[error(
        "the data directory of node {node} belongs to cluster '{own}', but the leader is in cluster \
         '{found}'; check the peer list, or use a different data directory"
    )]
    OtherCluster {
        /// This node.
        node: NodeId,
        /// The cluster id in its directory.
        own: String,
        /// The cluster id in the leader's metadata.
        found: String,
    },
    /// The requested quorum recovery is not possible.
    #[error("cannot apply quorum.recover: {reason}; correct or remove the setting")]
    NotRecovered {
        /// The cause.
        reason: String,
    },
    /// Another node has performed a quorum recovery, so this node's metadata is obsolete.
    #[error(
        "another node recovered the quorum after a majority was lost, so this node's metadata is obsolete; \
         start this node again to receive the cluster's metadata"
    )]
    Superseded,
    /// The `raft` crate returned an error.
    #[error("raft failed")]
    Raft(#[from] raft::Error),
}

/// Why a peer's message was not processed. Only [`StepError::Fatal`] stops the node.
#[derive(Debug, Error)]
pub enum StepError {
    /// It cannot be decoded.
    #[error("cannot decode a message from node {from}")]
    Wire {
        /// The peer.
        from: NodeId,
        /// The cause.
        #[source]
        source: WireError,
    },
    /// It names the wrong sender or receiver.
    #[error("node {from} sent a message from raft id {claimed_from} to raft id {claimed_to}")]
    Misdirected {
        /// The peer.
        from: NodeId,
        /// The sender that the message names.
        claimed_from: u64,
        /// The receiver that the message names.
        claimed_to: u64,
    },
    /// The node must stop.
    #[error(transparent)]
    Fatal(#[from] RaftError),
}

/// The current leader and term. A leader of 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Leadership {
    leader: u64,
    term: u64,
}

/// Ticks without a leader until the first voter starts an election.
fn election_ticks(timeouts: &RaftTimeouts) -> usize {
    usize::try_from(timeouts.election_ms().div_ceil(TICK_MS)).unwrap_or(usize::MAX)
}

/// Creates the `raft` crate's node on top of a store.
fn raw_node(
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

/// One node of the metadata quorum.
pub struct RaftNode {
    config: RaftConfig,
    timeouts: RaftTimeouts,
    raw: RawNode<LogStore>,
    image: Arc<MetadataImage>,
    conf_state: ConfState,
    /// With two voters, whether this node is certain to have every entry committed before the quorum shrank or grew to
    /// those two. True for any other number of voters.
    is_pair_confirmed: bool,
    /// The time of the current step.
    now: MonotonicMs,
    proposals: Proposals,
    reads: Reads,
    lease: Lease,
    fencings: Fencings,
    liveness: Liveness,
    formats: Formats,
    progress: Progress,
    metrics: RaftMetrics,
    transport: Box<dyn Transport>,
    observer: Box<dyn Observer>,
    /// Runs the writes on another thread. Without it, they run in [`RaftNode::advance`].
    writer: Option<RaftWriter>,
    in_flight: Option<InFlight>,
    /// Set while the disk is full. Raft is not called until the retry succeeds.
    stalled: Option<Retry>,
    /// Whether the full disk has been logged. The write is retried on every tick.
    is_full_logged: bool,
    compaction: Compaction,
    recovery: Option<Recovery>,
    /// The latest snapshot transfer result for each peer, deferred while the node is stalled.
    deferred_snapshot_reports: BTreeMap<u64, bool>,
    /// When this node last sent a rejoin request.
    rejoin_requested_at: Option<MonotonicMs>,
    was_leader: bool,
    seen_term: u64,
    /// See [`QuorumState::leader_applied_index`].
    leader_applied_index: u64,
}

impl RaftNode {
    /// Opens a node's directory. A sole voter becomes the leader immediately, and its image is complete after the first
    /// [`RaftNode::advance`].
    pub fn open(
        config: RaftConfig,
        disk: Arc<dyn Disk>,
        dir: &Path,
        transport: Box<dyn Transport>,
        observer: Box<dyn Observer>,
    ) -> Result<Self, RaftError> {
        Self::open_with_timeouts(config, RaftTimeouts::default(), disk, dir, transport, observer)
    }

    /// Like [`RaftNode::open`], with custom timeouts.
    pub fn open_with_timeouts(
        config: RaftConfig,
        timeouts: RaftTimeouts,
        disk: Arc<dyn Disk>,
        dir: &Path,
        transport: Box<dyn Transport>,
        observer: Box<dyn Observer>,
    ) -> Result<Self, RaftError> {
        let (mut store, mut image) = LogStore::open(disk, dir, config.node_id, &config.voters)?;
        if config.voters != [config.node_id] {
            store.load_or_assign_disk_id(config.new_disk_id)?;
        }
        if config.votes_after_loss {
            apply_vote_after_loss(&mut store)?;
        }
        if store.is_log_empty() && (config.voters.is_empty() || store.rejoining_up_to().is_some()) {
            image = store.reset_for_snapshot();
        }
        let recovery = Recovery::of(config.recovery.as_ref(), &store)?;
        let state = raft::Storage::initial_state(&store)?;
        let raw = raw_node(&config, &timeouts, store, &image)?;
        let seen_term = state.hard_state.term;
        let proposals = Proposals::new(config.incarnation);
        let mut node = Self {
            config,
            timeouts,
            raw,
            image: Arc::new(image),
            conf_state: state.conf_state,
            is_pair_confirmed: true,
            now: MonotonicMs(0),
            proposals,
            reads: Reads::default(),
            lease: Lease::default(),
            fencings: Fencings::default(),
            liveness: Liveness::default(),
            formats: Formats::default(),
            progress: Progress::default(),
            metrics: RaftMetrics::default(),
            transport,
            observer,
            writer: None,
            in_flight: None,
            stalled: None,
            is_full_logged: false,
            compaction: Compaction::default(),
            recovery,
            deferred_snapshot_reports: BTreeMap::new(),
            rejoin_requested_at: None,
            was_leader: false,
            seen_term,
            leader_applied_index: 0,
        };
        if node.is_only_voter() {
            node.metrics.elections_started_count = 1;
            node.raw.campaign()?;
        }
        Ok(node)
    }

    /// The newest image.
    pub fn image(&self) -> &Arc<MetadataImage> {
        &self.image
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether this node is the whole quorum, without learners, so that it needs neither ticks nor messages.
    pub fn is_only_voter(&self) -> bool {
        self.conf_state.voters == [raft_id(self.config.node_id)]
            && self.conf_state.voters_outgoing.is_empty()
            && self.conf_state.learners.is_empty()
    }

    /// Whether the node is waiting for disk space.
    pub fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// This node's metrics.
    pub fn metrics(&self) -> RaftMetrics {
        RaftMetrics {
            proposals_in_flight_count: self.proposals.len(),
            log_bytes: self.raw.store().wal_bytes(),
            ..self.metrics
        }
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// The leader, if known.
    fn leader(&self) -> Option<NodeId> {
        node_id(self.raw.raft.leader_id)
    }

    fn leadership(&self) -> Leadership {
        Leadership { leader: self.raw.raft.leader_id, term: self.raw.raft.term }
    }

    /// This node's view of the quorum.
    pub fn quorum(&self) -> QuorumState {
        let nodes = |ids: &[u64]| ids.iter().filter_map(|id| node_id(*id)).collect();
        QuorumState {
            is_leader: self.is_leader(),
            leader: self.leader(),
            term: self.term(),
            commit_index: LogIndex(self.raw.raft.raft_log.committed),
            applied_index: self.image.applied_index(),
            leader_applied_index: LogIndex(self.leader_applied_index),
            voters: nodes(&self.conf_state.voters),
            learners: nodes(&self.conf_state.learners),
            replicas: self.replicas(),
        }
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        // A follower needs ticks only for elections.
        if self.stalled.is_some() || self.is_rejoining() {
            return;
        }
        if self.in_flight.is_none() || self.is_leader() {
            self.stagger_election();
            self.raw.tick();
        } else if self.leader().is_some() {
            // An election needs the disk, so none starts or times out during a write. The leader's silence still counts.
            self.raw.raft.election_elapsed = self.raw.raft.election_elapsed.saturating_add(1);
        }
    }

    /// Sets the election timeout from this node's rank among the current voters. It must be set repeatedly, because
    /// raft picks a random timeout whenever it resets its timer.
    fn stagger_election(&mut self) {
        let own = raft_id(self.config.node_id);
        let rank = self.conf_state.voters.iter().filter(|voter| **voter < own).count();
        let delay_ticks = rank.min(ELECTION_RANK_MAX).saturating_mul(ELECTION_STAGGER_TICKS);
        self.raw
            .raft
            .set_randomized_election_timeout(election_ticks(&self.timeouts).saturating_add(delay_ticks));
    }

    /// Starts an early election because the leader's connection closed and a reconnect was refused.
    ///
    /// The first remaining voter campaigns immediately and each further one slightly later, to avoid a split vote. A
    /// waiting voter forgets the leader, so that it no longer rejects vote requests on its behalf. Pre-vote makes a
    /// false alarm harmless: the other nodes still follow the leader, and this node soon receives its next message.
    pub fn campaign(&mut self) {
        let (own, leader) = (raft_id(self.config.node_id), self.raw.raft.leader_id);
        if self.stalled.is_some() || self.is_rejoining() || leader == own || leader == 0 {
            return;
        }
        let others = || self.conf_state.voters.iter().filter(|voter| **voter != leader);
        if !others().any(|voter| *voter == own) {
            return;
        }
        let rank = others().filter(|voter| **voter < own).count();
        if rank == 0 && !self.would_lead_too_early() {
            if let Err(error) = self.raw.campaign() {
                tracing::debug!(%error, "no election was started");
            }
            return;
        }
        self.stagger_election();
        let raft = &mut self.raw.raft;
        raft.leader_id = 0;
        raft.election_elapsed = raft
            .randomized_election_timeout()
            .saturating_sub(rank.saturating_mul(ELECTION_STAGGER_TICKS))
            .max(raft.election_elapsed);
    }

    /// Transfers leadership, for example before a graceful shutdown.
    pub fn transfer_leadership(&mut self, to: NodeId) {
        if self.stalled.is_none() && self.is_leader() {
            self.raw.transfer_leader(raft_id(to));
        }
    }

    /// Reports that a peer is unreachable, so the last messages to it are lost.
    pub fn peer_unreachable(&mut self, peer: NodeId) {
        if self.stalled.is_none() {
            self.raw.report_unreachable(raft_id(peer));
        }
        // An in-flight snapshot is lost too. Without this report, raft would send nothing more to that follower.
        self.snapshot_finished(peer, false);
    }

    /// Reports that a snapshot transfer to a peer has completed or failed.
    pub fn snapshot_finished(&mut self, peer: NodeId, arrived: bool) {
        if self.stalled.is_some() {
            // Raft must not be called during a `Ready`, but would wait forever without the report, so defer it.
            self.deferred_snapshot_reports.insert(raft_id(peer), arrived);
            return;
        }
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(raft_id(peer), status);
    }

    /// Handles a message from a peer.
    pub fn step(&mut self, now: MonotonicMs, from: NodeId, bytes: Bytes) -> Result<(), StepError> {
        self.now = now;
        let frame = Frame::decode(bytes).map_err(|source| StepError::Wire { from, source })?;
        let own_id = raft_id(self.config.node_id);
        if frame.from != raft_id(from) || frame.to != own_id {
            let (claimed_from, claimed_to) = (frame.from, frame.to);
            return Err(StepError::Misdirected { from, claimed_from, claimed_to });
        }
        self.record_replica_message(from);
        self.record_leader_message(from);
        match frame.body {
            Body::Raft(message) => return self.step_raft(*message),
            Body::Forward { batch } => self.on_forwarded(frame.from, &batch),
            Body::ForwardReply { incarnation, sequence, status } => {
                self.on_forward_reply(now, frame.from, (incarnation, sequence), status);
            }
            Body::Barrier { incarnation, round } => {
                self.on_lease_request(from);
                self.request_read_index(frame.from, incarnation, ReadPurpose::Barrier { round });
            }
            Body::BarrierReply { incarnation, round, index } => {
                self.on_barrier_reply(incarnation, round, index);
            }
            Body::Heartbeat { broker_epoch, incarnation, applied_index } => {
                self.on_heartbeat(frame.from, (broker_epoch, incarnation, applied_index));
            }
            Body::Rejoin { incarnation, last_index } if self.is_one_of_two() => {
                self.accept_rejoin(frame.from, incarnation, last_index);
            }
            Body::Rejoin { incarnation, last_index } => {
                self.request_read_index(frame.from, incarnation, ReadPurpose::Rejoin { last_index });
            }
            Body::RejoinReply { incarnation, committed } => {
                return self.on_rejoin_accepted(incarnation, committed);
            }
            Body::KnownFormat { .. } => {}
        }
        Ok(())
    }

    fn step_raft(&mut self, mut message: Message) -> Result<(), StepError> {
        if self.stalled.is_some() || self.in_flight.is_some() && !self.admit_during_write(&mut message) {
            // Drop the message, as if the network had lost it.
            return Ok(());
        }
        if !self.has_same_recovery(&mut message)? || self.must_ignore(&message)? {
            return Ok(());
        }
        self.track_leader_applied(&message);
        self.probe_after_committed(&message);
        self.compare_candidate_log(&message);
        if message.get_msg_type() == MessageType::MsgHeartbeat && self.is_log_empty() {
            // Do not confirm a `ReadIndex` request: the lost log may have come from a newer leader.
            message.context = Bytes::new();
        }
        match self.raw.step(message) {
            Ok(()) => Ok(()),
            // The message is stale, or from a removed node.
            Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped | raft::Error::StepLocalMsg) => {
                Ok(())
            }
            Err(error) => Err(StepError::Fatal(error.into())),
        }
    }

    /// Derives a lower bound on the leader's applied index in its term from one of its messages.
    ///
    /// A periodic heartbeat is created at the start of a step, so its commit index was applied in an earlier step. A
    /// leader that transfers leadership keeps running until it has applied its commit index. Other messages prove
    /// nothing: a `ReadIndex` heartbeat (one with a context) is created mid-step, and appends are sent before applying.
    fn track_leader_applied(&mut self, message: &Message) {
        if message.term < self.raw.raft.term || self.image.applied_term().get() != message.term {
            return;
        }
        let kind = message.get_msg_type();
        let is_periodic = kind == MessageType::MsgHeartbeat && message.context.is_empty();
        if is_periodic || kind == MessageType::MsgTimeoutNow {
            self.leader_applied_index = self.leader_applied_index.max(message.commit);
        }
    }

    /// Fails the proposals and barriers that have timed out.
    pub fn expire(&mut self, now: MonotonicMs) {
        self.expire_proposals(now);
        self.expire_reads(now);
    }

    /// When the node next has work to do even if no event arrives.
    pub fn next_deadline(&self) -> Option<MonotonicMs> {
        if self.stalled.is_some() {
            // Overdue work must wait for disk space, which is checked on every tick.
            return None;
        }
        let deadlines = [self.proposals.next_deadline(), self.reads.next_deadline(), self.next_liveness()];
        deadlines.into_iter().flatten().min()
    }

    /// Fails all pending proposals and barriers, because the node is stopping.
    pub fn fail_pending(&mut self, reason: &str) {
        self.fail_proposals(reason);
        self.fail_reads(reason);
    }

    /// Processes all pending work. The node must not be used after an error.
    pub fn advance(&mut self, now: MonotonicMs) -> Result<(), RaftError> {
        self.now = now;
        // A pass may elect the leader that a proposal or barrier is waiting for. Two passes suffice, because any work
        // that follows from the second needs messages or time.
        for _ in 0..2 {
            let proposed = self.pump_proposals(now);
            let requested = self.pump_reads(now);
            self.write_and_apply()?;
            self.finish_reads();
            if !proposed && !requested && self.leadership() == self.proposals.seen() {
                break;
            }
        }
        // A node that cannot follow the metadata log leads no partitions (ADR 13), so it should be fenced.
        if self.stalled.is_none() {
            self.pump_heartbeat(now);
            self.pump_formats(now);
        }
        self.expire(now);
        self.update_progress();
        Ok(())
    }

    /// Persists, sends and applies everything that raft has ready.
    fn write_and_apply(&mut self) -> Result<(), RaftError> {
        self.resume_write()?;
        if self.stalled.is_some() {
            return Ok(());
        }
        for (peer, arrived) in std::mem::take(&mut self.deferred_snapshot_reports) {
            if let Some(peer) = node_id(peer) {
                self.snapshot_finished(peer, arrived);
            }
        }
        while self.in_flight.is_none() && self.raw.has_ready() {
            let mut ready = self.raw.ready();
            self.log_role_change();
            self.on_read_states(ready.take_read_states());
            // A leader's messages promise nothing about its own disk, so its followers can write in parallel with it.
            self.send(ready.take_messages());
            self.apply(ready.take_committed_entries())?;
            self.persist(ready)?;
            if self.stalled.is_some() {
                return Ok(());
            }
        }
        self.log_role_change();
        self.advance_during_write()?;
        self.leave_joint();
        self.confirm_pair();
        self.transfer_if_demoted();
        self.end_rejoining()?;
        self.remember_cluster()?;
        self.advance_recovery()?;
        if self.in_flight.is_some() { Ok(()) } else { self.compact(&self.applied_state()) }
    }

    /// Leaves a joint configuration that raft would stay in. Raft leaves it automatically only on the leader that
    /// applies the entry which entered it, and never on a later leader.
    fn leave_joint(&mut self) {
        let joint = !self.conf_state.voters_outgoing.is_empty() && self.conf_state.auto_leave;
        if joint
            && self.is_leader()
            && !self.raw.raft.has_pending_conf()
            && let Err(error) = self.raw.propose_conf_change(Vec::new(), ConfChangeV2::default())
        {
            tracing::debug!(%error, "cannot leave the joint configuration yet; will retry");
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        // A candidate sends all its pre-vote requests at once.
        if messages.iter().any(|message| message.get_msg_type() == MessageType::MsgRequestPreVote) {
            self.metrics.elections_started_count = self.metrics.elections_started_count.saturating_add(1);
        }
        for mut message in messages {
            let Some(to) = node_id(message.to).filter(|_| wire::is_sendable(&message)) else { continue };
            let is_vote_request = matches!(
                message.get_msg_type(),
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
            );
            if is_vote_request && self.is_one_of_two() {
                message.priority = PRIORITY_OF_ONE_OF_TWO;
            }
            if message.get_msg_type() == MessageType::MsgTimeoutNow {
                // Raft ignores this field here. Everything up to this index is applied in the current step.
                message.commit = self.raw.raft.raft_log.committed;
            }
            self.add_recovery_number(&mut message);
            let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let message = PeerMessage { bytes: wire::encode_message(&message), is_snapshot };
            if self.transport.send(to, message).is_err() {
                let id = raft_id(to);
                self.raw.report_unreachable(id);
                if is_snapshot {
                    self.raw.report_snapshot(id, SnapshotStatus::Failure);
                }
            }
        }
    }

    /// Sends a non-Raft frame. Returns `false` if it was dropped.
    fn send_frame(&mut self, to: u64, body: Body) -> bool {
        let from = raft_id(self.config.node_id);
        let Some(node) = node_id(to) else { return false };
        let message = PeerMessage { bytes: Frame { to, from, body }.encode(), is_snapshot: false };
        self.transport.send(node, message).is_ok()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), RaftError> {
        for entry in entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            if index <= self.image.applied_index() {
                // It was applied during its write.
                continue;
            }
            match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => {
                    // A new leader's first entry.
                    self.publish(self.image.skip(index, term), Some(Delta::default()));
                }
                EntryType::EntryNormal => {
                    let batch = CommandBatch::decode_entry(index, &entry.data)?;
                    let ApplyResult { image, delta, outcome, first_index } =
                        self.image.apply(index, term, &batch)?;
                    self.publish(image, Some(delta));
                    self.complete_proposal(batch.request_id, first_index, outcome);
                }
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    // Empty data is meaningful here: it leaves a joint configuration.
                    let change = membership::decode(entry.get_entry_type(), &entry.data)?;
                    let next = self.raw.apply_conf_change(&change)?;
                    self.apply_conf_state(next);
                    self.publish(self.image.skip(index, term), Some(Delta::default()));
                }
            }
        }
        Ok(())
    }

    /// Rejects metadata from a different cluster than the one in this node's directory.
    fn check_cluster(&self, image: &MetadataImage) -> Result<(), RaftError> {
        match (self.raw.store().cluster_id(), image.cluster_identity()) {
            (Some(own), Some(found)) if **own != *found => Err(RaftError::OtherCluster {
                node: self.config.node_id,
                own: own.to_string(),
                found: found.to_owned(),
            }),
            (Some(_) | None, Some(_) | None) => Ok(()),
        }
    }

    /// The id of this node's cluster. It is read from disk before any entry is applied.
    pub fn cluster_id(&self) -> Option<&Arc<str>> {
        self.raw.store().cluster_id()
    }

    /// The id of this node's directory; [`DiskId::UNKNOWN`] on a standalone node.
    pub fn disk_id(&self) -> DiskId {
        self.raw.store().disk_id()
    }

    /// Persists the cluster id once the image has one.
    fn remember_cluster(&mut self) -> Result<(), RaftError> {
        self.check_cluster(&self.image)?;
        if self.raw.store().cluster_id().is_none()
            && self.stalled.is_none()
            && let Some(cluster_id) = self.image.cluster_identity()
        {
            let cluster_id = Arc::from(cluster_id);
            self.raw.mut_store().set_cluster_id(&cluster_id)?;
        }
        Ok(())
    }

    /// Publishes a new image, computing the delta if none is given.
    fn publish(&mut self, image: MetadataImage, delta: Option<Delta>) {
        let delta = delta.unwrap_or_else(|| Delta::between(&self.image, &image));
        self.image = Arc::new(image);
        self.observer.image_changed(&self.image, &delta);
        self.on_image_changed();
    }

    /// Logs and counts role changes. The wording of "became leader at term" is required: external checks match it.
    fn log_role_change(&mut self) {
        let (is_leader, term) = (self.is_leader(), self.raw.raft.term);
        if is_leader && (!self.was_leader || term != self.seen_term) {
            self.metrics.elections_won_count = self.metrics.elections_won_count.saturating_add(1);
            tracing::info!(node_id = %self.config.node_id, "became leader at term {term}");
        }
        if self.was_leader && !is_leader {
            tracing::info!(node_id = %self.config.node_id, "no longer leader at term {term}");
        }
        self.was_leader = is_leader;
        self.seen_term = term;
    }

    /// The last entry of this node's log, committed or not.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index())
    }

    /// The term and bytes of an entry that is still in the log, for checks that compare nodes.
    pub fn log_entry(&self, index: LogIndex) -> Option<(Term, Bytes)> {
        let log = &self.raw.raft.raft_log;
        let next = index.get().checked_add(1)?;
        if index.get() < log.first_index() || log.last_index() < index.get() {
            return None;
        }
        let found = log.slice(index.get(), next, None, GetEntriesContext::empty(false)).ok()?;
        found.into_iter().next().map(|entry| (Term(entry.term), entry.data))
    }
}

#[cfg(test)]
mod tests;
