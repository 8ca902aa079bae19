//! The tests of tables, on a bucket in memory.

#![allow(clippy::unwrap_used, reason = "a failed assumption fails the test")]

mod appends;
mod commits;
mod files;
mod formats;
mod history;
mod maintenance;
mod node;
mod rows;
mod sources;
mod upserts;
mod world;
