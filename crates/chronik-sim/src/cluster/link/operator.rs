//! The operator of a link, a group that moves with it, and a producer that is moved too early.
//!
//! Their requests go straight to a broker, so none is still in flight when the next phase begins.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_broker::{Clock as _, Connection, ConnectionId, Reply};
use chronik_metadata::{MetadataImage, MetadataLog as _, MirrorState};
use chronik_protocol::frame::{decode_response, encode_request};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    AlterLinkRequest, AlterLinkResponse, FindCoordinatorRequest, FindCoordinatorResponse, Message,
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, ProduceRequest,
    ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{TimestampMs, TopicPartition};
use parking_lot::Mutex;

use super::Link;
use crate::cluster::checkers::Rule;
use crate::cluster::clients::Producer;
use crate::cluster::effects::position;
use crate::cluster::messages::{LENGTH_BYTES, joined};
use crate::cluster::node::START_MS;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::world::World;
use crate::rng::Rng;

const LINK: &str = "move";
const GROUP: &str = "moving";
/// The actions of `AlterLink`.
const CREATE: i8 = 0;
const PROMOTE: i8 = 2;
const RESUME: i8 = 3;
/// The version of `Produce`, `OffsetCommit` and `OffsetFetch`.
const VERSION: i16 = 7;
/// The longest pause between two actions under load.
const PAUSE_MS_MAX: u64 = 300;
/// A rate at which the mirrors are often behind when the promotion begins.
const LOW_BYTES_PER_SECOND: i64 = 20_000;
/// The timeout of a promotion.
const PROMOTION_MS: i32 = 8_000;
/// For how long the destination has faults during the promotions.
const FAULTS_MS: u64 = 12_000;
/// The time limit for each step of the move. A promotion whose broker has died is ended after 12 seconds.
const STEP_MS_MAX: u64 = 90_000;

/// Committed offsets, by topic and partition.
type Offsets = BTreeMap<(String, i32), i64>;
/// Receives a response frame. The broker drops its reference if it exits.
type Slot = Arc<Mutex<Option<Bytes>>>;

pub(super) struct Operator {
    bytes_per_second: i64,
    next_at_ms: u64,
    /// The responses to `Produce` requests for mirrors.
    writes: Vec<Slot>,
}

impl Operator {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let bytes_per_second = if rng.chance(30) { LOW_BYTES_PER_SECOND } else { 0 };
        Self { bytes_per_second, next_at_ms: 0, writes: Vec::new() }
    }

    fn create(&self) -> AlterLinkRequest {
        let sources = Some((1..=3).map(|node| format!("node-{node}:9092")).collect());
        AlterLinkRequest { sources, bytes_per_second: self.bytes_per_second, ..action(CREATE) }
    }
}

fn action(action: i8) -> AlterLinkRequest {
    AlterLinkRequest { action, name: LINK.to_owned(), ..Default::default() }
}

fn read<R: Message>(slot: &Slot, version: i16) -> Option<R> {
    Some(decode_response(&slot.lock().as_ref()?.slice(LENGTH_BYTES..), version).ok()?.1)
}

fn commit(offsets: &Offsets) -> OffsetCommitRequest {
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
    OffsetCommitRequest { group_id: GROUP.to_owned(), topics, ..Default::default() }
}

