//! This node's report on remote storage, for `status`, `doctor` and the console.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_admin::{BucketState, BucketStatus, NodeUploads, RemoteError, RemoteHold, RemoteReport};
use chronik_metadata::{MetadataImage, MetadataLog as _, PartitionKey, REMOTE_FORMAT, RemoteHead};
use chronik_types::{NodeId, Now};

use crate::metrics::{Telemetry, checkpoint_age_ms};

/// Builds the report, with the partitions of `topic`. Returns `None` if the node does not use remote storage.
pub(super) fn describe(telemetry: &Telemetry, topic: Option<&str>) -> Option<RemoteReport> {
    let node = telemetry.node()?;
    let stats = node.broker.remote.stats()?;
    let (image, own, now) = (node.metadata.image(), node.broker.cluster.node_id(), telemetry.clock().now());
    let last_error = stats.last_failure.map(|failure| RemoteError {
        node: own.get(),
        age_ms: u64::try_from(now.wall.get().saturating_sub(failure.at.get())).unwrap_or(0),
        message: Some(failure.message),
    });
    Some(RemoteReport {
        bucket: describe_bucket(&image, own, now, stats.checkpoint_interval_ms),
        node: NodeUploads {
            node: own.get(),
            is_writable: stats.is_writable,
            upload_lag_bytes: stats.upload_lag_bytes,
            upload_lag_ms: stats.upload_lag_ms,
            upload_overdue_ms: stats.upload_overdue_ms,
            adopting_count: stats.adopting_count,
            error_count: stats.error_counts.iter().sum(),
            last_error,
            hold: stats.hold.map(|hold| RemoteHold {
                cause: hold.name().to_owned(),
                message: hold.to_string(),
                needs_operator: hold.needs_operator(),
            }),
            damaged_count: stats.damaged_count,
            first_damage: stats.first_damage,
        },
        partitions: topic.map_or_default(|topic| led_partitions(&image, own, topic)),
    })
}

fn describe_bucket(
    image: &MetadataImage,
    own: NodeId,
    now: Now,
    checkpoint_interval_ms: u64,
) -> BucketStatus {
    let claim = image.remote_state().map(Arc::as_ref);
    let location = claim.map(|claim| claim.location.as_str()).or_else(|| image.remote_location_of(own));
    let mut status = BucketStatus {
        location: location.map(str::to_owned),
        state: match claim {
            Some(claim) if claim.is_rolled_back => BucketState::RolledBack,
            Some(_) => BucketState::Claimed,
            None if image.format_version() < REMOTE_FORMAT => BucketState::Upgrading,
            None => BucketState::Unclaimed,
        },
        has_checkpoint: claim.is_some_and(|claim| 0 < claim.checkpointed_at_ms),
        checkpoint_age_ms: checkpoint_age_ms(claim, now),
        checkpoint_interval_ms,
        ..BucketStatus::default()
    };
    for node in image.registrations() {
        match image.remote_location_of(node.id) {
            None => status.nodes_without_url.push(node.id.get()),
            Some(other) if location.is_some_and(|location| location != other) => {
                status.nodes_with_other_url.push(node.id.get());
            }
            Some(_) => {}
        }
    }
    for (_, head) in image.remote_heads() {
        let sum = if head.is_tiered { &mut status.remote_bytes } else { &mut status.backup_bytes };
        *sum = sum.saturating_add(uploaded_bytes(head));
    }
    status
}

fn led_partitions(image: &MetadataImage, own: NodeId, wanted: &str) -> BTreeMap<String, BTreeMap<i32, u64>> {
    let topics = image.topics().filter(|topic| wanted == RemoteReport::ALL_TOPICS || wanted == &*topic.name);
    let topics = topics.filter_map(|topic| {
        let led = topic.partitions().filter(|(_, state)| state.leader == Some(own));
        let sizes = led.map(|(index, _)| {
            let head = image.remote_head(PartitionKey { topic_id: topic.id, index });
            (index.get(), head.map_or(0, |head| uploaded_bytes(head)))
        });
        let sizes: BTreeMap<i32, u64> = sizes.collect();
        (!sizes.is_empty()).then(|| (topic.name.to_string(), sizes))
    });
    topics.collect()
}

fn uploaded_bytes(head: &RemoteHead) -> u64 {
    head.contents.as_ref().map_or(0, |contents| contents.size.bytes)
}
