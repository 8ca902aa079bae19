//! Requests that go straight to a broker, so that none is still in flight when the next phase of a history begins.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_broker::{Clock as _, Connection, ConnectionId, Reply};
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_protocol::frame::{decode_response, encode_request};
use chronik_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, Message, OffsetCommitRequest, OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_types::TopicPartition;
use parking_lot::Mutex;

use super::effects::position;
use super::messages::{LENGTH_BYTES, joined};
use super::world::World;

/// The version of `Produce`, `OffsetCommit` and `OffsetFetch`.
pub(super) const VERSION: i16 = 7;
/// The time limit for a step with its retries. A promotion whose broker has died is ended after 12 seconds.
const STEP_MS_MAX: u64 = 90_000;
const RETRY_MS: u64 = 300;
/// Kafka's codes for the resource types.
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;

/// Committed offsets, by topic and partition.
pub(super) type Offsets = BTreeMap<(String, i32), i64>;
/// Receives a response frame. The broker drops its reference if it exits.
pub(super) type Slot = Arc<Mutex<Option<Bytes>>>;
pub(super) fn read<R: Message>(slot: &Slot, version: i16) -> Option<R> {
    decode(slot.lock().as_ref()?, version)
}

pub(super) fn decode<R: Message>(frame: &Bytes, version: i16) -> Option<R> {
    Some(decode_response(&frame.slice(LENGTH_BYTES..), version).ok()?.1)
}

/// The request that sets a config of a topic, or with `None` of all brokers.
pub(super) fn config_change(
    topic: Option<&str>,
    name: &str,
    value: String,
) -> IncrementalAlterConfigsRequest {
    let resource = AlterConfigsResource {
        resource_type: topic.map_or(BROKER_RESOURCE, |_| TOPIC_RESOURCE),
        resource_name: topic.unwrap_or_default().to_owned(),
        configs: vec![AlterableConfig { name: name.to_owned(), value: Some(value), ..Default::default() }],
    };
    IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() }
}

pub(super) fn commit(group: &str, offsets: &Offsets) -> OffsetCommitRequest {
    let topic = |((name, partition_index), offset): (&(String, i32), &i64)| OffsetCommitRequestTopic {
        name: name.clone(),
        partitions: vec![OffsetCommitRequestPartition {
            partition_index: *partition_index,
            committed_offset: *offset,
            ..Default::default()
        }],
        ..Default::default()
    };
    let topics = offsets.iter().map(topic).collect();
    OffsetCommitRequest { group_id: group.to_owned(), topics, ..Default::default() }
}

