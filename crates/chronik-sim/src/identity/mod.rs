//! Cluster identity: nodes are wiped, copied and given other addresses, and start in any order.
//!
//! Each node runs the real metadata log and the decisions of `chronik-identity`. Connections go by address, so a node
//! reaches whichever process listens there. Brokers only register: they have no partitions in this world.
//!
//! | Checker | Holds that |
//! |---|---|
//! | SPLIT | no node serves a second cluster while a member of the first is running (ID-1) |
//! | DISPLACED | no member is refused, the metadata never names a copy, and no two members share an address (ID-2) |
//! | ISOLATED | a cluster restored from copies never dials the original (ID-3) |
//! | LIVENESS | after each episode all nodes serve the first cluster at their addresses, and restored copies serve their own |
//!
//! A [`PlantedBug`] shows that each checker detects what it is for.

mod checkers;
mod episodes;
mod network;
mod node;
mod world;

pub use world::PlantedBug;
use world::World;

use crate::violation::{RunResult, with_trace};

/// The episodes of one history.
const EPISODES: usize = 3;

/// Runs the history of `seed`. Returns the hash of its trace, and its lines if it is traced.
pub fn run(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> RunResult {
    let mut world = World::new(seed, bug, is_traced);
    let outcome = world.launch().and_then(|()| (0..EPISODES).try_for_each(|_| world.run_episode()));
    with_trace(seed, outcome, &world.trace)
}
