//! Tests of the choice of voters and learners.

use proptest::prelude::*;

use super::*;

const VOTERS_MAX: usize = 5;
const HEALTHY: NodeHealth = NodeHealth { silent_ms: 50, is_caught_up: true, active_ms: 3_600_000 };
const OFFLINE: NodeHealth = NodeHealth { silent_ms: VOTER_OFFLINE_MS, is_caught_up: false, active_ms: 0 };

/// A cluster whose changes take effect at once.
#[derive(Clone, Debug)]
struct Cluster {
    members: BTreeMap<NodeId, MemberStatus>,
    health: BTreeMap<NodeId, NodeHealth>,
    leader: NodeId,
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
    racks: BTreeMap<NodeId, &'static str>,
}

impl Cluster {
    fn new(members: &[i32], voters: &[i32], learners: &[i32]) -> Self {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<NodeId>>();
        let all = [members, voters, learners].concat();
        Self {
            members: nodes(members).into_iter().map(|node| (node, MemberStatus::Active)).collect(),
            health: nodes(&all).into_iter().map(|node| (node, HEALTHY)).collect(),
            leader: NodeId(voters[0]),
            voters: nodes(voters),
            learners: nodes(learners),
            racks: BTreeMap::new(),
        }
    }

    fn with(mut self, node: i32, health: NodeHealth) -> Self {
        self.health.insert(NodeId(node), health);
        self
    }

    /// Marks a node as being decommissioned, with or without replicas.
    fn leaving(mut self, node: i32, has_replicas: bool) -> Self {
        self.members.insert(NodeId(node), MemberStatus::Leaving { has_replicas });
        self
    }

    fn next(&self) -> Option<QuorumChange> {
        let quorum = QuorumView {
            leader: self.leader,
            voters: &self.voters,
            learners: &self.learners,
            racks: &self.racks,
        };
        next_change(&self.members, VOTERS_MAX, quorum, &self.health)
    }

    fn take(&mut self, change: QuorumChange) {
        let node = change.node();
        if let QuorumChange::TransferLeadership(to) = change {
            assert!(self.voters.contains(&to) && to != self.leader, "{change:?} in {self:?}");
            self.leader = to;
            return;
        }
        assert_ne!(node, self.leader, "{change:?} in {self:?}");
        if matches!(change, QuorumChange::AddVoter(_) | QuorumChange::RemoveLearner(_)) {
            assert!(self.learners.contains(&node), "{change:?} in {self:?}");
        }
        self.voters.retain(|other| *other != node);
        self.learners.retain(|other| *other != node);
        match change {
            QuorumChange::AddLearner(_) => self.learners.push(node),
            QuorumChange::AddVoter(_) => self.voters.push(node),
            QuorumChange::RemoveLearner(_) | QuorumChange::TransferLeadership(_) => {}
        }
    }

    /// Applies changes until there are none, and returns them.
    fn settle(&mut self) -> Vec<QuorumChange> {
        let mut taken = Vec::new();
        while let Some(change) = self.next() {
            self.take(change);
            taken.push(change);
            assert!(taken.len() < 100, "the changes do not converge: {taken:?}");
        }
        taken
    }
}

fn add_learner(node: i32) -> QuorumChange {
    QuorumChange::AddLearner(NodeId(node))
}

fn add_voter(node: i32) -> QuorumChange {
    QuorumChange::AddVoter(NodeId(node))
}

#[test]
fn the_voter_count_is_odd_above_two_and_capped() {
    let counts: Vec<usize> =
        (1..=9).map(|count| wanted_voter_count(&vec![None; count], VOTERS_MAX)).collect();
    assert_eq!(counts, [1, 2, 3, 3, 5, 5, 5, 5, 5]);
    let counts: Vec<usize> = (0..=9).map(|max| wanted_voter_count(&[None; 9], max)).collect();
    assert_eq!(counts, [1, 1, 2, 3, 3, 5, 5, 7, 7, 9]);
}

