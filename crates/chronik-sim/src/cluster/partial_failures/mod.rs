//! Failures that leave a node partly working, and that last until the cluster must have routed around them.
//!
//! A history begins with one of them alone, during which writes must resume (`progress.rs`). More of them then overlap
//! with its other faults, and an operator demotes nodes and prefers racks.

#[cfg(test)]
mod leaseless_tests;
mod progress;
#[cfg(test)]
pub(super) mod tests;

use chronik_controller::LEADER_RACKS;
use chronik_metadata::{CommandBatch, ConfigResource, MetadataLog as _, NODES_DEMOTED_CONFIG, SetConfig};

use super::effects::{Task, node_id};
use super::event::Event;
use super::network::{Endpoint, Port};
use super::plan::Plan;
use super::world::World;
use crate::rng::Rng;

/// The probe interval of these histories. It is a tenth of the server's, as are the times that follow from it.
const PROBE_INTERVAL_MS: u64 = 100;
/// The percentage of periodic checks at which a failure begins, if none lasts, and at which the operator acts.
const FAILURE_PERCENT: u64 = 5;
const OPERATOR_PERCENT: u64 = 2;
/// A paused node runs for the first part of each cycle.
const RUNNING_MS: u64 = 100;
const CYCLE_MS: u64 = 900;
/// The delay of each message to or from a node with a slow network.
const DELAY_MS: u64 = 250;
/// How long the network fails when lookups become slow, and how long each of them takes.
const OUTAGE_MS: u64 = 1_000;
const LOOKUP_MS: u64 = 1_200;
const RACKS: [&str; 3] = ["a", "b", "c"];

/// A kind of partial failure, which is applied to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// It is paused for most of the time.
    SlowProcess,
    /// Its messages to and from other nodes are delayed.
    SlowNetwork,
    /// It and the next node cannot reach each other.
    DeadPath,
    /// The other nodes cannot reach its Kafka port.
    DeadKafkaPort,
    /// It cannot reach the Kafka ports of the other nodes.
    NoOutgoing,
    /// Large responses from its Kafka port do not reach the other nodes.
    LargeSent,
    /// Large responses from the other nodes' Kafka ports do not reach it.
    LargeReceived,
    /// It and this many next nodes have no Raft connection to the others.
    DeadRaftPorts(usize),
    /// No nodes have a Raft connection.
    NoQuorum,
    /// Its rack is isolated.
    DeadRack,
    /// All connections between nodes break, and each new one waits for a lookup.
    SlowLookups,
}

/// The state of a history's partial failures.
pub(super) struct PartialFailures {
    rng: Rng,
    /// When the latest failure ends.
    until_ms: u64,
    /// The node with a slow process.
    slow: Option<usize>,
}

impl PartialFailures {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed ^ 0x9a27_1a1f), until_ms: 0, slow: None }
    }
}

impl Plan {
    pub(super) fn add_partial_failures(&mut self, seed: u64) {
        // If only the bucket fails, every write must be acknowledged in time.
        if self.remote.as_ref().is_some_and(|remote| remote.is_quiet) {
            return;
        }
        let mut rng = Rng::new(seed ^ 0x9a27_91a2);
        (self.has_partial_failures, self.has_racks) = (true, rng.chance(60));
        self.probe_interval_ms = PROBE_INTERVAL_MS;
        // The lag limit would otherwise end most of these failures.
        self.replica_lag_ms *= if rng.chance(60) { 10 } else { 1 };
    }

    pub(super) fn rack_of(&self, node: usize) -> Option<&'static str> {
        self.has_racks.then_some(RACKS[node * RACKS.len() / self.node_count])
    }
}

impl World {
    fn draw_failure(&mut self) -> (Failure, usize) {
        let rng = &mut self.partial_failures.rng;
        let kinds = [
            Failure::SlowProcess,
            Failure::SlowNetwork,
            Failure::DeadPath,
            Failure::DeadKafkaPort,
            Failure::NoOutgoing,
            Failure::LargeSent,
            Failure::LargeReceived,
            Failure::DeadRaftPorts(0),
            Failure::DeadRaftPorts(rng.index(self.plan.node_count.div_ceil(2))),
            Failure::NoQuorum,
            Failure::DeadRack,
            Failure::SlowLookups,
        ];
        (kinds[rng.index(kinds.len())], rng.index(self.plan.bootstrap_count))
    }

    /// The nodes that a failure of `node` hits.
    fn affected_by(&self, failure: Failure, node: usize) -> Vec<usize> {
        let all = 0..self.plan.node_count;
        match failure {
            Failure::DeadRaftPorts(more_count) => all.cycle().skip(node).take(1 + more_count).collect(),
            Failure::DeadRack if self.plan.has_racks => {
                all.filter(|other| self.plan.rack_of(*other) == self.plan.rack_of(node)).collect()
            }
            Failure::NoQuorum | Failure::SlowLookups => all.collect(),
            _ => vec![node],
        }
    }

