//! Partition metrics: `kafka_exporter`'s series, reported by each leader, and those of the local logs.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use chronik_log::{Log, LogDirDescription};
use chronik_metadata::{MetadataLog as _, PartitionImage};
use chronik_types::{NodeId, TopicPartition};

use super::NodeSources;
use super::exposition::Exposition;
use super::rows::{Omitted, SeriesLimits};
use super::standings::PreferredLeaders;

struct Row {
    topic: Arc<str>,
    partition: String,
    state: Arc<PartitionImage>,
    log: Option<Arc<Log>>,
    leads: bool,
    has_preferred_leader: bool,
    replica_lag: Option<u64>,
}

/// Name, help and value of a family; partitions without that value are left out.
type Family = (&'static str, &'static str, fn(&Row) -> Option<i64>);

const FAMILIES: [Family; 9] = [
    ("kafka_topic_partition_current_offset", "The high watermark of a partition.", |row| {
        row.leads.then(|| row.log.as_ref().map_or(0, |log| log.high_watermark().get()))
    }),
    ("kafka_topic_partition_oldest_offset", "The log start offset of a partition.", |row| {
        row.leads.then(|| row.log.as_ref().map_or(0, |log| log.retained_start_offset().get()))
    }),
    ("kafka_topic_partition_leader", "The leader of a partition, or -1 if it has none.", |row| {
        Some(row.state.leader.map_or(-1, |leader| i64::from(leader.get())))
    }),
    ("kafka_topic_partition_leader_is_preferred", "1 if the leader is the preferred replica.", |row| {
        Some(i64::from(row.has_preferred_leader))
    }),
    ("kafka_topic_partition_replicas", "Replicas of a partition.", |row| count(row.state.replicas.len())),
    ("kafka_topic_partition_in_sync_replica", "Replicas of a partition that are in sync.", |row| {
        count(row.state.isr.len())
    }),
    ("kafka_topic_partition_under_replicated_partition", "1 if any replica is out of sync.", |row| {
        Some(i64::from(row.state.isr.len() < row.state.replicas.len()))
    }),
    ("chronik_topic_partition_replica_lag", "The lag of a partition's slowest replica, in records.", |row| {
        row.leads.then(|| i64::try_from(row.replica_lag.unwrap_or(0)).unwrap_or(i64::MAX))
    }),
    ("chronik_topic_partition_leader_epoch", "The leader epoch of a partition.", |row| {
        Some(i64::from(row.state.leader_epoch.get()))
    }),
];

/// Name, help and value of a family with one series per log directory.
type DirFamily = (&'static str, &'static str, fn(&LogDirDescription) -> u64);

const DIR_FAMILIES: [DirFamily; 6] = [
    ("chronik_log_dir_offline", "1 if a log directory has failed.", |dir| {
        dir.offline_reason.is_some().into()
    }),
    ("chronik_log_dir_full", "1 while writes to a log directory fail for lack of space.", |dir| {
        dir.is_full.into()
    }),
    ("chronik_log_dir_cordoned", "1 if a log directory is cordoned.", |dir| dir.is_cordoned.into()),
    ("chronik_log_dir_partitions", "Logs in a log directory.", |dir| dir.partitions.len() as u64),
    ("chronik_log_dir_size_bytes", "Bytes of the logs in a log directory.", |dir| {
        dir.partitions.iter().map(|(_, size_bytes)| size_bytes).sum()
    }),
    ("chronik_log_dir_incoming_partitions", "Logs that are being moved to a log directory.", |dir| {
        dir.futures.len() as u64
    }),
];

fn count(count: usize) -> Option<i64> {
    i64::try_from(count).ok()
}

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let rows = rows(node, limits, omitted);
    for (name, help, value) in FAMILIES {
        into.gauges(name, help, |sample| {
            for row in &rows {
                let Some(value) = value(row) else { continue };
                sample(&[("topic", &row.topic), ("partition", &row.partition)], value)?;
            }
            Ok(())
        })?;
    }
    collect_logs(into, node, limits, omitted)
}

/// The partitions that this node reports: those that it leads, and leaderless ones if it is the controller.
fn rows(node: &NodeSources, limits: &SeriesLimits, omitted: &mut Omitted) -> Vec<Row> {
    let image = node.metadata.image();
    let own: NodeId = node.broker.cluster.node_id();
    let is_controller = node.metadata.is_leader();
    let preferences = node.broker.controller.preferences();
    let mut preferred = PreferredLeaders::new(&image, &preferences);
    let mut rows = Vec::new();
    let mut total_count = 0;
    for topic in image.topics() {
        for (index, state) in topic.partitions() {
            let leads = state.leader == Some(own);
            if !leads && (state.leader.is_some() || !is_controller) {
                continue;
            }
            total_count += 1;
            if limits.partitions_max <= rows.len() {
                continue;
            }
            let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
            rows.push(Row {
                log: node.logs.get(&name),
                topic: name.topic,
                partition: index.to_string(),
                state: Arc::clone(state),
                leads,
                has_preferred_leader: preferred.leads(&topic.name, index, state),
                replica_lag: node.broker.partitions.replica_lag_max(topic, index),
            });
        }
    }
    omitted.add("topic_partition", total_count - rows.len());
    rows
}

/// Name, help and value of a family of the logs that have lost records.
type LossFamily = (&'static str, &'static str, fn(&Log) -> u64);

const LOSS_FAMILIES: [LossFamily; 2] = [
    (
        "chronik_log_missing_offsets",
        "Offsets that a log has lost, and that another replica may have.",
        Log::missing_offset_count,
    ),
    (
        "chronik_log_lost_offsets",
        "Offsets that a log has lost since the start, and that no other replica had.",
        Log::lost_offset_count,
    ),
];

