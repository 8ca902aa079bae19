//! One node of the metadata quorum: the `raft` crate, its store, and the state machine, as one synchronous value.
//!
//! Time comes in as ticks, messages as bytes; messages go out through a [`Transport`], and changes of the image
//! through [`Observer`]. The order within [`RaftNode::advance`] is what safety rests on (RAFT-4): a leader's
//! messages may go before its own write, everyone else's promise something and wait for the sync.

mod compaction;
mod contact;
mod formats;
mod liveness;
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
    Application, ApplyError, CommandBatch, Delta, FORMAT_VERSION_MAX, MetadataImage, QuorumState,
    SnapshotError,
};
use chronik_types::{BrokerEpoch, DiskId, LogIndex, MonotonicMs, NodeId, Term};
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType};
use raft::{GetEntriesContext, RawNode, Ready, SnapshotStatus, StateRole};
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
use compaction::Compaction;
use contact::Contact;
pub use contact::{CONTACT_INTERVAL_MS, CONTACT_TIMEOUT_MS};
use formats::Formats;
use liveness::Liveness;
pub use liveness::{
    FENCED_HEARTBEAT_MS, FORMER_LEADER_MS, HEARTBEAT_MS, LIVENESS_CHECK_MS, SESSION_TIMEOUT_MS,
};
use progress::Progress;
use proposals::Proposals;
use reads::{Asked, Reads};
pub use recovery::QuorumRecovery;
use recovery::Recovery;
use rejoin::{PRIORITY_OF_ONE_OF_TWO, heed_operator};

/// The largest batch, encoded: a topic of 100,000 partitions fits.
pub const PROPOSAL_BYTES_MAX: usize = 32 << 20;

/// Proposals that are written and not yet committed, in bytes; more are refused with [`ProposeError::Busy`].
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;

/// Entries in one message to a follower, in bytes.
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// Appends under way to one follower.
const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// Ticks between the leader's heartbeats.
const HEARTBEAT_TICKS: usize = 2;

/// How much later each further voter, by rank, starts an election. Distinct timeouts make elections deterministic
/// and collisions rare; two ticks are longer than a vote takes.
const ELECTION_STAGGER_TICKS: usize = 2;

/// The ranks that raft is told of; voters beyond them start their elections together.
const ELECTION_RANK_MAX: usize = 1_000;

/// What a node needs to know to start.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// This node.
    pub node_id: NodeId,
    /// The nodes that vote when the cluster starts for the first time. Later the log says who votes.
    pub voters: Vec<NodeId>,
    /// Drawn at random when this process started, and never used again: it tells this process's requests from those
    /// of the one before.
    pub incarnation: u64,
    /// Drawn at random too: the id of this node's directory, if that has none yet and the node is not alone.
    pub new_disk_id: DiskId,
    /// Whether this node votes although it has lost what it had confirmed: an operator's word that nobody has the rest of it.
    pub votes_after_loss: bool,
    /// Whether this node is to decide alone: an operator's word that a majority is gone for good.
    pub recovery: Option<QuorumRecovery>,
    /// How long a proposal or a barrier may wait.
    pub proposal_timeout_ms: u64,
    /// A snapshot replaces the log when the log has more entries than this,
    pub snapshot_entries_max: u64,
    /// or more bytes than this and than four snapshots.
    pub snapshot_log_bytes_max: u64,
    /// How many entries before a snapshot stay, for followers that are a little behind: they need not be sent the
    /// whole image.
    pub retained_entries_max: usize,
    /// The newest format of the metadata that this node says it knows; in tests it may be another than its build's.
    pub format_version_max: u32,
}

