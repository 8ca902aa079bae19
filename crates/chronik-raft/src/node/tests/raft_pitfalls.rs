//! Regression tests for the pitfalls of embedding raft 0.7.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType};

use super::*;
use chronik_disk::{Crash, Fault, FaultRule, Operation};

#[test]
fn a_follower_acknowledges_nothing_before_its_sync() {
    let mut cluster = Cluster::with_leader();
    cluster.delivered.clear();
    cluster.disks[1].inject(FaultRule::once(Operation::Sync, "wal-", Fault::Io));
    cluster.create(0, 1);
    assert!(matches!(&cluster.stopped[1], Some(RaftError::Store(StoreError::Io { .. }))));
    let of_1 = |kind| {
        cluster.delivered.iter().filter(|(from, _, delivered)| *from == 1 && *delivered == kind).count()
    };
    assert_eq!(of_1(MessageKind::AppendResponse), 0);
}

#[test]
fn one_sync_covers_many_entries_on_every_node() {
    let mut cluster = Cluster::with_leader();
    let before: Vec<u64> = cluster.disks.iter().map(SimDisk::sync_count).collect();
    let results: Vec<_> = (0..100).map(|number| cluster.submit(1, topic(number))).collect();
    cluster.settle();
    assert!(results.iter().all(|result| matches!(*result.lock(), Some(Ok(_)))));
    for (disk, before) in cluster.disks.iter().zip(before) {
        assert!(disk.sync_count() - before <= 3, "{} syncs", disk.sync_count() - before);
    }
}

#[test]
fn the_applied_index_never_exceeds_the_commit_index_after_a_restart() {
    // The commit index is persisted lazily, so a snapshot may be ahead of it.
    let mut cluster = Cluster::with_config(|config| config.snapshot_entries_max = 1).elect_first();
    for number in 0..5 {
        cluster.create(0, number);
        for at in 0..3 {
            cluster.stop(at);
            cluster.disks[at].crash(Crash::PowerLoss { seed: u64::from(number) });
            cluster.start(at).unwrap();
            let quorum = cluster.node(at).quorum();
            assert!(quorum.applied_index <= quorum.commit_index);
        }
        cluster.pass_ms(2_000);
    }
    assert!((0..3).all(|at| (0..5).all(|number| cluster.has(at, number))));
}

fn demote_and_promote() -> ConfChangeV2 {
    // Two changes at once need a joint configuration.
    let mut change = ConfChangeV2::default();
    let singles = [(2, ConfChangeType::RemoveNode), (3, ConfChangeType::AddLearnerNode)];
    let singles = singles.map(|(id, change_type)| {
        let mut single = ConfChangeSingle { node_id: id, ..ConfChangeSingle::default() };
        single.set_change_type(change_type);
        single
    });
    change.set_changes(singles.to_vec().into());
    change
}

#[test]
fn a_joint_configuration_is_left_automatically() {
    let mut cluster = Cluster::with_leader();
    cluster.node_mut(0).raw.propose_conf_change(Vec::new(), demote_and_promote()).unwrap();
    cluster.pass_ms(500);
    for at in [0, 2] {
        let state = &cluster.node(at).conf_state;
        assert!(state.voters_outgoing.is_empty(), "node {at} stays joint: {state:?}");
        assert_eq!((&state.voters[..], &state.learners[..]), (&[1][..], &[3][..]));
    }
    cluster.create(0, 1);
    assert!(cluster.has(2, 1), "a learner follows");
}

