//! Sums the traffic of partitions by topic. A topic's sums never decrease, even if one of its partitions moves away.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::MetadataImage;
use chronik_protocol::produce::TopicRef;
use chronik_types::{ErrorCode, PartitionIndex, TopicId};

use super::Partitions;
use crate::first_batches::Sequence;
use crate::stats::{TopicTraffic, Traffic, TrafficCounters};

/// The errors with which Kafka rejects a batch before it counts it.
const UNCOUNTED_ERRORS: [ErrorCode; 5] = [
    ErrorCode::InvalidRecord,
    ErrorCode::InvalidRequiredAcks,
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::UnsupportedCompressionType,
    ErrorCode::UnsupportedVersion,
];

/// The traffic of the partitions that are not open.
#[derive(Clone, Default)]
pub(super) struct ClosedTraffic {
    total: Traffic,
    /// Deleted topics are removed once they are half of the entries.
    topics: BTreeMap<TopicId, Traffic>,
}

impl ClosedTraffic {
    pub(super) fn add(&mut self, image: &MetadataImage, topic_id: TopicId, traffic: Traffic) {
        self.total += traffic;
        *self.topics.entry(topic_id).or_default() += traffic;
        if self.topics.len() > 2 * image.topic_count() {
            self.topics.retain(|id, _| image.topic_by_id(*id).is_some());
        }
    }
}

impl Partitions {
    /// Returns the traffic per topic and in total.
    pub fn traffic(&self) -> TopicTraffic {
        // A partition is closed under this lock, so it is in exactly one of the two.
        let (closed, open) = {
            let closed = self.closed_traffic.lock();
            (closed.clone(), self.open.load_full())
        };
        let image = self.cluster.metadata.image();
        let topics = closed
            .topics
            .into_iter()
            .filter_map(|(id, traffic)| Some((Arc::clone(&image.topic_by_id(id)?.name), traffic)));
        let mut sums = TopicTraffic { total: closed.total, topics: topics.collect() };
        for partition in open.values() {
            let traffic = partition.traffic.read();
            sums.total += traffic;
            *sums.topics.entry(Arc::clone(&partition.topic)).or_default() += traffic;
        }
        sums
    }

    /// Counts a batch that was rejected before it reached its partition, and keeps later ones behind it (ADR 14).
    pub(crate) fn record_rejected_batch(
        &self,
        image: &MetadataImage,
        named: &TopicRef,
        index: PartitionIndex,
        sequence: Option<Sequence>,
        error: ErrorCode,
    ) {
        let topic = match named {
            TopicRef::Name(name) => image.topic(name),
            TopicRef::Id(id) => image.topic_by_id(*id),
        };
        let partition = topic.and_then(|topic| self.get(topic.id, index));
        if let Some(partition) = &partition {
            partition.record_rejection(sequence, error);
        } else {
            let (now, first_batches) = (self.cluster.clock.now().monotonic, self.first_batches());
            first_batches.rejected(now, (named, index), sequence, error, &first_batches.unopened);
        }
        let Some(topic) = topic.filter(|_| !UNCOUNTED_ERRORS.contains(&error)) else { return };
        if let Some(partition) = partition {
            partition.traffic.rejected(error, 0);
        } else {
            let counters = TrafficCounters::default();
            counters.rejected(error, 0);
            self.closed_traffic.lock().add(image, topic.id, counters.read());
        }
    }
}
