//! Simulates the transaction coordinator. Producers use both transaction protocols, and some share a transactional id.
//! Requests are lost, or delayed until long after their client has moved on. Appends fail, the uncommitted end of the
//! log is lost, markers are delayed and duplicated, and coordinators lose leadership or crash. In a third of the histories,
//! the epochs start just below their limit, so that the transactional ids get new producer ids.
//!
//! | Checker | Invariant |
//! |---|---|
//! | LOG | Everything that a response acknowledges is in the committed log. |
//! | TRANSITION | A transactional id makes only Kafka's state transitions, and its epoch never decreases. |
//! | UNIQUE | No two producers receive the same producer id and epoch. |
//! | CURRENT | The producer that the committed log names is neither unknown nor fenced. |
//! | ATOMIC | A transaction commits in all its partitions or aborts in all, as acknowledged to its producer. |
//! | ZOMBIE | When a producer is initialized, no earlier producer with its id has an open transaction. |
//! | MARKER | A marker ends only the transaction that it is meant for. |
//! | REPLAY | Replaying the committed log reproduces the state of the coordinator that wrote it. |
//! | RESPONSES | Every request gets exactly one response, unless its coordinator crashed. |
//! | WIRE | A response can be encoded in the version of its request. |
//! | LIVENESS | After the faults end, every producer commits, and no transaction stays open. |
//!
//! The tests show that the checkers detect each [`PlantedBug`].
#![allow(clippy::wildcard_enum_match_arm, reason = "a client treats most errors alike")]

mod broker;
mod checkers;
mod client;
mod convergence;
mod old;
mod partitions;
mod requests;
mod responses;
mod world;

pub(crate) use old::old_transactional_id;
pub use world::PlantedBug;
use world::World;

use crate::RunResult;
use crate::harness::Simulation as _;

/// Runs the history of `seed`.
pub fn run(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> RunResult {
    World::new(seed, bug, is_traced).run(seed)
}
