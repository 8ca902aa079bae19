//! Tests for disk replacement with two voters, slow links and crashes.

use std::collections::BTreeMap;

use super::rejoin::{check_barrier_of_resumed, replace_disk, resume_with_new_disk};
use super::*;

/// Advances time, delaying each message by `latency_ms`.
fn pass_slowly(cluster: &mut Cluster, latency_ms: u64, ms: u64) {
    let mut in_flight: BTreeMap<u64, Vec<(usize, usize, PeerMessage)>> = BTreeMap::new();
    for _ in 0..ms {
        cluster.now = cluster.now.plus_ms(1);
        if cluster.now.0.is_multiple_of(TICK_MS) {
            for node in cluster.nodes.iter_mut().flatten() {
                node.tick();
            }
        }
        for (from, to, message) in in_flight.remove(&cluster.now.0).unwrap_or_default() {
            cluster.deliver(from, to, &message);
        }
        for at in 0..3 {
            cluster.turn(at);
        }
        let sent = std::mem::take(&mut *cluster.wires.lock());
        in_flight.entry(cluster.now.0 + latency_ms).or_default().extend(sent);
    }
}

/// With two voters, both acknowledge every committed entry, so the survivor has all of them.
#[test]
fn one_of_two_voters_rejoins_with_a_new_disk() {
    for replaced in [0, 1] {
        let mut cluster = Cluster::with_config(|config| config.voters = vec![node(0), node(1)]);
        cluster.stop(2);
        cluster.pass_ms(2_000);
        assert_eq!(cluster.leaders(), [0]);
        cluster.create(0, 0);
        cluster.pass_ms(200);
        replace_disk(&mut cluster, replaced);
        cluster.start(replaced).unwrap();
        cluster.pass_ms(60_000);
        assert_eq!(cluster.leaders().len(), 1, "node {replaced} has a new disk, and there is no leader");
        assert!(cluster.has(replaced, 0));
    }
}

/// With nodes in three regions, a `ReadIndex` round trip takes as long as the heartbeat interval.
#[test]
fn a_node_with_a_new_disk_rejoins_over_slow_links() {
    let mut stuck = Vec::new();
    for latency_ms in [1, 10, 20, 30, 40, 50, 60, 75, 100].into_iter().step_by(case_step(4)) {
        let mut cluster = Cluster::new();
        pass_slowly(&mut cluster, latency_ms, 5_000);
        assert_eq!(cluster.leaders().len(), 1, "{latency_ms} ms");
        let leader = cluster.leaders()[0];
        let result = cluster.submit(leader, topic(0));
        pass_slowly(&mut cluster, latency_ms, 2_000);
        result.lock().take().expect("it has completed").unwrap();
        assert_eq!(cluster.leaders(), [leader], "{latency_ms} ms");
        let replaced = (leader + 1) % 3;
        replace_disk(&mut cluster, replaced);
        cluster.start(replaced).unwrap();
        pass_slowly(&mut cluster, latency_ms, 60_000);
        if cluster.node(replaced).is_rejoining() || !cluster.has(replaced, 0) {
            stuck.push(latency_ms);
        }
    }
    assert_eq!(stuck, [] as [u64; 0], "the one-way latencies at which it has not rejoined after a minute");
}

/// Node 2 was offline when node 0 was re-elected and then paused. Node 1 takes over and commits with node 2, whose disk
/// is then replaced. Node 1 is partitioned when node 0 resumes. Node 0's heartbeats carry no commit index for node 2,
/// so the empty node replies to them.
#[test]
fn a_new_disk_does_not_confirm_a_resumed_stale_leader() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.pass_ms(200);
    cluster.stop(2);
    cluster.stop(0);
    cluster.start(0).unwrap();
    cluster.pass_ms(2_000);
    assert_eq!(cluster.leaders(), [0]);
    let paused = cluster.nodes[0].take();
    cluster.start(2).unwrap();
    cluster.pass_ms(3_000);
    resume_with_new_disk(&mut cluster, paused);
    check_barrier_of_resumed(&mut cluster);
}

