//! Consumer group metrics, reported by each group's coordinator: members, committed offsets and lag.
//!
//! Lag is a partition's high watermark minus the committed offset. If this node has no replica, the value comes from
//! the leader (`bounds.rs`); unknown values are omitted and counted. A partition without a committed offset has no lag,
//! because a consumer may start at either end. If the group has offsets for other partitions of the topic, its records
//! are reported in a separate metric.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use chronik_broker::PartitionBounds;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_types::{PartitionIndex, TopicPartition};

use super::NodeSources;
use super::bounds::RemoteBounds;
use super::exposition::Exposition;
use super::rows::{Omitted, SeriesLimits};

struct GroupRow {
    group: Arc<str>,
    state: &'static str,
    member_count: usize,
}

struct OffsetRow {
    group: Arc<str>,
    topic: Arc<str>,
    partition: String,
    offset: i64,
    lag: Option<i64>,
}

/// The records of a topic in the partitions for which a group has no committed offset.
struct UncommittedRow {
    group: Arc<str>,
    topic: Arc<str>,
    record_count: i64,
}

/// The group data of one scrape.
#[derive(Default)]
struct Rows {
    groups: Vec<GroupRow>,
    offsets: Vec<OffsetRow>,
    uncommitted: Vec<UncommittedRow>,
}

/// The sources of partition bounds.
struct Sources<'a> {
    node: &'a NodeSources,
    image: &'a MetadataImage,
    remote: &'a RemoteBounds,
}

/// The partitions that have no replica on this node, in topics that the reported groups consume.
pub(super) fn remote_partitions(node: &NodeSources, limits: &SeriesLimits) -> BTreeSet<TopicPartition> {
    let image = node.metadata.image();
    let own = node.broker.cluster.node_id();
    let first = node.broker.groups.stats(limits.groups_max, limits.label_bytes_max);
    let offsets = first.groups.into_values().flat_map(|group| group.offsets);
    let topics: BTreeSet<Arc<str>> = offsets.map(|(topic, _, _)| topic).collect();
    let mut found = BTreeSet::new();
    for topic in topics.iter().filter_map(|name| image.topic(name)) {
        for (partition, state) in topic.partitions() {
            if found.len() < limits.group_partitions_max && !state.replicas.contains(&own) {
                found.insert(TopicPartition { topic: Arc::clone(&topic.name), partition });
            }
        }
    }
    found
}

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    remote: &RemoteBounds,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let image = node.metadata.image();
    let Rows { groups, offsets, uncommitted } =
        rows(&Sources { node, image: &image, remote }, limits, omitted);
    into.gauges("kafka_consumergroup_members", "Members of a group.", |sample| {
        for row in &groups {
            sample(&[("consumergroup", &row.group)], row.member_count)?;
        }
        Ok(())
    })?;
    into.gauges("chronik_consumergroup_state", "1 for the state that a group is in.", |sample| {
        for row in &groups {
            sample(&[("consumergroup", &row.group), ("state", row.state)], 1_u64)?;
        }
        Ok(())
    })?;
    by_partition(
        into,
        "kafka_consumergroup_current_offset",
        "The committed offset of a group for a partition.",
        &offsets,
        |row| Some(row.offset),
    )?;
    by_partition(
        into,
        "kafka_consumergroup_lag",
        "Records of a partition that a group has not committed yet.",
        &offsets,
        |row| row.lag,
    )?;
    by_topic(
        into,
        "kafka_consumergroup_current_offset_sum",
        "The sum of a group's committed offsets over a topic.",
        &offsets,
        |row| Some(row.offset),
    )?;
    by_topic(
        into,
        "kafka_consumergroup_lag_sum",
        "Records of a topic that a group has not committed yet.",
        &offsets,
        |row| row.lag,
    )?;
    into.gauges(
        "chronik_consumergroup_uncommitted_records",
        "Records in partitions without a committed offset, in topics for which the group has other committed \
         offsets.",
        |sample| {
            for row in &uncommitted {
                sample(&[("consumergroup", &row.group), ("topic", &row.topic)], row.record_count)?;
            }
            Ok(())
        },
    )
}

