//! Remote storage metrics: uploads, requests to the bucket, the read cache and the bytes in each tier. A node that does
//! not use remote storage has none of them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use chronik_broker::{RemoteOperation, RemoteStats};
use chronik_metadata::{MetadataImage, MetadataLog as _, RemoteState};
use chronik_types::Now;

use super::NodeSources;
use super::exposition::Exposition;
use super::process::seconds;
use super::rows::{Omitted, SeriesLimits};

/// The values of the `tier` label.
const TIERS: [&str; 3] = ["local", "remote", "backup"];

/// Sizes by tier, in the order of [`TIERS`]. `None` if this node reports no partition in that tier.
type TierBytes = [Option<u64>; 3];

/// The age of the newest checkpoint. Until there is one, it is the age of this process.
pub(crate) fn checkpoint_age_ms(state: Option<&RemoteState>, now: Now) -> u64 {
    match state.map(|state| state.checkpointed_at_ms).filter(|at_ms| 0 < *at_ms) {
        Some(at_ms) => u64::try_from(now.wall.get().saturating_sub(at_ms)).unwrap_or(0),
        None => now.monotonic.0,
    }
}

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    now: Now,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let Some(stats) = node.broker.remote.stats() else { return Ok(()) };
    let image = node.metadata.image();
    collect_uploads(into, &stats)?;
    into.gauge(
        "chronik_remote_checkpoint_age_seconds",
        "The age of the newest checkpoint in the bucket, or of this process if there is none.",
        seconds(checkpoint_age_ms(image.remote_state().map(Arc::as_ref), now)),
    )?;
    into.gauge(
        "chronik_remote_checkpoint_interval_seconds",
        "The configured time between checkpoints.",
        seconds(stats.checkpoint_interval_ms),
    )?;
    collect_requests(into, &stats)?;
    collect_tiers(into, &bytes_by_topic(node, &image), limits, omitted)
}

fn collect_uploads(into: &mut Exposition<'_>, stats: &RemoteStats) -> fmt::Result {
    into.gauge(
        "chronik_remote_writable",
        "1 if the cluster has claimed the bucket, and this node has verified that and may upload.",
        u64::from(stats.is_writable),
    )?;
    into.gauges(
        "chronik_remote_hold",
        "1 if this node neither evicts records nor deletes objects, because it cannot trust the bucket.",
        |sample| match &stats.hold {
            Some(hold) => sample(&[("cause", hold.name())], 1_u64),
            None => sample(&[("cause", "none")], 0),
        },
    )?;
    into.gauge(
        "chronik_remote_damaged_partitions",
        "Partitions led by this node with records that the bucket has lost, and that the node cannot upload again.",
        stats.damaged_count,
    )?;
    into.gauge(
        "chronik_remote_upload_lag_bytes",
        "Bytes that are not uploaded yet, in the partitions led by this node.",
        stats.upload_lag_bytes,
    )?;
    into.gauge(
        "chronik_remote_upload_lag_seconds",
        "How long the oldest of those bytes have waited. Up to remote.upload.interval.ms is normal.",
        seconds(stats.upload_lag_ms),
    )?;
    into.gauge(
        "chronik_remote_upload_overdue_seconds",
        "How long the most overdue upload has been due. It stays near 0 while uploads keep up.",
        seconds(stats.upload_overdue_ms),
    )?;
    into.gauge(
        "chronik_remote_adopting_partitions",
        "Partitions that this node cannot lead until it has read from the bucket.",
        stats.adopting_count,
    )
}

