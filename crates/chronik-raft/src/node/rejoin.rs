//! A node that has lost metadata that it had confirmed, as with a new disk, and is taken back (ADR 17).
//!
//! The leader counts on what each follower has confirmed, and others on how it has voted. A node whose log ends before that does
//! not know any more what it has promised. It says so to whoever leads, and is silent otherwise: what it confirmed now might
//! count for a leader that was deposed with its help. A leader answers when a majority has confirmed that it leads, which is one
//! without the silent node, and begins with it as with a new one. Then the node takes part again, but neither votes nor stands for
//! election until it has all that was committed when it was taken back, through restarts too.

use std::sync::Arc;

use raft::eraftpb::{ConfState, Message, MessageType};

use super::{RaftError, RaftNode, StepError, raw_node};
use crate::frame::Body;
use crate::store::{BOOTSTRAP_INDEX, LogStore, NO_END_KNOWN, StoreError, raft_id};

/// How long until a node tells a leader again that it has lost its metadata, where the leader asks for something with each of its
/// heartbeats.
const TELL_AGAIN_MS: u64 = 100;

/// What stands in the requests for votes of a node that is one of two and knows everything. Raft lets a candidate lose by a lower
/// priority than a voter's own; they all have 0.
pub(super) const PRIORITY_OF_ONE_OF_TWO: i64 = 2;

impl RaftNode {
    /// Whether this node has yet to be sent what it has lost.
    pub(super) fn is_rejoining(&self) -> bool {
        self.raw.store().rejoining_up_to().is_some()
    }

    /// Whether nobody has told this node yet what it has to have.
    fn knows_no_end(&self) -> bool {
        self.raw.store().rejoining_up_to() == Some(NO_END_KNOWN)
    }

    /// Whether this node is one of two voters, and knows everything. All that two nodes decide both have confirmed, and neither was
    /// elected without the other: where one has lost its disk, it needs nobody else's word to vote for the other. It cannot know that
    /// by itself, as there may be three by now, and so the other one says it with its request for the vote. A change that has reached
    /// this node's log and is not applied may be in force elsewhere.
    pub(super) fn is_one_of_two(&self) -> bool {
        let is_pair = self.conf_state.voters.len() == 2 && self.conf_state.voters_outgoing.is_empty();
        is_pair
            && self.is_pair_proven
            && self.is_voter(raft_id(self.config.node_id))
            && !self.is_rejoining()
            && !self.raw.store().has_change_after(self.image.applied_index().get())
    }

    /// Whether this node has nothing that a majority may have confirmed, so that it can confirm no leader either.
    pub(super) fn has_nothing(&self) -> bool {
        self.raw.store().has_nothing()
    }

