//! Tests for single-node configuration changes, and their pitfalls in raft 0.7.

use chronik_metadata::QuorumChange::{self, AddLearner, AddVoter, RemoveLearner, TransferLeadership};

use super::*;
use crate::node::elections::ELECTION_STAGGER_TICKS;

/// Proposes a change at a node without running any step.
fn propose(cluster: &mut Cluster, at: usize, change: QuorumChange) -> Result<(), ProposeError> {
    let result = ResultSlot::default();
    let slot = Arc::clone(&result);
    let term = cluster.node(at).term();
    cluster.node_mut(at).change_quorum(term, change, Box::new(move |outcome| *slot.lock() = Some(outcome)));
    result.lock().take().expect("it completes immediately")
}

/// Makes a change and waits until it has taken effect everywhere.
pub(super) fn change(cluster: &mut Cluster, at: usize, change: QuorumChange) {
    propose(cluster, at, change).unwrap_or_else(|error| panic!("{change:?}: {error}"));
    cluster.pass_ms(500);
}

/// A node's view of the voters and learners.
fn quorum(cluster: &Cluster, at: usize) -> (Vec<usize>, Vec<usize>) {
    let quorum = cluster.node(at).quorum();
    let indexes = |nodes: &[NodeId]| nodes.iter().copied().map(index_of).collect();
    (indexes(&quorum.voters), indexes(&quorum.learners))
}

/// Raft sends its current snapshot, and a node ignores a snapshot whose configuration omits it.
#[test]
fn a_joining_node_receives_a_snapshot_that_includes_it() {
    for (snapshot_entries_max, topic_count) in [(10_000, 0), (10_000, 20), (4, 20)] {
        let mut cluster = Cluster::with_leader();
        cluster.node_mut(0).config.snapshot_entries_max = snapshot_entries_max;
        for number in 0..topic_count {
            cluster.create(0, number);
        }
        let at = cluster.add_node();
        cluster.pass_ms(1_000);
        assert_eq!(cluster.node(at).last_index(), LogIndex(0), "no node sends to it yet");
        change(&mut cluster, 0, AddLearner(node(at)));
        cluster.create(at, 100);
        assert!(cluster.has(at, 100) && (0..topic_count).all(|number| cluster.has(at, number)));
        for other in 0..4 {
            assert_eq!(quorum(&cluster, other), (vec![0, 1, 2], vec![3]), "node {other}");
        }
        // It restarts from its own disk, and keeps following.
        cluster.stop(at);
        cluster.start(at).unwrap();
        cluster.pass_ms(500);
        cluster.create(0, 101);
        assert!(cluster.has(at, 101));
    }
}

/// A node whose peer list is longer than the bootstrap list assumes that all those nodes vote. It must not apply later
/// changes to that configuration.
#[test]
fn a_node_with_a_longer_peer_list_discards_its_assumed_configuration() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.config = |config| config.voters = (0..4).map(node).collect();
    let at = cluster.add_node();
    cluster.pass_ms(3_000);
    assert_eq!(
        (cluster.leaders(), cluster.terms()),
        (vec![0], vec![1; 4]),
        "a non-member causes no election"
    );
    change(&mut cluster, 0, AddLearner(node(at)));
    assert_eq!(quorum(&cluster, at), (vec![0, 1, 2], vec![3]));
    change(&mut cluster, 0, AddVoter(node(at)));
    change(&mut cluster, 0, AddLearner(node(1)));
    assert_eq!(quorum(&cluster, at), (vec![0, 2, 3], vec![1]));
    assert!(cluster.stopped.iter().all(Option::is_none), "{:?}", cluster.stopped);
}