impl World {
    pub(super) fn newest_image(&self) -> Option<Arc<MetadataImage>> {
        let images = self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.handle.image()));
        images.max_by_key(|image| image.applied_index())
    }

    /// Hands a request to a node, or with `None` to any, unless it is down or paused.
    pub(super) fn submit<Q: Message>(&mut self, node: Option<usize>, version: i16, request: &Q) -> Slot {
        let (slot, node) = (Slot::default(), node.unwrap_or_else(|| self.rng.index(self.plan.node_count)));
        let received = Arc::clone(&slot);
        self.submit_then(node, version, request, move |frame| *received.lock() = Some(frame));
        slot
    }

    /// Like [`Self::submit`], but passes the response frame to `done`.
    pub(super) fn submit_then<Q: Message>(
        &mut self,
        node: usize,
        version: i16,
        request: &Q,
        done: impl FnOnce(Bytes) + Send + 'static,
    ) {
        let node = &self.nodes[node];
        let process = node.serving().filter(|_| node.paused_until_ms == 0);
        if let Some((process, frame)) = process.zip(encode_request(0, None, request, version).ok()) {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 9_092));
            let connection =
                Arc::new(Connection::new(ConnectionId(self.network.next_id()), address, address));
            let respond = Box::new(move |reply| {
                if let Reply::Response(response) = reply
                    && let Some(frame) = joined(&response.parts)
                {
                    done(frame);
                }
            });
            let body = BytesMut::from(&frame[LENGTH_BYTES..]);
            process.broker.handle(node.clock.now(), &connection, body, respond);
        }
        self.settle();
    }

    /// The coordinator of all groups, as the offsets topic has one partition. The first lookup creates that topic.
    pub(super) fn coordinator(&mut self) -> Option<usize> {
        let lookup = FindCoordinatorRequest { key: "any".to_owned(), ..Default::default() };
        let found: FindCoordinatorResponse = read(&self.submit(None, 0, &lookup), 0)?;
        usize::try_from(found.node_id - 1).ok()
    }

    /// A random committed offset of each partition that clients use.
    pub(super) fn random_offsets(&mut self) -> Offsets {
        let (mut offsets, image) = (Offsets::new(), self.newest_image());
        for topic in
            image.iter().flat_map(|image| image.topics()).filter(|it| self.plan.is_client_topic(&it.name))
        {
            for (partition, state) in topic.partitions() {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition };
                let log =
                    state.leader.and_then(|id| self.nodes[position(id)].process.as_ref()?.logs.get(&name));
                let end = log.map_or(0, |log| log.high_watermark().get());
                let offset = (end - self.rng.below(3).cast_signed()).max(0);
                offsets.insert((topic.name.to_string(), partition.get()), offset);
            }
        }
        offsets
    }

    /// Runs until a request has ended.
    pub(super) fn response<R: Message>(&mut self, slot: &Slot, version: i16) -> Result<R, String> {
        self.run_while(STEP_MS_MAX, |_| (1 < Arc::strong_count(slot)).then(String::new));
        read(slot, version).ok_or_else(|| format!("there is no {}", R::NAME))
    }

    /// Sends a request to a random node, and runs until it has ended or that process has exited, which would close a
    /// client's connection. A proposal in flight may keep the slot of an exited process.
    pub(super) fn call_any<Q: Message, R: Message>(&mut self, version: i16, request: &Q) -> Option<R> {
        let node = self.rng.index(self.plan.node_count);
        let incarnation = |world: &Self| world.nodes[node].process.as_ref().map(|it| it.incarnation);
        let receiver = incarnation(self);
        let slot = self.submit(Some(node), version, request);
        self.run_while(STEP_MS_MAX, |world| {
            (1 < Arc::strong_count(&slot) && incarnation(world) == receiver).then(String::new)
        });
        read(&slot, version)
    }

    /// Sets a config of a topic, or with `None` of all brokers. Returns whether that is confirmed.
    pub(super) fn set_dynamic_config(&mut self, topic: Option<&str>, name: &str, value: String) -> bool {
        self.trace.record(format_args!("{} OPERATOR sets {name}={value} on {topic:?}", self.now_ms));
        let request = config_change(topic, name, value);
        let response = self.call_any::<_, IncrementalAlterConfigsResponse>(1, &request);
        response.is_some_and(|it| it.responses.iter().all(|it| it.error_code == 0))
    }

    /// Repeats a step until it succeeds.
    pub(super) fn retry<T>(
        &mut self,
        mut step: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        let end_ms = self.now_ms + STEP_MS_MAX;
        loop {
            match step(self) {
                Err(_) if self.now_ms < end_ms && self.run_until(self.now_ms + RETRY_MS) => {}
                result => return result,
            }
        }
    }

    /// Fetches all committed offsets of a group.
    pub(super) fn committed_offsets(&mut self, group: &str) -> Result<Offsets, String> {
        let request = OffsetFetchRequest { group_id: group.to_owned(), topics: None, ..Default::default() };
        let response = self.retry(|world| {
            let coordinator = world.coordinator();
            let slot = world.submit(coordinator, VERSION, &request);
            let response: OffsetFetchResponse = world.response(&slot, VERSION)?;
            if response.error_code == 0 { Ok(response) } else { Err(format!("{response:?}")) }
        })?;
        let offsets = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| ((topic.name.clone(), it.partition_index), it.committed_offset))
        });
        Ok(offsets.collect())
    }
}