    /// Whether a message is not for a node that has lost its metadata.
    pub(super) fn passes_over(&mut self, message: &Message) -> Result<bool, StepError> {
        let kind = message.get_msg_type();
        let asks_for_a_vote = matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        if asks_for_a_vote && message.priority == PRIORITY_OF_ONE_OF_TWO {
            return Ok(false);
        }
        let last_index = self.raw.raft.raft_log.last_index();
        // An empty log, while peers have committed more than the bootstrap entry, means that this disk was replaced. This node
        // may have voted in this term already.
        let tells_commit = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgAppend
        );
        let speaks_of_more =
            kind == MessageType::MsgSnapshot || (tells_commit && BOOTSTRAP_INDEX < message.commit);
        let is_new = last_index <= BOOTSTRAP_INDEX && speaks_of_more && !self.config.votes_after_loss;
        let is_of_leader = kind == MessageType::MsgHeartbeat && self.raw.raft.term <= message.term;
        let lacks_some = is_of_leader && last_index < message.commit;
        if (is_new || lacks_some) && !self.is_rejoining() {
            if lacks_some {
                tracing::warn!(
                    "this node has lost metadata that it had confirmed: its log ends at entry {last_index}, and the leader \
                     counts on entry {}; it is sent all of it again, and has no vote until then",
                    message.commit
                );
            } else {
                tracing::info!(
                    "the cluster has begun without this node, or without this disk: it is sent all metadata before it votes"
                );
            }
            self.note_rejoining(NO_END_KNOWN)?;
            if self.has_nothing() {
                self.begin_anew().map_err(StepError::Fatal)?;
            }
        }
        let is_silent = self.knows_no_end();
        // A heartbeat with a context asks others for something on somebody's behalf, perhaps this node's: an answer to each would
        // lead to the next.
        let is_due = || self.lost_told_at.is_none_or(|at| TELL_AGAIN_MS <= self.now.since_ms(at));
        if (is_silent && is_of_leader || lacks_some) && (message.context.is_empty() || is_due()) {
            self.lost_told_at = Some(self.now);
            let incarnation = self.config.incarnation;
            self.send_frame(message.from, Body::Lost { incarnation, last_index });
        }
        if is_silent {
            // A leader of an earlier term could not take it back, and is told of the newer one by raft: that confirms nothing.
            let is_told_term = matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgAppend)
                && message.term < self.raw.raft.term;
            return Ok(!is_told_term);
        }
        let wants_a_voice = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgTimeoutNow
        );
        // What it has not it cannot commit; the leader begins with it anew soon.
        Ok(lacks_some || (wants_a_voice && self.is_rejoining()))
    }

    /// Gives up the quorum that this node has believed in, so that it is sent a snapshot that says who votes. What raft has not
    /// written yet is lost as in a crash, and it has told nobody of it.
    fn begin_anew(&mut self) -> Result<(), RaftError> {
        let mut store = self.raw.mut_store().take();
        let image = store.begin_anew();
        self.raw = raw_node(&self.config, &self.timeouts, store, &image)?;
        self.conf_state = ConfState::default();
        self.image = Arc::new(image);
        Ok(())
    }

    /// Begins anew with a follower that has lost what it had confirmed, and tells it what it needs. A majority has confirmed since
    /// it asked that this node leads.
    pub(super) fn take_back(&mut self, from: u64, incarnation: u64, last_index: u64, committed: u64) {
        if self.stalled.is_some() || !self.is_leader() {
            return;
        }
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(from) {
            progress.matched = 0;
            progress.pending_snapshot = 0;
            progress.become_probe();
            // Where its log ends, or before, they agree.
            progress.next_idx = last_index.saturating_add(1);
        }
        self.send_frame(from, Body::TakenBack { incarnation, committed });
    }

    /// Learns what this node has to have before it is one like the others.
    pub(super) fn taken_back(&mut self, incarnation: u64, committed: u64) -> Result<(), StepError> {
        if self.knows_no_end() && incarnation == self.config.incarnation {
            self.note_rejoining(committed)?;
        }
        Ok(())
    }

    /// Where the disk is full it is noted when there is room, and holds until then as well.
    fn note_rejoining(&mut self, up_to: u64) -> Result<(), StepError> {
        self.write_rejoining(Some(up_to)).map_err(StepError::Fatal)
    }

    fn write_rejoining(&mut self, up_to: Option<u64>) -> Result<(), RaftError> {
        write_rejoining(self.raw.mut_store(), up_to)
    }

    /// Has a voice again once all is there, or at once where an operator says so.
    pub(super) fn end_rejoining(&mut self) -> Result<(), RaftError> {
        let Some(wanted) = self.raw.store().rejoining_up_to() else { return Ok(()) };
        // Its log was shorter when it was taken back: all that has come since is of leaders, and as they have it.
        if wanted <= self.raw.store().last_index() {
            self.write_rejoining(None)?;
            let voice =
                if self.is_voter(raft_id(self.config.node_id)) { ", and votes from now on" } else { "" };
            tracing::info!("this node has all metadata of the cluster{voice}");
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

/// Forgets what earlier processes of this node have lost, where an operator says that nobody has it.
pub(super) fn heed_operator(store: &mut LogStore) -> Result<(), RaftError> {
    if store.rejoining_up_to().is_some() {
        tracing::warn!("this node votes although it has lost metadata: vote.after.loss says so");
        write_rejoining(store, None)?;
    }
    Ok(())
}
