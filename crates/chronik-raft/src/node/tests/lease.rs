//! Tests for the quorum lease.

use chronik_metadata::LivenessChange;

use super::*;
use crate::TimeoutSettings;

/// Three nodes with unfenced brokers.
fn unfenced_cluster() -> Cluster {
    let mut cluster = Cluster::with_leader();
    for at in 0..3 {
        cluster.register(at, 10 + at as u128, true);
    }
    cluster.pass_ms(2_000);
    cluster
}

fn has_lease(cluster: &Cluster, at: usize) -> bool {
    cluster.now <= cluster.node(at).contact_until()
}

/// Advances time until a leader reports a node as silent, and returns that time.
fn reported_silent_at(cluster: &mut Cluster, silent: usize) -> MonotonicMs {
    for _ in 0..15_000 / TICK_MS {
        let now = cluster.now;
        for at in (0..3).filter(|at| *at != silent) {
            let reported = cluster.node_mut(at).liveness_changes(now);
            if reported.contains(&LivenessChange::Silent { node: node(silent) }) {
                return now;
            }
        }
        cluster.pass_ms(TICK_MS);
    }
    panic!("no leader reports node {silent} as silent");
}

#[test]
fn connected_nodes_keep_their_leases() {
    let mut cluster = unfenced_cluster();
    let least_ms = CONTACT_TIMEOUT_MS - CONTACT_INTERVAL_MS - 2 * TICK_MS;
    for _ in 0..100 {
        cluster.pass_ms(TICK_MS);
        for at in 0..3 {
            let left_ms = cluster.node(at).contact_until().since_ms(cluster.now);
            assert!(least_ms <= left_ms, "node {at} has {left_ms} ms left");
        }
    }
}

/// Cuts connections, and checks that node `at`'s lease expires before the leader reports it as silent.
fn check_silence(at: usize, cut: impl FnOnce(&mut Cluster)) {
    let mut cluster = unfenced_cluster();
    let begun = cluster.now;
    cut(&mut cluster);
    let reported = reported_silent_at(&mut cluster, at);
    let until = cluster.node(at).contact_until();
    assert!(until <= begun.plus_ms(CONTACT_TIMEOUT_MS), "node {at} renewed its lease without a reply");
    assert!(
        until < reported,
        "node {at} was replaced {} ms before its lease expired",
        until.since_ms(reported)
    );
    let took_ms = reported.since_ms(begun);
    assert!(took_ms <= SESSION_TIMEOUT_MS + TICK_MS, "node {at} was reported as silent after {took_ms} ms");
    assert!((0..3).filter(|other| *other != at).all(|other| has_lease(&cluster, other)));
    cluster.heal();
    cluster.pass_ms(1_000);
    assert!((0..3).all(|at| has_lease(&cluster, at)), "the leases are renewed");
}

#[test]
fn a_partitioned_node_loses_its_lease_before_it_is_fenced() {
    for at in 0..3 {
        check_silence(at, |cluster| cluster.isolate(at));
    }
}

#[test]
fn a_node_that_cannot_send_loses_its_lease_before_it_is_fenced() {
    for at in [1, 2] {
        check_silence(at, |cluster| {
            for other in (0..3).filter(|other| *other != at) {
                cluster.cut.insert((at, other));
            }
        });
    }
}

#[test]
fn a_silent_leader_is_reported_sooner_than_a_follower() {
    let mut cluster = unfenced_cluster();
    let begun = cluster.now;
    cluster.isolate(0);
    let took_ms = reported_silent_at(&mut cluster, 0).since_ms(begun);
    // An election, plus the former leader's shortened session.
    let most_ms = 700 + FORMER_LEADER_MS + 2 * TICK_MS;
    assert!((CONTACT_TIMEOUT_MS - TICK_MS..=most_ms).contains(&took_ms), "{took_ms} ms");
}