/// A node with a new disk crashes at each point of installing its first snapshot.
#[test]
fn a_node_that_crashes_while_installing_its_first_snapshot_restarts() {
    for operation_count in 0..40 {
        let mut cluster = Cluster::with_config(|config| {
            config.snapshot_entries_max = 2;
            config.retained_entries_max = 0;
        })
        .elect_first();
        for number in 0..10 {
            cluster.create(0, number);
        }
        replace_disk(&mut cluster, 2);
        cluster.start(2).unwrap();
        let disk = cluster.disks[2].clone();
        disk.stop_after(operation_count);
        let mut number = 10;
        while cluster.nodes[2].is_some() && number < 30 {
            cluster.create(0, number);
            cluster.pass_ms(TICK_MS);
            number += 1;
        }
        cluster.stop(2);
        cluster.node_mut(0).peer_unreachable(node(2));
        disk.crash(chronik_disk::Crash::Process);
        cluster
            .start(2)
            .unwrap_or_else(|error| panic!("it crashed after {operation_count} operations: {error:?}"));
        cluster.pass_ms(2_000);
        assert!(cluster.has(2, 0) && !cluster.node(2).is_rejoining(), "{operation_count}");
    }
}

/// Two nodes stop, are partitioned and return, sometimes one with a new disk while the other has all entries.
#[test]
fn replacing_the_disks_of_two_voters_loses_nothing() {
    for seed in (0..300_u64).step_by(case_step(4)) {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut below = move |bound: u64| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 20) % bound
        };
        let mut cluster = Cluster::with_config(|config| {
            config.voters = vec![node(0), node(1)];
            config.snapshot_entries_max = 5;
            config.retained_entries_max = 1;
        });
        cluster.stop(2);
        cluster.pass_ms(2_000);
        cluster.create(0, 0);
        let (mut number, mut submitted, mut replaced) = (0, Vec::new(), None);
        for _ in 0..60 {
            let at = usize::try_from(below(2)).unwrap();
            match below(10) {
                0..=3 => {
                    if let [leader, ..] = cluster.leaders()[..] {
                        number += 1;
                        submitted.push((number, cluster.submit(leader, topic(number))));
                    }
                }
                4 if cluster.nodes[at].is_some() => cluster.stop(at),
                5 => {
                    // The other disk has caught up since its own replacement.
                    let has_all = |at: usize| {
                        cluster.nodes[at]
                            .as_ref()
                            .is_some_and(|node| !node.is_rejoining() && 2 < node.last_index().get())
                    };
                    if replaced.is_none_or(|last| last == at || has_all(last)) {
                        replaced = Some(at);
                        replace_disk(&mut cluster, at);
                    }
                }
                6 => cluster.isolate(at),
                7 => cluster.heal(),
                _ if cluster.nodes[at].is_none() => cluster.start(at).unwrap(),
                _ => {}
            }
            cluster.advance_randomly(&mut below);
            assert!(cluster.stopped.iter().all(Option::is_none), "seed {seed}: {:?}", cluster.stopped);
        }
        cluster.heal();
        for at in 0..2 {
            if cluster.nodes[at].is_none() {
                cluster.start(at).unwrap();
            }
        }
        for at in 0..2 {
            cluster.node_mut(at).peer_unreachable(node(1 - at));
        }
        cluster.pass_ms(15_000);
        assert_eq!(cluster.leaders().len(), 1, "seed {seed}");
        for (number, result) in &submitted {
            let shown = [cluster.has(0, *number), cluster.has(1, *number)];
            let is_acknowledged = matches!(&*result.lock(), Some(Ok(_)));
            assert!(
                shown[0] == shown[1] && (!is_acknowledged || shown[0]),
                "seed {seed}: topic {number} {shown:?}"
            );
        }
    }
}

/// The leader transfers leadership to a node with a new disk, which campaigns in the next term. Its vote requests are
/// lost, and the old leader continues.
#[test]
fn a_node_with_a_new_disk_and_a_newer_term_rejoins() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.pass_ms(200);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    cluster.node_mut(0).transfer_leadership(node(2));
    cluster.lost_kinds = vec![MessageKind::Vote];
    cluster.settle();
    cluster.isolate(2);
    cluster.pass_ms(1_000);
    assert_eq!((cluster.leaders(), cluster.terms()), (vec![0], vec![1, 1, 2]));
    cluster.heal();
    // The first message that it receives is an append.
    cluster.create(0, 1);
    cluster.pass_ms(60_000);
    assert!(cluster.has(2, 0) && !cluster.node(2).is_rejoining(), "terms {:?}", cluster.terms());
}
