//! Chooses the metadata quorum's voters. The quorum follows the cluster membership, one change at a time.
//!
//! | members that count | 1 | 2 | 3 and 4 | 5 and more |
//! |---|---|---|---|---|
//! | voters | 1 | 2 | 3 | 5 |
//!
//! A live node that is being decommissioned counts until its partitions have moved. Otherwise, with voters 1, 2 and 3
//! and node 3 leaving, one failure among 1 and 2 would stop the quorum while node 3 still serves partitions.
//!
//! Broker-only nodes do not count. They and the other members are learners. A voter that stays offline is replaced by a learner: with voters 1, 2, 3, learner 4
//! and node 3 offline, node 4 is promoted first and node 3 is demoted afterwards. So the number of voters never dips,
//! and no change leaves the quorum without a live majority.
//!
//! The voters are spread over the racks, also in a running cluster: a learner is promoted, and then a voter of the
//! fullest rack is demoted. If only fewer voters survive the loss of any rack, there are fewer: racks of 4, 1 and 1 nodes
//! get three. A node without a rack counts as a rack of its own.

use std::collections::BTreeMap;

use chronik_metadata::QuorumChange;
use chronik_types::NodeId;

/// How long a voter must be offline before a learner replaces it, in milliseconds. Longer than a restart.
pub const VOTER_OFFLINE_MS: u64 = 60_000;

/// How long a learner must be active before it is promoted, in milliseconds. A flapping node is no help in an election.
pub const LEARNER_ACTIVE_MS: u64 = 10_000;

/// A node that has been silent for this many milliseconds does not count as alive. The leader receives a message from
/// each node ten times a second.
pub const ALIVE_TIMEOUT_MS: u64 = 2_000;

/// How long a silent former member stays a learner, in milliseconds, so that it can learn of its removal.
const FORMER_MEMBER_MS: u64 = 5_000;

/// The leader's view of the quorum.
#[derive(Clone, Copy, Debug)]
pub struct QuorumView<'a> {
    /// The leader, which is the calling node.
    pub leader: NodeId,
    /// The voters.
    pub voters: &'a [NodeId],
    /// The learners.
    pub learners: &'a [NodeId],
    /// The racks of the nodes that have one.
    pub racks: &'a BTreeMap<NodeId, &'a str>,
}

/// A member's stage in its lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    /// It is a regular member.
    Active,
    /// It was admitted but has never registered. It receives the metadata, but no voter waits for it as a replacement.
    Joining,
    /// It is a broker-only node. It receives the metadata, and is never promoted.
    Observer,
    /// It is being decommissioned. It may keep its vote while it is alive and has replicas.
    Leaving {
        /// Whether some partition has a replica on it.
        has_replicas: bool,
    },
}

/// The leader's view of a node's health. The default describes a node that has never sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeHealth {
    /// The time since its last message, in milliseconds.
    pub silent_ms: u64,
    /// Whether its log is caught up with the leader's, or was very recently.
    pub is_caught_up: bool,
    /// How long its broker has been active, in milliseconds.
    pub active_ms: u64,
}

impl Default for NodeHealth {
    fn default() -> Self {
        Self { silent_ms: u64::MAX, is_caught_up: false, active_ms: 0 }
    }
}

/// The target number of voters among members with these racks. Above two it is odd, because one more voter would not
/// tolerate more failures.
pub fn wanted_voter_count(racks: &[Option<&str>], voters_max: usize) -> usize {
    let most = match racks.len().min(voters_max.max(1)) {
        few @ 0..=2 => return few,
        count => count - (1 - count % 2),
    };
    let mut sizes = BTreeMap::<&str, usize>::new();
    for rack in racks.iter().flatten() {
        *sizes.entry(rack).or_default() += 1;
    }
    let without_rack = racks.iter().filter(|rack| rack.is_none()).count();
    let survives = |count: &usize| {
        *count <= without_rack + sizes.values().map(|size| (count / 2).min(*size)).sum::<usize>()
    };
    (3..=most).rev().step_by(2).find(survives).unwrap_or(most)
}

/// The next change towards the target quorum for these members, if one is possible now.
pub fn next_change(
    members: &BTreeMap<NodeId, MemberStatus>,
    voters_max: usize,
    quorum: QuorumView<'_>,
    health: &BTreeMap<NodeId, NodeHealth>,
) -> Option<QuorumChange> {
    let planner = Planner { members, quorum, health };
    let counted = members.keys().filter(|node| planner.counts(**node));
    let racks: Vec<_> = counted.map(|node| quorum.racks.get(node).copied()).collect();
    let wanted_count = wanted_voter_count(&racks, voters_max);
    let suitable_count = quorum.voters.iter().filter(|voter| planner.is_suitable_voter(**voter)).count();
    let promoted = if suitable_count < wanted_count { planner.promotion(|_| true) } else { None };
    let change = promoted.or_else(|| planner.demotion(suitable_count, wanted_count));
    let change = change.or_else(|| planner.new_learner()).or_else(|| planner.former_member());
    change.or_else(|| planner.exchange().filter(|_| quorum.voters.len() == wanted_count))
}

struct Planner<'a> {
    members: &'a BTreeMap<NodeId, MemberStatus>,
    quorum: QuorumView<'a>,
    health: &'a BTreeMap<NodeId, NodeHealth>,
}

