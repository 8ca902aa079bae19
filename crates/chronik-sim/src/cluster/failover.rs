//! Bounds the time for which a partition has no writable leader. The tests use virtual time, so machine load cannot
//! affect them.
//!
//! Every millisecond, a probe sends a record with `acks=all` directly to the partition's leader. The failover gap is
//! the longest interval between two acknowledged records, starting when the leader fails. A real client also needs time
//! to find the new leader.

use chronik_disk::Crash;
use chronik_metadata::MetadataLog as _;

use super::convergence::SET_UP_MS_MAX;
use super::effects::{node_id, position};
use super::plan::{AdminPlan, NetworkPlan, Plan};
use super::probe::{Probe, TOPIC};
use super::world::World;
use crate::rng::Rng;

/// By this time, all nodes have been up for more than 10 s, so the controller no longer avoids any of them as a leader.
const SETTLED_MS: u64 = 12_000;
/// The seed sets when the leader fails. Ten steps of 37 ms cover the heartbeat interval of 300 ms.
const SEEDS: u64 = 10;
const STEP_MS: u64 = 37;
/// How long to wait for a new leader. This is far above all the bounds.
const FAILOVER_MS_MAX: u64 = 10_000;

/// How the leader fails.
#[derive(Clone, Copy, Debug)]
enum Loss {
    /// The process is killed, and its connections close.
    Killed,
    /// The process shuts down gracefully.
    Shutdown,
    /// The node is isolated, and its connections stay open.
    CutOff,
}

/// Three nodes on a network without delay or loss.
pub(super) fn quiet() -> Plan {
    Plan {
        tables: None,
        disk_count: 1,
        age_ms: 0,
        is_old: false,
        deletes_files: false,
        cuts_power: false,
        has_slow_disks: false,
        has_partial_failures: false,
        has_racks: false,
        probe_interval_ms: 1_000,
        standing_period_ms: 30_000,
        has_sessions: false,
        has_pipelining: false,
        checks_liveness: false,
        node_count: 3,
        bootstrap_count: 3,
        removal: None,
        changes_addresses: false,
        replication_factor: 3,
        min_insync: 2,
        is_flushed: false,
        topic_count: 1,
        partition_count: 1,
        is_compacted: false,
        segment_bytes: 1 << 20,
        tail_ring_bytes: 4 << 20,
        checkpoint_ms: 5_000,
        scrub_ms: 60_000,
        balances_soon: false,
        replica_lag_ms: 30_000,
        replica_wait_ms: 500,
        sync_ms_max: 1,
        load_ms: 0,
        faults: Vec::new(),
        fault_pause_ms: 0,
        network: NetworkPlan {
            lost_percent: 0,
            duplicated_percent: 0,
            late_percent: 0,
            stalled_per_mille: 0,
            delay_ms_max: 1,
            straggler_ms_max: 1,
        },
        admin: AdminPlan {
            recreates: false,
            deletes_records: false,
            alters_min_insync: false,
            reassigns: false,
            cancels_at_once: false,
        },
        producer_count: 1,
        produce_pause_ms: 50,
        consumer_count: 1,
        group_count: 0,
        member_count: 0,
        consumer_member_count: 0,
        streams_member_count: 0,
        link: None,
        transactor_count: 0,
        shares: None,
        remote: None,
        registry: None,
        is_link_destination: false,
    }
}

