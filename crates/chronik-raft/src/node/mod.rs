//! One node of the metadata quorum: the `raft` crate, its store and the state machine, as one synchronous value.
//!
//! The inputs are ticks and encoded messages. Messages leave through a [`Transport`], and image changes through an
//! [`Observer`]. Safety depends on which messages wait for a sync (RAFT-4); `persistence.rs` decides that.

mod compaction;
mod config;
mod elections;
mod error;
mod formats;
mod lease;
mod liveness;
mod messages;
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
use chronik_metadata::{ApplyResult, CommandBatch, Delta, MetadataImage, QuorumState};
use chronik_types::{DiskId, LogIndex, MonotonicMs, NodeId, Term, invariant};
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType};
use raft::{GetEntriesContext, RawNode, StateRole};

use crate::membership;
use crate::metrics::RaftMetrics;
use crate::store::{LogStore, node_id, raft_id};
use crate::timeouts::RaftTimeouts;
use crate::transport::Transport;
use crate::writer::RaftWriter;
use compaction::Compaction;
pub use config::RaftConfig;
use config::raw_node;
use elections::Candidacy;
pub use error::{RaftError, StepError};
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
use reads::Reads;
pub use recovery::QuorumRecovery;
use recovery::Recovery;
use rejoin::apply_vote_after_loss;

/// The maximum encoded size of a batch. A topic with 100,000 partitions fits.
pub const PROPOSAL_BYTES_MAX: usize = 32 << 20;

/// Receives each new image before any proposal in it completes.
pub trait Observer: Send {
    /// `image` is the new image, and `delta` its difference from the previous one.
    fn image_changed(&mut self, image: &Arc<MetadataImage>, delta: &Delta);
}

/// The current leader and term. A leader of 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Leadership {
    leader: u64,
    term: u64,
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
    candidacy: Option<Candidacy>,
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
        let must_join =
            config.voters.is_empty() || store.rejoining_up_to().is_some() || store.awaits_snapshot();
        if store.is_log_empty() && must_join {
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
            candidacy: None,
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

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), RaftError> {
        for entry in entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            if index <= self.image.applied_index() {
                // It was applied during its write.
                continue;
            }
            let applied = self.image.applied_index();
            invariant!(
                "META-1",
                entry.index.saturating_sub(1) == applied.get(),
                "entry {index} is applied after {applied}"
            );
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
