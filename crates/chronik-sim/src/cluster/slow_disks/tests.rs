//! Stalls metadata disks for less than `disk.stall.timeout.ms`, during a config change and without other faults.

use chronik_disk::{Fault, FaultRule, Operation};
use chronik_metadata::MetadataLog as _;

use super::*;
use crate::cluster::convergence::SET_UP_MS_MAX;
use crate::cluster::direct::config_change;
use crate::cluster::failover::quiet;
use crate::cluster::plan::Plan;
use crate::cluster::probe::{Probe, TOPIC};

const STALL_MS: u64 = 9_000;
/// The interval between writes, and the time within which each must be acknowledged.
const WRITE_MS: u64 = 100;

/// Stalls the nodes at these distances from the controller, and returns the first disruption.
fn disruption(plan: Plan, stalled: &[usize], other_task: Option<Task>) -> Option<&'static str> {
    let node_count = plan.node_count;
    let mut world = World::new(0, Plan { has_slow_disks: true, ..plan }, Rng::new(0), None, false);
    assert!(world.wait_until(SET_UP_MS_MAX, "the cluster did not start", World::not_started));
    assert!(world.run_until(world.now_ms + 1_000));
    world.are_clients_stopped = true;
    let handles: Vec<_> = world.nodes.iter().map(|node| node.serving().unwrap().handle.clone()).collect();
    let controller = (0..node_count).find(|node| handles[*node].is_leader()).unwrap();
    let (term, image) = (handles[controller].quorum().term, handles[controller].image());
    let topic = image.topic(TOPIC).unwrap();
    let probes: Vec<_> = topic.partitions().map(|(index, _)| Probe::new(index)).collect();

    let until_ms = world.now_ms + STALL_MS;
    for distance in stalled {
        world.slow_disks.stalls[(controller + distance) % node_count] = Stall { until_ms, other_task };
    }
    world.submit(Some(controller), 1, &config_change(Some(TOPIC), "retention.ms", "-1".to_owned()));
    while world.now_ms < until_ms + 1_000 {
        for probe in &probes {
            probe.send(&mut world);
        }
        assert!(world.run_until(world.now_ms + WRITE_MS), "{:?}", world.checkers.finding());
        if probes.iter().any(|probe| probe.acknowledged_ms.lock().pop().is_none()) {
            return Some("a write was rejected or delayed");
        }
        for handle in &handles {
            if handle.contact_until().0 < world.now_ms {
                return Some("a quorum lease expired");
            }
            let current = handle.image();
            if current.brokers().any(|broker| broker.fenced) {
                return Some("a broker was fenced");
            }
            if handle.quorum().term != term
                || !current.topic(TOPIC).unwrap().partitions().eq(topic.partitions())
            {
                return Some("a leader or an ISR changed");
            }
            let is_applied = image.applied_index() < current.applied_index();
            if is_applied && world.now_ms < until_ms && node_count < 2 * stalled.len() {
                return Some("the change was committed before it was durable");
            }
        }
    }
    let is_missing = handles.iter().any(|handle| handle.image().applied_index() == image.applied_index());
    is_missing.then_some("the change was not applied")
}

#[test]
fn stalled_metadata_disks_cost_no_write_and_no_leadership() {
    for stalled in [&[0][..], &[1], &[0, 1], &[1, 2], &[0, 1, 2]] {
        assert_eq!(disruption(quiet(), stalled, None), None, "nodes {stalled:?} after the controller");
    }
}

#[test]
fn single_node_accepts_writes_while_its_metadata_disk_stalls() {
    let plan = Plan { node_count: 1, bootstrap_count: 1, replication_factor: 1, min_insync: 1, ..quiet() };
    assert_eq!(disruption(plan, &[0], None), None);
}

#[test]
fn check_between_a_failed_metadata_sync_and_the_exit_finds_no_violation() {
    let mut world = World::new(0, Plan { has_slow_disks: true, ..quiet() }, Rng::new(0), None, false);
    assert!(world.wait_until(SET_UP_MS_MAX, "the cluster did not start", World::not_started));
    world.slow_disks.stalls[0] = Stall { until_ms: u64::MAX, other_task: None };
    world.submit(Some(0), 1, &config_change(None, "log.retention.ms", "-1".to_owned()));
    assert!(world.run_until(world.now_ms + 300));
    world.nodes[0].disk.inject(FaultRule::once(Operation::Sync, "wal-", Fault::Io));
    world.nodes[0].excuse_incarnation();
    let process = world.nodes[0].serving().unwrap();
    assert!(process.writer.as_ref().unwrap().run());
    let incarnation = process.incarnation;
    world.schedule_task(incarnation, Task::Raft, 0);
    world.checkers.check_nodes(&world.nodes);
    assert!(world.run_until(world.now_ms), "{:?}", world.checkers.finding());
    assert!(world.nodes[0].process.is_none());
}

/// A planted bug.
#[test]
fn raft_thread_that_waits_for_the_disk_is_detected() {
    assert_eq!(disruption(quiet(), &[0, 1, 2], Some(Task::Raft)), Some("a quorum lease expired"));
}