/// Measures the failover gap. `is_controller` selects whether the partition's leader also leads the metadata log.
fn gap_ms(seed: u64, loss: Loss, is_controller: bool) -> u64 {
    let mut world = World::new(seed, quiet(), Rng::new(seed), None, false);
    assert!(world.wait_until(SET_UP_MS_MAX, "the cluster did not start", World::not_started));
    assert!(world.run_until(SETTLED_MS + seed * STEP_MS));
    let controller = world.nodes.iter().position(|node| node.process.as_ref().unwrap().handle.is_leader());
    let controller = node_id(controller.expect("the metadata log has a leader"));
    let image = world.nodes[0].process.as_ref().unwrap().handle.image();
    let topic = image.topic(TOPIC).unwrap();
    let (index, leader) = topic
        .partitions()
        .filter_map(|(index, state)| Some((index, state.leader?)))
        .find(|(_, leader)| (*leader == controller) == is_controller)
        .expect("each node leads one of the partitions");
    let probe = Probe::new(index);
    probe.send(&mut world);
    assert!(world.run_until(world.now_ms + 1));

    let began_ms = world.now_ms;
    match loss {
        Loss::Killed => world.end(position(leader), Crash::Process),
        Loss::Shutdown => assert!(world.request_shutdown(position(leader)), "the leader is serving"),
        Loss::CutOff => world.isolate_forever(position(leader)),
    }
    let led_by_another = |world: &World| {
        world.nodes.iter().filter(|node| node.id != leader).filter_map(|node| node.process.as_ref()).any(
            |process| {
                let image = process.handle.image();
                let state = image.topic(TOPIC).and_then(|topic| topic.partition(index));
                state.is_some_and(|state| state.leader.is_some_and(|now| now != leader))
            },
        )
    };
    let mut sent_after_count = 0;
    // Keep writing, to show that the new leader is stable.
    while sent_after_count < 50 {
        assert!(world.now_ms < began_ms + FAILOVER_MS_MAX, "seed {seed}: no new leader");
        probe.send(&mut world);
        assert!(world.run_until(world.now_ms + 1), "seed {seed}: {:?}", world.checkers.finding());
        sent_after_count += u64::from(led_by_another(&world));
    }
    let mut acknowledged_ms = probe.acknowledged_ms.lock().clone();
    acknowledged_ms.push(began_ms);
    acknowledged_ms.retain(|at_ms| began_ms <= *at_ms);
    acknowledged_ms.sort_unstable();
    acknowledged_ms.windows(2).map(|pair| pair[1] - pair[0]).max().expect("a record was acknowledged")
}

/// Asserts that no seed has a gap longer than `gap_ms_max`.
fn check(loss: Loss, is_controller: bool, gap_ms_max: u64) {
    // Three seeds by default, and all of them in `scripts/test --long`.
    let step = if std::env::var_os("CHRONIK_EVERY_CASE").is_some() { 1 } else { 4 };
    let seeds = (0..SEEDS).step_by(step);
    let gaps_ms: Vec<u64> = seeds.map(|seed| gap_ms(seed, loss, is_controller)).collect();
    assert!(
        gaps_ms.iter().all(|gap_ms| *gap_ms <= gap_ms_max),
        "{loss:?}, controller {is_controller}: gaps of {gaps_ms:?} ms by seed, want {gap_ms_max} at most"
    );
}

/// The controller notices immediately, because connections close and the port refuses new ones.
#[test]
fn a_killed_leader_is_replaced_within_a_tenth_of_a_second() {
    check(Loss::Killed, false, 100);
}

/// A Raft election comes first. Simulated nodes stagger their elections more than the server does.
#[test]
fn a_killed_controller_is_replaced_within_a_second() {
    check(Loss::Killed, true, 1_000);
}

/// During shutdown, the leader rejects records for at most 50 ms while its followers catch up.
#[test]
fn a_graceful_shutdown_hands_over_within_50_ms() {
    check(Loss::Shutdown, false, 50);
    check(Loss::Shutdown, true, 50);
}

/// The controller acts 1.8 s after the last heartbeat.
#[test]
fn a_silent_leader_is_replaced_within_two_seconds() {
    check(Loss::CutOff, false, 2_000);
}

/// The election takes half a second, and the new controller waits until the node has been silent for 1.5 s.
#[test]
fn a_silent_controller_is_replaced_within_two_seconds() {
    check(Loss::CutOff, true, 2_000);
}