fn rows(sources: &Sources<'_>, limits: &SeriesLimits, omitted: &mut Omitted) -> Rows {
    let first = sources.node.broker.groups.stats(limits.groups_max, limits.label_bytes_max);
    omitted.add("group", first.total_count - first.groups.len());

    let mut rows = Rows::default();
    let (mut offset_count, mut unknown_count) = (0, 0);
    for (id, group) in first.groups {
        offset_count += group.offsets.len();
        for committed in group.offsets.chunk_by(|(one, ..), (other, ..)| one == other) {
            let (uncommitted, unknown) = sources.uncommitted(&id, committed);
            rows.uncommitted.extend(uncommitted);
            unknown_count += unknown;
        }
        for (topic, partition, offset) in group.offsets {
            if limits.group_partitions_max <= rows.offsets.len() {
                break;
            }
            let name = TopicPartition { topic: Arc::clone(&topic), partition: PartitionIndex(partition) };
            let bounds = sources.bounds(&name);
            let lag = bounds.map(|bounds| bounds.high_watermark.saturating_sub(offset).max(0));
            unknown_count += usize::from(lag.is_none());
            let group = Arc::clone(&id);
            rows.offsets.push(OffsetRow { group, topic, partition: partition.to_string(), offset, lag });
        }
        rows.groups.push(GroupRow { group: id, state: group.state, member_count: group.member_count });
    }
    omitted.add("group_partition", offset_count - rows.offsets.len());
    omitted.add("group_lag", unknown_count);
    rows
}

/// The start offset and high watermark of a partition, if known.
pub(super) fn partition_bounds(
    node: &NodeSources,
    image: &MetadataImage,
    remote: &RemoteBounds,
    name: &TopicPartition,
) -> Option<PartitionBounds> {
    Sources { node, image, remote }.bounds(name)
}

impl Sources<'_> {
    /// The start offset and high watermark of a partition, if known.
    fn bounds(&self, name: &TopicPartition) -> Option<PartitionBounds> {
        let state = self.image.partition(name)?;
        if !state.replicas.contains(&self.node.broker.cluster.node_id()) {
            return self.remote.get(name);
        }
        // A partition without a log has never been written to.
        let log = self.node.logs.get(name);
        Some(log.map_or(PartitionBounds { log_start_offset: 0, high_watermark: 0 }, |log| PartitionBounds {
            log_start_offset: log.retained_start_offset().get(),
            high_watermark: log.high_watermark().get(),
        }))
    }

    /// Sums the records in the partitions of a topic that are not in `committed`, if there are any. Also returns the
    /// number of those partitions whose bounds are unknown.
    fn uncommitted(
        &self,
        group: &Arc<str>,
        committed: &[(Arc<str>, i32, i64)],
    ) -> (Option<UncommittedRow>, usize) {
        let topic = committed.first().and_then(|(topic, ..)| self.image.topic(topic));
        let Some(topic) = topic.filter(|topic| committed.len() < topic.partition_count()) else {
            return (None, 0);
        };
        let (mut record_count, mut unknown_count) = (0_i64, 0);
        let committed: BTreeSet<i32> = committed.iter().map(|(_, partition, _)| *partition).collect();
        for (partition, _) in topic.partitions().filter(|(index, _)| !committed.contains(&index.get())) {
            match self.bounds(&TopicPartition { topic: Arc::clone(&topic.name), partition }) {
                Some(PartitionBounds { log_start_offset, high_watermark }) => {
                    let records = high_watermark.saturating_sub(log_start_offset).max(0);
                    record_count = record_count.saturating_add(records);
                }
                None => unknown_count += 1,
            }
        }
        let row = UncommittedRow { group: Arc::clone(group), topic: Arc::clone(&topic.name), record_count };
        (Some(row), unknown_count)
    }
}

fn by_partition(
    into: &mut Exposition<'_>,
    name: &str,
    help: &str,
    rows: &[OffsetRow],
    value: impl Fn(&OffsetRow) -> Option<i64>,
) -> fmt::Result {
    into.gauges(name, help, |sample| {
        for row in rows {
            let Some(value) = value(row) else { continue };
            let labels = [
                ("consumergroup", &*row.group),
                ("topic", &*row.topic),
                ("partition", row.partition.as_str()),
            ];
            sample(&labels, value)?;
        }
        Ok(())
    })
}

/// Writes one sum per group and topic. Their rows must be adjacent.
fn by_topic(
    into: &mut Exposition<'_>,
    name: &str,
    help: &str,
    rows: &[OffsetRow],
    value: impl Fn(&OffsetRow) -> Option<i64>,
) -> fmt::Result {
    into.gauges(name, help, |sample| {
        for chunk in rows.chunk_by(|one, other| one.group == other.group && one.topic == other.topic) {
            let Some(first) = chunk.first() else { continue };
            let known: Vec<i64> = chunk.iter().filter_map(&value).collect();
            if known.is_empty() {
                continue;
            }
            let sum = known.iter().fold(0_i64, |sum, value| sum.saturating_add(*value));
            sample(&[("consumergroup", &first.group), ("topic", &first.topic)], sum)?;
        }
        Ok(())
    })
}
