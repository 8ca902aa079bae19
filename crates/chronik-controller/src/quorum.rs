//! Who votes in the quorum of the metadata log: it follows the members of the cluster, one node at a time.
//!
//! | members that stay | 1 | 2 | 3 and 4 | 5 and more |
//! |---|---|---|---|---|
//! | voters | 1 | 2 | 3 | 5 |
//!
//! A living node that leaves the cluster counts as one that stays until its partitions have moved. Of voters 1, 2 and 3, where 3 leaves,
//! 1 and 2 would be lost with one of them while 3 still serves.
//!
//! The others follow as learners. A voter that is out for long gives its vote to a learner: of voters 1, 2, 3 and learner 4, where
//! 3 is out, 4 votes first, and then 3 votes no more. So at no time do fewer vote than before, and no change leaves a quorum without
//! a majority that lives.

use std::collections::BTreeMap;

use chronik_metadata::QuorumChange;
use chronik_types::NodeId;

/// How long a voter is out until a learner takes its place, in milliseconds: longer than a restart takes.
pub const VOTER_OUT_MS: u64 = 60_000;

/// How long a learner is in service until it may vote, in milliseconds. One that comes and goes is no help in an election.
pub const LEARNER_SERVED_MS: u64 = 10_000;

/// A node that was silent for longer is not counted on, in milliseconds. The leader hears of each ten times a second.
pub const LIVING_MS: u64 = 2_000;

/// How long a node that is no member any more is kept informed, so that it learns of that, in milliseconds.
const FORGOTTEN_MS: u64 = 5_000;

/// The quorum as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct QuorumView<'a> {
    /// The leader: whoever asks.
    pub leader: NodeId,
    /// The nodes that vote.
    pub voters: &'a [NodeId],
    /// The nodes that follow without a vote.
    pub learners: &'a [NodeId],
}

/// What a member of the cluster is to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberWish {
    /// It belongs to the cluster.
    Stays,
    /// It was admitted and has never registered. It receives the metadata, and no voter waits for it.
    Joins,
    /// It is about to leave. It is to vote as long as it lives and holds partitions.
    Leaves {
        /// Whether some partition has a replica on it.
        has_replicas: bool,
    },
}

/// How a node does, by what the leader has heard of it. The default is a node that was never heard of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeHealth {
    /// For how long it has been silent, in milliseconds.
    pub silent_ms: u64,
    /// Whether its log has what the leader's has, or had a moment ago.
    pub has_all: bool,
    /// For how long its broker has been in service, in milliseconds.
    pub served_ms: u64,
}

impl Default for NodeHealth {
    fn default() -> Self {
        Self { silent_ms: u64::MAX, has_all: false, served_ms: 0 }
    }
}

/// How many of so many members vote: as many as an election needs, and an odd number, as one more would help nobody.
pub fn wanted_voter_count(member_count: usize, voters_max: usize) -> usize {
    match member_count.min(voters_max.max(1)) {
        few @ 0..=2 => few,
        count => count - (1 - count % 2),
    }
}

/// The next step towards the quorum that these members are to have, if there is one to take now.
pub fn next_change(
    members: &BTreeMap<NodeId, MemberWish>,
    voters_max: usize,
    quorum: QuorumView<'_>,
    health: &BTreeMap<NodeId, NodeHealth>,
) -> Option<QuorumChange> {
    let judge = Judge { members, quorum, health };
    let counted_count = members.keys().filter(|node| judge.counts(**node)).count();
    let wanted_count = wanted_voter_count(counted_count, voters_max);
    let good_count = quorum.voters.iter().filter(|voter| judge.is_good_voter(**voter)).count();
    let promoted = if good_count < wanted_count { judge.promotion() } else { None };
    let change = promoted.or_else(|| judge.demotion(good_count, wanted_count));
    change.or_else(|| judge.new_learner()).or_else(|| judge.forgotten_learner())
}

struct Judge<'a> {
    members: &'a BTreeMap<NodeId, MemberWish>,
    quorum: QuorumView<'a>,
    health: &'a BTreeMap<NodeId, NodeHealth>,
}

