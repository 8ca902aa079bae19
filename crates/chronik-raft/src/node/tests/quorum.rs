//! Nodes join the quorum, vote and leave it, one at a time: what goes wrong there with raft 0.7, point by point.

use chronik_metadata::QuorumChange::{self, AddLearner, AddVoter, RemoveLearner, TransferLeadership};

use super::*;

/// Proposes a change at a node, and lets nothing happen yet.
fn propose(cluster: &mut Cluster, at: usize, change: QuorumChange) -> Result<(), ProposeError> {
    let answer = Answer::default();
    let slot = Arc::clone(&answer);
    let term = cluster.node(at).term();
    cluster.node_mut(at).change_quorum(term, change, Box::new(move |outcome| *slot.lock() = Some(outcome)));
    answer.lock().take().expect("it is answered at once")
}

/// Makes a change, which takes effect everywhere.
pub(super) fn change(cluster: &mut Cluster, at: usize, change: QuorumChange) {
    propose(cluster, at, change).unwrap_or_else(|error| panic!("{change:?}: {error}"));
    cluster.pass_ms(500);
}

/// Voters and learners, as a node knows them.
fn quorum(cluster: &Cluster, at: usize) -> (Vec<usize>, Vec<usize>) {
    let quorum = cluster.node(at).quorum();
    let places = |nodes: &[NodeId]| nodes.iter().copied().map(place).collect();
    (places(&quorum.voters), places(&quorum.learners))
}

/// R1: raft sends the snapshot that it has, and whoever is not named in it takes it for a mistake.
#[test]
fn a_node_that_joins_is_sent_a_snapshot_that_names_it() {
    for (snapshot_entries_max, topic_count) in [(10_000, 0), (10_000, 20), (4, 20)] {
        let mut cluster = Cluster::led();
        cluster.node_mut(0).config.snapshot_entries_max = snapshot_entries_max;
        for number in 0..topic_count {
            cluster.create(0, number);
        }
        let at = cluster.add_node();
        cluster.pass_ms(1_000);
        assert_eq!(cluster.node(at).last_index(), LogIndex(0), "nobody speaks with it yet");
        change(&mut cluster, 0, AddLearner(node(at)));
        cluster.create(at, 100);
        assert!(cluster.has(at, 100) && (0..topic_count).all(|number| cluster.has(at, number)));
        for other in 0..4 {
            assert_eq!(quorum(&cluster, other), (vec![0, 1, 2], vec![3]), "node {other}");
        }
        // It starts from what it has, and follows.
        cluster.stop(at);
        cluster.start(at).unwrap();
        cluster.pass_ms(500);
        cluster.create(0, 101);
        assert!(cluster.has(at, 101));
    }
}

/// R2: with a configuration of its own it would apply the changes of the others to that. A node whose list is longer than that of
/// the founders believes that all of them vote.
#[test]
fn a_node_with_a_longer_list_gives_up_what_it_believes() {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    cluster.config = |config| config.voters = (0..4).map(node).collect();
    let at = cluster.add_node();
    cluster.pass_ms(3_000);
    assert_eq!((cluster.leaders(), cluster.terms()), (vec![0], vec![1; 4]), "a stranger disturbs nobody");
    change(&mut cluster, 0, AddLearner(node(at)));
    assert_eq!(quorum(&cluster, at), (vec![0, 1, 2], vec![3]));
    change(&mut cluster, 0, AddVoter(node(at)));
    change(&mut cluster, 0, AddLearner(node(1)));
    assert_eq!(quorum(&cluster, at), (vec![0, 2, 3], vec![1]));
    assert!(cluster.stopped.iter().all(Option::is_none), "{:?}", cluster.stopped);
}

