//! A client's metadata cache: topic ids and partition leaders, by topic name.
//!
//! Nodes can return stale metadata. Like Kafka's clients (KIP-320), the cache ignores a leader with an older epoch than
//! it has already seen. Consumers send the cached epoch in their requests.
//!
//! As in real clients, the choice of the node for a request depends on the [`Library`]. Only one of them would leave an
//! isolated node without being sent elsewhere (ADR 98).

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{MetadataRequest, MetadataResponse};
use chronik_types::{ErrorCode, LeaderEpoch, TopicId};

use super::Context;
use crate::cluster::network::Response;

/// A `Metadata` version that returns topic ids.
const VERSION: i16 = 12;

/// A cached topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KnownTopic {
    pub(super) id: TopicId,
    pub(super) leaders: Vec<KnownLeader>,
}

impl KnownTopic {
    /// The leader of a partition.
    pub(super) fn leader(&self, partition: i32) -> KnownLeader {
        let index = usize::try_from(partition).ok();
        index.and_then(|index| self.leaders.get(index)).copied().unwrap_or_default()
    }
}

/// The cached leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownLeader {
    /// The node, if the partition has a leader.
    pub(super) node: Option<usize>,
    pub(super) epoch: LeaderEpoch,
}

impl Default for KnownLeader {
    fn default() -> Self {
        Self { node: None, epoch: LeaderEpoch::NONE }
    }
}

/// How a client chooses the node from which it requests metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Library {
    /// It uses all nodes.
    FranzGo,
    /// It prefers a node to which it is connected, and avoids one that has throttled it.
    Java,
    /// It prefers such a node until the connection closes.
    Librdkafka,
}

const LIBRARIES: [Library; 3] = [Library::FranzGo, Library::Java, Library::Librdkafka];

/// The metadata cache.
#[derive(Default)]
pub(super) struct Routing {
    names: Vec<String>,
    pub(super) topics: BTreeMap<String, KnownTopic>,
    /// The latest accepted leaders. They are kept even if a response omits their topic.
    accepted: BTreeMap<(TopicId, i32), KnownLeader>,
    /// Drawn for the first request.
    library: Option<Library>,
    /// The nodes that have responded or lead a partition, and have not failed since.
    connected: BTreeSet<usize>,
    throttled_until_ms: BTreeMap<usize, u64>,
    /// The node of the request in flight.
    refreshing: Option<usize>,
    /// Whether the cache needs a refresh.
    is_stale: bool,
    not_before_ms: u64,
}

impl Routing {
    pub(super) fn new(names: Vec<String>) -> Self {
        Self { names, is_stale: true, ..Self::default() }
    }

    pub(super) fn add_topic(&mut self, name: &str) {
        self.names.push(name.to_owned());
        self.invalidate();
    }

