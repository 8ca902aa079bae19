//! Single partial failures with the server's own times, on a network without other faults.

use chronik_disk::Crash;
use chronik_metadata::Standing;
use chronik_types::{NodeId, PartitionIndex};

use super::*;
use crate::cluster::convergence::SET_UP_MS_MAX;
use crate::cluster::effects::position;
use crate::cluster::failover::quiet;
use crate::cluster::probe::{Probe, TOPIC};

/// By this time, the voters are chosen and all paths are measured.
const SETTLED_MS: u64 = 15_000;
const FAILURE_MS: u64 = 40_000;
const NODE_FAILURES: [Failure; 6] = [
    Failure::SlowProcess,
    Failure::SlowNetwork,
    Failure::DeadKafkaPort,
    Failure::NoOutgoing,
    Failure::LargeSent,
    Failure::LargeReceived,
];

pub(in crate::cluster) fn settled(plan: Plan) -> World {
    let mut world = World::new(0, plan, Rng::new(0), None, false);
    assert!(world.wait_until(SET_UP_MS_MAX, "the cluster did not start", World::not_started));
    world.are_clients_stopped = true;
    world.pass(SETTLED_MS);
    world
}

impl World {
    pub(in crate::cluster) fn pass(&mut self, ms: u64) {
        assert!(self.run_until(self.now_ms + ms), "{:?}", self.checkers.finding());
    }

    pub(super) fn controller(&self) -> usize {
        self.leader().unwrap().incarnation.node
    }

    fn standings(&self) -> Vec<Standing> {
        let image = self.newest_image().unwrap();
        self.nodes.iter().map(|node| image.standing(node.id)).collect()
    }

    pub(super) fn leaders(&self) -> Vec<usize> {
        let image = self.newest_image().unwrap();
        image.topic(TOPIC).unwrap().partitions().map(|(_, state)| position(state.leader.unwrap())).collect()
    }

    /// Begins a failure, and returns after how long all partitions take writes again.
    fn outage_ms(&mut self, failure: Failure, node: usize) -> u64 {
        let began_ms = self.now_ms;
        self.begin_failure(failure, node, FAILURE_MS);
        self.pass(2_000);
        self.wait_for_writes(began_ms + FAILURE_MS, |_, _| true).expect("writes resume") - began_ms
    }

    /// Writes to each partition every two seconds, and counts the writes that each has acknowledged in that time.
    fn count_writes(&mut self, ms: u64) -> Vec<usize> {
        let mut counts = vec![0; self.leaders().len()];
        for _ in 0..ms / 2_000 {
            let probe = |index| Probe { timeout_ms: 2_000, ..Probe::new(PartitionIndex(index)) };
            let probes: Vec<_> = (0..).map(probe).take(counts.len()).collect();
            for probe in &probes {
                probe.send(self);
            }
            self.pass(2_000);
            for (count, probe) in counts.iter_mut().zip(probes) {
                *count += probe.acknowledged_ms.lock().len();
            }
        }
        counts
    }

    /// Sometimes writes, so that followers have something to lag behind.
    fn pass_with_writes(&mut self, ms: u64) {
        self.wait_for_writes(self.now_ms + ms, |_, _| false).ok();
    }
}

#[test]
fn writes_resume_within_5_s_of_the_failure_of_any_rack() {
    for first in [0, 3, 6] {
        let mut world = settled(Plan { node_count: 9, bootstrap_count: 9, has_racks: true, ..quiet() });
        let outage_ms = world.outage_ms(Failure::DeadRack, first);
        assert!(outage_ms <= 5_000, "rack of node {first}: {outage_ms} ms");
    }
}

#[test]
fn slow_or_unreachable_node_is_avoided_within_20_s_and_reinstated_after_its_failure() {
    for failure in NODE_FAILURES {
        for distance in [0, 1] {
            let mut world = settled(quiet());
            let (node, leaders) = ((world.controller() + distance) % 3, world.leaders());
            let outage_ms = world.outage_ms(failure, node);
            assert!(outage_ms <= 20_000, "{failure:?}, {distance} after the controller: {outage_ms} ms");
            world.pass(FAILURE_MS - outage_ms - 2_000);
            let mut standings = vec![Standing::Normal; 3];
            standings[node] = Standing::Degraded;
            assert_eq!(world.standings(), standings, "{failure:?}");
            assert!(world.controller() != node && !world.leaders().contains(&node), "{failure:?}");

            world.pass(25_000);
            assert_eq!(world.standings(), standings, "{failure:?}: the paths have not been good for long");
            world.pass(25_000);
            assert_eq!(
                (world.standings(), world.leaders()),
                (vec![Standing::Normal; 3], leaders),
                "{failure:?}"
            );
        }
    }
}

