//! Simulates one consumer group (KIP-848) with members of both protocols, static and dynamic.
//!
//! Messages are repeated, delayed and lost. Members join, leave, hang, die and change their protocol. Subscriptions and
//! topics change. Writes commit late or fail, and a new coordinator loads a log that may be compacted.
//!
//! | Checker | Invariant |
//! |---|---|
//! | OWNER | No two clients consume a partition, unless the coordinator was entitled to remove one of them. |
//! | EPOCH | Epochs never decrease, even across coordinators, and member ≤ target ≤ group. |
//! | CONVERGE | After the faults end, the group is `Stable`, and each client consumes exactly its target. |
//! | FOLD | With no write pending, the coordinator equals one that replays the log, compacted or not. |
//! | COMMIT | An owner's commit is never rejected for its epoch. A former owner's is, once there is a new owner. |
//! | CONVERT | A conversion between the group types loses no offset and leaves no request waiting. |
//! | RESPONSES | Every request is completed exactly once, and never with an unexpected error. |
//!
//! Each checker has a [`PlantedBug`] that it must detect.

mod broker;
mod checkers;
mod clients;
mod compaction;
mod faults;
mod network;
mod plan;
mod planted_bugs;
mod request;
mod summary;
mod topics;
mod world;

pub use planted_bugs::PlantedBug;
use world::World;

use crate::RunResult;
use crate::harness::Simulation as _;

/// Runs the history of `seed`.
pub fn run(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> RunResult {
    World::new(seed, bug, is_traced).run(seed)
}