impl Planner<'_> {
    fn health(&self, node: NodeId) -> NodeHealth {
        if node == self.quorum.leader {
            return NodeHealth { silent_ms: 0, is_caught_up: true, active_ms: u64::MAX };
        }
        self.health.get(&node).copied().unwrap_or_default()
    }

    /// Whether the node counts towards the quorum's size.
    fn counts(&self, node: NodeId) -> bool {
        match self.members.get(&node) {
            Some(MemberStatus::Active) => true,
            Some(MemberStatus::Leaving { has_replicas }) => {
                *has_replicas && self.health(node).silent_ms < VOTER_OFFLINE_MS
            }
            Some(MemberStatus::Joining | MemberStatus::Observer) | None => false,
        }
    }

    /// Orders nodes by preference as voters: those in the emptiest racks first, then those that stay, then by id.
    fn rank(&self, node: NodeId) -> (usize, bool, NodeId) {
        (self.other_voters_in_rack(node), self.members.get(&node) != Some(&MemberStatus::Active), node)
    }

    fn other_voters_in_rack(&self, node: NodeId) -> usize {
        let Some(rack) = self.quorum.racks.get(&node) else { return 0 };
        let others = self.quorum.voters.iter().filter(|it| **it != node && self.is_suitable_voter(**it));
        others.filter(|voter| self.quorum.racks.get(voter) == Some(rack)).count()
    }

    /// Picks a learner whose rack has at least two voters fewer than another. The surplus voter is demoted next.
    fn exchange(&self) -> Option<QuorumChange> {
        let voters = || self.quorum.voters.iter().copied();
        if !voters().all(|voter| self.counts(voter) && self.health(voter).silent_ms < ALIVE_TIMEOUT_MS) {
            return None;
        }
        let fullest = voters().map(|voter| self.other_voters_in_rack(voter)).max()?;
        self.promotion(|learner| self.other_voters_in_rack(learner) < fullest)
    }

    /// Whether the node is suitable as a voter, regardless of the others.
    fn is_suitable_voter(&self, node: NodeId) -> bool {
        self.counts(node) && self.health(node).silent_ms < VOTER_OFFLINE_MS
    }

    /// Whether a majority of these voters is alive.
    fn has_live_majority(&self, voters: impl Iterator<Item = NodeId>) -> bool {
        let is_alive = voters.map(|voter| self.health(voter).silent_ms < ALIVE_TIMEOUT_MS);
        let (alive_count, count) =
            is_alive.fold((0, 0), |(alive, count), is_alive| (alive + usize::from(is_alive), count + 1));
        count / 2 < alive_count
    }

    /// Picks a learner to promote.
    fn promotion(&self, is_wanted: impl Fn(NodeId) -> bool) -> Option<QuorumChange> {
        let is_fit = |node: &NodeId| {
            let health = self.health(*node);
            self.counts(*node)
                && is_wanted(*node)
                && health.is_caught_up
                && health.silent_ms < ALIVE_TIMEOUT_MS
                && LEARNER_ACTIVE_MS <= health.active_ms
        };
        let learner =
            self.quorum.learners.iter().copied().filter(is_fit).min_by_key(|node| self.rank(*node))?;
        let voters = self.quorum.voters.iter().copied().chain([learner]);
        self.has_live_majority(voters).then_some(QuorumChange::AddVoter(learner))
    }

    /// Picks a voter to demote: first a leaving one, then an offline one, then a surplus one.
    fn demotion(&self, suitable_count: usize, wanted_count: usize) -> Option<QuorumChange> {
        let voters = || self.quorum.voters.iter().copied();
        // A leaving voter waits for its successor, if there is a candidate.
        let is_successor =
            |node: &NodeId| self.is_suitable_voter(*node) && !self.quorum.voters.contains(node);
        let has_successor = self.members.keys().any(is_successor);
        let is_enough = wanted_count <= suitable_count;
        let leaving = voters().filter(|voter| !self.counts(*voter) && (is_enough || !has_successor)).max();
        let offline = voters().filter(|voter| !self.is_suitable_voter(*voter) && is_enough).max();
        let is_too_many = wanted_count < suitable_count;
        let surplus = voters()
            .filter(|voter| is_too_many && *voter != self.quorum.leader)
            .max_by_key(|voter| self.rank(*voter));
        let demoted = leaving.or(offline).or(surplus)?;
        if !self.has_live_majority(voters().filter(|voter| *voter != demoted)) {
            return None;
        }
        if demoted != self.quorum.leader {
            return Some(QuorumChange::AddLearner(demoted));
        }
        // Transfer leadership first: a demoted leader would keep leading a quorum in which it has no vote.
        let can_lead = |node: &NodeId| {
            let health = self.health(*node);
            *node != demoted
                && self.counts(*node)
                && health.is_caught_up
                && health.silent_ms < ALIVE_TIMEOUT_MS
        };
        let successor = voters().filter(can_lead).min_by_key(|node| self.rank(*node));
        successor.map(QuorumChange::TransferLeadership)
    }

    /// Picks a member that is not in the quorum yet.
    fn new_learner(&self) -> Option<QuorumChange> {
        let is_known =
            |node: &NodeId| self.quorum.voters.contains(node) || self.quorum.learners.contains(node);
        let is_wanted = |node: &NodeId| {
            self.counts(*node)
                || matches!(self.members.get(node), Some(MemberStatus::Joining | MemberStatus::Observer))
        };
        let mut new = self.members.keys().filter(|node| is_wanted(node) && !is_known(node));
        new.next().copied().map(QuorumChange::AddLearner)
    }

    /// Picks a learner that is no longer a member. It is removed last, after it has had the chance to receive the entry
    /// that unregistered it.
    fn former_member(&self) -> Option<QuorumChange> {
        let is_done = |node: &NodeId| {
            let health = self.health(*node);
            !self.members.contains_key(node) && (health.is_caught_up || FORMER_MEMBER_MS <= health.silent_ms)
        };
        self.quorum.learners.iter().copied().find(is_done).map(QuorumChange::RemoveLearner)
    }
}

#[cfg(test)]
mod tests;