/// Raft replaces a premature change with an empty entry, and an invalid change stops every node.
#[test]
fn a_change_that_cannot_take_effect_is_refused() {
    let mut cluster = Cluster::with_leader();
    let at = cluster.add_node();
    propose(&mut cluster, 0, AddLearner(node(at))).unwrap();
    let early = propose(&mut cluster, 0, AddLearner(node(1)));
    assert!(matches!(early, Err(ProposeError::Busy)), "{early:?}");
    cluster.pass_ms(500);
    let refused = [
        (AddLearner(node(at)), "already a learner"),
        (AddVoter(node(1)), "not a learner"),
        (AddVoter(node(7)), "not a learner"),
        (RemoveLearner(node(1)), "not a learner"),
        // A demoted leader would keep leading.
        (AddLearner(node(0)), "transfer leadership first"),
        (TransferLeadership(node(0)), "must be another voter"),
        // A learner cannot lead.
        (TransferLeadership(node(at)), "must be another voter"),
    ];
    for (change, reason) in refused {
        let error = propose(&mut cluster, 0, change).unwrap_err();
        assert!(error.to_string().contains(reason), "{change:?}: {error}");
    }
    let elsewhere = propose(&mut cluster, 1, AddVoter(node(at)));
    assert!(matches!(elsewhere, Err(ProposeError::NotLeader { leader: Some(NodeId(0)) })), "{elsewhere:?}");
    // A new leader waits until it knows which configuration is committed.
    cluster.lost_kinds = vec![MessageKind::AppendResponse];
    cluster.stop(0);
    cluster.pass_ms(1_200);
    let leader = cluster.leaders()[0];
    let early = propose(&mut cluster, leader, AddVoter(node(at)));
    assert!(matches!(early, Err(ProposeError::Busy)), "{early:?}");
    cluster.heal();
    cluster.pass_ms(500);
    change(&mut cluster, leader, AddVoter(node(at)));
    assert_eq!(quorum(&cluster, at), (vec![0, 1, 2, 3], vec![]));
}

/// Elections could need the vote of an empty voter, but only a leader can send it the log.
#[test]
fn a_change_is_rejected_if_the_new_voters_are_not_caught_up() {
    let mut cluster = Cluster::with_leader();
    let at = cluster.add_node();
    cluster.lost_kinds = vec![MessageKind::Snapshot];
    change(&mut cluster, 0, AddLearner(node(at)));
    let early = propose(&mut cluster, 0, AddVoter(node(at))).unwrap_err();
    assert!(early.to_string().contains("lack entries"), "{early}");
    cluster.heal();
    cluster.node_mut(0).snapshot_finished(node(at), false);
    cluster.pass_ms(500);
    change(&mut cluster, 0, AddVoter(node(at)));
    change(&mut cluster, 0, AddLearner(node(at)));
    // Node 1 lacks an entry that nodes 0 and 2 have, and the change would leave voters 0 and 1.
    cluster.isolate(1);
    cluster.create(0, 0);
    let early = propose(&mut cluster, 0, AddLearner(node(2))).unwrap_err();
    assert!(early.to_string().contains("lack entries"), "{early}");
    cluster.heal();
    cluster.pass_ms(500);
    change(&mut cluster, 0, AddLearner(node(2)));
}

/// In raft, a demoted leader keeps leading.
#[test]
fn a_leader_transfers_leadership_before_it_is_demoted() {
    let mut cluster = Cluster::with_leader();
    change(&mut cluster, 0, TransferLeadership(node(2)));
    assert_eq!(cluster.leaders(), [2]);
    change(&mut cluster, 2, AddLearner(node(0)));
    change(&mut cluster, 2, RemoveLearner(node(0)));
    // The removed node does not know of its removal, but causes no election.
    cluster.pass_ms(5_000);
    assert_eq!((cluster.leaders(), cluster.node(2).term()), (vec![2], Term(2)));
    cluster.create(1, 0);
    assert!(cluster.has(1, 0) && cluster.has(2, 0) && !cluster.has(0, 0));
}

/// Node 1 is elected by voters that have not applied its demotion, and then applies it. It must not promote itself
/// again by confirming the two-voter quorum.
#[test]
fn a_leader_that_applies_its_own_demotion_transfers_leadership() {
    let mut cluster = Cluster::with_leader();
    cluster.lost_kinds = vec![MessageKind::AppendResponse];
    propose(&mut cluster, 0, AddLearner(node(1))).unwrap();
    cluster.settle();
    // Node 2 lacks an entry, so that only node 1 can be elected.
    cluster.cut.insert((0, 2));
    drop(cluster.submit(0, topic(0)));
    cluster.settle();
    cluster.stop(0);
    cluster.heal();
    for _ in 0..200 {
        cluster.pass_ms(TICK_MS);
        if quorum(&cluster, 1) == (vec![0, 2], vec![1]) {
            break;
        }
    }
    assert_eq!((cluster.leaders(), quorum(&cluster, 1)), (vec![1], (vec![0, 2], vec![1])));
    cluster.start(0).unwrap();
    cluster.pass_ms(3_000);
    assert!([[0], [2]].contains(&cluster.leaders()[..].try_into().unwrap()), "{:?}", cluster.leaders());
    cluster.create(0, 1);
    assert!((0..3).all(|at| cluster.has(at, 0) && cluster.has(at, 1)));
    assert_eq!(quorum(&cluster, 0), (vec![0, 2], vec![1]), "node 1 must not promote itself");
}

