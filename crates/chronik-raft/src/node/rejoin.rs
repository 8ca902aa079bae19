//! Rejoining the quorum after losing acknowledged entries, for example through a disk replacement (ADR 17).
//!
//! Raft relies on each node remembering its acknowledged entries and its vote. A node whose log ends before what it
//! acknowledged has forgotten those promises. It sends the leader a rejoin request and otherwise stays silent, because
//! an acknowledgement could now count for a leader that it had helped to depose.
//!
//! The leader replies once a majority without the silent node has confirmed its leadership, and resets the node's
//! progress as for a new follower. The node then replicates again, but neither votes nor campaigns until it has every
//! entry that was committed when its request was accepted. After a restart in that time, it sends a new request.

use std::sync::Arc;

use raft::eraftpb::{ConfState, Message, MessageType};

use super::{RaftError, RaftNode, StepError, raw_node};
use crate::frame::Body;
use crate::store::{BOOTSTRAP_INDEX, LogStore, REJOIN_INDEX_UNKNOWN, StoreError, raft_id};

/// The minimum interval between rejoin requests that are triggered by `ReadIndex` heartbeats.
const RESEND_MS: u64 = 100;

/// The priority in the vote requests of a node that is one of two voters and has all committed entries. It does not
/// affect raft, which only rejects a candidate with a lower priority than the voter's own, and that is always 0.
pub(super) const PRIORITY_OF_ONE_OF_TWO: i64 = 2;

impl RaftNode {
    /// Whether this node is still waiting for the entries that it lost.
    pub(super) fn is_rejoining(&self) -> bool {
        self.raw.store().rejoining_up_to().is_some()
    }

    /// Whether no leader has yet told this node which index it must reach.
    fn is_rejoin_index_unknown(&self) -> bool {
        self.raw.store().rejoining_up_to() == Some(REJOIN_INDEX_UNKNOWN)
    }

    /// Whether this node is one of two voters and has all committed entries.
    ///
    /// With two voters, both acknowledge every committed entry and both take part in every election. So if one loses
    /// its disk, it can safely vote for the other. It cannot tell that by itself, because the quorum may have grown, so
    /// the other voter states it in its vote request. An unapplied configuration change in this node's log rules that
    /// out, because the change may be in effect elsewhere.
    pub(super) fn is_one_of_two(&self) -> bool {
        let is_pair = self.conf_state.voters.len() == 2 && self.conf_state.voters_outgoing.is_empty();
        is_pair
            && self.is_pair_confirmed
            && self.is_voter(raft_id(self.config.node_id))
            && !self.is_rejoining()
            && !self.raw.store().has_change_after(self.image.applied_index().get())
    }

    /// Whether this node's log has no entry that a majority may have acknowledged. Such a node cannot confirm a leader.
    pub(super) fn is_log_empty(&self) -> bool {
        self.raw.store().is_log_empty()
    }

