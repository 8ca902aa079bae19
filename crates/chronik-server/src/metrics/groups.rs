//! Consumer group metrics, reported by each group's coordinator: members, committed offsets and lag.
//!
//! Lag is a partition's high watermark minus the committed offset. If this node has no in-sync replica, the value comes
//! from the leader (`bounds.rs`); unknown values are omitted and counted. A partition without a committed offset has no lag,
//! because a consumer may start at either end. Its records are reported in a separate metric.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use chronik_broker::PartitionBounds;
use chronik_metadata::{MetadataImage, MetadataLog as _, PartitionImage};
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

/// A group's sums over all partitions of a topic, including those without an `OffsetRow`.
struct TopicRow {
    group: Arc<str>,
    topic: Arc<str>,
    /// `None` if the group has no committed offset.
    offset: Option<i64>,
    /// `None` if the group has no committed offset, or no partition's lag is known.
    lag: Option<i64>,
    /// The records in the partitions without a committed offset, if there are such partitions.
    uncommitted: Option<i64>,
}

/// The group data of one scrape.
#[derive(Default)]
struct Rows {
    groups: Vec<GroupRow>,
    offsets: Vec<OffsetRow>,
    topics: Vec<TopicRow>,
}

/// The sources of partition bounds.
struct Sources<'a> {
    node: &'a NodeSources,
    image: &'a MetadataImage,
    remote: &'a RemoteBounds,
}

/// Whether this node knows a partition's bounds. A replica that is out of sync would understate the lag.
pub(super) fn has_bounds(node: &NodeSources, state: &PartitionImage) -> bool {
    state.isr.contains(&node.broker.cluster.node_id())
}

/// The partitions whose bounds their leaders must report, in topics that the reported groups consume.
pub(super) fn remote_partitions(node: &NodeSources, limits: &SeriesLimits) -> BTreeSet<TopicPartition> {
    let image = node.metadata.image();
    let first = node.broker.groups.stats(limits.groups_max, limits.label_bytes_max);
    let (mut seen, mut found) = (BTreeSet::new(), BTreeSet::new());
    let names = first.groups.values().flat_map(|group| group.topics.keys()).filter(|name| seen.insert(*name));
    for topic in names.filter_map(|name| image.topic(name)) {
        for (partition, state) in topic.partitions() {
            if found.len() < limits.group_partitions_max && !has_bounds(node, state) {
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
    let Rows { groups, offsets, topics } = rows(&Sources { node, image: &image, remote }, limits, omitted);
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
        &topics,
        |row| row.offset,
    )?;
    by_topic(
        into,
        "kafka_consumergroup_lag_sum",
        "Records of a topic that a group has not committed yet.",
        &topics,
        |row| row.lag,
    )?;
    by_topic(
        into,
        "chronik_consumergroup_uncommitted_records",
        "Records in the partitions of a group's topic that have no committed offset.",
        &topics,
        |row| row.uncommitted,
    )
}

fn rows(sources: &Sources<'_>, limits: &SeriesLimits, omitted: &mut Omitted) -> Rows {
    let first = sources.node.broker.groups.stats(limits.groups_max, limits.label_bytes_max);
    omitted.add("group", first.total_count - first.groups.len());

    let mut rows = Rows::default();
    let (mut offset_count, mut unknown_count) = (0, 0);
    for ((_, id), group) in first.groups {
        for (topic, committed) in group.topics {
            offset_count += committed.len();
            if limits.group_partitions_max <= rows.topics.len() {
                continue;
            }
            let mut lags = Vec::with_capacity(committed.len());
            for (&partition, &offset) in &committed {
                let name = TopicPartition { topic: Arc::clone(&topic), partition: PartitionIndex(partition) };
                let lag =
                    sources.bounds(&name).map(|bounds| bounds.high_watermark.saturating_sub(offset).max(0));
                lags.extend(lag);
                if rows.offsets.len() < limits.group_partitions_max {
                    let (group, partition) = (Arc::clone(&id), partition.to_string());
                    rows.offsets.push(OffsetRow { group, topic: name.topic, partition, offset, lag });
                }
            }
            let (uncommitted, unknown) = sources.uncommitted(&topic, &committed);
            unknown_count += unknown + committed.len() - lags.len();
            rows.topics.push(TopicRow {
                group: Arc::clone(&id),
                topic,
                offset: committed.values().copied().reduce(i64::saturating_add),
                lag: lags.into_iter().reduce(i64::saturating_add),
                uncommitted,
            });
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
        if !has_bounds(self.node, state) {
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
    fn uncommitted(&self, topic: &str, committed: &BTreeMap<i32, i64>) -> (Option<i64>, usize) {
        let Some(topic) = self.image.topic(topic).filter(|topic| committed.len() < topic.partition_count())
        else {
            return (None, 0);
        };
        let (mut record_count, mut unknown_count) = (0_i64, 0);
        for (partition, _) in topic.partitions().filter(|(index, _)| !committed.contains_key(&index.get())) {
            match self.bounds(&TopicPartition { topic: Arc::clone(&topic.name), partition }) {
                Some(PartitionBounds { log_start_offset, high_watermark }) => {
                    let records = high_watermark.saturating_sub(log_start_offset).max(0);
                    record_count = record_count.saturating_add(records);
                }
                None => unknown_count += 1,
            }
        }
        (Some(record_count), unknown_count)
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

fn by_topic(
    into: &mut Exposition<'_>,
    name: &str,
    help: &str,
    rows: &[TopicRow],
    value: impl Fn(&TopicRow) -> Option<i64>,
) -> fmt::Result {
    into.gauges(name, help, |sample| {
        for row in rows {
            let Some(value) = value(row) else { continue };
            sample(&[("consumergroup", &row.group), ("topic", &row.topic)], value)?;
        }
        Ok(())
    })
}
