//! Typed requests to the source of a link, in the versions that its brokers support.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_link::LinkError;
pub(super) use chronik_link::{Address, SourcePartition};
use chronik_metadata::LinkImage;
use chronik_protocol::frame::{decode_response, encode_request};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, ListOffsetsRequest, ListOffsetsResponse, Message,
    MetadataRequest, MetadataResponse,
};
use chronik_types::{ErrorCode, TopicId};
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::cluster::callback;
use crate::source_client::{SourceChannel, SourceClient};

/// The client id of all requests to a source, to which its quotas can refer.
const CLIENT_ID: &str = "chronik-link";
/// The versions that can avoid creating topics, and that have leader epochs. Kafka 2.1 has the first.
const METADATA_VERSIONS: (i16, i16) = (4, 12);
const LIST_OFFSETS_VERSIONS: (i16, i16) = (2, 7);
/// The maximum number of addresses whose versions are remembered.
const ADDRESSES_MAX: usize = 1_000;

/// The version ranges of a broker, by API key.
type Versions = BTreeMap<i16, (i16, i16)>;

/// The source of a link.
pub(crate) struct Source {
    client: Arc<dyn SourceClient>,
    bootstrap: Vec<Address>,
    /// The brokers in the latest metadata.
    brokers: Mutex<Vec<Address>>,
    /// The position of the address that is asked for metadata first.
    turn: AtomicUsize,
    /// Those of a broker are forgotten when a request to it fails.
    versions: Mutex<BTreeMap<Address, Versions>>,
}

/// The source's metadata.
pub(crate) struct View {
    pub(crate) cluster_id: String,
    /// The broker that has returned it.
    pub(crate) origin: Address,
    pub(super) brokers: BTreeMap<i32, Address>,
    pub(super) topics: BTreeMap<Arc<str>, SourceTopic>,
}

pub(super) struct SourceTopic {
    pub(super) error_code: i16,
    /// Zero if the source has no topic ids.
    pub(super) id: TopicId,
    pub(super) is_internal: bool,
    /// The lowest of its partitions, because one that is being reassigned has more.
    pub(super) replica_count: usize,
    /// The leader and its epoch, by partition.
    pub(super) leaders: BTreeMap<i32, (i32, i32)>,
}

/// The offset to look up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Start,
    End,
    LastStable,
}

fn parse_address(text: &str) -> Option<Address> {
    let (host, port) = text.trim().rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some((
        Some(host).filter(|host| !host.is_empty())?.to_owned(),
        port.parse().ok().filter(|port| *port != 0)?,
    ))
}

impl View {
    /// The address of a partition's leader, and the leader's epoch.
    pub(super) fn leader(&self, topic: &str, index: i32) -> Option<(&Address, i32)> {
        let (leader, epoch) = self.topics.get(topic)?.leaders.get(&index)?;
        Some((self.brokers.get(leader)?, *epoch))
    }
}

impl Source {
    pub(super) fn new(client: Arc<dyn SourceClient>, link: &LinkImage) -> Result<Self, LinkError> {
        let parse =
            |text: &String| parse_address(text).ok_or_else(|| LinkError::InvalidAddress(text.clone()));
        let bootstrap = link.sources.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        if bootstrap.is_empty() {
            return Err(LinkError::NoAddress);
        }
        Ok(Self {
            client,
            bootstrap,
            brokers: Mutex::default(),
            turn: AtomicUsize::new(0),
            versions: Mutex::default(),
        })
    }

    /// The number of brokers in the latest metadata.
    pub(super) fn broker_count(&self) -> usize {
        self.brokers.lock().len()
    }

    /// The milliseconds between the first and the last byte of a broker's latest fetch response.
    pub(super) fn transfer_ms(&self, address: &Address) -> u64 {
        self.client.transfer_ms(address, SourceChannel::Records)
    }

    /// The newest version within `wanted` that a broker supports.
    pub(crate) async fn version<Q: Message>(
        &self,
        (address, channel): (&Address, SourceChannel),
        wanted: (i16, i16),
    ) -> Result<i16, LinkError> {
        let known = self.versions.lock().get(address).map(|all| all.get(&Q::API_KEY).copied());
        let range = if let Some(range) = known {
            range
        } else {
            let response: ApiVersionsResponse =
                self.call_in((address, channel), 0, &ApiVersionsRequest::default()).await?;
            let all: BTreeMap<_, _> =
                response.api_keys.iter().map(|it| (it.api_key, (it.min_version, it.max_version))).collect();
            let (range, mut versions) = (all.get(&Q::API_KEY).copied(), self.versions.lock());
            if ADDRESSES_MAX <= versions.len() {
                versions.clear();
            }
            versions.insert(address.clone(), all);
            range
        };
        let version = range
            .and_then(|(min, max)| Some(max.min(wanted.1)).filter(|version| min.max(wanted.0) <= *version));
        version.ok_or_else(|| LinkError::TooOld { address: address.clone(), api: Q::NAME })
    }

    /// Sends a request in a given version.
    pub(crate) async fn call_in<Q: Message, R: Message>(
        &self,
        (address, channel): (&Address, SourceChannel),
        version: i16,
        request: &Q,
    ) -> Result<R, LinkError> {
        let frame = encode_request(0, Some(CLIENT_ID), request, version)
            .map_err(|error| LinkError::Client(error.to_string()))?;
        let (done, response) = callback();
        self.client.call(address, channel, frame, done);
        let frame = response.await.ok_or(LinkError::Stopping)?.map_err(LinkError::Client);
        let frame = frame.inspect_err(|_| drop(self.versions.lock().remove(address)))?;
        let invalid =
            |cause| LinkError::InvalidResponse { address: address.clone(), message: R::NAME, cause };
        Ok(decode_response(&frame, version).map_err(|error| invalid(error.to_string()))?.1)
    }

