//! Generates a history: random work, faults and operator requests, followed by a fault-free phase.

use rand::RngExt;

use crate::mutation::Mutation;
use crate::world::{NODES, World, any_replicas};

const STEPS_MAX: usize = 800;
/// After the faults end, this many rounds must bring all nodes to the same state.
const HEALING_ROUNDS_MAX: usize = 400;

impl World {
    /// Runs the history to its end, or to its first violation.
    pub(crate) fn run(mut self) -> Self {
        for _ in 0..STEPS_MAX {
            self.step();
            self.check_members();
            if self.violation.is_some() {
                return self;
            }
        }
        self.heal();
        self.check_end();
        self
    }

    fn step(&mut self) {
        self.now += self.rng.random_range(0..8);
        let id = self.pick();
        match self.rng.random_range(0..112) {
            0..18 => self.produce(id),
            18..43 => self.fetch(id),
            43..76 => {
                self.deliver_random_message();
                self.deliver_random_message();
            }
            76..80 => self.deliver_random_straggler(),
            80..87 => {
                self.check_isr(id);
                self.propose_finish(id);
            }
            87..102 => self.catch_up_with_metadata(id),
            102..104 => {
                let node = self.node(id);
                node.synced = node.log.len();
            }
            104..106 => self.operate(),
            106 => self.crash(id),
            107..109 => {
                // A running node can be fenced after a pause or a network partition.
                if !self.nodes[&id].is_up || self.chance(30) {
                    self.fence(id);
                }
            }
            _ => self.restart(id),
        }
    }

    /// Any node, but mostly a replica.
    fn pick(&mut self) -> i32 {
        let is_any = self.chance(30);
        let replicas = &self.images[self.images.len() - 1].replicas;
        let nodes = if is_any { &NODES[..] } else { replicas };
        nodes[self.rng.random_range(0..nodes.len())]
    }

    /// Makes the operator's next request. Most reassignments get time to finish.
    fn operate(&mut self) {
        if !self.has_reassignments {
            return;
        }
        let is_reassigning = self.newest().reassignment.is_some();
        match self.rng.random_range(0..100) {
            0..15 if is_reassigning => self.cancel(),
            30.. if is_reassigning => {}
            // The rollback brings dropped replicas back.
            _ if self.chance(35) => self.reassign(self.last_origin.clone()),
            _ => {
                let target = any_replicas(&mut self.rng);
                self.reassign(target);
            }
        }
    }

    /// Crashes a node. If it loses no records, it stays unfenced until the controller fences it.
    fn crash(&mut self, id: i32) {
        let node = &self.nodes[&id];
        if !node.is_up {
            return;
        }
        let (synced, len) = (node.synced, node.log.len());
        // Only one replica loses unsynced data at a time, and never the last in-sync one, because durability relies on
        // the other replicas.
        let image = self.newest();
        let may_lose = image.isr.len() > 1 && image.replicas.iter().all(|id| self.nodes[id].is_up);
        let kept = if may_lose && self.chance(60) { self.rng.random_range(synced..=len) } else { len };
        self.trace_line(format_args!("node {id} crashes and keeps {kept} of {len}"));
        let node = self.node(id);
        node.is_up = false;
        node.resign();
        node.truncations += 1;
        node.truncate(kept);
        if kept < len && self.mutation != Mutation::TrustUncleanRestart {
            self.fence_after_loss(id);
        }
    }

    /// A node that is down or fenced registers, and acts on the newest image alone (MOVE-5).
    fn restart(&mut self, id: i32) {
        if self.nodes[&id].is_up && self.newest().live.contains_key(&id) {
            return;
        }
        let broker_epoch = self.register(id);
        let version = self.images.len() - 1;
        let node = self.node(id);
        node.is_up = true;
        node.broker_epoch = broker_epoch;
        node.image_version = version;
        self.take_role(id);
    }

    /// Runs the fault-free phase: all nodes are up, and the network delivers every message.
    fn heal(&mut self) {
        self.trace_line(format_args!("faults stop"));
        for id in NODES {
            self.restart(id);
        }
        self.network.append(&mut self.stragglers);
        for _ in 0..HEALING_ROUNDS_MAX {
            self.now += 5;
            for id in NODES {
                for _ in 0..4 {
                    self.catch_up_with_metadata(id);
                }
                self.fetch(id);
                self.check_isr(id);
                self.propose_finish(id);
            }
            for message in std::mem::take(&mut self.network) {
                self.deliver(message);
                self.check_members();
            }
            if self.violation.is_some() || self.has_converged() {
                break;
            }
        }
    }
}