#[test]
fn writes_resume_within_12_s_of_a_dead_path_and_nobody_is_blamed() {
    let mut world = settled(quiet());
    let outage_ms = world.outage_ms(Failure::DeadPath, (world.controller() + 1) % 3);
    assert!(outage_ms <= 12_000, "{outage_ms} ms");
    world.pass_with_writes(15_000);
    assert_eq!(world.standings(), [Standing::Normal; 3]);
}

#[test]
fn node_that_keeps_losing_its_network_stops_leading_until_it_is_stable() {
    let mut world = settled(quiet());
    let (node, leaders) = ((world.controller() + 1) % 3, world.leaders());
    for count in 1..=5 {
        world.begin_failure(Failure::DeadRack, node, 4_000);
        world.pass(20_000);
        assert_eq!(world.leaders().contains(&node), count < 3, "after {count} failures");
    }
    assert_eq!(world.standings()[node], Standing::Unstable);
    world.pass(50_000);
    assert_eq!((world.standings(), world.leaders()), (vec![Standing::Normal; 3], leaders));
}

#[test]
fn evenly_slow_cluster_demotes_nobody() {
    let mut world = settled(quiet());
    let end_ms = world.now_ms + FAILURE_MS;
    for (one, other, delay_ms) in [(0, 1, 110), (1, 2, 150), (0, 2, 190)] {
        world.network.delay(one, other, delay_ms, end_ms);
    }
    while world.now_ms < end_ms {
        world.pass_with_writes(2_000);
        assert_eq!(world.standings(), [Standing::Normal; 3]);
    }
}

#[test]
fn repeated_rolling_restarts_and_quorum_outages_demote_nobody() {
    let mut world = settled(quiet());
    for node in (0..3).cycle().take(9) {
        assert!(world.request_shutdown(node));
        world.pass(5_000);
        assert_eq!(world.standings(), [Standing::Normal; 3]);
    }
    for _ in 0..4 {
        world.begin_failure(Failure::NoQuorum, 0, 4_000);
        world.pass(8_000);
        assert_eq!(world.standings(), [Standing::Normal; 3]);
    }
}

#[test]
fn degraded_node_rejoins_the_isrs_when_another_node_fails() {
    let mut world = settled(quiet());
    let slow = (world.controller() + 1) % 3;
    world.outage_ms(Failure::DeadKafkaPort, slow);
    let dead = (slow + 1) % 3;
    world.nodes[dead].is_held = true;
    world.end(dead, Crash::Process);
    assert!(world.wait_for_writes(world.now_ms + 5_000, |_, _| true).is_ok());
}

#[test]
fn demoted_node_leads_only_if_no_other_replica_can() {
    let mut world = settled(Plan { min_insync: 1, ..quiet() });
    let (node, leaders) = (world.controller(), world.leaders());
    world.set_preference(NODES_DEMOTED_CONFIG, Some(node_id(node).to_string()));
    world.pass(3_000);
    assert!(world.controller() != node && !world.leaders().contains(&node));

    let last = world.controller();
    world.set_preference(NODES_DEMOTED_CONFIG, Some(format!("{},{}", node_id(node), node_id(last))));
    world.pass(3_000);
    let normal = 3 - node - last;
    assert_eq!(world.leaders(), vec![normal; leaders.len()]);
    world.nodes[normal].is_held = true;
    world.end(normal, Crash::Process);
    assert!(world.wait_for_writes(world.now_ms + 4_000, |_, _| true).is_ok());

    world.nodes[normal].is_held = false;
    world.at(world.now_ms, Event::Start { node: normal });
    world.set_preference(NODES_DEMOTED_CONFIG, None);
    world.pass(SETTLED_MS);
    assert_eq!(world.leaders(), leaders);
}