#[test]
fn a_new_node_is_a_learner_first_and_is_promoted_if_needed() {
    let mut cluster = Cluster::new(&[1, 2], &[1], &[]);
    assert_eq!(cluster.settle(), [add_learner(2), add_voter(2)]);
    cluster.members.insert(NodeId(3), MemberStatus::Active);
    let fresh = NodeHealth { active_ms: LEARNER_ACTIVE_MS - 1, ..HEALTHY };
    let mut cluster = cluster.with(3, fresh);
    assert_eq!(cluster.settle(), [add_learner(3)], "it has not been active for long enough");
    let mut cluster = cluster.with(3, NodeHealth { is_caught_up: false, ..HEALTHY });
    assert_eq!(cluster.settle(), []);
    cluster = cluster.with(3, HEALTHY);
    assert_eq!(cluster.settle(), [add_voter(3)]);
    cluster.members.insert(NodeId(4), MemberStatus::Active);
    cluster = cluster.with(4, HEALTHY);
    assert_eq!(cluster.settle(), [add_learner(4)], "a fourth voter would not tolerate more failures");
}

#[test]
fn an_offline_voter_is_demoted_after_its_replacement_is_promoted() {
    let cluster = Cluster::new(&[1, 2, 3, 4], &[1, 2, 3], &[4]);
    assert_eq!(cluster.next(), None);
    let restarting = NodeHealth { silent_ms: VOTER_OFFLINE_MS - 1, ..OFFLINE };
    assert_eq!(cluster.clone().with(3, restarting).next(), None);
    let mut cluster = cluster.with(3, OFFLINE);
    assert_eq!(cluster.settle(), [add_voter(4), add_learner(3)]);
    assert_eq!(cluster.with(3, HEALTHY).next(), None, "it returns as a learner");
    let without_learners = Cluster::new(&[1, 2, 3], &[1, 2, 3], &[]);
    assert_eq!(without_learners.with(3, OFFLINE).next(), None, "it votes when it is back");
}

#[test]
fn no_change_leaves_a_quorum_without_a_live_majority() {
    let silent = NodeHealth { silent_ms: ALIVE_TIMEOUT_MS, ..HEALTHY };
    // Two of five voters are offline and one has just gone silent. After demoting an offline one, only two of four
    // would be alive.
    let cluster = Cluster::new(&[1, 2, 3], &[1, 2, 3, 4, 5], &[]).with(4, OFFLINE).with(5, OFFLINE);
    assert_eq!(cluster.clone().with(3, silent).next(), None);
    assert_eq!(cluster.next(), Some(add_learner(5)));
    let cluster = Cluster::new(&[1, 2, 3], &[1, 2], &[3]);
    assert_eq!(cluster.next(), Some(add_voter(3)));
    assert_eq!(cluster.with(2, silent).next(), Some(add_voter(3)), "two of three live");
}

#[test]
fn a_leader_transfers_leadership_before_it_is_demoted() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4], &[1, 2, 3], &[4]).leaving(1, false).with(2, OFFLINE);
    let to_3 = QuorumChange::TransferLeadership(NodeId(3));
    assert_eq!(cluster.settle(), [add_voter(4), to_3, add_learner(1)]);
    // Node 2 is offline, and no learner is left to replace it.
    assert_eq!(cluster.voters, [2, 3, 4].map(NodeId));
}

#[test]
fn a_leaving_voter_waits_for_its_successor() {
    let cluster = Cluster::new(&[1, 2, 3, 4], &[1, 2, 3], &[4]).leaving(3, false);
    let fresh = NodeHealth { active_ms: 0, ..HEALTHY };
    assert_eq!(cluster.clone().with(4, fresh).next(), None);
    assert_eq!(cluster.clone().settle(), [add_voter(4), add_learner(3)]);
    assert_eq!(cluster.with(4, OFFLINE).settle(), [add_learner(3)], "there is no successor to wait for");
    let mut smaller = Cluster::new(&[1, 2, 3], &[1, 2, 3], &[]).leaving(3, false);
    assert_eq!(smaller.settle(), [add_learner(3)]);
    // Once its partitions have moved it is unregistered, and it receives that entry before its removal.
    smaller.members.remove(&NodeId(3));
    let behind = NodeHealth { is_caught_up: false, ..HEALTHY };
    assert_eq!(smaller.clone().with(3, behind).next(), None);
    let removed = QuorumChange::RemoveLearner(NodeId(3));
    assert_eq!(smaller.clone().with(3, OFFLINE).next(), Some(removed));
    assert_eq!(smaller.settle(), [removed]);
}