/// Either of the two clusters.
impl World {
    fn newest_image(&self) -> Option<Arc<MetadataImage>> {
        let images = self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.handle.image()));
        images.max_by_key(|image| image.applied_index())
    }

    /// Hands a request to a node, or with `None` to any, unless it is down or paused.
    fn submit<Q: Message>(&mut self, node: Option<usize>, version: i16, request: &Q) -> Slot {
        let slot = Slot::default();
        let node = &self.nodes[node.unwrap_or_else(|| self.rng.index(self.plan.node_count))];
        let process = node.serving().filter(|_| node.paused_until_ms == 0);
        if let Some((process, frame)) = process.zip(encode_request(0, None, request, version).ok()) {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 9_092));
            let connection =
                Arc::new(Connection::new(ConnectionId(self.network.next_id()), address, address));
            let received = Arc::clone(&slot);
            let respond = Box::new(move |reply| {
                if let Reply::Response(response) = reply {
                    *received.lock() = joined(&response.parts);
                }
            });
            let body = BytesMut::from(&frame[LENGTH_BYTES..]);
            process.broker.handle(node.clock.now(), &connection, body, respond);
        }
        self.settle();
        slot
    }

    /// The coordinator of all groups, as the offsets topic has one partition. The first lookup creates that topic.
    fn coordinator(&mut self) -> Option<usize> {
        let lookup = FindCoordinatorRequest { key: GROUP.to_owned(), ..Default::default() };
        let found: FindCoordinatorResponse = read(&self.submit(None, 0, &lookup), 0)?;
        usize::try_from(found.node_id - 1).ok()
    }

    /// A random committed offset of each partition that clients use.
    fn random_offsets(&mut self) -> Offsets {
        let (mut offsets, image) = (Offsets::new(), self.newest_image());
        for topic in image.iter().flat_map(|image| image.topics()).filter(|it| !it.name.starts_with("__")) {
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

    /// Produces a record to the leader of a random mirror.
    fn write_to_mirror(&mut self) -> Option<Slot> {
        let image = self.newest_image()?;
        let topics: Vec<_> = image.mirrors_of(LINK).filter_map(|mirror| image.topic(&mirror.topic)).collect();
        let topic = topics.get(self.rng.index(topics.len().max(1)))?;
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.append(TimestampMs(START_MS), Some(b"early"), Some(b"early"), &[]).ok()?;
        let partition_data =
            vec![PartitionProduceData { index: 0, records: Some(batch.finish().ok()?.freeze()) }];
        let topic_data =
            vec![TopicProduceData { name: topic.name.to_string(), partition_data, ..Default::default() }];
        let request = ProduceRequest { acks: 1, timeout_ms: 1_000, topic_data, ..Default::default() };
        Some(self.submit(Some(position(topic.partitions().next()?.1.leader?)), VERSION, &request))
    }
}

/// The source.
impl World {
    /// Acts under load, without waiting for responses.
    pub(super) fn operate(&mut self, Link { destination, operator, .. }: &mut Link) {
        if self.now_ms < operator.next_at_ms {
            return;
        }
        operator.next_at_ms = self.now_ms + self.rng.below(PAUSE_MS_MAX);
        let responses = operator.writes.iter().filter_map(|slot| read::<ProduceResponse>(slot, VERSION));
        for topic in responses.flat_map(|response| response.responses) {
            if topic.partition_responses.iter().any(|partition| partition.error_code == 0) {
                self.checkers
                    .report(Rule::Mirrors, format!("the mirror {} has accepted a record", topic.name));
            }
        }
        operator.writes.retain(|slot| 1 < Arc::strong_count(slot));
        let Some(image) = destination.newest_image() else { return };
        let promoted = || image.mirrors_of(LINK).map(|mirror| mirror.state() == MirrorState::Promoted);
        if promoted().any(|it| it) && !promoted().all(|it| it) {
            self.checkers.report(Rule::Promotions, "only some of the topics are promoted".to_owned());
        }
        if !self.network.is_faulty {
            return;
        }
        if image.link(LINK).is_none() {
            destination.submit(None, 0, &operator.create());
        } else if self.rng.chance(15) {
            // Without a timeout there is no quiet period, so the mirrors return to `mirroring`.
            let is_failover = self.bug == Some(PlantedBug::PromoteUnderLoad);
            destination.submit(None, 0, &AlterLinkRequest { is_failover, ..action(PROMOTE) });
        } else {
            operator.writes.extend(destination.write_to_mirror());
        }
        let (coordinator, offsets) = (self.coordinator(), self.random_offsets());
        self.submit(coordinator, VERSION, &commit(&offsets));
    }

    fn destination(&mut self) -> Result<&mut Self, String> {
        Ok(&mut self.link.as_mut().ok_or("the history has no link")?.destination)
    }

    /// Runs until a request has ended.
    fn response<R: Message>(&mut self, slot: &Slot, version: i16) -> Result<R, String> {
        self.run_while(STEP_MS_MAX, |_| (1 < Arc::strong_count(slot)).then(String::new));
        read(slot, version).ok_or_else(|| format!("there is no {}", R::NAME))
    }

    /// Repeats a step until it succeeds.
    fn retry<T>(&mut self, mut step: impl FnMut(&mut Self) -> Result<T, String>) -> Result<T, String> {
        let end_ms = self.now_ms + STEP_MS_MAX;
        loop {
            match step(self) {
                Err(_) if self.now_ms < end_ms && self.run_until(self.now_ms + PAUSE_MS_MAX) => {}
                result => return result,
            }
        }
    }

    fn alter_link(&mut self, request: &AlterLinkRequest) -> Result<(), String> {
        let slot = self.destination()?.submit(None, 0, request);
        let response: AlterLinkResponse = self.response(&slot, 0)?;
        self.trace.record(format_args!("{} OPERATOR {}: {response:?}", self.now_ms, request.action));
        if response.error_code == 0 { Ok(()) } else { Err(response.error_message.unwrap_or_default()) }
    }

    /// Tries to promote these topics, after creating the link or resuming it if that is necessary.
    fn promote(&mut self, topics: &[String]) -> Result<(), String> {
        let image = self.destination()?.newest_image().ok_or("no node is running")?;
        if let Some(link) = self.link.as_ref().filter(|_| image.link(LINK).is_none()) {
            self.alter_link(&link.operator.create())?;
        }
        if let Some(stopped) = image.mirrors_of(LINK).find(|mirror| mirror.state() == MirrorState::Stopped) {
            if !self.plan.admin.recreates {
                let text = format!("{} has stopped, because {}", stopped.topic, stopped.reason);
                self.checkers.report(Rule::Promotions, text);
            }
            self.alter_link(&AlterLinkRequest { truncates: true, ..action(RESUME) })?;
        }
        self.alter_link(&AlterLinkRequest {
            topics: topics.to_vec(),
            timeout_ms: PROMOTION_MS,
            ..action(PROMOTE)
        })
    }

    /// Commits the group's last offsets, promotes all topics, and checks the offsets at the destination.
    pub(super) fn move_to_destination(&mut self) -> Result<(), String> {
        let offsets = self.random_offsets();
        self.retry(|source| {
            let coordinator = source.coordinator();
            let slot = source.submit(coordinator, VERSION, &commit(&offsets));
            let response: OffsetCommitResponse = source.response(&slot, VERSION)?;
            let failed = response.topics.iter().flat_map(|it| &it.partitions).find(|it| it.error_code != 0);
            failed.map_or(Ok(()), |it| Err(format!("a commit has failed: {it:?}")))
        })?;
        let mut topics: Vec<_> = offsets.keys().map(|(name, _)| name.clone()).collect();
        topics.dedup();
        let heal_at_ms = self.now_ms + FAULTS_MS;
        self.retry(|source| {
            if heal_at_ms <= source.now_ms && !source.destination()?.is_healed {
                source.destination()?.heal();
            }
            source.promote(&topics).map_err(|cause| format!("the promotion is refused: {cause}"))
        })?;
        self.destination()?.heal();
        self.retry(|source| source.destination()?.not_converged(Producer::is_idle).map_or(Ok(()), Err))?;
        let request = OffsetFetchRequest { group_id: GROUP.to_owned(), topics: None, ..Default::default() };
        let response = self.retry(|source| {
            let coordinator = source.destination()?.coordinator();
            let slot = source.destination()?.submit(coordinator, VERSION, &request);
            let response: OffsetFetchResponse = source.response(&slot, VERSION)?;
            if response.error_code == 0 { Ok(response) } else { Err(format!("{response:?}")) }
        })?;
        let copied = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| ((topic.name.clone(), it.partition_index), it.committed_offset))
        });
        let copied: Offsets = copied.collect();
        if copied != offsets {
            return Err(format!("the group has committed {offsets:?}, but continues at {copied:?}"));
        }
        Ok(())
    }
}
