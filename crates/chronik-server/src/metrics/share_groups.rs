//! Share group metrics. A group's coordinator reports its members, a partition's share coordinator its lag, and the
//! partition's leader the records in flight and what became of them.
//!
//! The lag comes from the stored state, so it is reported while a group has no members too.

use std::fmt;
use std::sync::Arc;

use chronik_broker::SharePartitionId;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_types::TopicPartition;

use super::NodeSources;
use super::bounds::RemoteBounds;
use super::exposition::Exposition;
use super::groups::{has_bounds, partition_bounds};
use super::rows::{Omitted, SeriesLimits};

/// A share partition's group, topic and partition, and a value.
type Row = (Arc<str>, TopicPartition, i64);

fn name_of(image: &MetadataImage, id: &SharePartitionId) -> Option<TopicPartition> {
    Some(TopicPartition::new(Arc::clone(&image.topic_by_id(id.topic_id)?.name), id.index))
}

/// The partitions whose share state this node coordinates, and whose bounds their leaders must report.
pub(super) fn remote_partitions(node: &NodeSources, limits: &SeriesLimits) -> Vec<TopicPartition> {
    let image = node.metadata.image();
    let summaries = node.broker.share_states.summaries();
    let names = summaries.iter().take(limits.group_partitions_max).filter_map(|(id, _)| name_of(&image, id));
    names.filter(|name| image.partition(name).is_some_and(|state| !has_bounds(node, state))).collect()
}

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    remote: &RemoteBounds,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let (image, stats) = (node.metadata.image(), node.broker.shares.stats());
    let (mut sizes, summaries) =
        (node.broker.groups.share_group_sizes(), node.broker.share_states.summaries());
    sizes.sort_by_key(|(_, member_count)| *member_count == 0);
    let row_counts = [sizes.len(), summaries.len(), stats.in_flight.len()];
    let rows_max = limits.group_partitions_max;
    omitted.add("share_partition", row_counts.iter().map(|count| count.saturating_sub(rows_max)).sum());
    into.gauges("chronik_sharegroup_members", "Members of a share group.", |sample| {
        sizes.iter().take(rows_max).try_for_each(|(group, count)| sample(&[("group", group)], *count))
    })?;
    let lags = summaries.iter().take(rows_max).filter_map(|(id, state)| {
        let name = name_of(&image, id)?;
        let bounds = partition_bounds(node, &image, remote, &name)?;
        // Records below the log start offset were deleted, and are never delivered.
        let lag = state.lag(bounds.high_watermark)?.min(bounds.high_watermark - bounds.log_start_offset);
        Some((Arc::clone(&id.group), name, lag))
    });
    by_partition(
        into,
        "chronik_sharegroup_lag",
        "Records of a partition that a share group has not finished.",
        lags,
    )?;
    let in_flight = stats.in_flight.iter().take(rows_max);
    let in_flight =
        in_flight.filter_map(|(id, count)| Some((Arc::clone(&id.group), name_of(&image, id)?, *count)));
    by_partition(
        into,
        "chronik_sharegroup_in_flight",
        "Records of a partition that members of a share group hold.",
        in_flight,
    )?;
    into.gauges("chronik_sharegroup_sessions", "Share sessions on this node.", |sample| {
        sample(&[], stats.session_count)
    })?;
    into.counters(
        "chronik_sharegroup_acknowledgements",
        "Records that members of share groups have acknowledged.",
        |sample| {
            stats.acknowledgements.iter().try_for_each(|(kind, count)| sample(&[("type", kind)], *count))
        },
    )?;
    into.counters(
        "chronik_sharegroup_lock_timeouts",
        "Records whose acquisition lock has expired.",
        |sample| sample(&[], stats.lock_timeouts),
    )?;
    into.counters(
        "chronik_sharegroup_dead_letters",
        "Records written to a dead-letter queue, or archived because their group no longer had one.",
        |sample| {
            sample(&[("result", "written")], stats.written_dead_letters)?;
            sample(&[("result", "failed")], stats.failed_dead_letters)
        },
    )?;
    into.counters(
        "chronik_sharegroup_truncated_dead_letters",
        "Dead letters whose key and value could not be copied.",
        |sample| sample(&[], stats.truncated_dead_letters),
    )?;
    into.gauges(
        "chronik_sharegroup_waiting_dead_letters",
        "Dead letters that could not be written, and are being retried.",
        |sample| sample(&[], stats.waiting_dead_letters),
    )
}

fn by_partition(
    into: &mut Exposition<'_>,
    name: &str,
    help: &str,
    rows: impl Iterator<Item = Row>,
) -> fmt::Result {
    let rows: Vec<Row> = rows.collect();
    into.gauges(name, help, |sample| {
        rows.iter().try_for_each(|(group, TopicPartition { topic, partition }, value)| {
            sample(&[("group", group), ("topic", topic), ("partition", &partition.get().to_string())], *value)
        })
    })
}
