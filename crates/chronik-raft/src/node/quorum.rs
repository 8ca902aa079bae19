//! Raft configuration changes: one node at a time, and only changes that every node can apply.
//!
//! The `raft` crate uses a configuration from the moment a node applies it. So each change waits until the previous one
//! is applied. A node that acknowledges a later entry learns from it that the earlier change is committed, so any two
//! majorities that can be in effect at once overlap. Joint configurations are never proposed, because only a leader
//! that applies one leaves it.
//!
//! | rejected | because |
//! |---|---|
//! | a change before the previous one is applied | raft would silently append an empty entry instead |
//! | a change that contradicts the configuration | it would stop every node that applies it |
//! | promoting a learner that lacks entries | elections could need its vote, but only a leader can send it the entries |
//! | a change after which no majority is caught up | the same |
//! | demoting the leader | it would keep leading a quorum in which it has no vote |

use chronik_metadata::{ProposeError, QuorumChange, QuorumChangeDone};
use chronik_types::Term;
use raft::Changer;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};

use super::RaftNode;
use crate::store::{node_id, raft_id};

impl RaftNode {
    /// Proposes a quorum change if this node is the leader in `term`.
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
                    return Err(rejection(change, "the target must be another voter"));
                }
                self.transfer_leadership(to);
                return Ok(());
            }
            QuorumChange::AddLearner(_) | QuorumChange::RemoveLearner(_) if is_own => {
                return Err(rejection(change, "the node is the leader; transfer leadership first"));
            }
            QuorumChange::AddLearner(_) if !is_learner => ConfChangeType::AddLearnerNode,
            QuorumChange::AddVoter(_) if is_learner => ConfChangeType::AddNode,
            QuorumChange::RemoveLearner(_) if is_learner => ConfChangeType::RemoveNode,
            QuorumChange::AddLearner(_) => return Err(rejection(change, "the node is already a learner")),
            QuorumChange::AddVoter(_) | QuorumChange::RemoveLearner(_) => {
                return Err(rejection(change, "the node is not a learner"));
            }
        };
        let voters = || self.conf_state.voters.iter().copied().filter(|voter| *voter != id);
        let lacks_some = match change_type {
            ConfChangeType::AddNode => {
                !self.is_caught_up(id) || !self.has_caught_up_majority(voters().chain([id]))
            }
            ConfChangeType::AddLearnerNode if is_voter => !self.has_caught_up_majority(voters()),
            ConfChangeType::AddLearnerNode | ConfChangeType::RemoveNode => false,
        };
        if lacks_some {
            return Err(rejection(change, "voters would lack entries"));
        }
        // Dry-run the change, as every node will apply it.
        if let Err(error) = Changer::new(self.raw.raft.prs()).simple(&[single(id, change_type)]) {
            return Err(rejection(change, &error.to_string()));
        }
        // Too many entries are uncommitted, or a leadership transfer is in progress.
        self.propose_single(id, change_type).map_err(|_| ProposeError::Busy)
    }

    /// Whether this leader knows that a node has all committed entries.
    fn is_caught_up(&self, id: u64) -> bool {
        let progress = self.raw.raft.prs().get(id);
        progress.is_some_and(|progress| self.raw.raft.raft_log.committed <= progress.matched)
    }

    /// Whether a majority of `voters` is caught up, so that one of them can succeed this leader.
    fn has_caught_up_majority(&self, voters: impl Iterator<Item = u64>) -> bool {
        let (count, lacking_count) = voters
            .fold((0, 0), |(count, lacking), id| (count + 1, lacking + usize::from(!self.is_caught_up(id))));
        2 * lacking_count < count
    }

    /// After a change leaves two voters, confirms that configuration with a no-op configuration change.
    ///
    /// Suppose that entry 10 demotes voter 3 of 1, 2 and 3. Leader 1 may commit entry 11 with node 3 before it applies
    /// entry 10, so node 2 can lack a committed entry although it is one of two voters. A node that proposes the next
    /// change has applied entry 10, so a voter that applies that change has all such entries.
    pub(super) fn confirm_pair(&mut self) {
        let own = raft_id(self.config.node_id);
        let is_settled = self.image.applied_term() == self.term() && !self.raw.raft.has_pending_conf();
        // A demoted leader would promote itself with this change, so leave it to the next leader.
        if self.is_pair_confirmed || !self.is_leader() || !self.is_voter(own) || !is_settled {
            return;
        }
        if let Err(error) = self.propose_single(own, ConfChangeType::AddNode) {
            tracing::debug!(%error, "cannot confirm the two-voter quorum yet; will retry");
        }
    }

    /// Transfers leadership if this node is the leader but no longer a voter, which raft would allow. That happens if
    /// it was elected while the previous leader was demoting it.
    pub(super) fn transfer_if_demoted(&mut self) {
        let is_transferring = self.raw.raft.lead_transferee.is_some();
        if is_transferring || !self.is_leader() || self.is_voter(raft_id(self.config.node_id)) {
            return;
        }
        let voters = self.raw.raft.prs().iter().filter(|(id, _)| self.is_voter(**id));
        let successor = voters.max_by_key(|(_, progress)| (progress.recent_active, progress.matched));
        if let Some(successor) = successor.and_then(|(id, _)| node_id(*id)) {
            tracing::info!(
                "Transferring metadata leadership to node {successor}: this node is no longer a voter"
            );
            self.transfer_leadership(successor);
        }
    }

    fn propose_single(&mut self, id: u64, change_type: ConfChangeType) -> raft::Result<()> {
        let mut entry = ConfChangeV2::default();
        entry.set_changes(vec![single(id, change_type)].into());
        self.raw.propose_conf_change(Vec::new(), entry)
    }

    /// Whether a node is a voter in the configuration that this node has applied.
    pub(super) fn is_voter(&self, id: u64) -> bool {
        self.conf_state.voters.contains(&id) || self.conf_state.voters_outgoing.contains(&id)
    }

    /// Switches to a new configuration.
    pub(super) fn apply_conf_state(&mut self, mut next: ConfState) {
        // Raft returns them in arbitrary order.
        next.voters.sort_unstable();
        next.learners.sort_unstable();
        if self.is_only_voter() {
            // A sole voter sent no lease requests, because its image was always up to date.
            self.renew_lease(self.now);
        }
        let known = std::mem::replace(&mut self.conf_state, next);
        let is_same = known.voters == self.conf_state.voters && known.voters_outgoing.is_empty();
        self.is_pair_confirmed = self.conf_state.voters.len() != 2 || is_same;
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

fn rejection(change: QuorumChange, reason: &str) -> ProposeError {
    ProposeError::Unacceptable { reason: format!("{change:?} is not possible: {reason}") }
}