    pub(super) fn begin_failure(&mut self, failure: Failure, node: usize, duration_ms: u64) {
        let (now_ms, until_ms, count) = (self.now_ms, self.now_ms + duration_ms, self.plan.node_count);
        self.trace
            .record(format_args!("{now_ms} FAULT {failure:?} at node {} until {until_ms}", node_id(node)));
        self.partial_failures.until_ms = until_ms;
        self.partial_failures.slow = (failure == Failure::SlowProcess).then_some(node);
        let affected = self.affected_by(failure, node);
        let pairs = affected.iter().flat_map(|one| (0..count).map(|other| (*one, other)));
        for (one, other) in pairs.filter(|(one, other)| one != other) {
            let (ends, is_inside) = ([Endpoint::Node(one), Endpoint::Node(other)], affected.contains(&other));
            match failure {
                Failure::SlowNetwork => self.network.delay(one, other, DELAY_MS, until_ms),
                Failure::DeadPath if other == (one + 1) % count => self.cut(ends[0], ends[1], until_ms),
                Failure::DeadKafkaPort => self.network.close_port(other, one, Port::Kafka, until_ms),
                Failure::NoOutgoing => self.network.close_port(one, other, Port::Kafka, until_ms),
                Failure::LargeSent => self.network.drop_large(one, other, until_ms),
                Failure::LargeReceived => self.network.drop_large(other, one, until_ms),
                Failure::DeadRaftPorts(_) if is_inside => {}
                Failure::DeadRaftPorts(_) | Failure::NoQuorum => {
                    self.network.close_port(one, other, Port::Raft, until_ms);
                    self.network.close_port(other, one, Port::Raft, until_ms);
                }
                Failure::DeadRack if !is_inside => self.cut(ends[0], ends[1], until_ms),
                Failure::SlowLookups => {
                    self.cut(ends[0], ends[1], now_ms + OUTAGE_MS);
                    self.at(now_ms, Event::PeerLost { at: one, peer: other });
                }
                _ => {}
            }
        }
        if failure == Failure::SlowLookups {
            self.network.slow_lookups = (LOOKUP_MS, until_ms);
            let streams = (0..count).flat_map(|node| self.network.streams_of(Endpoint::Node(node)));
            streams.collect::<Vec<_>>().into_iter().for_each(|stream| self.close(stream));
        }
    }

    pub(super) fn advance_partial_failures(&mut self) {
        let (now_ms, until_ms) = (self.now_ms, self.partial_failures.until_ms);
        let slow = self.partial_failures.slow.filter(|_| now_ms < until_ms && !self.is_healed);
        if let Some(node) = slow.filter(|node| self.nodes[*node].process.is_some())
            && RUNNING_MS <= now_ms % CYCLE_MS
            && self.nodes[node].paused_until_ms <= now_ms
        {
            self.nodes[node].paused_until_ms = now_ms.next_multiple_of(CYCLE_MS);
            self.at(now_ms.next_multiple_of(CYCLE_MS), Event::Resume { node });
        }
        if !self.plan.has_partial_failures || !self.network.is_faulty {
            return;
        }
        if until_ms <= now_ms && self.partial_failures.rng.chance(FAILURE_PERCENT) {
            let ((failure, node), duration_ms) =
                (self.draw_failure(), 500 + self.partial_failures.rng.below(4_000));
            self.begin_failure(failure, node, duration_ms);
        }
        let rng = &mut self.partial_failures.rng;
        if rng.chance(OPERATOR_PERCENT) {
            let (name, items) = if rng.chance(60) {
                (
                    NODES_DEMOTED_CONFIG,
                    (0..self.plan.node_count).map(|node| node_id(node).to_string()).collect(),
                )
            } else {
                (LEADER_RACKS, RACKS.map(str::to_owned).to_vec())
            };
            let chosen: Vec<String> = items.into_iter().filter(|_| rng.chance(40)).collect();
            self.set_preference(name, Some(chosen.join(",")));
        }
    }

    /// Proposes a cluster-wide config through the controller, so that it is not in flight for long.
    fn set_preference(&mut self, name: &str, value: Option<String>) {
        self.trace.record(format_args!("{} OPERATOR sets {name} to {value:?}", self.now_ms));
        let Some(leader) = self.leader() else { return };
        let batch =
            CommandBatch::new(vec![SetConfig::new(&ConfigResource::BrokerDefault, name, value).into()]);
        leader.handle.propose_as_leader(leader.handle.quorum().term, batch, Box::new(drop));
        self.effects.due(leader.incarnation, Task::Raft, 0);
    }

    /// Removes the operator's preferences after the faults have ended. A restored cluster inherits them.
    pub(super) fn clear_preferences(&mut self) {
        if !self.is_healed {
            return;
        }
        for name in [NODES_DEMOTED_CONFIG, LEADER_RACKS] {
            if self.newest_image().is_some_and(|it| it.config(&ConfigResource::BrokerDefault, name).is_some())
            {
                self.set_preference(name, None);
            }
        }
    }
}
