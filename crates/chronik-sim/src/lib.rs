//! Deterministic simulations of Chronik. Each seed produces one history, in a single thread and in virtual time.
//!
//! Each simulation is a module with its own clients, faults and invariant checkers: [`cluster`], [`groups`],
//! [`consumer_groups`], [`transactions`] and [`identity`]. They use the seeded [`rng`], and the [`trace`] for comparing
//! two runs and explaining a failure. The coordinator simulations also share the virtual [`clock`] and the `harness`
//! module. Each checker has a planted bug, and the tests show that the checker detects it.
//!
//! `cargo run --profile checked --bin chronik-sim -- cluster --seeds 0..100000` runs a range of seeds, and reports the first
//! history that violates an invariant.

pub mod clock;
pub mod cluster;
pub mod consumer_groups;
mod embedded;
pub mod groups;
mod harness;
pub mod identity;
mod log_lines;
pub mod rng;
pub mod trace;
pub mod transactions;
mod violation;

pub use violation::{RunResult, Violation};
