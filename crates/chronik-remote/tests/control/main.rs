//! The controller's algorithms, on a bucket and a metadata log in memory.
#![expect(clippy::unwrap_used, reason = "a failure in a helper should fail the test")]

mod checkpoints;
mod cleanup;
mod cluster;
mod evidence;
mod owners;
mod restore;
mod restore_retention;
mod restore_time;
mod rollback;
mod verify;