fn collect_requests(into: &mut Exposition<'_>, stats: &RemoteStats) -> fmt::Result {
    for (name, help, counts) in [
        ("chronik_remote_requests", "Requests to the bucket.", stats.request_counts),
        ("chronik_remote_errors", "Requests to the bucket that failed.", stats.error_counts),
    ] {
        into.counters(name, help, |sample| {
            let mut counts = RemoteOperation::ALL.into_iter().zip(counts);
            counts.try_for_each(|(operation, count)| sample(&[("operation", operation.name())], count))
        })?;
    }
    for (name, help, value) in [
        ("chronik_remote_uploaded_bytes", "Bytes written to the bucket.", stats.uploaded_bytes),
        ("chronik_remote_downloaded_bytes", "Bytes read from the bucket.", stats.downloaded_bytes),
        ("chronik_remote_cache_hits", "Remote reads served from the cache.", stats.reader.hit_count),
        ("chronik_remote_cache_misses", "Remote reads that waited for a download.", stats.reader.miss_count),
        ("chronik_remote_corrupt_reads", "Downloads that were corrupt.", stats.reader.corrupt_count),
    ] {
        into.counter(name, help, value)?;
    }
    into.gauge(
        "chronik_remote_cache_bytes",
        "Memory that holds downloaded records and indexes, or is reserved for them.",
        stats.reader.cache_bytes,
    )
}

/// Sums this node's logs, and the uploaded records of the partitions that it reports: those that it leads, and
/// leaderless ones if it is the controller.
fn bytes_by_topic(node: &NodeSources, image: &MetadataImage) -> BTreeMap<Arc<str>, TierBytes> {
    let mut topics: BTreeMap<Arc<str>, TierBytes> = BTreeMap::new();
    for log in node.logs.logs() {
        let [local, ..] = topics.entry(Arc::clone(&log.topic_partition().topic)).or_default();
        *local = Some(local.unwrap_or(0).saturating_add(log.size_bytes()));
    }
    let (own, is_controller) = (node.broker.cluster.node_id(), node.metadata.is_leader());
    for (key, head) in image.remote_heads() {
        let Some(topic) = image.topic_by_id(key.topic_id) else { continue };
        let Some(state) = topic.partition(key.index) else { continue };
        if state.leader.map_or(is_controller, |leader| leader == own) {
            let [_, remote, backup] = topics.entry(Arc::clone(&topic.name)).or_default();
            let sum = if head.is_tiered { remote } else { backup };
            let size_bytes = head.contents.as_ref().map_or(0, |contents| contents.size.bytes);
            *sum = Some(sum.unwrap_or(0).saturating_add(size_bytes));
        }
    }
    topics
}

fn collect_tiers(
    into: &mut Exposition<'_>,
    topics: &BTreeMap<Arc<str>, TierBytes>,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    into.gauges(
        "chronik_remote_tier_bytes",
        "Bytes in this node's logs (local), and uploaded bytes of the tiered (remote) and other (backup) partitions \
         that it leads.",
        |sample| {
            TIERS.into_iter().enumerate().try_for_each(|(index, tier)| {
                let sizes = topics.values().filter_map(|sizes| sizes.get(index).copied().flatten());
                sample(&[("tier", tier)], sizes.fold(0, u64::saturating_add))
            })
        },
    )?;
    omitted.add("remote_topic", topics.len().saturating_sub(limits.topics_max));
    into.gauges("chronik_remote_topic_tier_bytes", "As chronik_remote_tier_bytes, by topic.", |sample| {
        for (topic, sizes) in topics.iter().take(limits.topics_max) {
            for (tier, size_bytes) in TIERS.into_iter().zip(sizes) {
                let Some(size_bytes) = size_bytes else { continue };
                sample(&[("topic", topic), ("tier", tier)], *size_bytes)?;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use chronik_types::{MonotonicMs, TimestampMs};

    use super::*;

    #[test]
    fn checkpoint_age_counts_from_the_process_start_until_there_is_a_checkpoint() {
        let now = Now { wall: TimestampMs(100_000), monotonic: MonotonicMs(7_000) };
        let age_ms = |checkpointed_at_ms| {
            checkpoint_age_ms(Some(&RemoteState { checkpointed_at_ms, ..RemoteState::default() }), now)
        };
        assert_eq!([checkpoint_age_ms(None, now), age_ms(0)], [7_000, 7_000]);
        // The controller's clock may be ahead.
        assert_eq!([age_ms(70_000), age_ms(100_500)], [30_000, 0]);
    }
}
