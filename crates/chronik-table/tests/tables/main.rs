//! The tests of tables, on a bucket in memory.

#![allow(clippy::unwrap_used, reason = "a failed assumption fails the test")]

mod appends;
mod commits;
mod fields;
mod files;
mod formats;
mod history;
mod lanes;
mod maintenance;
mod model;
mod node;
mod rows;
mod source_table;
mod sources;
mod upserts;
mod world;
