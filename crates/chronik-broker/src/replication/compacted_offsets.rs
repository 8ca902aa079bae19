//! Queries how far the other replicas have compacted a partition. The cleaner keeps tombstones and transaction markers
//! until all of them are past (ADR 34).
//!
//! Each replica queries the others directly, so followers know as much as the leader, and a leader change loses
//! nothing. The request is a `ListOffsets` with a Chronik-specific timestamp. A broker that does not know it returns an
//! error, which counts as unknown.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_log::{CompactedOffsetDone, Log, OtherReplicas};
use chronik_metadata::PartitionImage;
use chronik_protocol::frame::decode_response;
use chronik_protocol::messages::ListOffsetsResponse;
use chronik_types::{ErrorCode, NodeId, Offset, TopicId, TopicPartition};
use parking_lot::Mutex;

use super::bounds::{VERSION, encode};
use super::{ANY_REPLICA_READER, ReplicaFetchers};
use crate::partitions::topic_of_log;
use crate::peer::{PeerChannel, PeerError, endpoint_of};

/// The `ListOffsets` timestamp that requests [`Log::compacted_offset`]. It is far from those that Kafka assigns, from
/// −1 down.
pub(crate) const COMPACTED_OFFSET: i64 = -1_000_001;

/// The most partitions in one request.
const PARTITIONS_PER_REQUEST_MAX: usize = 10_000;

/// Identifies a topic and a state of its partition; the response carries it as its timestamp. A replica with other
/// metadata may know of a replica that this broker does not, or hold an earlier topic of the same name.
pub(crate) fn metadata_stamp(topic_id: TopicId, state: &PartitionImage) -> i64 {
    let topic = i64::try_from(topic_id.0 & 0x7fff_ffff).unwrap_or(0);
    (topic << 32) | i64::from(state.partition_epoch.get().unsigned_abs())
}

/// The queries that wait for the request in flight, by broker. A broker is listed while it has a request in flight, and
/// with at most one query per log.
#[derive(Default)]
pub(super) struct CompactedOffsetQueries(Mutex<BTreeMap<NodeId, Queue>>);

type Queue = BTreeMap<TopicPartition, Arc<Query>>;

/// The query about one partition.
struct Query {
    stamp: i64,
    state: Mutex<QueryState>,
}

struct QueryState {
    missing_count: usize,
    lowest: Offset,
    done: Option<CompactedOffsetDone>,
}

impl Query {
    /// Adds the offset of one replica, which is 0 if it is unknown.
    fn add(&self, offset: Offset) {
        let mut state = self.state.lock();
        state.missing_count = state.missing_count.saturating_sub(1);
        state.lowest = state.lowest.min(offset);
        let (lowest, is_complete) = (state.lowest, state.missing_count == 0);
        let done = state.done.take_if(|_| is_complete || lowest <= Offset::ZERO);
        drop(state);
        if let Some(done) = done {
            done(lowest);
        }
    }
}

impl OtherReplicas for ReplicaFetchers {
    fn query_compacted_offset(self: Arc<Self>, log: &Log, done: CompactedOffsetDone) {
        let image = self.cluster.metadata.image();
        let name = log.topic_partition();
        let topic = topic_of_log(&image, name, log.topic_id());
        let Some((topic, state)) = topic.and_then(|topic| Some((topic, topic.partition(name.partition)?)))
        else {
            return done(Offset::ZERO);
        };
        let others = || state.replicas.iter().copied().filter(|node| *node != self.cluster.node_id());
        if others().next().is_none() {
            return done(Offset(i64::MAX));
        }
        if !others().all(|node| image.broker(node).is_some_and(|broker| broker.is_active())) {
            return done(Offset::ZERO);
        }
        let waiting =
            QueryState { missing_count: others().count(), lowest: Offset(i64::MAX), done: Some(done) };
        let query = Arc::new(Query { stamp: metadata_stamp(topic.id, state), state: Mutex::new(waiting) });
        for node in others() {
            let mut queues = self.compacted_offset_queries.0.lock();
            let is_in_flight = queues.contains_key(&node);
            let replaced = queues.entry(node).or_default().insert(name.clone(), Arc::clone(&query));
            drop(queues);
            if let Some(replaced) = replaced {
                replaced.add(Offset::ZERO);
            }
            if !is_in_flight {
                self.send_queries(node);
            }
        }
    }
}

impl ReplicaFetchers {
    /// Sends the queries that wait for a broker, until none is left.
    fn send_queries(self: &Arc<Self>, node: NodeId) {
        while let Some(queries) = self.take_queries(node) {
            let partitions: Vec<TopicPartition> = queries.keys().cloned().collect();
            let address = endpoint_of(&self.cluster.metadata.image(), node);
            let frame = encode(ANY_REPLICA_READER, &partitions, COMPACTED_OFFSET);
            let (Some(address), Ok(frame), false) = (address, frame, self.cluster.is_stopping()) else {
                complete(queries, None);
                continue;
            };
            let fetchers = Arc::downgrade(self);
            let done = move |response: Result<Bytes, PeerError>| {
                let decoded = response.ok().and_then(|frame| decode_response(&frame, VERSION).ok());
                complete(queries, decoded.map(|(_, response)| response));
                if let Some(fetchers) = fetchers.upgrade() {
                    fetchers.send_queries(node);
                }
            };
            self.peers.call(node, PeerChannel::Compaction, address, frame, Box::new(done));
            return;
        }
    }

    /// The queries of the next request to a broker. Without any, the broker is idle from now on.
    fn take_queries(&self, node: NodeId) -> Option<Queue> {
        let mut queues = self.compacted_offset_queries.0.lock();
        let mut queries = queues.remove(&node).filter(|queries| !queries.is_empty())?;
        let first_later = queries.keys().nth(PARTITIONS_PER_REQUEST_MAX).cloned();
        queues.insert(node, first_later.map_or_default(|first| queries.split_off(&first)));
        Some(queries)
    }
}

fn complete(mut queries: Queue, response: Option<ListOffsetsResponse>) {
    for topic in response.map_or_default(|response| response.topics) {
        let name: Arc<str> = topic.name.as_str().into();
        for partition in topic.partitions {
            if let Some(query) =
                queries.remove(&TopicPartition::new(Arc::clone(&name), partition.partition_index))
            {
                let is_known =
                    partition.error_code == ErrorCode::None.code() && partition.timestamp == query.stamp;
                query.add(if is_known { Offset(partition.offset) } else { Offset::ZERO });
            }
        }
    }
    for query in queries.into_values() {
        query.add(Offset::ZERO);
    }
}
