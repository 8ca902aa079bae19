//! The transaction coordinator under stress: producers of both protocols, twins that share an id, requests that are lost, or
//! held up and delivered when their client has long gone on; a log whose appends fail and whose uncommitted tail gets lost;
//! markers that are late and come twice; coordinators that are deposed, or crash without a word.
//!
//! | checker | holds that |
//! |---|---|
//! | LOG | what an answer grants is in the committed log |
//! | TRANSITION | an id goes only from states to states that Kafka knows, and never back to an earlier epoch |
//! | GIVEN | no two producers are given the same producer id and epoch |
//! | ATOMIC | a transaction is committed in all of its partitions, or aborted in all, as its producer was told |
//! | ZOMBIE | when a producer has begun, nothing of those before it is open |
//! | MARKER | a marker ends what it is meant for |
//! | REPLAY | a coordinator that replays the committed log knows what the one that wrote it knows |
//! | ANSWERS | every request is answered, exactly once, unless its coordinator crashed |
//! | WIRE | an answer can be written in the version of its request |
//! | LIVENESS | once the faults end, every producer commits, and nothing stays open |
//!
//! Each is shown to bite by a [`Sabotage`].
#![allow(clippy::wildcard_enum_match_arm, reason = "a client treats most errors alike")]

mod answers;
mod broker;
mod checkers;
mod client;
mod ending;
mod partitions;
mod requests;
mod world;

pub use world::Sabotage;
use world::World;

use crate::RunResult;
use crate::harness::Simulation as _;

/// Runs the history of `seed`.
pub fn run(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> RunResult {
    World::new(seed, sabotage, is_traced).run(seed)
}