#[test]
fn leaders_follow_the_preferred_racks_in_order() {
    let mut world = settled(Plan { has_racks: true, ..quiet() });
    let replicas = |world: &World| -> Vec<Vec<NodeId>> {
        let image = world.newest_image().unwrap();
        image.topic(TOPIC).unwrap().partitions().map(|(_, state)| state.replicas.to_vec()).collect()
    };
    let (before, count) = (replicas(&world), world.leaders().len());
    world.set_preference(LEADER_RACKS, Some("absent,c,b".to_owned()));
    world.pass(6_000);
    assert_eq!(world.leaders(), vec![2; count]);
    assert!(world.kill(2));
    world.pass(1_500);
    assert_eq!(world.leaders(), vec![1; count]);
    world.pass(SETTLED_MS);
    assert_eq!((world.leaders(), replicas(&world)), (vec![2; count], before));
}

#[test]
fn writes_resume_although_each_connection_waits_for_a_lookup() {
    let outage_ms = settled(quiet()).outage_ms(Failure::SlowLookups, 0);
    assert!(outage_ms <= OUTAGE_MS + 4 * LOOKUP_MS, "{outage_ms} ms");
}

#[test]
fn reassignment_to_a_degraded_node_completes() {
    let mut world = settled(quiet());
    let slow = (world.controller() + 1) % 3;
    world.outage_ms(Failure::SlowNetwork, slow);
    let target = vec![node_id((slow + 1) % 3), node_id(slow)];
    world.reassign(PartitionIndex(0), &target);
    world.pass(10_000);
    let image = world.newest_image().unwrap();
    let (_, state) = image.topic(TOPIC).unwrap().partitions().next().unwrap();
    assert_eq!((state.replicas.to_vec(), image.standing(node_id(slow))), (target, Standing::Degraded));
}

/// The failure outlasts a standing's period, so a reinstatement would show too. A handover may cost one write.
#[test]
fn lead_5_no_partition_takes_fewer_writes_than_without_automatic_demotion() {
    for (replication_factor, min_insync) in [(2, 1), (2, 2), (3, 2)] {
        for failure in NODE_FAILURES.into_iter().chain([Failure::DeadPath]) {
            let [without, with] = ["false", "true"].map(|is_enabled| {
                let mut world = settled(Plan { replication_factor, min_insync, ..quiet() });
                world.set_preference("cluster.demote.enabled", Some(is_enabled.to_owned()));
                world.begin_failure(failure, (world.controller() + 1) % 3, 2 * FAILURE_MS);
                world.count_writes(2 * FAILURE_MS)
            });
            assert!(
                without.iter().zip(&with).all(|(without, with)| *without <= with + 1),
                "{failure:?}, {min_insync} of {replication_factor}: {with:?} instead of {without:?}"
            );
        }
    }
}

#[test]
fn lead_5_leader_does_not_hand_over_to_a_replica_that_it_could_not_follow() {
    for (name, value) in [(NODES_DEMOTED_CONFIG, "1"), (LEADER_RACKS, "b,c")] {
        let mut world = settled(Plan { replication_factor: 2, has_racks: true, ..quiet() });
        let led = world.leaders().iter().position(|leader| *leader == 0).unwrap();
        world.set_preference("cluster.demote.enabled", Some("false".to_owned()));
        world.begin_failure(Failure::NoOutgoing, 0, FAILURE_MS);
        world.pass(10_000);
        world.set_preference(name, Some(value.to_owned()));
        assert_eq!(world.count_writes(30_000)[led], 15, "{name}");
        world.pass(SETTLED_MS);
        assert_ne!(world.leaders()[led], 0, "{name}: the path works again");
    }
}

#[test]
fn degraded_node_stays_out_of_the_isr_while_another_replica_is_copied() {
    for is_kept in [false, true] {
        let mut world = settled(Plan { node_count: 4, bootstrap_count: 4, ..quiet() });
        let state = |world: &World| {
            let image = world.newest_image().unwrap();
            image.topic(TOPIC).unwrap().partition(PartitionIndex(0)).unwrap().clone()
        };
        let [leader, other, slow] = state(&world).replicas[..] else { panic!("three replicas") };
        let new = (0..4).map(node_id).find(|node| ![leader, other, slow].contains(node)).unwrap();
        world.outage_ms(Failure::SlowNetwork, position(slow));
        // The copy lasts.
        world.network.close_port(position(new), position(leader), Port::Kafka, world.now_ms + FAILURE_MS);
        world.reassign(PartitionIndex(0), &[leader, new, if is_kept { slow } else { other }]);
        world.pass_with_writes(5_000);
        let state = state(&world);
        assert!(state.moving.is_some() && !state.isr.contains(&slow), "{state:?}");
    }
}