#[test]
fn a_joint_configuration_is_left_under_a_later_leader() {
    let mut cluster = Cluster::with_leader();
    cluster.node_mut(0).raw.propose_conf_change(Vec::new(), demote_and_promote()).unwrap();
    // The first leader appends the change and stops before it is committed. The next leader finds it in its log.
    cluster.turn(0);
    let sent = std::mem::take(&mut *cluster.wires.lock());
    for (from, to, message) in sent {
        cluster.deliver(from, to, &message);
        cluster.turn(to);
    }
    cluster.stop(0);
    cluster.node_mut(1).campaign();
    cluster.pass_ms(1_000);
    assert_eq!(cluster.leaders(), [1]);
    // The new voters are node 0 alone, so the change needs it.
    cluster.start(0).unwrap();
    cluster.pass_ms(3_000);
    for at in 0..3 {
        let state = &cluster.node(at).conf_state;
        assert!(at == 1 || state.voters_outgoing.is_empty(), "node {at} stays joint: {state:?}");
    }
    assert_eq!(cluster.node(0).conf_state.voters, [1]);
}

#[test]
fn a_proposal_that_raft_drops_is_retried() {
    let mut cluster = Cluster::with_leader();
    // Raft drops proposals during a leadership transfer. The target never receives this transfer.
    cluster.isolate(2);
    cluster.node_mut(0).transfer_leadership(node(2));
    let results = [cluster.submit(0, topic(1)), cluster.submit(1, topic(2))];
    cluster.settle();
    assert!(results.iter().all(|result| result.lock().is_none()));
    cluster.pass_ms(1_500);
    for result in results {
        result.lock().take().expect("it has completed").unwrap();
    }
    assert_eq!(cluster.leaders(), [0], "the transfer was aborted");
}

#[test]
fn a_barrier_waits_for_the_first_commit_of_the_term() {
    let mut cluster = Cluster::with_leader();
    cluster.stop(0);
    cluster.lost_kinds = vec![MessageKind::Append];
    cluster.pass_ms(1_500);
    assert_eq!(cluster.leaders(), [1]);
    // Raft drops these silently.
    let barriers = [cluster.barrier(1), cluster.barrier(2)];
    cluster.pass_ms(200);
    assert!(barriers.iter().all(|barrier| barrier.lock().is_none()));
    cluster.heal();
    cluster.pass_ms(700);
    for barrier in barriers {
        barrier.lock().take().expect("it was retried").unwrap();
    }
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    let mut cluster = Cluster::with_leader();
    cluster.isolate(0);
    cluster.pass_ms(1_200);
    assert_eq!(cluster.leaders(), [1], "the old leader steps down by itself");
}

#[test]
fn a_partitioned_node_does_not_disrupt_the_leader_on_its_return() {
    let mut cluster = Cluster::with_leader();
    cluster.isolate(2);
    cluster.pass_ms(5_000);
    assert_eq!(cluster.terms(), [1, 1, 1], "pre-vote keeps it from starting a term");
    cluster.heal();
    cluster.pass_ms(1_000);
    assert_eq!((cluster.leaders(), cluster.terms()), (vec![0], vec![1, 1, 1]));
}

/// A cluster in which node 2 is behind by more than the log holds.
fn far_behind() -> Cluster {
    let mut cluster = Cluster::with_config(|config| {
        config.snapshot_entries_max = 2;
        config.retained_entries_max = 0;
    })
    .elect_first();
    cluster.isolate(2);
    for number in 0..6 {
        cluster.create(1, number);
    }
    cluster
}

#[test]
fn a_lost_snapshot_is_sent_again() {
    let mut cluster = far_behind();
    cluster.heal();
    cluster.lost_kinds = vec![MessageKind::Snapshot];
    cluster.pass_ms(2_000);
    assert!(!cluster.has(2, 0));
    cluster.heal();
    cluster.pass_ms(1_000);
    assert!(!cluster.has(2, 0), "raft waits for the snapshot's status");
    cluster.node_mut(0).snapshot_finished(node(2), false);
    cluster.pass_ms(1_000);
    assert!((0..6).all(|number| cluster.has(2, number)));
}

