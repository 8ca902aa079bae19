//! How far a table has read its topic.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position { pub next_offset: i64, pub last_epoch: i32 }

/// Offsets that the topic deleted before the table read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap { pub partition: i32, pub start_offset: i64, pub end_offset: i64 }

/// Stored as JSON in the table property `chronik.progress`. It will get private fields too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// By partition. A missing one is at offset 0.
    pub positions: Vec<Position>,
    /// Bounded: above a limit, gaps of one partition are joined.
    pub gaps: Vec<Gap>,
    /// The exact number of offsets in gaps.
    pub skipped_count: u64,
    /// The number of rows that were written with a `kafka_error`.
    pub invalid_count: u64,
    /// Whether an upsert table has lagged beyond `delete.retention.ms`.
    pub may_lack_tombstones: bool,
}
impl Progress {
    /// For a new or rebuilt table.
    pub fn start(topic: &Topic) -> Self { todo!() }
    /// The checkpointed offsets that are not read yet. If it is 0, there is nothing to append.
    pub fn lag(&self, topic: &Topic) -> u64 { todo!() }
    /// Fails with `Paused` if the topic no longer has the records that the table has read, as after a restore to a time.
    /// Call it before every commit. It makes requests only if the topic's id or generation has changed, and records those.
    pub async fn verify(&mut self, context: &Context, topic: &Topic) -> Result<(), TableError> { todo!() }
}
