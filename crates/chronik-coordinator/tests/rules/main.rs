//! The rules of the group protocols, one test per rule, with Kafka's error codes.

#[path = "../common/mod.rs"]
mod common;

mod admin;
mod commits;
mod consumer;
mod counters;
mod disconnects;
mod expiry;
mod failover;
mod join;
mod limits;
mod members;
mod offsets;
mod rebalance_counts;
mod restored;
mod share;
mod static_members;
mod streams;
mod sync;
mod transactions;
