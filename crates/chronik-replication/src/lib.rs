//! Kafka's replication protocol as state machines without I/O.
//!
//! - [`Role`] is a replica's role in its partition, and [`decide_write`] decides each write from it.
//! - [`Leader`] tracks the progress of a partition's followers, advances the high watermark, and proposes ISR changes
//!   through the metadata log.
//! - [`follower::next_step`] decides how a follower handles a fetch response. If its log diverges from the leader's,
//!   the follower truncates by leader epoch (KIP-101, KIP-279, KIP-320).
//! - [`Fetcher`] builds a follower's fetch requests to one leader, for all partitions that it follows there, using
//!   fetch sessions (KIP-227).
//!
//! This crate never accesses a log, a socket or a clock.

mod fetcher;
pub mod follower;
mod leader;
mod role;

pub use fetcher::{FetchPlan, FetchPosition, Fetcher};
pub use leader::{
    Effects, FollowerFetch, INELIGIBLE_EPOCH, IsrCause, IsrProposal, Leader, LeaderPartitionState,
    LeaderSettings, Membership, ReplicaState,
};
pub use role::{
    Confirmation, Duty, Lease, Phase, Plan, Role, RoleEvent, RoleView, Transition, Verdict, WriteTerms,
    decide_write,
};
