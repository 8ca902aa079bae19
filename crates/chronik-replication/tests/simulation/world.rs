//! The state of one history.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::broker::{Entry, Node};
use crate::controller::Image;
use crate::mutation::Mutation;
use crate::network::Message;

pub(crate) const NODES: [i32; 3] = [1, 2, 3];

pub(crate) struct World {
    pub(crate) rng: StdRng,
    pub(crate) now: u64,
    pub(crate) mutation: Mutation,
    pub(crate) images: Vec<Image>,
    pub(crate) nodes: BTreeMap<i32, Node>,
    pub(crate) network: Vec<Message>,
    pub(crate) next_value: u64,
    pub(crate) next_broker_epoch: i64,
    /// What clients were told, and what was ever committed.
    pub(crate) acknowledged: BTreeMap<i64, u64>,
    pub(crate) committed: BTreeMap<i64, Entry>,
    pub(crate) trace: String,
    pub(crate) violation: Option<String>,
}

impl World {
    pub(crate) fn new(seed: u64, mutation: Mutation) -> Self {
        let live = NODES.iter().map(|id| (*id, i64::from(*id))).collect();
        let image = Image { leader: Some(1), leader_epoch: 0, partition_epoch: 0, isr: NODES.to_vec(), live };
        let nodes = NODES
            .iter()
            .map(|id| {
                let node = Node {
                    is_up: true,
                    log: Vec::new(),
                    synced: 0,
                    hw: 0,
                    image_version: 0,
                    broker_epoch: i64::from(*id),
                    leader: None,
                    follows: None,
                    waiting: Vec::new(),
                    proposed: None,
                };
                (*id, node)
            })
            .collect();
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            now: 0,
            mutation,
            images: vec![image],
            nodes,
            network: Vec::new(),
            next_value: 1,
            next_broker_epoch: 10,
            acknowledged: BTreeMap::new(),
            committed: BTreeMap::new(),
            trace: String::new(),
            violation: None,
        };
        for id in NODES {
            world.take_role(id);
        }
        world
    }

    pub(crate) fn note(&mut self, line: &str) {
        writeln!(self.trace, "{:>6} {line}", self.now).expect("a String takes everything");
    }

    pub(crate) fn violate(&mut self, line: String) {
        self.note(&format!("VIOLATION {line}"));
        self.violation.get_or_insert(line);
    }

    pub(crate) fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    pub(crate) fn pick(&mut self) -> i32 {
        NODES[self.rng.random_range(0..NODES.len())]
    }
}
