//! The writer of a table.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;
use chronik_types::MonotonicMs;

/// What another catalog refers to. Those versions stay readable, for up to a week.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Publication {
    /// Whether this node publishes.
    pub is_enabled: bool,
    /// The last version that the catalog has confirmed to this node.
    pub confirmed: Option<u64>,
    /// The version that this node is sending. It repeats that one until it is confirmed or a day old.
    pub pending: Option<u64>,
}

/// A version of a table, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub version: u64, pub metadata_url: String, pub location: String, pub topic_name: String, pub layout: Layout,
    /** In milliseconds since the epoch. */ pub committed_ms: i64, /** Without deleted rows. */ pub row_count: u64,
    /** Data and delete files. */ pub file_count: u64, pub size_bytes: u64, pub snapshot_count: u64, pub progress: Progress,
}

/// When a writer needs its next step, unless the topic's configs change.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// From this time on, as soon as the table has a lag.
    pub append_at: MonotonicMs,
    /// At this time, also without a lag.
    pub maintain_at: MonotonicMs,
}

/// Its futures are Send, and can be dropped at any point. Between steps it holds little memory.
pub struct Writer;
impl Writer {
    pub fn new(context: Context) -> Self { todo!() }
    /// Does a bounded amount of the work that is due. The step that creates a table commits only its empty version.
    pub async fn step(&mut self, topic: &Topic, publication: Publication) -> Result<Step, TableError> { todo!() }
    /// The version that was last loaded or committed, also while the table is paused.
    pub fn summary(&self) -> Option<Summary> { todo!() }
    /// Commits an empty snapshot with the topic's current layout and this location, from which the next steps start again.
    pub async fn rebuild(&mut self, topic: &Topic) -> Result<(), TableError> { todo!() }
    /// Commits a version that marks the table as dropped, which fences other writers, and deletes the files. It can be repeated.
    /// The mark stays if the topic exists, so that a later table continues its version numbers. Returns whether there was anything to drop.
    pub async fn drop_table(&mut self, generation: u64, has_topic: bool) -> Result<bool, TableError> { todo!() }
}
