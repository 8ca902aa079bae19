//! Stops a whole cluster, damages its disks in a given way, and checks which records it serves afterwards (ADR 94).

use std::path::Path;
use std::sync::Arc;

use chronik_controller::REPORT_WAIT_MS;
use chronik_disk::{Crash, Disk as _, OpenMode};
use chronik_log::Log;
use chronik_types::{PartitionIndex, TopicPartition};

use super::checkers::Rule;
use super::convergence::SET_UP_MS_MAX;
use super::corruption::{empty, segments};
use super::effects::position;
use super::event::Event;
use super::failover::quiet;
use super::node::DATA_DIR;
use super::plan::Plan;
use super::probe::{Probe, TOPIC};
use super::world::World;
use crate::rng::Rng;

const RECORD_COUNT: u64 = 10;
/// Enough for registrations, a fencing and an election.
const SETTLE_MS: u64 = 6_000;
/// Enough for a checkpoint of a log with little traffic.
const CHECKPOINT_MS_MAX: u64 = 61_000;

struct Outage(World);

impl Outage {
    /// A cluster that has acknowledged the records.
    fn new(plan: Plan) -> Self {
        let mut world = World::new(0, plan, Rng::new(0), None, false);
        assert!(world.wait_until(SET_UP_MS_MAX, "the cluster did not start", World::not_started));
        (world.are_clients_stopped, world.checkers.only) = (true, Some(Rule::Panic));
        let probe = Probe::new(PartitionIndex(0));
        let mut outage = Self(world);
        for _ in 0..RECORD_COUNT {
            outage.pass(100);
            probe.send(&mut outage.0);
        }
        outage.pass(600);
        assert_eq!(probe.acknowledged_ms.lock().len() as u64, RECORD_COUNT);
        outage.0.nodes.iter_mut().for_each(|node| node.is_held = true);
        outage
    }

    fn pass(&mut self, ms: u64) {
        assert!(self.0.run_until(self.0.now_ms + ms), "{:?}", self.0.checkers.finding());
    }

    /// Stops a node as if its machine had rebooted, and its disk had kept this many records.
    fn cut_power(&mut self, node: usize, kept_count: u64) {
        self.kill_and_shorten(node, kept_count);
        self.0.nodes[node].boot += 1;
    }

    fn kill_and_shorten(&mut self, node: usize, kept_count: u64) {
        self.0.end(node, Crash::Process);
        let node = &self.0.nodes[node];
        let path = segments(&node.disk, &format!("{TOPIC}-0")).into_iter().next();
        let file = node.disk.open(&path.unwrap(), OpenMode::ReadWrite).unwrap();
        file.truncate(file.len_bytes().unwrap() * kept_count / RECORD_COUNT).unwrap();
    }

    fn start(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.0.nodes[node].is_held = false;
            self.0.at(self.0.now_ms, Event::Start { node });
        }
        self.pass(SETTLE_MS);
    }

    fn log(&self, node: usize) -> Option<Arc<Log>> {
        self.0.nodes[node].process.as_ref()?.logs.get(&TopicPartition::new(TOPIC, 0))
    }

    /// The number of lost offsets that each node reports.
    fn lost_counts(&self) -> [u64; 3] {
        [0, 1, 2].map(|node| self.log(node).map_or(0, |log| log.lost_offset_count()))
    }

    /// The leader's high watermark.
    fn served_count(&self) -> Option<u64> {
        let leader = self.0.newest_image()?.topic(TOPIC)?.partition(PartitionIndex(0))?.leader?;
        Some(self.log(position(leader))?.high_watermark().get().unsigned_abs())
    }
}

#[test]
fn longest_log_is_served_although_the_shortest_boots_last() {
    let mut outage = Outage::new(quiet());
    [RECORD_COUNT, RECORD_COUNT, 1]
        .into_iter()
        .enumerate()
        .for_each(|(node, kept)| outage.cut_power(node, kept));
    outage.start(&[0, 1]);
    assert_eq!(outage.served_count(), None, "the third replica may be intact");
    outage.start(&[2]);
    assert_eq!(outage.served_count(), Some(RECORD_COUNT));
}

#[test]
fn records_of_stopped_nodes_survive_the_power_loss_of_the_last_one() {
    let mut outage = Outage::new(Plan { min_insync: 1, ..quiet() });
    for node in [0, 1] {
        assert!(outage.0.request_shutdown(node));
        outage.pass(2_000);
        outage.0.shut_down(node);
    }
    outage.cut_power(2, 0);
    outage.start(&[1, 2]);
    assert_eq!(outage.served_count(), None, "the absent replica may have more");
    outage.pass(REPORT_WAIT_MS);
    assert_eq!(outage.served_count(), Some(RECORD_COUNT));
}

#[test]
fn records_of_stopped_nodes_survive_the_shortened_log_of_a_killed_one() {
    for kept_count in [0, RECORD_COUNT / 2] {
        let mut outage = Outage::new(Plan { min_insync: 1, ..quiet() });
        outage.pass(CHECKPOINT_MS_MAX);
        for node in [0, 1] {
            assert!(outage.0.request_shutdown(node));
            outage.pass(2_000);
            outage.0.shut_down(node);
        }
        outage.kill_and_shorten(2, kept_count);
        outage.start(&[2, 0, 1]);
        assert_eq!(outage.served_count(), Some(RECORD_COUNT), "{kept_count} kept");
    }
}

#[test]
fn committed_records_that_all_replicas_have_lost_are_reported() {
    for damage in [Outage::kill_and_shorten, Outage::cut_power] {
        for (kept_counts, lost_count) in [([4, 6, 5], 4), ([4, RECORD_COUNT, 5], 0)] {
            let mut outage = Outage::new(quiet());
            outage.pass(CHECKPOINT_MS_MAX);
            kept_counts.into_iter().enumerate().for_each(|(node, kept)| damage(&mut outage, node, kept));
            outage.start(&[1, 0, 2]);
            assert_eq!(outage.served_count(), Some(RECORD_COUNT - lost_count));
            assert_eq!(outage.lost_counts(), [lost_count; 3]);
        }
    }
}

#[test]
fn flushed_topic_is_served_by_any_two_nodes_after_all_have_lost_power() {
    for returning in [[0, 1], [1, 2], [0, 2]] {
        let mut outage = Outage::new(Plan { is_flushed: true, ..quiet() });
        (0..3).for_each(|node| outage.cut_power(node, RECORD_COUNT));
        outage.start(&returning);
        assert_eq!(outage.served_count(), Some(RECORD_COUNT), "{returning:?}");
    }
}

#[test]
fn intact_nodes_lead_after_all_are_killed_and_one_disk_is_emptied() {
    for emptied in 0..3 {
        let mut outage = Outage::new(Plan { min_insync: 1, has_slow_disks: true, ..quiet() });
        (0..3).for_each(|node| outage.0.end(node, Crash::Process));
        empty(&outage.0.nodes[emptied].disk, Path::new(DATA_DIR)).unwrap();
        outage.start(&[0, 1, 2]);
        assert_eq!(outage.served_count(), Some(RECORD_COUNT), "node {emptied}");
    }
}