#[test]
fn a_stalled_leader_keeps_the_status_of_a_snapshot_transfer() {
    let mut cluster = far_behind();
    cluster.heal();
    cluster.lost_kinds = vec![MessageKind::Snapshot];
    cluster.pass_ms(1_000);
    cluster.disks[0].disable_reservations();
    cluster.disks[0].set_capacity_bytes(Some(cluster.disks[0].used_bytes()));
    drop(cluster.submit(0, topic(9)));
    cluster.turn(0);
    assert!(cluster.node(0).is_stalled());
    cluster.node_mut(0).snapshot_finished(node(2), false);
    cluster.disks[0].set_capacity_bytes(None);
    cluster.heal();
    cluster.pass_ms(1_000);
    assert_eq!(cluster.leaders(), [0]);
    assert!((0..6).all(|number| cluster.has(2, number)));
}

#[test]
fn a_snapshot_dropped_by_the_transport_is_sent_again() {
    let mut cluster = far_behind();
    cluster.heal();
    // The queue to node 2 is full, and each drop is reported immediately.
    cluster.full_queues.lock().insert((0, 2));
    cluster.pass_ms(2_000);
    cluster.heal();
    cluster.pass_ms(1_000);
    assert!((0..6).all(|number| cluster.has(2, number)));
}

#[test]
fn a_full_queue_slows_a_follower_and_does_not_stop_it() {
    let mut cluster = Cluster::with_leader();
    cluster.full_queues.lock().insert((0, 2));
    for number in 0..200 {
        cluster.create(0, number);
    }
    assert!(!cluster.has(2, 0));
    cluster.heal();
    cluster.pass_ms(1_000);
    assert!((0..200).all(|number| cluster.has(2, number)));
}

#[test]
fn deeply_nested_input_does_not_overflow_the_stack() {
    // Nested groups, which drive raft's own Protocol Buffers decoder into unbounded recursion.
    let nested = vec![0x0b; 1 << 20];
    assert!(membership::decode(EntryType::EntryConfChangeV2, &nested).is_err());
    assert!(CommandBatch::decode_entry(LogIndex(1), &nested).is_err());
    assert!(Frame::decode(Bytes::from(nested.clone())).is_err());
    assert!(MetadataImage::decode_snapshot(&nested).is_err());
}

#[test]
fn voters_start_elections_in_id_order() {
    let mut cluster = Cluster::with_leader();
    for _ in 0..3 {
        cluster.stop(0);
        cluster.pass_ms(2_000);
        assert_eq!(cluster.leaders(), [1], "node 1 has a shorter timeout than node 2");
        cluster.start(0).unwrap();
        cluster.pass_ms(500);
        cluster.stop(1);
        cluster.pass_ms(2_000);
        assert_eq!(cluster.leaders(), [0]);
        cluster.start(1).unwrap();
        cluster.pass_ms(500);
    }
}

#[test]
fn a_closed_leader_connection_triggers_an_early_election() {
    for order in [[1, 2], [2, 1]] {
        let mut cluster = Cluster::with_leader();
        cluster.create(0, 1);
        cluster.stop(0);
        // Each node detects it separately, and the first may campaign before the second has noticed.
        let mut waited_ms = 0;
        for at in order {
            cluster.node_mut(at).campaign();
            cluster.settle();
        }
        while cluster.leaders().is_empty() {
            cluster.pass_ms(TICK_MS);
            waited_ms += TICK_MS;
        }
        assert!(waited_ms <= 100, "{order:?}: {waited_ms} ms");
        let leader = cluster.leaders()[0];
        cluster.create(leader, 2);
    }
}

#[test]
fn an_early_election_does_not_split_the_vote() {
    let mut cluster = Cluster::with_leader();
    cluster.stop(0);
    for at in [1, 2] {
        cluster.node_mut(at).campaign();
    }
    cluster.settle();
    assert_eq!(cluster.leaders(), [1], "before any time has passed");
}

#[test]
fn an_early_election_does_not_depose_a_live_leader() {
    let mut cluster = Cluster::with_leader();
    for at in [1, 2, 0] {
        cluster.node_mut(at).campaign();
        cluster.pass_ms(1_000);
    }
    assert_eq!((cluster.leaders(), cluster.terms()), (vec![0], vec![1, 1, 1]));
}