#[test]
fn a_live_leaving_node_votes_until_it_has_no_replicas() {
    let moving = Cluster::new(&[1, 2, 3], &[1, 2, 3], &[]).leaving(3, true);
    assert_eq!(moving.next(), None, "with voters 1 and 2 alone, no node could fail");
    assert_eq!(moving.clone().leaving(3, false).settle(), [add_learner(3)]);
    assert_eq!(
        moving.clone().with(3, OFFLINE).settle(),
        [add_learner(3)],
        "an offline node is demoted immediately"
    );
    let fourth_votes = Cluster::new(&[1, 2, 3, 4], &[1, 2, 3], &[4]).leaving(3, true);
    assert_eq!(fourth_votes.next(), None);
    assert_eq!(fourth_votes.leaving(3, false).settle(), [add_voter(4), add_learner(3)]);
    // The same applies to the leader.
    let mut leading = Cluster::new(&[1, 2, 3], &[1, 2, 3], &[]).leaving(1, true);
    assert_eq!(leading.next(), None);
    leading = leading.leaving(1, false);
    assert_eq!(leading.settle(), [QuorumChange::TransferLeadership(NodeId(2)), add_learner(1)]);
}

#[test]
fn a_remaining_node_is_preferred_as_voter_to_a_leaving_one() {
    let offline = Cluster::new(&[1, 2, 3, 4, 5], &[1, 2, 3], &[4, 5]).with(3, OFFLINE).leaving(4, true);
    assert_eq!(offline.next(), Some(add_voter(5)));
    let many = Cluster::new(&[1, 2, 3, 4], &[1, 2, 3, 4], &[]).leaving(2, true);
    assert_eq!(many.next(), Some(add_learner(2)));
}

fn any_health() -> impl Strategy<Value = NodeHealth> {
    prop_oneof![
        4 => Just(HEALTHY),
        1 => Just(OFFLINE),
        1 => Just(NodeHealth { silent_ms: ALIVE_TIMEOUT_MS, ..HEALTHY }),
        1 => Just(NodeHealth { is_caught_up: false, ..HEALTHY }),
        1 => Just(NodeHealth { active_ms: 0, ..HEALTHY }),
    ]
}

fn any_status() -> impl Strategy<Value = MemberStatus> {
    let leaves = any::<bool>().prop_map(|has_replicas| MemberStatus::Leaving { has_replicas });
    prop_oneof![Just(MemberStatus::Active), leaves]
}

proptest! {
    /// From any quorum and node health, every change preserves a live majority and the changes terminate. Once all
    /// nodes are healthy, the quorum has the target voters.
    #[test]
    fn the_quorum_converges_on_the_target_voters(
        nodes in prop::collection::vec((prop::option::of(any_status()), 0..3_u8, any_health()), 1..9),
    ) {
        let mut cluster = Cluster::new(&[], &[99], &[]);
        cluster.voters.clear();
        for (id, (status, role, health)) in (1..).map(NodeId).zip(&nodes) {
            cluster.members.extend(status.map(|status| (id, status)));
            cluster.health.insert(id, *health);
            match role {
                0 => cluster.voters.push(id),
                1 => cluster.learners.push(id),
                _ => {}
            }
        }
        let is_alive = |cluster: &Cluster| {
            let alive = cluster.voters.iter().filter(|voter| cluster.health[*voter].silent_ms < ALIVE_TIMEOUT_MS);
            cluster.voters.len() / 2 < alive.count()
        };
        let leader = cluster.voters.iter().copied().find(|voter| cluster.health[voter] == HEALTHY);
        prop_assume!(leader.is_some() && is_alive(&cluster));
        cluster.leader = leader.unwrap();
        let mut step_count = 0;
        while let Some(change) = cluster.next() {
            cluster.take(change);
            prop_assert!(is_alive(&cluster), "{change:?} leads to {cluster:?}");
            step_count += 1;
            prop_assert!(step_count < 50, "no convergence: {cluster:?}");
        }
        cluster.health.values_mut().for_each(|health| *health = HEALTHY);
        cluster.settle();
        let counted: Vec<NodeId> = cluster.members.iter()
            .filter(|(_, status)| **status != MemberStatus::Leaving { has_replicas: false })
            .map(|(node, _)| *node).collect();
        if !counted.is_empty() {
            prop_assert_eq!(cluster.voters.len(), wanted_voter_count(&vec![None; counted.len()], VOTERS_MAX));
            prop_assert!(cluster.voters.iter().all(|voter| counted.contains(voter)));
            prop_assert!(cluster.learners.iter().all(|learner| cluster.members.contains_key(learner)));
        }
    }
}

