//! Changes of the quorum: one node at a time, and only what every node can apply.
//!
//! Raft counts by a configuration from when a node applies it. So the next change waits until this one is applied, an entry that
//! follows it brings the word that it is committed to whoever confirms that entry, and any two majorities that may be in force at
//! once have a node in common. Joint configurations are not proposed: one is left only by a leader that applies it.
//!
//! | refused | because |
//! |---|---|
//! | a change before the last one is applied | raft would write an empty entry in its place, and say nothing |
//! | one that contradicts the configuration | it would end every node that applies it |
//! | a vote for a learner that lacks entries | elections would wait for it until somebody leads who sends them |
//! | one that leaves a majority with such voters | the same |
//! | the leader's own vote | it would go on leading a quorum that it is no part of |

use chronik_metadata::{ProposeError, QuorumChange, QuorumChangeDone};
use chronik_types::Term;
use raft::Changer;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};

use super::RaftNode;
use crate::store::{node_id, raft_id};

impl RaftNode {
    /// Proposes a change of the quorum where this node leads in this term.
    pub fn change_quorum(&mut self, term: Term, change: QuorumChange, done: QuorumChangeDone) {
        done(self.propose_change(term, change));
    }

    fn propose_change(&mut self, term: Term, change: QuorumChange) -> Result<(), ProposeError> {
        if !self.is_leader() || self.term() != term {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        if self.stalled.is_some() {
            return Err(ProposeError::DiskFull);
        }
        let is_joint = !self.conf_state.voters_outgoing.is_empty();
        if self.image.applied_term() != term || self.raw.raft.has_pending_conf() || is_joint {
            return Err(ProposeError::Busy);
        }
        let id = raft_id(change.node());
        let (is_voter, is_learner) = (self.is_voter(id), self.conf_state.learners.contains(&id));
        let is_own = id == raft_id(self.config.node_id);
        let change_type = match change {
            QuorumChange::TransferLeadership(to) => {
                if !is_voter || is_own {
                    return Err(refusal(change, "it cannot take over from this leader"));
                }
                self.transfer_leadership(to);
                return Ok(());
            }
            QuorumChange::AddLearner(_) | QuorumChange::RemoveLearner(_) if is_own => {
                return Err(refusal(change, "it leads; another node has to lead first"));
            }
            QuorumChange::AddLearner(_) if !is_learner => ConfChangeType::AddLearnerNode,
            QuorumChange::AddVoter(_) if is_learner => ConfChangeType::AddNode,
            QuorumChange::RemoveLearner(_) if is_learner => ConfChangeType::RemoveNode,
            QuorumChange::AddLearner(_) => return Err(refusal(change, "it is a learner already")),
            QuorumChange::AddVoter(_) | QuorumChange::RemoveLearner(_) => {
                return Err(refusal(change, "it is no learner"));
            }
        };
        let voters = || self.conf_state.voters.iter().copied().filter(|voter| *voter != id);
        let lacks_some = match change_type {
            ConfChangeType::AddNode => !self.has_all(id) || !self.has_majority(voters().chain([id])),
            ConfChangeType::AddLearnerNode if is_voter => !self.has_majority(voters()),
            ConfChangeType::AddLearnerNode | ConfChangeType::RemoveNode => false,
        };
        if lacks_some {
            return Err(refusal(change, "voters would lack entries"));
        }
        // As every node will do when it applies the entry.
        if let Err(error) = Changer::new(self.raw.raft.prs()).simple(&[single(id, change_type)]) {
            return Err(refusal(change, &error.to_string()));
        }
        // Too much is under way, or the leadership is being handed over.
        self.propose_single(id, change_type).map_err(|_| ProposeError::Busy)
    }

    /// Whether this leader knows that a node has all that is committed.
    fn has_all(&self, id: u64) -> bool {
        let progress = self.raw.raft.prs().get(id);
        progress.is_some_and(|progress| self.raw.raft.raft_log.committed <= progress.matched)
    }

    /// Whether most of these do, so that one of them can lead after this node.
    fn has_majority(&self, voters: impl Iterator<Item = u64>) -> bool {
        let (count, lacking_count) =
            voters.fold((0, 0), |(count, lacking), id| (count + 1, lacking + usize::from(!self.has_all(id))));
        2 * lacking_count < count
    }

    /// Has the two voters that a change has left know that they decide alone: by another change, which changes nothing. Of voters 1,
    /// 2 and 3, where 3 leaves with entry 10, the leader 1 may have entry 11 confirmed by 3 before it applies entry 10, so that 2
    /// does not know everything although it is one of two. Whoever proposes the next change has applied that one.
    pub(super) fn prove_pair(&mut self) {
        let own = raft_id(self.config.node_id);
        let is_settled = self.image.applied_term() == self.term() && !self.raw.raft.has_pending_conf();
        // A leader that has lost its vote would give it back to itself: the next one tells.
        if self.is_pair_proven || !self.is_leader() || !self.is_voter(own) || !is_settled {
            return;
        }
        if let Err(error) = self.propose_single(own, ConfChangeType::AddNode) {
            tracing::debug!(%error, "the two voters are told in the next turn that they decide alone");
        }
    }

    /// Hands over where this node leads and has no vote any more: it was elected while the leader before it took that away. Raft
    /// would have it go on.
    pub(super) fn cede_lead(&mut self) {
        let is_ceding = self.raw.raft.lead_transferee.is_some();
        if is_ceding || !self.is_leader() || self.is_voter(raft_id(self.config.node_id)) {
            return;
        }
        let voters = self.raw.raft.prs().iter().filter(|(id, _)| self.is_voter(**id));
        let successor = voters.max_by_key(|(_, progress)| (progress.recent_active, progress.matched));
        if let Some(successor) = successor.and_then(|(id, _)| node_id(*id)) {
            tracing::info!("Node {successor} is to lead the metadata log, as this one has no vote any more");
            self.transfer_leadership(successor);
        }
    }

    fn propose_single(&mut self, id: u64, change_type: ConfChangeType) -> raft::Result<()> {
        let mut entry = ConfChangeV2::default();
        entry.set_changes(vec![single(id, change_type)].into());
        self.raw.propose_conf_change(Vec::new(), entry)
    }

    /// Whether a node votes, in the configuration that this node has applied.
    pub(super) fn is_voter(&self, id: u64) -> bool {
        self.conf_state.voters.contains(&id) || self.conf_state.voters_outgoing.contains(&id)
    }

    /// Goes by another configuration from now on.
    pub(super) fn follow_quorum(&mut self, mut next: ConfState) {
        // Raft gives them in any order.
        next.voters.sort_unstable();
        next.learners.sort_unstable();
        if self.is_only_voter() {
            // Nobody was asked, since nobody could know better.
            self.note_contact(self.now);
        }
        let known = std::mem::replace(&mut self.conf_state, next);
        let is_same = known.voters == self.conf_state.voters && known.voters_outgoing.is_empty();
        self.is_pair_proven = self.conf_state.voters.len() != 2 || is_same;
        if known == self.conf_state {
            return;
        }
        let ids = |ids: &[u64]| -> Vec<i32> {
            ids.iter().filter_map(|id| node_id(*id)).map(chronik_types::NodeId::get).collect()
        };
        let (voters, learners) = (ids(&self.conf_state.voters), ids(&self.conf_state.learners));
        tracing::info!("The metadata quorum has the voters {voters:?} and the learners {learners:?}");
    }
}

fn single(node_id: u64, change_type: ConfChangeType) -> ConfChangeSingle {
    let mut single = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
    single.set_change_type(change_type);
    single
}

fn refusal(change: QuorumChange, reason: &str) -> ProposeError {
    ProposeError::Unacceptable { reason: format!("{change:?} is not possible: {reason}") }
}