/// Nodes 3 and then 4 are added to voters 0, 1 and 2, and nodes 1 and 2 restart. If they knew of neither change, they
/// would elect their own leader while 0, 3 and 4 continue.
#[test]
fn a_node_that_acknowledged_a_change_knows_the_previous_one_is_committed() {
    let mut cluster = Cluster::with_leader();
    for _ in 0..2 {
        let at = cluster.add_node();
        change(&mut cluster, 0, AddLearner(node(at)));
    }
    // All nodes append the first change, but the followers do not learn that it is committed.
    propose(&mut cluster, 0, AddVoter(node(3))).unwrap();
    apply_at_the_leader(&mut cluster, &[0, 1, 2, 3]);
    assert_eq!(quorum(&cluster, 1).0, [0, 1, 2]);
    // Nodes 0, 1, 3 and 4 acknowledge the second change.
    cluster.isolate(2);
    propose(&mut cluster, 0, AddVoter(node(4))).unwrap();
    cluster.pass_ms(50);
    assert_eq!(quorum(&cluster, 0).0, [0, 1, 2, 3, 4]);
    for at in [1, 2] {
        cluster.stop(at);
        cluster.disks[at].crash(chronik_disk::Crash::PowerLoss { seed: 1 });
        cluster.start(at).unwrap();
    }
    cluster.heal();
    for (one, other) in [(0, 1), (0, 2), (3, 1), (3, 2), (4, 1), (4, 2)] {
        cluster.cut.extend([(one, other), (other, one)]);
    }
    for _ in 0..200 {
        cluster.pass_ms(TICK_MS);
        assert_eq!(cluster.leaders(), [0], "two of five have elected a second leader");
    }
    cluster.heal();
    cluster.pass_ms(3_000);
    assert_eq!(quorum(&cluster, 2).0, [0, 1, 2, 3, 4]);
}

/// Runs steps until the leader has applied a change that all nodes have appended. No other node learns that it is
/// committed.
fn apply_at_the_leader(cluster: &mut Cluster, voters: &[usize]) {
    for _ in 0..100 {
        cluster.turn(0);
        if quorum(cluster, 0).0 == voters {
            break;
        }
        let sent = std::mem::take(&mut *cluster.wires.lock());
        for (from, to, message) in sent {
            cluster.deliver(from, to, &message);
            if from == 0 {
                cluster.turn(to);
            }
        }
    }
    assert_eq!(quorum(cluster, 0).0, voters);
    cluster.wires.lock().clear();
}

/// Before node 2's demotion takes effect, it acknowledges an entry that node 1 lacks. Node 1 is then one of two voters
/// without having all committed entries.
#[test]
fn after_shrinking_to_two_voters_an_incomplete_log_cannot_win_an_election() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    propose(&mut cluster, 0, AddLearner(node(2))).unwrap();
    cluster.turn(0);
    let result = cluster.submit(0, topic(1));
    cluster.turn(0);
    let sent = std::mem::take(&mut *cluster.wires.lock());
    let mut is_first = true;
    for (from, to, message) in sent {
        if to == 2 || std::mem::take(&mut is_first) {
            cluster.deliver(from, to, &message);
        }
    }
    cluster.lost_kinds = vec![MessageKind::Append];
    cluster.pass_ms(200);
    result.lock().take().expect("it is committed by 0 and 2").unwrap();
    assert!(quorum(&cluster, 1).0 == [0, 1] && !cluster.has(1, 1));
    rejoin::replace_disk(&mut cluster, 0);
    cluster.heal();
    cluster.start(0).unwrap();
    cluster.pass_ms(5_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "the entry would be gone");
}

