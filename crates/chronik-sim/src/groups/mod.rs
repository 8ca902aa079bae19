//! Simulates the group coordinator. Members crash, stall, return, leave and commit, using every request version that a
//! broker supports. Appends fail, the uncommitted end of the log is lost, and coordinators lose leadership or crash.
//!
//! | Checker | Invariant |
//! |---|---|
//! | GROUP-1 | Everything that a response acknowledges is in the committed log. |
//! | GROUP-2 | A partition's committed offset never decreases by itself. |
//! | OWNER | A partition has one owner per generation. |
//! | GENERATION | All members of a generation receive the same leader and protocol. |
//! | GROWTH | No member receives a generation lower than one that the group has had. |
//! | REPLAY | Replaying the committed log reproduces the state of the coordinator that wrote it. |
//! | RESPONSES | Every request gets exactly one response, unless its coordinator crashed. |
//! | WIRE | A response can be encoded in the version of its request. |
//! | LIVENESS | After the faults end, the group is `Stable`, has all its members, and every partition has an owner. |
//!
//! Each checker has a [`PlantedBug`] that it must detect.

mod broker;
mod checkers;
mod client;
mod convergence;
mod requests;
mod responses;
mod world;

pub use world::PlantedBug;
use world::World;

use crate::RunResult;
use crate::harness::Simulation as _;

/// Runs the history of `seed`.
pub fn run(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> RunResult {
    World::new(seed, bug, is_traced).run(seed)
}