/// R3: raft writes an empty entry in place of a change that comes too early, and one that cannot be applied ends every node.
#[test]
fn a_change_that_cannot_take_effect_is_refused() {
    let mut cluster = Cluster::led();
    let at = cluster.add_node();
    propose(&mut cluster, 0, AddLearner(node(at))).unwrap();
    let early = propose(&mut cluster, 0, AddLearner(node(1)));
    assert!(matches!(early, Err(ProposeError::Busy)), "{early:?}");
    cluster.pass_ms(500);
    let refused = [
        (AddLearner(node(at)), "a learner already"),
        (AddVoter(node(1)), "no learner"),
        (AddVoter(node(7)), "no learner"),
        (RemoveLearner(node(1)), "no learner"),
        // R4.
        (AddLearner(node(0)), "another node has to lead first"),
        (TransferLeadership(node(0)), "cannot take over"),
        // R9.
        (TransferLeadership(node(at)), "cannot take over"),
    ];
    for (change, reason) in refused {
        let error = propose(&mut cluster, 0, change).unwrap_err();
        assert!(error.to_string().contains(reason), "{change:?}: {error}");
    }
    let elsewhere = propose(&mut cluster, 1, AddVoter(node(at)));
    assert!(matches!(elsewhere, Err(ProposeError::NotLeader { leader: Some(NodeId(0)) })), "{elsewhere:?}");
    // A new leader waits until it knows what is in force.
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

/// A voter that has nothing yet would be waited for with each election: it is sent everything by a leader only.
#[test]
fn no_change_leaves_an_election_to_voters_that_have_nothing() {
    let mut cluster = Cluster::led();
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
    // Nodes 0 and 2 have an entry that 1 has missed, and 0 and 1 would be two.
    cluster.isolate(1);
    cluster.create(0, 0);
    let early = propose(&mut cluster, 0, AddLearner(node(2))).unwrap_err();
    assert!(early.to_string().contains("lack entries"), "{early}");
    cluster.heal();
    cluster.pass_ms(500);
    change(&mut cluster, 0, AddLearner(node(2)));
}

/// R4: a leader that is no voter goes on leading.
#[test]
fn a_leader_hands_over_before_it_loses_its_vote() {
    let mut cluster = Cluster::led();
    change(&mut cluster, 0, TransferLeadership(node(2)));
    assert_eq!(cluster.leaders(), [2]);
    change(&mut cluster, 2, AddLearner(node(0)));
    change(&mut cluster, 2, RemoveLearner(node(0)));
    // Whoever has left does not know it, and disturbs nobody.
    cluster.pass_ms(5_000);
    assert_eq!((cluster.leaders(), cluster.node(2).term()), (vec![2], Term(2)));
    cluster.create(1, 0);
    assert!(cluster.has(1, 0) && cluster.has(2, 0) && !cluster.has(0, 0));
}

/// R4 again: node 1 is elected by who has not heard that it is to vote no more, and finds that in its log. It must not propose
/// itself to tell the two voters that they decide alone.
#[test]
fn a_leader_that_finds_itself_without_a_vote_hands_over() {
    let mut cluster = Cluster::led();
    cluster.lost_kinds = vec![MessageKind::AppendResponse];
    propose(&mut cluster, 0, AddLearner(node(1))).unwrap();
    cluster.settle();
    // Node 2 lacks an entry, so that only node 1 can be elected.
    cluster.cut.insert((0, 2));
    drop(cluster.ask(0, topic(0)));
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
    assert_eq!(quorum(&cluster, 0), (vec![0, 2], vec![1]), "it has given the vote back to itself");
}

/// R6: of voters 0, 1 and 2, to which 3 and then 4 came, 1 and 2 restart. If they knew of neither change they would elect one of
/// them, while 0, 3 and 4 go on.
#[test]
fn who_has_confirmed_a_change_knows_that_the_one_before_is_in_force() {
    let mut cluster = Cluster::led();
    for _ in 0..2 {
        let at = cluster.add_node();
        change(&mut cluster, 0, AddLearner(node(at)));
    }
    // All write the first change, and followers do not hear that it is committed.
    propose(&mut cluster, 0, AddVoter(node(3))).unwrap();
    apply_at_the_leader(&mut cluster, &[0, 1, 2, 3]);
    assert_eq!(quorum(&cluster, 1).0, [0, 1, 2]);
    // The second one is confirmed by 0, 1, 3 and 4.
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
        assert_eq!(cluster.leaders(), [0], "two of five have elected one of them");
    }
    cluster.heal();
    cluster.pass_ms(3_000);
    assert_eq!(quorum(&cluster, 2).0, [0, 1, 2, 3, 4]);
}

/// Takes turns until the leader has applied a change that all have written; nobody else hears that it is committed.
fn apply_at_the_leader(cluster: &mut Cluster, voters: &[usize]) {
    for _ in 0..100 {
        cluster.turn(0);
        if quorum(cluster, 0).0 == voters {
            break;
        }
        let sent = std::mem::take(&mut *cluster.wires.lock());
        for (from, to, message) in sent {
            cluster.carry(from, to, &message);
            if from == 0 {
                cluster.turn(to);
            }
        }
    }
    assert_eq!(quorum(cluster, 0).0, voters);
    cluster.wires.lock().clear();
}

/// R7: node 2 gives up its vote, and has confirmed an entry before that was in force which node 1 has not. Node 1 is one of two then,
/// and does not know everything.
#[test]
fn one_of_two_that_were_three_does_not_speak_too_early() {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    propose(&mut cluster, 0, AddLearner(node(2))).unwrap();
    cluster.turn(0);
    let answer = cluster.ask(0, topic(1));
    cluster.turn(0);
    let sent = std::mem::take(&mut *cluster.wires.lock());
    let mut is_first = true;
    for (from, to, message) in sent {
        if to == 2 || std::mem::take(&mut is_first) {
            cluster.carry(from, to, &message);
        }
    }
    cluster.lost_kinds = vec![MessageKind::Append];
    cluster.pass_ms(200);
    answer.lock().take().expect("it is committed by 0 and 2").unwrap();
    assert!(quorum(&cluster, 1).0 == [0, 1] && !cluster.has(1, 1));
    rejoin::replace_disk(&mut cluster, 0);
    cluster.heal();
    cluster.start(0).unwrap();
    cluster.pass_ms(5_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "the entry would be gone");
}

/// R7 the other way: node 1 does not know that the change is in force with which node 2 votes, and 0 and 2 go on without it.
#[test]
fn one_of_two_does_not_speak_for_a_third() {
    let mut cluster = Cluster::led();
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

/// R8: those that vote start elections one after another, whoever voted when they started.
#[test]
fn elections_are_staggered_by_who_votes_now() {
    let mut cluster = Cluster::led();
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

/// From one node to five and back to one, whatever was acknowledged stays; and a node alone decides at once again.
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
        assert!(cluster.now < cluster.node(0).contact_until(), "it has contact all the time");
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

/// A node that comes back with another disk is told from the one before.
#[test]
fn a_directory_has_an_id_of_its_own_for_as_long_as_it_is_there() {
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
    assert_eq!(cluster.node(1).disk_id(), DiskId::UNKNOWN, "there is no room for one");
    cluster.stop(1);
    cluster.disks[1].set_capacity_bytes(None);
    cluster.start(1).unwrap();
    assert!(![DiskId::UNKNOWN, ids[1]].contains(&cluster.node(1).disk_id()));
}