    /// Marks the cache as stale.
    pub(super) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Requests metadata if the cache is stale and no request is in flight.
    pub(super) fn refresh(&mut self, context: &mut Context<'_>, token: u64) {
        if self.refreshing.is_some() || !self.is_stale || context.now_ms < self.not_before_ms {
            return;
        }
        self.is_stale = false;
        self.not_before_ms = context.now_ms + 30;
        let topic =
            |name: &String| MetadataRequestTopic { topic_id: TopicId::ZERO, name: Some(name.clone()) };
        let request = MetadataRequest {
            topics: Some(self.names.iter().map(topic).collect()),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let node = self.choose_node(context);
        self.refreshing = Some(node);
        context.call(node, VERSION, &request, token);
    }

    fn choose_node(&mut self, context: &mut Context<'_>) -> usize {
        let library = *self.library.get_or_insert_with(|| LIBRARIES[context.rng.index(LIBRARIES.len())]);
        let is_throttled =
            |node: &usize| self.throttled_until_ms.get(node).is_some_and(|it| context.now_ms < *it);
        let preferred: Vec<usize> = match library {
            Library::FranzGo => Vec::new(),
            Library::Librdkafka => self.connected.iter().copied().collect(),
            Library::Java => self.connected.iter().copied().filter(|it| !is_throttled(it)).collect(),
        };
        if preferred.is_empty() { context.any_node() } else { preferred[context.rng.index(preferred.len())] }
    }

    /// Updates the cache from a response.
    pub(super) fn on_response(&mut self, context: &mut Context<'_>, received: Option<&Response>) {
        let Some(node) = self.refreshing.take() else { return };
        let Some(response) = context.read::<MetadataResponse>(received, VERSION) else {
            self.connected.remove(&node);
            return self.invalidate();
        };
        self.throttled_until_ms
            .insert(node, context.now_ms + u64::from(response.throttle_time_ms.unsigned_abs()));
        self.connected.insert(node);
        self.learn(response);
        if received.is_some_and(|it| it.is_last) {
            self.connected.remove(&node);
        }
    }

    fn learn(&mut self, response: MetadataResponse) {
        for topic in response.topics {
            let Some(name) = topic.name else { continue };
            if topic.error_code == ErrorCode::UnknownTopicOrPartition.code() {
                self.topics.remove(&name);
                self.is_stale = true;
                continue;
            }
            if topic.error_code != 0 {
                self.is_stale = true;
                continue;
            }
            let mut leaders = vec![KnownLeader::default(); topic.partitions.len()];
            for partition in topic.partitions {
                let reported = KnownLeader {
                    node: usize::try_from(partition.leader_id - 1).ok(),
                    epoch: LeaderEpoch(partition.leader_epoch),
                };
                let accepted =
                    self.accepted.entry((topic.topic_id, partition.partition_index)).or_insert(reported);
                if accepted.epoch <= reported.epoch {
                    *accepted = reported;
                }
                let index = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
                if let Some(slot) = leaders.get_mut(index) {
                    *slot = *accepted;
                }
                self.connected.extend(accepted.node);
                self.is_stale |= accepted.node.is_none();
            }
            self.topics.insert(name, KnownTopic { id: topic.topic_id, leaders });
        }
    }

    /// The topic with this id, if it is still cached.
    pub(super) fn by_id(&self, id: TopicId) -> Option<&KnownTopic> {
        self.topics.values().find(|topic| topic.id == id)
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};

    use super::*;

    fn response(id: TopicId, leader_id: i32, leader_epoch: i32) -> MetadataResponse {
        let partition = MetadataResponsePartition { leader_id, leader_epoch, ..Default::default() };
        let topic = MetadataResponseTopic {
            name: Some("t".to_owned()),
            topic_id: id,
            partitions: vec![partition],
            ..Default::default()
        };
        MetadataResponse { topics: vec![topic], ..Default::default() }
    }

    fn missing() -> MetadataResponse {
        let error_code = ErrorCode::UnknownTopicOrPartition.code();
        let topic = MetadataResponseTopic { name: Some("t".to_owned()), error_code, ..Default::default() };
        MetadataResponse { topics: vec![topic], ..Default::default() }
    }

    fn leader(routing: &Routing, id: TopicId) -> (Option<usize>, i32) {
        let leader = routing.by_id(id).unwrap().leader(0);
        (leader.node, leader.epoch.get())
    }

    #[test]
    fn kip_320_leader_with_older_epoch_is_ignored() {
        let (id, next_id) = (TopicId::from_bytes([1; 16]), TopicId::from_bytes([2; 16]));
        let mut routing = Routing::new(vec!["t".to_owned()]);
        routing.learn(response(id, 2, 0));
        assert_eq!(leader(&routing, id), (Some(1), 0));
        routing.learn(response(id, 3, 1));
        routing.learn(response(id, 2, 0));
        assert_eq!(leader(&routing, id), (Some(2), 1), "a stale leader is ignored");
        routing.learn(missing());
        assert_eq!(routing.by_id(id), None);
        routing.learn(response(id, 2, 0));
        assert_eq!(leader(&routing, id), (Some(2), 1), "the epoch survives a response without the topic");
        routing.learn(response(id, -1, 1));
        assert_eq!(leader(&routing, id), (None, 1), "the leader can be lost within an epoch");
        routing.learn(response(next_id, 2, 0));
        assert_eq!(leader(&routing, next_id), (Some(1), 0), "a recreated topic has its own epochs");
    }
}