#[test]
fn a_node_that_never_started_becomes_a_learner_and_no_voter_waits_for_it() {
    let silent = NodeHealth { silent_ms: ALIVE_TIMEOUT_MS, is_caught_up: false, active_ms: 0 };
    let mut cluster = Cluster::new(&[1, 2, 3], &[1, 2, 3], &[]).with(4, silent);
    cluster.members.insert(NodeId(4), MemberStatus::Joining);
    assert_eq!(cluster.next(), Some(QuorumChange::AddLearner(NodeId(4))));
    cluster.take(QuorumChange::AddLearner(NodeId(4)));
    assert_eq!(cluster.leaving(3, false).next(), Some(QuorumChange::AddLearner(NodeId(3))));
}

#[test]
fn broker_only_nodes_are_learners_even_if_a_voter_is_offline() {
    let mut cluster =
        Cluster::new(&[1, 2, 3], &[1, 2, 3], &[]).with(3, OFFLINE).with(4, HEALTHY).with(5, HEALTHY);
    cluster.members.extend([4, 5].map(|node| (NodeId(node), MemberStatus::Observer)));
    assert_eq!(cluster.settle(), [4, 5].map(|node| QuorumChange::AddLearner(NodeId(node))));
}

#[test]
fn voter_that_becomes_broker_only_hands_over_to_a_controller() {
    let mut cluster = Cluster::new(&[1, 2], &[1], &[2]);
    cluster.members.insert(NodeId(1), MemberStatus::Observer);
    cluster.settle();
    assert_eq!((cluster.leader, cluster.voters), (NodeId(2), vec![NodeId(2)]));
}

impl Cluster {
    /// Gives the nodes from 1 on the racks with these letters.
    fn in_racks(mut self, letters: &'static str) -> Self {
        self.racks = (1..).map(NodeId).zip((0..letters.len()).map(|at| &letters[at..=at])).collect();
        self
    }

    fn survives_any_rack(&self) -> bool {
        let count_in = |rack| self.voters.iter().filter(|voter| self.racks.get(voter) == Some(rack)).count();
        self.racks.values().all(|rack| 2 * count_in(rack) < self.voters.len())
    }
}

#[test]
fn existing_voters_move_until_the_quorum_survives_any_rack() {
    for (racks, voter_count) in
        [("aaabbbccc", 5), ("aaaaabc", 3), ("aaabbc", 5), ("aaaaabbcd", 5), ("aabc", 3)]
    {
        let members: Vec<i32> = (1..).take(racks.len()).collect();
        let (voters, learners) = members.split_at(wanted_voter_count(&vec![None; racks.len()], VOTERS_MAX));
        let mut cluster = Cluster::new(&members, voters, learners).in_racks(racks);
        assert!(!cluster.survives_any_rack(), "{racks}");
        cluster.settle();
        assert!(cluster.survives_any_rack() && cluster.voters.len() == voter_count, "{cluster:?}");
    }
}

#[test]
fn voter_that_replaces_an_offline_one_keeps_the_racks_balanced() {
    let members: Vec<i32> = (1..=9).collect();
    let mut cluster =
        Cluster::new(&members, &[1, 2, 4, 5, 7], &[3, 6, 8, 9]).in_racks("aaabbbccc").with(7, OFFLINE);
    cluster.settle();
    assert!(cluster.survives_any_rack() && !cluster.voters.contains(&NodeId(7)), "{cluster:?}");
}