    /// Detects lost metadata, and returns whether this node must ignore the message because of it.
    pub(super) fn must_ignore(&mut self, message: &Message) -> Result<bool, StepError> {
        let kind = message.get_msg_type();
        let is_vote_request = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        if is_vote_request && message.priority == PRIORITY_OF_ONE_OF_TWO {
            return Ok(false);
        }
        let last_index = self.raw.raft.raft_log.last_index();
        // An empty log, while peers have committed more than the bootstrap entry, means that this disk was replaced.
        // This node may have voted in this term already.
        let carries_commit = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgAppend
        );
        let implies_entries =
            kind == MessageType::MsgSnapshot || (carries_commit && BOOTSTRAP_INDEX < message.commit);
        let is_new = last_index <= BOOTSTRAP_INDEX && implies_entries && !self.config.votes_after_loss;
        let is_leader_heartbeat = kind == MessageType::MsgHeartbeat && self.raw.raft.term <= message.term;
        let lacks_some = is_leader_heartbeat && last_index < message.commit;
        if (is_new || lacks_some) && !self.is_rejoining() {
            if self.in_flight.is_some() {
                // The rejoin file must wait for the write. The leader repeats its message.
                return Ok(true);
            }
            if lacks_some {
                tracing::warn!(
                    "this node has lost acknowledged metadata: its log ends at entry {last_index}, but the \
                     leader expects entry {}; it will not vote until it has received the metadata again",
                    message.commit
                );
            } else {
                tracing::info!(
                    "the cluster was bootstrapped without this node or this disk; the node will not vote \
                     until it has received all metadata"
                );
            }
            self.set_rejoin_index(REJOIN_INDEX_UNKNOWN)?;
            if self.is_log_empty() {
                self.reset_for_snapshot().map_err(StepError::Fatal)?;
            }
        }
        let is_silent = self.is_rejoin_index_unknown();
        // A heartbeat with a context is a `ReadIndex` check, possibly for this node's own rejoin request. Replying to
        // each one would trigger the next.
        let is_due = || self.rejoin_requested_at.is_none_or(|at| RESEND_MS <= self.now.since_ms(at));
        if (is_silent && is_leader_heartbeat || lacks_some) && (message.context.is_empty() || is_due()) {
            self.rejoin_requested_at = Some(self.now);
            let incarnation = self.config.incarnation;
            self.send_frame(message.from, Body::Rejoin { incarnation, last_index });
        }
        if is_silent {
            // A leader of an earlier term cannot accept the rejoin request. Let raft reply with the newer term, which
            // acknowledges nothing.
            let is_stale_leader = matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgAppend)
                && message.term < self.raw.raft.term;
            return Ok(!is_stale_leader);
        }
        let is_election_message = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgTimeoutNow
        );
        // The node cannot commit entries that it lacks. The leader will soon reset its progress.
        Ok(lacks_some || (is_election_message && self.is_rejoining()))
    }

    /// Discards this node's assumed configuration, so that the leader sends a snapshot with the real one. Raft's
    /// unwritten state is lost as in a crash, which is safe because no message has promised it.
    fn reset_for_snapshot(&mut self) -> Result<(), RaftError> {
        let mut store = self.raw.mut_store().take();
        let image = store.reset_for_snapshot();
        self.raw = raw_node(&self.config, &self.timeouts, store, &image)?;
        self.conf_state = ConfState::default();
        self.image = Arc::new(image);
        Ok(())
    }

    /// Accepts a rejoin request: resets the follower's progress and sends it the index that it must reach. A majority
    /// has confirmed this node's leadership since the request arrived.
    pub(super) fn accept_rejoin(&mut self, from: u64, incarnation: u64, last_index: u64) {
        if self.stalled.is_some() || !self.is_leader() {
            return;
        }
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(from) {
            progress.matched = 0;
            progress.pending_snapshot = 0;
            progress.become_probe();
            // The logs match at or before the end of the follower's log.
            progress.next_idx = last_index.saturating_add(1);
        }
        // Not the read index: a write that has completed since may have committed an entry with the lost copy's help.
        let committed = self.raw.raft.raft_log.committed;
        self.send_frame(from, Body::RejoinReply { incarnation, committed });
    }

    /// Records the index that this node must reach before it votes again.
    pub(super) fn on_rejoin_accepted(&mut self, incarnation: u64, committed: u64) -> Result<(), StepError> {
        if self.is_rejoin_index_unknown() && incarnation == self.config.incarnation {
            self.set_rejoin_index(committed)?;
        }
        Ok(())
    }

    /// If the disk is full, the rejoin file is written later.
    fn set_rejoin_index(&mut self, up_to: u64) -> Result<(), StepError> {
        self.write_rejoining(Some(up_to)).map_err(StepError::Fatal)
    }

    fn write_rejoining(&mut self, up_to: Option<u64>) -> Result<(), RaftError> {
        write_rejoining(self.raw.mut_store(), up_to)
    }

    /// Restores this node's vote once it has caught up.
    pub(super) fn end_rejoining(&mut self) -> Result<(), RaftError> {
        let Some(wanted) = self.raw.store().rejoining_up_to() else { return Ok(()) };
        // The log was shorter when the request was accepted, so all later entries came from leaders and match their
        // logs.
        if wanted <= self.raw.store().last_index() {
            self.write_rejoining(None)?;
            let suffix =
                if self.is_voter(raft_id(self.config.node_id)) { ", and votes from now on" } else { "" };
            tracing::info!("this node has all metadata of the cluster{suffix}");
        } else if self.raw.store().is_rejoining_unwritten() {
            self.write_rejoining(Some(wanted))?;
        }
        Ok(())
    }
}

fn write_rejoining(store: &mut LogStore, up_to: Option<u64>) -> Result<(), RaftError> {
    match store.set_rejoining_up_to(up_to) {
        Err(StoreError::NoSpace { .. }) | Ok(()) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Implements `vote.after.loss`: clears the rejoin state that an earlier process of this node left.
pub(super) fn apply_vote_after_loss(store: &mut LogStore) -> Result<(), RaftError> {
    if store.rejoining_up_to().is_some() {
        tracing::warn!("this node has lost metadata, but votes because vote.after.loss is set");
        write_rejoining(store, None)?;
    }
    Ok(())
}