fn collect_set_aside(into: &mut Exposition<'_>, node: &NodeSources, limits: &SeriesLimits) -> fmt::Result {
    let files = node.broker.partitions.set_aside_files();
    let mut counts = BTreeMap::<_, u64>::new();
    for (topic, file) in files.iter().filter(|(_, file)| !file.is_pending) {
        let count = counts.entry((topic.as_str(), file.partition)).or_default();
        *count = count.saturating_add(file.offsets.end.get().abs_diff(file.offsets.start.get()));
    }
    into.gauges(
        "chronik_log_set_aside_offsets",
        "Offsets whose records are set aside after a data loss.",
        |sample| {
            // The alert needs a series even if the others are turned off.
            counts.iter().take(limits.partitions_max.max(1)).try_for_each(|(&(topic, partition), &count)| {
                sample(&[("topic", topic), ("partition", &partition.to_string())], count)
            })
        },
    )?;
    let bytes = files.iter().map(|(_, file)| file.size_bytes).fold(0, u64::saturating_add);
    into.gauge(
        "chronik_log_set_aside_bytes",
        "Bytes of the files with set-aside records, including pending ones.",
        bytes,
    )
}

fn collect_logs(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let logs = node.logs.logs();
    omitted.add("log", logs.len().saturating_sub(limits.partitions_max));
    into.gauges("kafka_log_log_size", "Bytes of a partition's log on this node.", |sample| {
        for log in logs.iter().take(limits.partitions_max) {
            let name = log.topic_partition();
            sample(&[("topic", &name.topic), ("partition", &name.partition.to_string())], log.size_bytes())?;
        }
        Ok(())
    })?;
    let with_losses = node.logs.logs_with_losses();
    for (name, help, count) in LOSS_FAMILIES {
        into.gauges(name, help, |sample| {
            with_losses.iter().filter(|log| 0 < count(log)).take(limits.partitions_max).try_for_each(|log| {
                let name = log.topic_partition();
                sample(&[("topic", &name.topic), ("partition", &name.partition.to_string())], count(log))
            })
        })?;
    }
    collect_set_aside(into, node, limits)?;
    into.gauge("chronik_logs", "Partitions with a log on this node.", logs.len())?;
    into.gauge("chronik_log_count", "As chronik_logs.", logs.len())?;
    into.gauge(
        "chronik_log_size_bytes",
        "Bytes of all logs on this node.",
        logs.iter().map(|log| log.size_bytes()).sum::<u64>(),
    )?;
    into.gauge(
        "chronik_log_tail_memory_bytes",
        "Bytes of recent batches in memory.",
        node.logs.tail_memory_bytes(),
    )?;
    let stats = node.logs.stats();
    let counters: [(&str, &str, u64); 15] = [
        ("chronik_log_appended_batches", "Batches appended.", stats.appended_batch_count),
        ("chronik_log_appended_bytes", "Bytes appended.", stats.appended_bytes),
        ("chronik_log_append_writes", "Write calls that appended batches.", stats.append_write_count),
        (
            "chronik_log_duplicate_batches",
            "Duplicate batches from idempotent producers.",
            stats.duplicate_batch_count,
        ),
        ("chronik_log_memory_reads", "Reads served from memory.", stats.read_from_memory_count),
        ("chronik_log_file_reads", "Reads served from files.", stats.read_from_file_count),
        ("chronik_log_rolled_segments", "Segments rolled.", stats.rolled_segment_count),
        ("chronik_log_deleted_segments", "Segments deleted.", stats.deleted_segment_count),
        ("chronik_log_syncs", "Files synced to disk.", stats.sync_count),
        ("chronik_log_scrubbed_bytes", "Bytes verified against their checksums.", stats.scrubbed_bytes),
        ("chronik_log_damaged_batches", "Corrupt batches found on disk.", stats.damaged_batch_count),
        ("chronik_log_repairs", "Corrupt ranges repaired from another replica.", stats.repaired_batch_count),
        ("chronik_log_compactions", "Completed passes of the log cleaner.", stats.clean_count),
        ("chronik_log_checkpoints", "Checkpoints written.", stats.checkpoint_count),
        ("chronik_log_disk_full", "Appends rejected because the disk was full.", stats.disk_full_count),
    ];
    for (name, help, value) in counters {
        into.counter(name, help, value)?;
    }
    into.gauge(
        "chronik_log_cleaner_uncleanable_partitions",
        "Partitions whose last compaction failed.",
        stats.uncleanable_count,
    )?;
    into.gauge(
        "chronik_log_cleaner_retaining_partitions",
        "Partitions that keep expired tombstones or transaction markers for another replica.",
        stats.retaining_count,
    )?;
    let dirs = node.logs.describe_dirs();
    into.gauges("chronik_log_dir_usable_bytes", "Free bytes of the disk under a log directory.", |sample| {
        dirs.iter().try_for_each(|dir| sample(&[("log_dir", &dir.path.to_string_lossy())], dir.usable_bytes))
    })?;
    into.gauges("chronik_log_dir_total_bytes", "The size of the disk under a log directory.", |sample| {
        dirs.iter().try_for_each(|dir| sample(&[("log_dir", &dir.path.to_string_lossy())], dir.total_bytes))
    })?;
    for (name, help, value) in DIR_FAMILIES {
        into.gauges(name, help, |sample| {
            dirs.iter().try_for_each(|dir| sample(&[("log_dir", &dir.path.to_string_lossy())], value(dir)))
        })?;
    }
    into.gauge(
        "kafka_log_logmanager_offlinelogdirectorycount",
        "Log directories that can no longer be written to.",
        dirs.iter().filter(|dir| dir.offline_reason.is_some()).count(),
    )
}