/// The reverse case: node 1 does not know that node 2's promotion has taken effect, and nodes 0 and 2 commit without
/// it.
#[test]
fn a_voter_with_an_unapplied_promotion_does_not_claim_to_be_one_of_two() {
    let mut cluster = Cluster::with_leader();
    change(&mut cluster, 0, AddLearner(node(2)));
    assert!(cluster.node(1).is_one_of_two());
    propose(&mut cluster, 0, AddVoter(node(2))).unwrap();
    apply_at_the_leader(&mut cluster, &[0, 1, 2]);
    cluster.isolate(1);
    cluster.create(0, 0);
    rejoin::replace_disk(&mut cluster, 0);
    cluster.stop(1);
    cluster.start(1).unwrap();
    cluster.start(0).unwrap();
    cluster.heal();
    cluster.isolate(2);
    cluster.pass_ms(5_000);
    assert_eq!((quorum(&cluster, 1).0, cluster.leaders()), (vec![0, 1], vec![]), "the topic would be gone");
    cluster.heal();
    cluster.pass_ms(5_000);
    assert_eq!(cluster.leaders(), [2]);
    assert!((0..3).all(|at| cluster.has(at, 0)));
}

/// Election timeouts follow the current voters, not those at startup.
#[test]
fn elections_are_staggered_by_the_current_voters() {
    let mut cluster = Cluster::with_leader();
    for _ in 0..2 {
        let at = cluster.add_node();
        change(&mut cluster, 0, AddLearner(node(at)));
        change(&mut cluster, 0, AddVoter(node(at)));
    }
    change(&mut cluster, 0, TransferLeadership(node(3)));
    for at in [0, 1] {
        change(&mut cluster, 3, AddLearner(node(at)));
    }
    cluster.pass_ms(500);
    let timeout = |at: usize| cluster.node(at).raw.raft.randomized_election_timeout();
    assert_eq!([2, 3, 4].map(timeout), [0, 1, 2].map(|rank| 10 + rank * ELECTION_STAGGER_TICKS));
}

/// Acknowledged proposals survive growing from one node to five and back, and the sole voter again commits immediately.
#[test]
fn a_quorum_grows_from_one_node_and_shrinks_to_it() {
    let mut cluster = Cluster::with_config(|config| {
        if config.node_id == node(0) {
            config.voters = vec![node(0)];
        } else {
            config.voters.clear();
        }
        config.snapshot_entries_max = 7;
    });
    cluster.settle();
    assert!(cluster.node(0).is_only_voter() && cluster.node(0).contact_until() == MonotonicMs(u64::MAX));
    cluster.create(0, 0);
    cluster.add_node();
    cluster.add_node();
    for at in 1..5 {
        change(&mut cluster, 0, AddLearner(node(at)));
        change(&mut cluster, 0, AddVoter(node(at)));
        assert!(cluster.now < cluster.node(0).contact_until(), "it never loses its lease");
        cluster.create(at, u32::try_from(at).unwrap());
    }
    assert_eq!(quorum(&cluster, 4).0, [0, 1, 2, 3, 4]);
    for at in (1..5).rev() {
        change(&mut cluster, 0, AddLearner(node(at)));
        change(&mut cluster, 0, RemoveLearner(node(at)));
        cluster.stop(at);
        cluster.create(0, 10 + u32::try_from(at).unwrap());
    }
    assert!(cluster.node(0).is_only_voter() && cluster.node(0).contact_until() == MonotonicMs(u64::MAX));
    cluster.stop(0);
    cluster.start(0).unwrap();
    cluster.settle();
    assert_eq!(cluster.leaders(), [0]);
    assert!([0, 1, 2, 3, 4, 11, 12, 13, 14].into_iter().all(|number| cluster.has(0, number)));
}

/// The disk id distinguishes a node's replacement disk from its old one.
#[test]
fn a_directory_keeps_a_unique_id_until_it_is_replaced() {
    let mut cluster = Cluster::new();
    let ids = [0, 1, 2].map(|at| cluster.node(at).disk_id());
    assert!(!ids.contains(&DiskId::UNKNOWN) && ids[0] != ids[1] && ids[1] != ids[2], "{ids:?}");
    cluster.stop(1);
    cluster.disks[1].crash(chronik_disk::Crash::PowerLoss { seed: 1 });
    cluster.start(1).unwrap();
    assert_eq!(cluster.node(1).disk_id(), ids[1]);
    rejoin::replace_disk(&mut cluster, 1);
    cluster.disks[1].set_capacity_bytes(Some(0));
    cluster.start(1).unwrap();
    assert_eq!(cluster.node(1).disk_id(), DiskId::UNKNOWN, "the disk is too full to store one");
    cluster.stop(1);
    cluster.disks[1].set_capacity_bytes(None);
    cluster.start(1).unwrap();
    assert!(![DiskId::UNKNOWN, ids[1]].contains(&cluster.node(1).disk_id()));
}
