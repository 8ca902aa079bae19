//! Temporary network partitions.

use super::network::{Endpoint, FOREVER_MS};
use super::plan::Fault;
use super::world::World;

impl World {
    /// Creates the network partition for this fault, around the given node.
    pub(super) fn partition_network(&mut self, fault: Fault, node: usize) {
        let until_ms = self.now_ms + 50 + self.rng.below(3_000);
        match fault {
            Fault::CutPair => {
                let other = (node + 1 + self.rng.index(self.plan.node_count - 1)) % self.plan.node_count;
                self.cut(Endpoint::Node(node), Endpoint::Node(other), until_ms);
            }
            Fault::CutOneWay => {
                let other = (node + 1 + self.rng.index(self.plan.node_count - 1)) % self.plan.node_count;
                self.network.block(Endpoint::Node(node), Endpoint::Node(other), until_ms);
            }
            Fault::CutNode => {
                self.isolate(node, until_ms);
                if self.rng.chance(50) {
                    for client in 0..self.clients.len() {
                        self.cut(Endpoint::Node(node), Endpoint::Client(client), until_ms);
                    }
                }
            }
            Fault::Bridge => {
                let others: Vec<usize> = (0..self.plan.node_count).filter(|other| *other != node).collect();
                let (left, right) = others.split_at(others.len() / 2);
                self.separate(left, right, until_ms);
            }
            Fault::Split => {
                let count = self.plan.node_count;
                // All nodes in ring order, starting with `node`.
                let side: Vec<usize> = (0..count).map(|step| (node + step) % count).collect();
                let (left, right) = side.split_at(count / 2);
                self.separate(left, right, until_ms);
            }
            Fault::Ring => {
                let count = self.plan.node_count;
                for from in 0..count {
                    for to in (0..count).filter(|to| *to != from && *to != (from + 1) % count) {
                        self.network.block(Endpoint::Node(from), Endpoint::Node(to), until_ms);
                    }
                }
            }
            Fault::CutOneDirection => {
                let blocks_outbound = self.rng.chance(50);
                let others = (0..self.plan.node_count).filter(|other| *other != node).map(Endpoint::Node);
                for other in others.chain((0..self.clients.len()).map(Endpoint::Client)) {
                    let (from, to) = if blocks_outbound {
                        (Endpoint::Node(node), other)
                    } else {
                        (other, Endpoint::Node(node))
                    };
                    self.network.block(from, to, until_ms);
                }
            }
            Fault::CutClient => {
                let client = self.rng.index(self.clients.len().max(1));
                self.cut(Endpoint::Node(node), Endpoint::Client(client), until_ms);
            }
            _ => {}
        }
    }

    pub(super) fn cut(&mut self, one: Endpoint, other: Endpoint, until_ms: u64) {
        self.network.block(one, other, until_ms);
        self.network.block(other, one, until_ms);
    }

    /// Blocks all traffic between two sets of nodes.
    fn separate(&mut self, left: &[usize], right: &[usize], until_ms: u64) {
        for one in left {
            for other in right {
                self.cut(Endpoint::Node(*one), Endpoint::Node(*other), until_ms);
            }
        }
    }

    /// Isolates a node from all other nodes.
    fn isolate(&mut self, node: usize, until_ms: u64) {
        for other in (0..self.plan.node_count).filter(|other| *other != node) {
            self.cut(Endpoint::Node(node), Endpoint::Node(other), until_ms);
        }
    }

    /// Isolates a node from all other nodes, with no time limit.
    pub(super) fn isolate_forever(&mut self, node: usize) {
        self.isolate(node, FOREVER_MS);
    }
}
