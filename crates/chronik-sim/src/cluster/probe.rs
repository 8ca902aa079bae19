//! Writes with `acks=all` that go straight to a partition's leader, to measure when it is writable.

use std::sync::Arc;

use chronik_metadata::MetadataLog as _;
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{ProduceRequest, ProduceResponse};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{PartitionIndex, ProducerEpoch, ProducerId, TimestampMs};
use parking_lot::Mutex;

use super::direct::{VERSION, decode};
use super::effects::position;
use super::node::START_MS;
use super::world::World;

/// A topic that no simulated client writes to.
pub(super) const TOPIC: &str = "kept";

/// Writes to one partition, and records the send time of each acknowledged record.
pub(super) struct Probe {
    pub(super) index: PartitionIndex,
    pub(super) timeout_ms: i32,
    pub(super) acknowledged_ms: Arc<Mutex<Vec<u64>>>,
}

impl Probe {
    pub(super) fn new(index: PartitionIndex) -> Self {
        Self { index, timeout_ms: 1_000, acknowledged_ms: Arc::default() }
    }

    /// A request with one record.
    pub(super) fn request(&self, now_ms: u64, acks: i16) -> ProduceRequest {
        let options = BatchOptions {
            producer_id: ProducerId(-1),
            producer_epoch: ProducerEpoch(-1),
            base_sequence: -1,
            ..BatchOptions::default()
        };
        self.request_with(now_ms, acks, options)
    }

    /// Like [`Self::request`], from the producer in `options`.
    pub(super) fn request_with(&self, now_ms: u64, acks: i16, options: BatchOptions) -> ProduceRequest {
        let mut batch = BatchBuilder::new(options);
        let timestamp = TimestampMs(START_MS.saturating_add_unsigned(now_ms));
        let appended = batch.append(timestamp, Some(b"probe"), Some(b"probe"), &[]);
        let records = appended.ok().and_then(|()| Some(batch.finish().ok()?.freeze()));
        let partition_data = vec![PartitionProduceData { index: self.index.get(), records }];
        let topic =
            TopicProduceData { name: TOPIC.to_owned(), partition_data, ..TopicProduceData::default() };
        ProduceRequest {
            acks,
            timeout_ms: self.timeout_ms,
            topic_data: vec![topic],
            ..ProduceRequest::default()
        }
    }

    /// Sends a record to each node that considers itself the leader.
    pub(super) fn send(&self, world: &mut World) {
        let leaders = world.nodes.iter().filter_map(|node| {
            let leader = node.serving()?.handle.image().topic(TOPIC)?.partition(self.index)?.leader;
            leader.filter(|leader| *leader == node.id)
        });
        for leader in leaders.collect::<Vec<_>>() {
            let (sent_ms, acknowledged_ms) = (world.now_ms, Arc::clone(&self.acknowledged_ms));
            world.submit_then(position(leader), VERSION, &self.request(sent_ms, -1), move |frame| {
                if decode(&frame, VERSION).is_some_and(|response| is_acknowledged(&response)) {
                    acknowledged_ms.lock().push(sent_ms);
                }
            });
        }
    }
}

pub(super) fn is_acknowledged(response: &ProduceResponse) -> bool {
    response.responses.iter().flat_map(|topic| &topic.partition_responses).any(|it| it.error_code == 0)
}