impl RaftConfig {
    /// The usual limits. `incarnation` is a number that no process of this node has had before.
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

/// Sees each new image before anyone is told of it.
pub trait Observer: Send {
    /// `image` is the newest; `delta` is how it differs from the one before.
    fn image_changed(&mut self, image: &Arc<MetadataImage>, delta: &Delta);
}

/// Why a node has stopped taking part. None of these mends itself.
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
    /// A change of membership cannot be applied.
    #[error("a change of the metadata quorum cannot be applied")]
    Membership(#[from] MembershipError),
    /// The metadata is that of another cluster.
    #[error(
        "the data directory of node {node} belongs to cluster '{own}', and the leader's metadata is of cluster '{found}'; check the list of peers, or give the node another data directory"
    )]
    OtherCluster {
        /// This node.
        node: NodeId,
        /// The cluster that its directory names.
        own: String,
        /// The cluster that the metadata names.
        found: String,
    },
    /// An operator wants this node to decide alone, and that is not possible.
    #[error("quorum.recover has no effect: {reason}; correct or remove it")]
    NotRecovered {
        /// Why.
        reason: String,
    },
    /// Another node was told to decide alone, and this one's metadata counts no more.
    #[error(
        "a majority of the cluster was lost, and another node has gone on without what this one knew; start this node again, and it \
         is sent the cluster's metadata"
    )]
    Superseded,
    /// Raft refused.
    #[error("raft failed")]
    Raft(#[from] raft::Error),
}

/// Why a message of a peer was not taken. The node goes on.
#[derive(Debug, Error)]
pub enum StepError {
    /// It cannot be decoded.
    #[error("a message of node {from} cannot be decoded")]
    Wire {
        /// The peer.
        from: NodeId,
        /// What is wrong with it.
        #[source]
        source: WireError,
    },
    /// It says that it is from, or to, another node.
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

/// Who leads, and in which term; a leader of 0 is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Leadership {
    leader: u64,
    term: u64,
}

/// Ticks without a leader until the first voter starts an election.
fn election_ticks(timeouts: &RaftTimeouts) -> usize {
    usize::try_from(timeouts.election_ms().div_ceil(TICK_MS)).unwrap_or(usize::MAX)
}

/// Raft itself, on top of a store.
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
    /// Whether this node is sure to know all that was committed before two voters decided alone, where it is one of two.
    is_pair_proven: bool,
    /// The time of the turn that is being taken.
    now: MonotonicMs,
    proposals: Proposals,
    reads: Reads,
    contact: Contact,
    liveness: Liveness,
    formats: Formats,
    progress: Progress,
    metrics: RaftMetrics,
    transport: Box<dyn Transport>,
    observer: Box<dyn Observer>,
    /// A step that could not be written for want of room, and will be tried again.
    stalled: Option<Ready>,
    /// Whether somebody was told of that: it is tried again with every tick.
    is_full_said: bool,
    compaction: Compaction,
    recovery: Option<Recovery>,
    /// What became of snapshots meanwhile, the last word for each peer.
    snapshot_news: BTreeMap<u64, bool>,
    /// When this node told a leader last that it has lost its metadata.
    lost_told_at: Option<MonotonicMs>,
    was_leader: bool,
    seen_term: u64,
    /// See [`QuorumState::leader_applied_index`].
    leader_applied_index: u64,
}

impl RaftNode {
    /// Opens a node's directory. A node that is the only voter leads from here on; its image is complete after
    /// the first [`RaftNode::advance`].
    pub fn open(
        config: RaftConfig,
        disk: Arc<dyn Disk>,
        dir: &Path,
        transport: Box<dyn Transport>,
        observer: Box<dyn Observer>,
    ) -> Result<Self, RaftError> {
        Self::open_with_timeouts(config, RaftTimeouts::default(), disk, dir, transport, observer)
    }

