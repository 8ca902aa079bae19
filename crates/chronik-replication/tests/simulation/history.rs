//! The events of a history: work and faults at random, then healing.

use rand::RngExt;

use crate::mutation::Mutation;
use crate::world::{NODES, World};

/// After the faults end, this many rounds must bring everybody to the same state.
pub(crate) const HEALING_ROUNDS_MAX: usize = 400;

impl World {
    pub(crate) fn step(&mut self) {
        self.now += self.rng.random_range(0..8);
        let id = self.pick();
        match self.rng.random_range(0..100) {
            0..22 => self.produce(id),
            22..45 => self.fetch(id),
            45..78 => {
                self.some_message();
                self.some_message();
            }
            78..84 => self.check_isr(id),
            84..92 => self.catch_up_with_metadata(id),
            92..94 => {
                let node = self.nodes.get_mut(&id).expect("known");
                node.synced = node.log.len();
            }
            94..96 => {
                // At most one broker loses its memory at a time: the others' copies are what saves the data.
                let all_up = self.nodes.values().all(|node| node.is_up);
                let loses_tail = all_up && self.newest().isr.len() > 1 && self.chance(60);
                if self.nodes[&id].is_up {
                    self.crash(id, loses_tail);
                }
            }
            96..98 => {
                if self.nodes[&id].is_up {
                    // A pause or a partition: fenced, though it lives.
                    if self.newest().live.contains_key(&id) && self.chance(30) {
                        self.fence(id, false);
                    }
                } else if self.newest().live.contains_key(&id) {
                    self.fence(id, false);
                }
            }
            _ => {
                let is_live = self.newest().live.contains_key(&id);
                if !self.nodes[&id].is_up || !is_live {
                    self.restart(id);
                }
            }
        }
    }

    pub(crate) fn crash(&mut self, id: i32, loses_tail: bool) {
        let synced = self.nodes[&id].synced;
        let len = self.nodes[&id].log.len();
        let kept = if loses_tail { self.rng.random_range(synced..=len) } else { len };
        self.note(&format!("node {id} crashes and keeps {kept} of {len}"));
        let node = self.nodes.get_mut(&id).expect("known");
        node.is_up = false;
        node.leader = None;
        node.follows = None;
        node.waiting.clear();
        if kept < len {
            node.log.truncate(kept);
            node.hw = node.hw.min(i64::try_from(kept).expect("short"));
            // Point 6: whoever lost data leaves the ISR before anything else. The last one there stays: it alone
            // knows what was committed, and an operator must decide.
            let alone = self.newest().isr == [id];
            let trust = self.mutation == Mutation::TrustUncleanRestart;
            self.fence(id, trust && !alone);
        }
        // A process that merely died is fenced when somebody notices.
    }

    pub(crate) fn restart(&mut self, id: i32) {
        self.next_broker_epoch += 1;
        let epoch = self.next_broker_epoch;
        let mut image = self.newest().clone();
        if image.leader == Some(id) {
            image.leader = None;
            image.leader_epoch += 1;
            image.partition_epoch += 1;
        }
        image.live.insert(id, epoch);
        self.elect(&mut image);
        self.publish(image);
        let version = self.images.len() - 1;
        let node = self.nodes.get_mut(&id).expect("known");
        node.is_up = true;
        node.broker_epoch = epoch;
        node.image_version = version;
        self.take_role(id);
    }

    /// Everything works again; all must agree, and hold what was acknowledged.
    pub(crate) fn heal(&mut self) {
        self.note("healing");
        for id in NODES {
            if !self.nodes[&id].is_up || !self.newest().live.contains_key(&id) {
                self.restart(id);
            }
        }
        for _ in 0..HEALING_ROUNDS_MAX {
            if self.violation.is_some() || self.has_converged() {
                break;
            }
            self.now += 5;
            for id in NODES {
                for _ in 0..4 {
                    self.catch_up_with_metadata(id);
                }
                self.fetch(id);
                self.check_isr(id);
            }
            for message in std::mem::take(&mut self.network) {
                self.deliver(message);
            }
        }
        if self.violation.is_some() {
            return;
        }
        if !self.has_converged() {
            let state = self.newest().clone();
            self.violate(format!("no convergence: {state:?}"));
            return;
        }
        let log = self.nodes[&1].log.clone();
        for (offset, value) in self.acknowledged.clone() {
            let found = usize::try_from(offset).ok().and_then(|at| log.get(at)).map(|entry| entry.value);
            if found != Some(value) {
                self.violate(format!(
                    "REPL-5: {value} was acknowledged at {offset}, where there is {found:?}"
                ));
            }
        }
    }

    pub(crate) fn has_converged(&self) -> bool {
        let first = &self.nodes[&1];
        self.newest().isr.len() == NODES.len()
            && self.newest().leader.is_some()
            && self.nodes.values().all(|node| {
                node.image_version + 1 == self.images.len()
                    && node.log == first.log
                    && node.hw == i64::try_from(node.log.len()).expect("short")
            })
    }
}
