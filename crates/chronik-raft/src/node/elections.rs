//! Decides when this node starts an election, and lets an election end however long its votes take to sync.
//!
//! A candidate whose timeout ends asks for pre-votes again, and raft would then ignore the votes of its election. They
//! are still valid, because a pre-vote changes no term. So the candidacy resumes when such a vote arrives (ADR 97).

use std::collections::BTreeSet;

use chronik_types::NodeId;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RaftNode;
use crate::driver::TICK_MS;
use crate::store::raft_id;
use crate::timeouts::RaftTimeouts;

/// The additional election timeout for each voter rank. Distinct timeouts make elections deterministic and split votes
/// rare; a vote takes less than two ticks.
pub(super) const ELECTION_STAGGER_TICKS: usize = 2;

/// The highest rank that raft's timeout range covers. Voters beyond it share one timeout.
pub(super) const ELECTION_RANK_MAX: usize = 1_000;

/// Ticks without a leader until the first voter starts an election.
pub(super) fn election_ticks(timeouts: &RaftTimeouts) -> usize {
    usize::try_from(timeouts.election_ms().div_ceil(TICK_MS)).unwrap_or(usize::MAX)
}

/// An election that this process has begun, and that has no known winner.
pub(super) struct Candidacy {
    term: u64,
    /// The nodes that have voted for this one, itself included.
    votes: BTreeSet<u64>,
}

impl RaftNode {
    /// Begins or ends the candidacy to match raft's state. Call it before each input to raft.
    fn follow_candidacy(&mut self) {
        let raft = &self.raw.raft;
        self.candidacy.take_if(|it| it.term != raft.term || raft.leader_id != 0);
        if raft.state == StateRole::Candidate && self.candidacy.is_none() {
            self.candidacy = Some(Candidacy { term: raft.term, votes: BTreeSet::from([raft.id]) });
        }
    }

    /// Prepares raft for a message. Returns `false` if it must be dropped.
    pub(super) fn admit_to_election(&mut self, message: &Message) -> bool {
        self.follow_candidacy();
        let kind = message.get_msg_type();
        // The response would leave together with the vote, and depose the leader that the vote elects.
        if kind == MessageType::MsgRequestPreVote && self.is_syncing_vote() {
            return false;
        }
        let is_vote = kind == MessageType::MsgRequestVoteResponse && !message.reject;
        if let Some(candidacy) = self.candidacy.as_mut().filter(|it| is_vote && it.term == message.term) {
            let raft = &mut self.raw.raft;
            if raft.state != StateRole::Candidate && raft.promotable() {
                (raft.state, raft.election_elapsed) = (StateRole::Candidate, 0);
                raft.mut_prs().reset_votes();
                for voter in &candidacy.votes {
                    raft.mut_prs().record_vote(*voter, true);
                }
            }
            candidacy.votes.insert(message.from);
        }
        true
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        self.follow_candidacy();
        // A follower needs ticks only for elections.
        if self.stalled.is_some() || self.is_rejoining() {
            return;
        }
        if self.in_flight.is_none() || self.is_leader() {
            self.stagger_election();
            // Until a cluster has an id, its voters write on their Raft threads, and are silent meanwhile. If the leader
            // stepped down for that, the next term would begin with the same write.
            let is_forming = self.writer.is_some() && self.cluster_id().is_none();
            self.raw.raft.check_quorum = !is_forming;
            self.raw.tick();
            self.raw.raft.check_quorum = true;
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
                tracing::debug!(target: "chronik_raft::node", %error, "no election was started");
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
}