    /// As [`RaftNode::open`], with other timeouts than the defaults.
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
            store.give_disk_id(config.new_disk_id)?;
        }
        if config.votes_after_loss {
            heed_operator(&mut store)?;
        }
        if store.has_nothing() && (config.voters.is_empty() || store.rejoining_up_to().is_some()) {
            image = store.begin_anew();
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
            is_pair_proven: true,
            now: MonotonicMs(0),
            proposals,
            reads: Reads::default(),
            contact: Contact::default(),
            liveness: Liveness::default(),
            formats: Formats::default(),
            progress: Progress::default(),
            metrics: RaftMetrics::default(),
            transport,
            observer,
            stalled: None,
            is_full_said: false,
            compaction: Compaction::default(),
            recovery,
            snapshot_news: BTreeMap::new(),
            lost_told_at: None,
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

    /// Whether this node decides alone, so that neither ticks nor messages matter.
    pub fn is_only_voter(&self) -> bool {
        self.conf_state.voters == [raft_id(self.config.node_id)]
            && self.conf_state.voters_outgoing.is_empty()
            && self.conf_state.learners.is_empty()
    }

    /// Whether the disk is full and the node waits for room.
    pub fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// What this node has counted.
    pub fn metrics(&self) -> RaftMetrics {
        RaftMetrics {
            proposals_in_flight_count: self.proposals.len(),
            log_bytes: self.raw.store().wal_bytes(),
            ..self.metrics
        }
    }

    fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// The leader, where one is known.
    fn leader(&self) -> Option<NodeId> {
        node_id(self.raw.raft.leader_id)
    }

    fn leadership(&self) -> Leadership {
        Leadership { leader: self.raw.raft.leader_id, term: self.raw.raft.term }
    }

    /// How the quorum stands.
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

    /// Lets one tick pass.
    pub fn tick(&mut self) {
        // A follower needs the time for nothing but elections.
        if self.stalled.is_none() && !self.is_rejoining() {
            self.stagger_election();
            self.raw.tick();
        }
    }

    /// Sets when this node starts an election, by its rank among those that vote now. Raft draws another time whenever it begins to
    /// count anew.
    fn stagger_election(&mut self) {
        let own = raft_id(self.config.node_id);
        let rank = self.conf_state.voters.iter().filter(|voter| **voter < own).count();
        let delay_ticks = rank.min(ELECTION_RANK_MAX).saturating_mul(ELECTION_STAGGER_TICKS);
        self.raw
            .raft
            .set_randomized_election_timeout(election_ticks(&self.timeouts).saturating_add(delay_ticks));
    }

    /// The leader's connection is closed, and its port refuses another: the first of the other voters starts an
    /// election at once, each further one a little later, so that they do not split the vote. Meanwhile this node
    /// no longer holds a vote back for the sake of that leader. Pre-vote makes it harmless when the leader lives: it
    /// is then heard of again, and the others have heard nothing else.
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
        if rank == 0 {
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

    /// Hands the leadership over, as before a planned stop.
    pub fn transfer_leadership(&mut self, to: NodeId) {
        if self.stalled.is_none() && self.is_leader() {
            self.raw.transfer_leader(raft_id(to));
        }
    }

    /// A peer cannot be reached: what was sent to it last is lost.
    pub fn peer_unreachable(&mut self, peer: NodeId) {
        if self.stalled.is_none() {
            self.raw.report_unreachable(raft_id(peer));
        }
        // A snapshot on its way is lost as well; without this word that follower would be sent nothing more.
        self.snapshot_finished(peer, false);
    }

    /// A snapshot has arrived at a peer, or has been given up.
    pub fn snapshot_finished(&mut self, peer: NodeId, arrived: bool) {
        if self.stalled.is_some() {
            // Raft cannot be told in the middle of a step, and would wait for the word for ever.
            self.snapshot_news.insert(raft_id(peer), arrived);
            return;
        }
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(raft_id(peer), status);
    }

    /// Takes a message of a peer.
    pub fn step(&mut self, now: MonotonicMs, from: NodeId, bytes: Bytes) -> Result<(), StepError> {
        self.now = now;
        let frame = Frame::decode(bytes).map_err(|source| StepError::Wire { from, source })?;
        let own_id = raft_id(self.config.node_id);
        if frame.from != raft_id(from) || frame.to != own_id {
            let (claimed_from, claimed_to) = (frame.from, frame.to);
            return Err(StepError::Misdirected { from, claimed_from, claimed_to });
        }
        self.note_heard(from);
        self.note_leader_heard(from);
        match frame.body {
            Body::Raft(message) => return self.step_raft(*message),
            Body::Forward { batch } => self.take_forwarded(frame.from, &batch),
            Body::ForwardReply { incarnation, sequence, verdict } => {
                self.take_verdict(now, frame.from, (incarnation, sequence), verdict);
            }
            Body::Barrier { incarnation, round } => {
                self.note_question(from);
                self.ask_quorum(frame.from, incarnation, Asked::Barrier { round });
            }
            Body::BarrierReply { incarnation, round, index } => {
                self.take_barrier_reply(incarnation, round, index);
            }
            Body::Heartbeat { broker_epoch, incarnation, applied_index } => {
                self.take_heartbeat(frame.from, (broker_epoch, incarnation, applied_index));
            }
            Body::Lost { incarnation, last_index } if self.is_one_of_two() => {
                self.take_back(frame.from, incarnation, last_index, self.raw.raft.raft_log.committed);
            }
            Body::Lost { incarnation, last_index } => {
                self.ask_quorum(frame.from, incarnation, Asked::TakenBack { last_index });
            }
            Body::TakenBack { incarnation, committed } => return self.taken_back(incarnation, committed),
            Body::KnownFormat { broker_epoch, format_version } => {
                self.formats.note(from, BrokerEpoch(broker_epoch), format_version);
            }
        }
        Ok(())
    }

    fn step_raft(&mut self, mut message: Message) -> Result<(), StepError> {
        if self.stalled.is_some() {
            // As if it had been lost on the way.
            return Ok(());
        }
        if !self.is_of_same_metadata(&mut message)? || self.passes_over(&message)? {
            return Ok(());
        }
        self.note_leader_applied(&message);
        self.note_candidate(&message);
        if message.get_msg_type() == MessageType::MsgHeartbeat && self.has_nothing() {
            // What it has lost may have been another leader's.
            message.context = Bytes::new();
        }
        match self.raw.step(message) {
            Ok(()) => Ok(()),
            // A message that came too late, or of a node that has left.
            Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped | raft::Error::StepLocalMsg) => {
                Ok(())
            }
            Err(error) => Err(StepError::Fatal(error.into())),
        }
    }

    /// Learns from a message of the leader what it has applied since it leads. A heartbeat of the clock is made before
    /// anything else in a turn, so that all that it calls committed was applied in an earlier one. One that asks for
    /// something (it has a context) is made in the middle, and what brings entries is sent before they are applied. A
    /// leader that hands over goes on until it has applied what it has committed.
    fn note_leader_applied(&mut self, message: &Message) {
        if message.term < self.raw.raft.term || self.image.applied_term().get() != message.term {
            return;
        }
        let kind = message.get_msg_type();
        let is_of_the_clock = kind == MessageType::MsgHeartbeat && message.context.is_empty();
        if is_of_the_clock || kind == MessageType::MsgTimeoutNow {
            self.leader_applied_index = self.leader_applied_index.max(message.commit);
        }
    }

    /// Fails the proposals and barriers whose time is over.
    pub fn expire(&mut self, now: MonotonicMs) {
        self.expire_proposals(now);
        self.expire_reads(now);
    }

    /// When there is something to do though nothing has arrived.
    pub fn next_deadline(&self) -> Option<MonotonicMs> {
        if self.stalled.is_some() {
            // What is overdue stays so until there is room, and that is looked for with every tick.
            return None;
        }
        let deadlines = [self.proposals.next_deadline(), self.reads.next_deadline(), self.next_liveness()];
        deadlines.into_iter().flatten().min()
    }

    /// Fails all that waits, as the node stops.
    pub fn fail_pending(&mut self, reason: &str) {
        self.fail_proposals(reason);
        self.fail_reads(reason);
    }

    /// Does all that there is to do. After an error the node must not be used any more.
    pub fn advance(&mut self, now: MonotonicMs) -> Result<(), RaftError> {
        self.now = now;
        // A turn may make this node, or another, the leader that something waits for; twice is enough, as what the
        // second turn leads to needs messages or time.
        for _ in 0..2 {
            let proposed = self.pump_proposals(now);
            let asked = self.pump_reads(now);
            self.write_and_apply()?;
            self.finish_reads();
            if !proposed && !asked && self.leadership() == self.proposals.seen() {
                break;
            }
        }
        // One that cannot follow the metadata log leads nothing (ADR 13), and is to be replaced.
        if self.stalled.is_none() {
            self.pump_heartbeat(now);
            self.pump_formats(now);
        }
        self.expire(now);
        self.note_progress();
        Ok(())
    }

    /// Writes, sends and applies all that there is to.
    fn write_and_apply(&mut self) -> Result<(), RaftError> {
        if let Some(ready) = self.stalled.take()
            && !self.persist(ready)?
        {
            return Ok(());
        }
        for (peer, arrived) in std::mem::take(&mut self.snapshot_news) {
            if let Some(peer) = node_id(peer) {
                self.snapshot_finished(peer, arrived);
            }
        }
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            self.note_role();
            self.confirmed(ready.take_read_states());
            // A leader's messages promise nothing of its own disk: its followers write at the same time as it.
            self.send(ready.take_messages());
            self.apply(ready.take_committed_entries())?;
            if !self.persist(ready)? {
                return Ok(());
            }
        }
        self.note_role();
        self.leave_joint();
        self.prove_pair();
        self.cede_lead();
        self.end_rejoining()?;
        self.remember_cluster()?;
        self.pursue_recovery()?;
        self.compact()
    }

    /// Ends a joint configuration that raft itself would leave as it is: it does so when its leader applies the
    /// entry that began it, and a leader that comes after that never does.
    fn leave_joint(&mut self) {
        let joint = !self.conf_state.voters_outgoing.is_empty() && self.conf_state.auto_leave;
        let change_pending = self.image.applied_index().get() < self.raw.raft.pending_conf_index;
        if joint
            && self.is_leader()
            && !change_pending
            && let Err(error) = self.raw.propose_conf_change(Vec::new(), ConfChangeV2::default())
        {
            tracing::debug!(%error, "the joint configuration stays until the next turn");
        }
    }

    /// Writes what a step asks for, then sends and applies what may follow it. `false` says that the disk is full
    /// and the step is kept for another attempt.
    fn persist(&mut self, mut ready: Ready) -> Result<bool, RaftError> {
        let written = if ready.snapshot().is_empty() {
            if ready.must_sync() {
                let hard_state = ready.hs().cloned();
                self.raw.mut_store().append(hard_state.as_ref(), ready.entries())
            } else {
                Ok(())
            }
        } else {
            // Decoded before it is written: a node must not replace what it has by what it cannot use.
            let image = MetadataImage::decode_snapshot(&ready.snapshot().data)?;
            self.check_cluster(&image)?;
            let (snapshot, hard_state) = (ready.snapshot().clone(), ready.hs().cloned());
            let installed = self.raw.mut_store().install(&snapshot, hard_state.as_ref(), ready.entries());
            if installed.is_ok() {
                self.follow_quorum(snapshot.get_metadata().get_conf_state().clone());
                // Nobody takes a snapshot before.
                self.is_pair_proven = true;
                tracing::info!(index = %image.applied_index(), "metadata snapshot installed");
                self.metrics.snapshots_installed_count =
                    self.metrics.snapshots_installed_count.saturating_add(1);
                self.publish(image, None);
                self.answer_from_image();
            }
            installed
        };
        match written {
            Ok(()) if self.is_full_said => {
                tracing::info!("the metadata log has room again");
                self.is_full_said = false;
            }
            Ok(()) => {}
            Err(StoreError::NoSpace { path, source }) => {
                if !self.is_full_said {
                    tracing::error!(path = %path.display(), error = %source, "the metadata log waits for room on its disk");
                    self.is_full_said = true;
                }
                self.stalled = Some(ready);
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        }
        if let Some(hard_state) = ready.hs() {
            let commit = hard_state.commit;
            self.raw.mut_store().set_commit(commit);
        }
        self.send(ready.take_persisted_messages());
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().set_commit(commit);
        }
        self.send(light.take_messages());
        self.apply(light.take_committed_entries())?;
        self.raw.advance_apply();
        Ok(true)
    }

    fn send(&mut self, messages: Vec<Message>) {
        // A candidate asks all others at once.
        if messages.iter().any(|message| message.get_msg_type() == MessageType::MsgRequestPreVote) {
            self.metrics.elections_started_count = self.metrics.elections_started_count.saturating_add(1);
        }
        for mut message in messages {
            let Some(to) = node_id(message.to).filter(|_| wire::travels(&message)) else { continue };
            let asks_for_a_vote = matches!(
                message.get_msg_type(),
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
            );
            if asks_for_a_vote && self.is_one_of_two() {
                message.priority = PRIORITY_OF_ONE_OF_TWO;
            }
            if message.get_msg_type() == MessageType::MsgTimeoutNow {
                // Raft has no use for it. All of that is applied in this turn.
                message.commit = self.raw.raft.raft_log.committed;
            }
            self.stamp(&mut message);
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

    /// Sends a frame of our own; `false` says that it was dropped.
    fn send_frame(&mut self, to: u64, body: Body) -> bool {
        let from = raft_id(self.config.node_id);
        let Some(node) = node_id(to) else { return false };
        let message = PeerMessage { bytes: Frame { to, from, body }.encode(), is_snapshot: false };
        self.transport.send(node, message).is_ok()
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), RaftError> {
        for entry in entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => {
                    // A new leader's first entry.
                    self.publish(self.image.skip(index, term), Some(Delta::default()));
                }
                EntryType::EntryNormal => {
                    let batch = CommandBatch::decode_entry(index, &entry.data)?;
                    let Application { image, delta, outcome, first_index } =
                        self.image.apply(index, term, &batch)?;
                    self.publish(image, Some(delta));
                    self.answer(batch.request_id, first_index, outcome);
                }
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    // An empty one is no empty entry: it ends a joint configuration.
                    let change = membership::decode(entry.get_entry_type(), &entry.data)?;
                    let next = self.raw.apply_conf_change(&change)?;
                    self.follow_quorum(next);
                    self.publish(self.image.skip(index, term), Some(Delta::default()));
                }
            }
        }
        Ok(())
    }

    /// Refuses metadata of a cluster that this node's directory does not belong to.
    fn check_cluster(&self, image: &MetadataImage) -> Result<(), RaftError> {
        match (self.raw.store().cluster_id(), image.cluster_id()) {
            (Some(own), Some(found)) if **own != *found => Err(RaftError::OtherCluster {
                node: self.config.node_id,
                own: own.to_string(),
                found: found.to_owned(),
            }),
            (Some(_) | None, Some(_) | None) => Ok(()),
        }
    }

    /// The cluster that this node belongs to. Known from the disk before anything is applied.
    pub fn cluster_id(&self) -> Option<&Arc<str>> {
        self.raw.store().cluster_id()
    }

    /// The id of this node's directory; [`DiskId::UNKNOWN`] on a node that is alone.
    pub fn disk_id(&self) -> DiskId {
        self.raw.store().disk_id()
    }

    /// Has the directory remember the cluster once the image names it.
    fn remember_cluster(&mut self) -> Result<(), RaftError> {
        self.check_cluster(&self.image)?;
        if self.raw.store().cluster_id().is_none()
            && self.stalled.is_none()
            && let Some(cluster_id) = self.image.cluster_id()
        {
            let cluster_id = Arc::from(cluster_id);
            self.raw.mut_store().set_cluster_id(&cluster_id)?;
        }
        Ok(())
    }

    /// Makes an image the newest. Without a delta, it is worked out.
    fn publish(&mut self, image: MetadataImage, delta: Option<Delta>) {
        let delta = delta.unwrap_or_else(|| Delta::between(&self.image, &image));
        self.image = Arc::new(image);
        self.observer.image_changed(&self.image, &delta);
        self.note_brokers_changed();
    }

    /// Says what has become of this node.
    fn note_role(&mut self) {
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
