//! The configs of a table.

use serde::{Deserialize, Serialize};

/// How a record's value becomes columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// It stays in `kafka_value`.
    Bytes,
    /// It becomes the string `value`.
    Text,
    /// Its schema gives the columns.
    Schema,
}

/// How rows are grouped into files, by their timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Partitioning {
    /// Not at all.
    None,
    /// By day, in UTC.
    Day,
    /// By hour.
    Hour,
}

/// The configs that change only with a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// `iceberg.mode`.
    pub mode: Mode,
    /// `iceberg.upsert`.
    pub is_upsert: bool,
    /// `iceberg.partition.by`.
    pub partitioning: Partitioning,
}

/// The effective configs of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The layout.
    pub layout: Layout,
    /// `iceberg.commit.interval.ms`.
    pub commit_interval_ms: u64,
    /// `iceberg.retention.ms`.
    pub retention_ms: Option<u64>,
    /// `iceberg.snapshot.retention.ms`.
    pub snapshot_retention_ms: u64,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstone_retention_ms: Option<u64>,
}