impl Judge<'_> {
    fn health(&self, node: NodeId) -> NodeHealth {
        if node == self.quorum.leader {
            return NodeHealth { silent_ms: 0, has_all: true, served_ms: u64::MAX };
        }
        self.health.get(&node).copied().unwrap_or_default()
    }

    /// Whether it is one of the members that the quorum is for.
    fn counts(&self, node: NodeId) -> bool {
        match self.members.get(&node) {
            Some(MemberWish::Stays) => true,
            Some(MemberWish::Leaves { has_replicas }) => {
                *has_replicas && self.health(node).silent_ms < VOTER_OUT_MS
            }
            Some(MemberWish::Joins) | None => false,
        }
    }

    /// Orders nodes by how long they are to vote: the lowest ids first, and whoever leaves last.
    fn rank(&self, node: NodeId) -> (bool, NodeId) {
        (self.members.get(&node) != Some(&MemberWish::Stays), node)
    }

    /// Whether it is to go on voting, as far as it depends on itself.
    fn is_good_voter(&self, node: NodeId) -> bool {
        self.counts(node) && self.health(node).silent_ms < VOTER_OUT_MS
    }

    /// Whether a majority of these lives.
    fn is_sound(&self, voters: impl Iterator<Item = NodeId>) -> bool {
        let lives = voters.map(|voter| self.health(voter).silent_ms < LIVING_MS);
        let (living_count, count) =
            lives.fold((0, 0), |(living, count), lives| (living + usize::from(lives), count + 1));
        count / 2 < living_count
    }

    /// A learner that may vote from now on.
    fn promotion(&self) -> Option<QuorumChange> {
        let is_fit = |node: &NodeId| {
            let health = self.health(*node);
            self.counts(*node)
                && health.has_all
                && health.silent_ms < LIVING_MS
                && LEARNER_SERVED_MS <= health.served_ms
        };
        let learner =
            self.quorum.learners.iter().copied().filter(is_fit).min_by_key(|node| self.rank(*node))?;
        let voters = self.quorum.voters.iter().copied().chain([learner]);
        self.is_sound(voters).then_some(QuorumChange::AddVoter(learner))
    }

    /// A voter that votes no more: one that has left before one that is out, and that before one too many.
    fn demotion(&self, good_count: usize, wanted_count: usize) -> Option<QuorumChange> {
        let voters = || self.quorum.voters.iter().copied();
        // Whoever has left waits for a successor, where there is one to wait for.
        let is_successor = |node: &NodeId| self.is_good_voter(*node) && !self.quorum.voters.contains(node);
        let has_successor = self.members.keys().any(is_successor);
        let is_enough = wanted_count <= good_count;
        let leaving = voters().filter(|voter| !self.counts(*voter) && (is_enough || !has_successor)).max();
        let out = voters().filter(|voter| !self.is_good_voter(*voter) && is_enough).max();
        let is_too_many = wanted_count < good_count;
        let surplus = voters()
            .filter(|voter| is_too_many && *voter != self.quorum.leader)
            .max_by_key(|voter| self.rank(*voter));
        let demoted = leaving.or(out).or(surplus)?;
        if !self.is_sound(voters().filter(|voter| *voter != demoted)) {
            return None;
        }
        if demoted != self.quorum.leader {
            return Some(QuorumChange::AddLearner(demoted));
        }
        // It would go on leading a quorum that it is no part of.
        let can_lead = |node: &NodeId| {
            let health = self.health(*node);
            *node != demoted && self.counts(*node) && health.has_all && health.silent_ms < LIVING_MS
        };
        let successor = voters().filter(can_lead).min_by_key(|node| self.rank(*node));
        successor.map(QuorumChange::TransferLeadership)
    }

    /// A member that is no part of the quorum yet.
    fn new_learner(&self) -> Option<QuorumChange> {
        let is_known =
            |node: &NodeId| self.quorum.voters.contains(node) || self.quorum.learners.contains(node);
        let is_wanted =
            |node: &NodeId| self.counts(*node) || self.members.get(node) == Some(&MemberWish::Joins);
        let mut new = self.members.keys().filter(|node| is_wanted(node) && !is_known(node));
        new.next().copied().map(QuorumChange::AddLearner)
    }

    /// A learner that is no member any more. Its removal is the last that it is sent, and with it that it was forgotten.
    fn forgotten_learner(&self) -> Option<QuorumChange> {
        let is_done = |node: &NodeId| {
            let health = self.health(*node);
            !self.members.contains_key(node) && (health.has_all || FORGOTTEN_MS <= health.silent_ms)
        };
        self.quorum.learners.iter().copied().find(is_done).map(QuorumChange::RemoveLearner)
    }
}

#[cfg(test)]
mod tests;
