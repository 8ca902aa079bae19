//! Tests for reporting brokers as silent, exited or returned.

use chronik_metadata::LivenessChange;

use super::*;

/// Advances time, and returns the liveness changes that leaders report, with their times from the start.
fn watch(cluster: &mut Cluster, ms: u64) -> Vec<(u64, LivenessChange)> {
    let begun = cluster.now;
    let mut reported = Vec::new();
    for _ in 0..=ms / TICK_MS {
        let now = cluster.now;
        for node in cluster.nodes.iter_mut().flatten() {
            let changes = node.liveness_changes(now);
            assert!(changes.is_empty() || node.is_leader(), "only the leader reports changes");
            reported.extend(changes.into_iter().map(|change| (now.since_ms(begun), change)));
        }
        cluster.pass_ms(TICK_MS);
    }
    reported
}

fn unfenced_cluster() -> Cluster {
    let mut cluster = Cluster::with_leader();
    for at in 0..3 {
        cluster.register(at, 10 + at as u128, true);
    }
    assert_eq!(watch(&mut cluster, 5_000), [], "the image is up to date");
    cluster
}

#[test]
fn a_silent_broker_is_reported_repeatedly_until_it_is_fenced() {
    let mut cluster = unfenced_cluster();
    cluster.isolate(2);
    let reported = watch(&mut cluster, 3_600);
    let silent = LivenessChange::Silent { node: node(2) };
    assert!(reported.iter().all(|(_, change)| *change == silent), "{reported:?}");
    let times: Vec<u64> = reported.iter().map(|(at, _)| *at).collect();
    // Its last heartbeat was up to one interval before the partition.
    assert!(
        (SESSION_TIMEOUT_MS - HEARTBEAT_MS..=SESSION_TIMEOUT_MS + TICK_MS).contains(&times[0]),
        "{times:?}"
    );
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] == LIVENESS_CHECK_MS) && 3 <= times.len());
    let fence = chronik_metadata::FenceBroker::new(node(2), None);
    cluster.submit(0, CommandBatch::new(vec![fence.into()]));
    cluster.settle();
    assert_eq!(watch(&mut cluster, 2_000), []);
    // After the partition heals, it is reported as returned once it has caught up.
    cluster.heal();
    let reported = watch(&mut cluster, 1_000);
    assert_eq!(reported[0].1, LivenessChange::Returned { node: node(2) });
    assert!(reported[0].0 <= 600, "{reported:?}");
    assert!(cluster.node(2).image().broker(node(2)).unwrap().fenced);
    let unfence = UnfenceBroker::new(node(2), None);
    cluster.submit(0, CommandBatch::new(vec![unfence.into()]));
    cluster.settle();
    assert_eq!(watch(&mut cluster, 3_000), []);
}

#[test]
fn a_broker_whose_process_exited_is_reported_immediately() {
    let mut cluster = unfenced_cluster();
    cluster.stop(1);
    for at in [0, 2] {
        cluster.node_mut(at).peer_gone(node(1));
    }
    assert_eq!(watch(&mut cluster, 0), [(0, LivenessChange::Gone { node: node(1) })]);
    // The next process does not count until it has registered.
    cluster.start(1).unwrap();
    cluster.node_mut(1).set_broker_incarnation(99);
    let reported = watch(&mut cluster, 1_000);
    assert!(
        reported.iter().all(|(_, change)| *change == LivenessChange::Gone { node: node(1) })
            && !reported.is_empty()
    );
    cluster.register(1, 99, false);
    let reported = watch(&mut cluster, 300);
    assert_eq!(reported[0].1, LivenessChange::Returned { node: node(1) });
    assert!(reported[0].0 <= FENCED_HEARTBEAT_MS, "{reported:?}");
}

#[test]
fn a_heartbeat_clears_a_false_exit_report() {
    let mut cluster = unfenced_cluster();
    cluster.node_mut(0).peer_gone(node(1));
    cluster.pass_ms(HEARTBEAT_MS);
    assert_eq!(watch(&mut cluster, 3_000), []);
}

#[test]
fn a_new_leader_grants_full_sessions_and_remembers_recent_exits() {
    let mut cluster = unfenced_cluster();
    // Node 1 learns of the exit while it is still a follower.
    cluster.node_mut(1).peer_gone(node(0));
    cluster.stop(0);
    cluster.node_mut(1).campaign();
    let reported = watch(&mut cluster, 3_000);
    assert!(
        reported.iter().all(|(_, change)| *change == LivenessChange::Gone { node: node(0) }),
        "{reported:?}"
    );
    assert!(reported[0].0 <= 1_000, "{reported:?}");
}

#[test]
fn a_paused_leader_does_not_count_the_pause_as_broker_silence() {
    let mut cluster = unfenced_cluster();
    cluster.now = cluster.now.plus_ms(30_000);
    assert_eq!(watch(&mut cluster, 3_000), []);
}

#[test]
fn a_broker_returns_when_it_has_caught_up() {
    let mut cluster = unfenced_cluster();
    let fence = chronik_metadata::FenceBroker::new(node(2), None);
    // Block its own heartbeats; the test injects them below.
    cluster.cut.insert((2, 0));
    cluster.submit(0, CommandBatch::new(vec![fence.into()]));
    cluster.settle();
    // Its heartbeats arrive, but it receives no entries.
    cluster.lost_kinds = vec![MessageKind::Append];
    let result = cluster.submit(0, topic(1));
    cluster.settle();
    drop(result);
    let mut heartbeat = |applied_index| {
        let epoch = cluster.node(0).image().broker(node(2)).unwrap().epoch.get();
        let commit = cluster.node(0).raw.raft.raft_log.committed;
        cluster.node_mut(0).on_heartbeat(3, (epoch, 12, applied_index));
        let now = cluster.now;
        (commit, cluster.node_mut(0).liveness_changes(now))
    };
    let (commit, reported) = heartbeat(0);
    assert_eq!(reported, []);
    assert_eq!(heartbeat(commit - 1).1, []);
    assert_eq!(heartbeat(commit).1, [LivenessChange::Returned { node: node(2) }]);
}

