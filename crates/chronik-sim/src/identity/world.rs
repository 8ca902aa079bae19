//! The machines of a history, and its clock.

use chronik_identity::Peer;
use chronik_raft::TICK_MS;
use chronik_types::NodeId;

use super::node::{Machine, Role};
use crate::rng::Rng;
use crate::trace::Trace;

/// An `Err` holds the checker's name, a colon, and a description of the violation.
pub(super) type Checked = Result<(), String>;

/// A decision that is left out, to show that a checker detects the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// An empty node bootstraps without looking for a cluster.
    SkipSurvey,
    /// A second cluster continues after it has met the first.
    IgnoreConflict,
    /// A node that has moved with its cluster dials the addresses in its metadata.
    DialFormerAddresses,
    /// A member's new address is accepted without a probe.
    TrustNewAddress,
    /// A node is admitted at any address.
    SkipAdmissionCheck,
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) trace: Trace,
    pub(super) bug: Option<PlantedBug>,
    pub(super) now_ms: u64,
    /// The three members, then the extra machines of the current episode.
    pub(super) machines: Vec<Machine>,
    /// The id of the first cluster.
    pub(super) cluster_id: Option<String>,
    /// Until this time, a second cluster may serve, because it cannot have contacted the first yet.
    pub(super) split_allowed_until_ms: u64,
    host_count: u64,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> Self {
        let mut world = Self {
            rng: Rng::new(seed),
            trace: Trace::new(is_traced),
            bug,
            now_ms: 0,
            machines: Vec::new(),
            cluster_id: None,
            split_allowed_until_ms: 0,
            host_count: 0,
        };
        let addresses: Vec<Peer> = (1..=3).map(|id| world.new_address(NodeId(id))).collect();
        // Either all have the list of three, or node 1 lists itself and the others join it.
        let is_grown = world.rng.chance(50);
        for (position, node_address) in addresses.iter().enumerate() {
            let list = match (is_grown, position) {
                (false, _) => addresses.clone(),
                (true, 0) => vec![node_address.clone()],
                (true, _) => Vec::new(),
            };
            world.machines.push(Machine::new(Role::Member, node_address.clone(), list));
        }
        world
    }

    /// An address that no machine has had.
    pub(super) fn new_address(&mut self, id: NodeId) -> Peer {
        self.host_count += 1;
        Peer { id, host: format!("host-{}", self.host_count), kafka_port: 9_092, raft_port: 9_093 }
    }

    pub(super) fn has_bug(&self, bug: PlantedBug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn record(&mut self, machine: usize, event: &str) {
        let Machine { role, node_address, .. } = &self.machines[machine];
        self.trace.record(format_args!("{} {role:?} {node_address} {event}", self.now_ms));
    }

    /// Advances all running machines by one tick, beginning with a random one.
    pub(super) fn tick(&mut self) -> Checked {
        self.now_ms += TICK_MS;
        let (count, first) = (self.machines.len(), self.rng.index(self.machines.len()));
        for machine in (0..count).map(|offset| (first + offset) % count) {
            if !self.machines[machine].is_paused {
                self.survey(machine)?;
                self.dial_links(machine);
                self.request_admission(machine);
                self.poll(machine)?;
            }
        }
        self.check()
    }

    pub(super) fn run_for(&mut self, duration_ms: u64) -> Checked {
        (0..duration_ms / TICK_MS).try_for_each(|_| self.tick())
    }

    /// Starts these machines in random order, with random delays between them.
    pub(super) fn start_in_any_order(&mut self, mut machines: Vec<usize>) -> Checked {
        while !machines.is_empty() {
            let machine = machines.swap_remove(self.rng.index(machines.len()));
            self.start(machine)?;
            let delay_ms = if self.rng.chance(50) { 0 } else { self.rng.below(3_000) };
            self.run_for(delay_ms)?;
        }
        Ok(())
    }
}