/// Three unfenced brokers. The nodes in `changed` use Kafka's default timeouts.
fn with_kafka_timeouts(changed: &[usize]) -> Cluster {
    let mut cluster = Cluster::new();
    let (session_ms, heartbeat_ms, election_ms) = (Some(9_000), Some(2_000), Some(1_000));
    let settings = TimeoutSettings { session_ms, heartbeat_ms, lease_ms: None, election_ms };
    cluster.timeouts = RaftTimeouts::derive(settings).unwrap();
    for at in changed {
        cluster.nodes[*at] = None;
        cluster.start(*at).unwrap();
    }
    cluster.pass_ms(900);
    assert_eq!(cluster.leaders().is_empty(), changed.contains(&0), "the election timeout applies");
    cluster.pass_ms(600);
    assert_eq!(cluster.leaders(), [0]);
    let now = cluster.now;
    assert_eq!(cluster.node_mut(0).liveness_changes(now), [], "the controller starts tracking heartbeats");
    for at in 0..3 {
        cluster.register(at, 10 + at as u128, true);
    }
    cluster.pass_ms(400);
    cluster
}

#[test]
fn with_a_longer_session_the_lease_is_longer_and_ends_before_fencing() {
    for at in 0..3 {
        let mut cluster = with_kafka_timeouts(&[0, 1, 2]);
        let begun = cluster.now;
        cluster.isolate(at);
        let fenced_at = reported_silent_at(&mut cluster, at);
        let lease_end = cluster.node(at).contact_until();
        assert!(
            (6_500..=7_000).contains(&lease_end.since_ms(begun)),
            "node {at}: {lease_end:?} after {begun:?}"
        );
        assert!(lease_end <= fenced_at && fenced_at <= begun.plus_ms(9_000), "node {at}: {fenced_at:?}");
    }
}

#[test]
fn a_broker_with_rare_heartbeats_is_not_fenced_by_a_controller_with_the_default_session() {
    let mut cluster = with_kafka_timeouts(&[2]);
    for controller in [0, 1] {
        assert_eq!(cluster.leaders(), [controller]);
        for _ in 0..6_000 / TICK_MS {
            let now = cluster.now;
            assert_eq!(cluster.node_mut(controller).liveness_changes(now), []);
            cluster.pass_ms(TICK_MS);
        }
        cluster.node_mut(controller).transfer_leadership(node(1));
        cluster.pass_ms(TICK_MS);
    }
}

#[test]
fn a_reply_delayed_by_a_pause_renews_the_lease_from_its_request() {
    for paused in [0, 1] {
        let mut cluster = unfenced_cluster();
        // The request has been sent, and the reply is in its socket when the process is paused.
        cluster.now = cluster.now.plus_ms(CONTACT_INTERVAL_MS);
        cluster.turn(paused);
        let submitted = std::mem::take(&mut *cluster.wires.lock());
        for (from, to, message) in submitted {
            cluster.deliver(from, to, &message);
        }
        for at in (0..3).filter(|at| *at != paused) {
            cluster.turn(at);
        }
        cluster.now = cluster.now.plus_ms(10_000);
        let results = std::mem::take(&mut *cluster.wires.lock());
        for (from, to, message) in results {
            cluster.deliver(from, to, &message);
            cluster.turn(paused);
            assert!(!has_lease(&cluster, paused), "the reply is older than the lease");
        }
        cluster.pass_ms(1_000);
        assert!(has_lease(&cluster, paused), "the lease is renewed");
    }
}

#[test]
fn the_lease_of_a_sole_voter_never_expires() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    disk.create_dir_all(Path::new("/data")).unwrap();
    let config = RaftConfig::new(node(0), vec![node(0)], 1);
    let wire = Wire { from: 0, wires: Wires::default(), full_queues: Arc::default() };
    let alone = RaftNode::open(config, disk, Path::new(DIR), Box::new(wire), Box::new(Ignored)).unwrap();
    assert_eq!(alone.contact_until(), MonotonicMs(u64::MAX));
}