/// A node without a lease leads nothing (ADR 13). It must be fenced, or its partitions stay leaderless while its disk
/// is full, although other replicas are in sync.
#[test]
fn a_broker_that_cannot_follow_the_metadata_is_replaced() {
    let mut cluster = unfenced_cluster();
    let disk = cluster.disks[2].clone();
    disk.disable_reservations();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    // The log reserves 4 MB if the file system supports it.
    let mut number = 0;
    while !cluster.node(2).is_stalled() {
        number += 1;
        assert!(number < 10_000);
        cluster.create(0, number);
    }
    let mut reported = Vec::new();
    for _ in 0..30_000 / TICK_MS {
        let now = cluster.now;
        reported.extend(cluster.node_mut(0).liveness_changes(now));
        cluster.pass_ms(TICK_MS);
    }
    let has_lease = cluster.now <= cluster.node(2).contact_until();
    assert!(has_lease || !reported.is_empty(), "for 30 s node 2 leads nothing, and is not fenced");
}

/// A port briefly refuses connections, for example behind a rejecting firewall. A follower records that as an exit, and
/// receives no heartbeats that would correct it. Much later it becomes the leader.
#[test]
fn a_new_leader_ignores_an_exit_that_it_detected_long_ago() {
    let mut cluster = unfenced_cluster();
    cluster.node_mut(1).peer_gone(node(2));
    cluster.pass_ms(60_000);
    cluster.node_mut(0).transfer_leadership(node(1));
    for _ in 0..200 {
        // Node 2's messages arrive slightly later than node 0's.
        for from in [2, 1, 0] {
            for at in 0..3 {
                cluster.turn(at);
                let now = cluster.now;
                let reported = cluster.node_mut(at).liveness_changes(now);
                assert_eq!(reported, [], "node {at} reports a change, but all brokers are alive");
            }
            let (sent, later) =
                std::mem::take(&mut *cluster.wires.lock()).into_iter().partition(|wire| wire.0 == from);
            *cluster.wires.lock() = later;
            let sent: Vec<_> = sent;
            for (from, to, message) in sent {
                cluster.deliver(from, to, &message);
            }
        }
    }
    assert_eq!(cluster.leaders(), [1]);
}

/// Advances time for up to `ms`, until node 0 reports node 2 as silent.
fn wait_for_silence(cluster: &mut Cluster, ms: u64) -> Option<MonotonicMs> {
    for _ in 0..ms / TICK_MS {
        cluster.pass_ms(TICK_MS);
        let now = cluster.now;
        if cluster.node_mut(0).liveness_changes(now).contains(&LivenessChange::Silent { node: node(2) }) {
            return Some(now);
        }
    }
    None
}

/// A partition's old leader must stop before the new one starts (ADR 13). A broken connection loses one heartbeat, and
/// the next lease request is confirmed. Then the node is partitioned.
#[test]
fn a_lost_heartbeat_does_not_make_two_leaders() {
    let mut worst_ms = 0;
    for phase_ms in (0..HEARTBEAT_MS).step_by(50) {
        for later_ms in (0..HEARTBEAT_MS).step_by(50) {
            let mut cluster = unfenced_cluster();
            assert_eq!(wait_for_silence(&mut cluster, 3_000 + phase_ms), None);
            // One heartbeat is lost in this interval.
            cluster.lost_kinds = vec![MessageKind::BrokerHeartbeat];
            assert_eq!(wait_for_silence(&mut cluster, HEARTBEAT_MS), None);
            cluster.heal();
            assert_eq!(wait_for_silence(&mut cluster, later_ms), None);
            cluster.isolate(2);
            let reported = wait_for_silence(&mut cluster, 5_000).unwrap();
            worst_ms = worst_ms.max(cluster.node(2).contact_until().since_ms(reported));
        }
    }
    assert_eq!(worst_ms, 0, "the milliseconds by which node 2's lease outlasts its session");
}

/// The leader's disk sometimes takes 0.55 s for a sync, as a busy one does. It must still detect a dead host.
#[test]
fn a_leader_with_a_slow_disk_still_detects_a_silent_broker() {
    let mut cluster = unfenced_cluster();
    cluster.isolate(2);
    for _ in 0..20 {
        if wait_for_silence(&mut cluster, 1_000).is_some() {
            return;
        }
        let paused = cluster.nodes[0].take();
        cluster.pass_ms(550);
        cluster.nodes[0] = paused;
        assert_eq!(cluster.leaders(), [0], "the pause is shorter than an election");
    }
    panic!("node 2 was silent for 30 s, and was never reported");
}

#[test]
fn messages_of_an_unregistered_process_do_not_show_that_its_broker_is_alive() {
    let mut cluster = unfenced_cluster();
    (0..3).for_each(|at| cluster.stop(at));
    (0..3).for_each(|at| cluster.start(at).unwrap());
    cluster.pass_ms(5_000);
    cluster.register(1, 99, true);
    cluster.pass_ms(HEARTBEAT_MS);
    let leader = cluster.node(cluster.leaders()[0]);
    assert!(leader.quorum().replicas.iter().all(|replica| replica.last_fetch.is_some()));
    assert_eq!(leader.unheard_brokers(), [node(0), node(2)].into());
}