    /// Sends a request on the control channel, in the newest version within `versions`.
    pub(crate) async fn call<Q: Message, R: Message>(
        &self,
        address: &Address,
        versions: (i16, i16),
        request: &Q,
    ) -> Result<R, LinkError> {
        let to = (address, SourceChannel::Control);
        self.call_in(to, self.version::<Q>(to, versions).await?, request).await
    }

    /// The metadata of some topics, or with `None` of all, from any broker that responds. It creates no topic.
    pub(crate) async fn view(&self, topics: Option<Vec<String>>) -> Result<View, LinkError> {
        let named = |name| MetadataRequestTopic { name: Some(name), ..Default::default() };
        let topics = topics.map(|names| names.into_iter().map(named).collect());
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let mut addresses = self.bootstrap.clone();
        addresses.extend(self.brokers.lock().iter().filter(|it| !self.bootstrap.contains(it)).cloned());
        let (first, mut cause) = (self.turn.load(Ordering::Relaxed), None);
        for turn in (first..first + addresses.len()).map(|turn| turn % addresses.len()) {
            match self.call::<_, MetadataResponse>(&addresses[turn], METADATA_VERSIONS, &request).await {
                // A broker that is starting may know neither brokers nor topics.
                Ok(response) if response.brokers.is_empty() => {}
                Ok(response) => {
                    // A broker without a quorum lease sends its clients elsewhere with a throttle time (ADR 98).
                    self.turn.store(turn + usize::from(0 < response.throttle_time_ms), Ordering::Relaxed);
                    let view = view_of(response, addresses.swap_remove(turn));
                    *self.brokers.lock() = view.brokers.values().take(ADDRESSES_MAX).cloned().collect();
                    return Ok(view);
                }
                Err(error) => drop(cause.get_or_insert(error)),
            }
            // A caller may give up before the next address has responded.
            self.turn.store(turn + 1, Ordering::Relaxed);
        }
        Err(cause.map_or(LinkError::NoBroker, |cause| LinkError::Unreachable(Box::new(cause))))
    }

    /// Looks up an offset of each partition at its leader.
    pub(super) async fn offsets(
        &self,
        view: &View,
        partitions: impl Iterator<Item = SourcePartition>,
        position: Position,
    ) -> BTreeMap<SourcePartition, Result<i64, LinkError>> {
        let (mut by_leader, mut results) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        for (topic, index) in partitions {
            if let Some((address, epoch)) = view.leader(&topic, index) {
                by_leader.entry(address).or_default().push(((topic, index), epoch));
            } else {
                let code = view.topics.get(&topic).map(|it| it.error_code).filter(|code| *code != 0);
                results.insert(
                    (topic, index),
                    Err(LinkError::Code(code.unwrap_or(ErrorCode::LeaderNotAvailable.code()))),
                );
            }
        }
        let lookups = by_leader.into_iter().map(|(address, led)| self.offsets_at(address, led, position));
        results.extend(join_all(lookups.collect::<Vec<_>>()).await.into_iter().flatten());
        results
    }

    /// Looks up an offset of partitions that one broker leads in the given epochs.
    pub(super) async fn offsets_at(
        &self,
        address: &Address,
        partitions: Vec<(SourcePartition, i32)>,
        position: Position,
    ) -> BTreeMap<SourcePartition, Result<i64, LinkError>> {
        let timestamp = if position == Position::Start { -2 } else { -1 };
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for ((topic, partition_index), current_leader_epoch) in partitions.iter().cloned() {
            topics.entry(topic).or_default().push(ListOffsetsPartition {
                partition_index,
                current_leader_epoch,
                timestamp,
            });
        }
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: (position == Position::LastStable).into(),
            topics: topics
                .into_iter()
                .map(|(name, partitions)| ListOffsetsTopic { name: name.to_string(), partitions })
                .collect(),
            ..Default::default()
        };
        let response = self.call::<_, ListOffsetsResponse>(address, LIST_OFFSETS_VERSIONS, &request).await;
        let missing = response.as_ref().err().unwrap_or(&LinkError::Omitted);
        let mut results: BTreeMap<_, _> =
            partitions.into_iter().map(|(it, _)| (it, Err(missing.clone()))).collect();
        for topic in response.map_or_default(|response| response.topics) {
            let name: Arc<str> = topic.name.into();
            for found in topic.partitions {
                if let Some(slot) = results.get_mut(&(Arc::clone(&name), found.partition_index)) {
                    let is_valid = found.error_code == 0 && 0 <= found.offset;
                    *slot = if is_valid { Ok(found.offset) } else { Err(LinkError::Code(found.error_code)) };
                }
            }
        }
        results
    }
}

fn view_of(response: MetadataResponse, origin: Address) -> View {
    let brokers = response.brokers.into_iter();
    let brokers = brokers.filter_map(|it| Some((it.node_id, (it.host, u16::try_from(it.port).ok()?))));
    let topics = response.topics.into_iter().filter_map(|topic| {
        let leaders =
            topic.partitions.iter().map(|it| (it.partition_index, (it.leader_id, it.leader_epoch))).collect();
        let found = SourceTopic {
            error_code: topic.error_code,
            id: topic.topic_id,
            is_internal: topic.is_internal,
            replica_count: topic.partitions.iter().map(|it| it.replica_nodes.len()).min().unwrap_or(0),
            leaders,
        };
        Some((topic.name?.into(), found))
    });
    View {
        cluster_id: response.cluster_id.unwrap_or_default(),
        origin,
        brokers: brokers.collect(),
        topics: topics.collect(),
    }
}
