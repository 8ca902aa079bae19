//! Every rule of the classic protocol, one test a rule, with Kafka's own error codes.

#[path = "../common/mod.rs"]
mod common;

mod admin;
mod commits;
mod expiry;
mod join;
mod limits;
mod members;
mod moves;
mod offsets;
mod rebalance_counts;
mod static_members;
mod sync;
mod transactions;
