//! Encoding and decoding of the Kafka wire protocol.
//!
//! This crate defines the layout of every message version and of record batches. It does not interpret requests. No
//! input can make it panic, overflow the stack, or allocate beyond its memory budget (WIRE-2).
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::arithmetic_side_effects))]

pub mod api;
pub mod fetch;
pub mod frame;
#[cfg(feature = "json")]
pub mod json;
pub mod messages;
pub mod produce;
pub mod records;
mod topic_ref;
pub mod wire;
