//! The Iceberg tables of a history: their parameters, their keys and their statistics.

mod avro;
pub(super) mod files;
mod operator;
mod planted_bugs;
mod requests;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;

use chronik_table::TABLES;
use chronik_table::format::{Metadata, name_of, version_of};
use chronik_types::TopicId;

use super::clients::OUTPUT_TOPIC;
use super::effects::Incarnation;
use super::plan::Plan;
use super::remote::{KEYS_TOPIC, TopicConfigs};
use crate::rng::Rng;

pub(super) use operator::Table;
pub(super) use requests::{NodePublisher, PublishCall};

const MODE_CONFIG: &str = "iceberg.mode";
const MODES: [&str; 2] = ["bytes", "text"];
const OFF: &str = "off";
/// The topics that get tables, if the history has them.
const TOPICS: [&str; 4] = ["t0", "t1", OUTPUT_TOPIC, KEYS_TOPIC];

/// The configs with which a topic is created.
#[derive(Clone, Copy, Debug)]
struct TopicPlan {
    mode: &'static str,
    /// `None` for an upsert table.
    partitioning: Option<&'static str>,
    commit_interval_ms: i64,
}

/// The parameters of tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct TablePlan {
    topics: [TopicPlan; TOPICS.len()],
    snapshot_retention_ms: u64,
    /// `iceberg.retention.ms` of the tables without upserts.
    pub(super) retention_ms: Option<i64>,
    /// Whether the nodes publish to another catalog, and how many of those requests fail.
    pub(super) publishes: bool,
    publish_failed_percent: u64,
    /// Whether the operator switches tables off, changes their modes, and rebuilds and drops them.
    is_altered: bool,
    /// Whether all requests for one table begin to fail.
    has_failing_table: bool,
    /// The memory of all tables. With little, even the index of a few keys is on disk.
    pub(super) memory_bytes: u64,
    /// With several, a commit converts its partitions concurrently.
    pub(super) thread_count: usize,
}

impl TablePlan {
    /// Draws the parameters with a generator of its own, and adapts the rest of the plan to them.
    pub(super) fn draw(seed: u64, plan: &mut Plan) -> Option<Self> {
        let (rng, remote) = (&mut Rng::new(seed ^ 0x1ce_be26), plan.remote.as_mut()?);
        // TABLE-4 needs a second table, and the controller rejects a table whose uploads lag.
        (plan.topic_count, remote.has_copy_lag) = (2, false);
        // Commits are expensive, so only one table has enough of them for several merges.
        let busy = if plan.is_compacted && rng.chance(40) {
            KEYS_TOPIC
        } else {
            TOPICS[rng.index(2 + usize::from(remote.has_output_topic))]
        };
        let topics = TOPICS.map(|name| {
            let interval_ms = if name == busy { [150, 250][rng.index(2)] } else { 1_500 };
            let limit_ms =
                remote.retention_ms.filter(|_| name.starts_with('t')).map_or(i64::MAX, |ms| ms / 4);
            TopicPlan {
                mode: if name != busy && rng.chance(35) { OFF } else { MODES[rng.index(2)] },
                partitioning: rng
                    .chance(if plan.is_compacted { 25 } else { 75 })
                    .then(|| ["day", "hour", "none"][rng.index(3)]),
                commit_interval_ms: limit_ms.min(interval_ms),
            }
        });
        Some(Self {
            topics,
            snapshot_retention_ms: [100, 500, 1_500][rng.index(3)],
            retention_ms: rng.chance(15).then_some(2_500),
            publishes: rng.chance(50),
            publish_failed_percent: [0, 20, 70][rng.index(3)],
            is_altered: rng.chance(40),
            has_failing_table: rng.chance(30),
            memory_bytes: [256 << 20, 1 << 20][rng.index(2)],
            thread_count: [1, 4][rng.index(2)],
        })
    }

    /// The configs of a new topic.
    pub(super) fn topic_configs(&self, name: &str) -> TopicConfigs {
        let Some((_, topic)) = TOPICS.into_iter().zip(self.topics).find(|(known, _)| *known == name) else {
            return Vec::new();
        };
        let mut configs = vec![
            (MODE_CONFIG, topic.mode.to_owned()),
            ("iceberg.upsert", topic.partitioning.is_none().to_string()),
            ("iceberg.commit.interval.ms", topic.commit_interval_ms.to_string()),
            ("iceberg.snapshot.retention.ms", self.snapshot_retention_ms.to_string()),
        ];
        if let Some(partitioning) = topic.partitioning {
            configs.push(("iceberg.partition.by", partitioning.to_owned()));
            configs.extend(self.retention_ms.map(|ms| ("iceberg.retention.ms", ms.to_string())));
        }
        configs
    }
}

/// What keeps tables from working.
#[derive(Default)]
pub(super) struct TableFaults {
    /// The table for which all requests fail.
    failing: Option<TopicId>,
    /// The processes that had a hold at the last periodic check.
    held: BTreeSet<Incarnation>,
}

/// The beginning of all keys of a table.
pub(super) fn prefix_of(id: TopicId) -> String {
    format!("{TABLES}{:032x}/", id.0)
}

/// The table to which a key belongs.
pub(super) fn table_of(key: &str) -> Option<TopicId> {
    u128::from_str_radix(key.strip_prefix(TABLES)?.split_once('/')?.0, 16).ok().map(TopicId)
}

/// The table and the version, if the key is that of a metadata file.
pub(super) fn version_at(key: &str) -> Option<(TopicId, u64)> {
    Some((table_of(key).filter(|_| key.ends_with(".json"))?, version_of(name_of(key))?))
}

/// The operation of the snapshot that a version adds.
pub(super) fn operation_of(metadata: &Metadata) -> Option<&str> {
    let added = metadata.snapshots.last().filter(|it| it.sequence_number == metadata.state.version)?;
    added.summary.get("operation")
}

/// The activity of tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableCounts {
    /// New versions.
    pub commits: u64,
    /// Those with a `replace` snapshot.
    pub merges: u64,
    /// Those that record a gap.
    pub gaps: u64,
    /// Those that rebuild a table.
    pub rebuilds: u64,
    /// Those that drop a table.
    pub drops: u64,
    /// Commits that failed because their version existed.
    pub conflicts: u64,
    /// Deleted versions that were created again.
    pub stale_versions: u64,
    /// Rows that a later commit superseded.
    pub upserts: u64,
    /// Keys in deletions.
    pub deleted: u64,
    /// Versions that the other catalog has stored.
    pub publications: u64,
    /// Tables for which all requests failed.
    pub failed: u64,
}

impl AddAssign for TableCounts {
    fn add_assign(&mut self, other: Self) {
        self.commits += other.commits;
        self.merges += other.merges;
        self.gaps += other.gaps;
        self.rebuilds += other.rebuilds;
        self.drops += other.drops;
        self.conflicts += other.conflicts;
        self.stale_versions += other.stale_versions;
        self.upserts += other.upserts;
        self.deleted += other.deleted;
        self.publications += other.publications;
        self.failed += other.failed;
    }
}

impl fmt::Display for TableCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            commits,
            merges,
            gaps,
            rebuilds,
            drops,
            conflicts,
            stale_versions,
            upserts,
            deleted,
            publications,
            failed,
        } = self;
        write!(
            f,
            "{commits} commits, {merges} merges, {gaps} gaps, {rebuilds} rebuilds, {drops} drops, {conflicts} conflicts, \
             {stale_versions} recreated versions, {upserts} superseded rows, {deleted} files deleted, {publications} \
             publications, {failed} failing tables"
        )
    }
}
