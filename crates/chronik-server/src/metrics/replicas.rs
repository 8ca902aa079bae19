//! Kafka's `kafka.cluster:type=Partition` metrics. Every replica reports them, and those about the ISR are 0 on followers.

use std::fmt;
use std::sync::Arc;

use chronik_metadata::{MetadataLog as _, PartitionImage};
use chronik_types::TopicPartition;

use super::NodeSources;
use super::exposition::Exposition;
use super::rows::SeriesLimits;

/// The state of a partition's ISR. The default is what a follower reports.
#[derive(Default)]
pub(super) struct IsrState {
    replication_factor: usize,
    in_sync_count: usize,
    pub(super) is_under_replicated: bool,
    pub(super) is_under_min: bool,
    pub(super) is_at_min: bool,
}

impl IsrState {
    pub(super) fn of(state: &PartitionImage, min_insync_replicas: usize) -> Self {
        // A reassignment changes the replication factor only when it completes.
        let replication_factor =
            state.moving.as_ref().map_or(state.replicas.len(), |moving| moving.origin.len());
        let (in_sync_count, min) = (state.isr.len(), min_insync_replicas.min(state.settled_count()));
        Self {
            replication_factor,
            in_sync_count,
            is_under_replicated: in_sync_count < replication_factor,
            is_under_min: in_sync_count < min,
            is_at_min: in_sync_count == min,
        }
    }
}

struct Row {
    topic: Arc<str>,
    partition: String,
    isr: IsrState,
    stable_lag: usize,
}

/// Name, help and value of a family.
type Family = (&'static str, &'static str, fn(&Row) -> usize);

const FAMILIES: [Family; 6] = [
    ("replicascount", "On the leader, the replication factor.", |row| row.isr.replication_factor),
    ("insyncreplicascount", "On the leader, the size of the ISR.", |row| row.isr.in_sync_count),
    ("underreplicated", "1 on the leader if the ISR is smaller than the replication factor.", |row| {
        usize::from(row.isr.is_under_replicated)
    }),
    ("underminisr", "1 on the leader if the ISR is smaller than min.insync.replicas.", |row| {
        usize::from(row.isr.is_under_min)
    }),
    ("atminisr", "1 on the leader if the ISR has exactly min.insync.replicas members.", |row| {
        usize::from(row.isr.is_at_min)
    }),
    (
        "laststableoffsetlag",
        "Offsets that open transactions hold back from read_committed consumers.",
        |row| row.stable_lag,
    ),
];

pub(super) fn collect(into: &mut Exposition<'_>, node: &NodeSources, limits: &SeriesLimits) -> fmt::Result {
    let rows = rows(node, limits);
    for (name, help, value) in FAMILIES {
        into.gauges(&format!("kafka_cluster_partition_{name}"), help, |sample| {
            rows.iter().try_for_each(|row| {
                sample(&[("topic", &row.topic), ("partition", &row.partition)], value(row))
            })
        })?;
    }
    Ok(())
}

/// This node's replicas. Leaders come first, so that the limit omits followers, which add no information.
fn rows(node: &NodeSources, limits: &SeriesLimits) -> Vec<Row> {
    let (image, own) = (node.metadata.image(), node.broker.cluster.node_id());
    let mut rows = Vec::new();
    for leads in [true, false] {
        for topic in image.topics() {
            let min = node.broker.cluster.min_insync_replicas_of(&image, topic);
            let replicas = topic
                .partitions()
                .filter(|(_, state)| state.replicas.contains(&own) && (state.leader == Some(own)) == leads);
            for (partition, state) in replicas.take(limits.partitions_max - rows.len()) {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition };
                let stable_lag = node.logs.get(&name).map_or(0, |log| {
                    let high_watermark = log.high_watermark();
                    high_watermark.get() - log.last_stable_offset(high_watermark).get()
                });
                rows.push(Row {
                    topic: name.topic,
                    partition: partition.to_string(),
                    isr: if leads { IsrState::of(state, min) } else { IsrState::default() },
                    stable_lag: usize::try_from(stable_lag).unwrap_or(0),
                });
            }
        }
    }
    rows
}
