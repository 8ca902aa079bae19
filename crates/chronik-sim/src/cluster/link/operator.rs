//! The operator of a link, a group that moves with it, and a producer that is moved too early.

use std::sync::Arc;

use chronik_metadata::MirrorState;
use chronik_protocol::messages::alter_link_request_v1::LinkTopicConfig;
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    AlterLinkRequestV1, AlterLinkResponseV1, OffsetCommitResponse, ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::TimestampMs;

use super::Link;
use crate::cluster::checkers::Rule;
use crate::cluster::clients::Producer;
use crate::cluster::direct::{Offsets, Slot, VERSION, commit, read};
use crate::cluster::effects::position;
use crate::cluster::node::START_MS;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::remote::{SCHEMAS_TOPIC, TopicConfigs};
use crate::cluster::world::World;
use crate::rng::Rng;

const LINK: &str = "move";
const GROUP: &str = "moving";
/// The actions of `AlterLink`.
const CREATE: i8 = 0;
const ALTER: i8 = 1;
const PROMOTE: i8 = 2;
const RESUME: i8 = 3;
/// The first version of `AlterLink` with topic configs.
const LINK_VERSION: i16 = 1;

/// The longest pause between two actions under load.
const PAUSE_MS_MAX: u64 = 300;
/// A rate at which the mirrors are often behind when the promotion begins.
const LOW_BYTES_PER_SECOND: i64 = 20_000;
/// The timeout of a promotion.
const PROMOTION_MS: i32 = 8_000;
/// For how long the destination has faults during the promotions.
const FAULTS_MS: u64 = 12_000;
/// After how long the operator lifts the link's rate, which a backlog of large records needs.
const LIMITED_MS: u64 = 45_000;

pub(super) struct Operator {
    bytes_per_second: i64,
    /// The configs that the link sets on all mirrors.
    topic_configs: TopicConfigs,
    next_at_ms: u64,
    /// The responses to `Produce` requests for mirrors.
    writes: Vec<Slot>,
}

impl Operator {
    pub(super) fn new(rng: &mut Rng, topic_configs: TopicConfigs) -> Self {
        let bytes_per_second = if rng.chance(30) { LOW_BYTES_PER_SECOND } else { 0 };
        Self { bytes_per_second, topic_configs, next_at_ms: 0, writes: Vec::new() }
    }

    fn create(&self) -> AlterLinkRequestV1 {
        let sources = Some((1..=3).map(|node| format!("node-{node}:9092")).collect());
        let config = |(name, value): &(&str, String)| LinkTopicConfig {
            name: (*name).to_owned(),
            value: Some(value.clone()),
        };
        let topic_configs = self.topic_configs.iter().map(config).collect();
        AlterLinkRequestV1 {
            sources,
            topic_configs,
            bytes_per_second: self.bytes_per_second,
            ..action(CREATE)
        }
    }
}

fn action(action: i8) -> AlterLinkRequestV1 {
    AlterLinkRequestV1 { action, name: LINK.to_owned(), ..Default::default() }
}

/// Requests `promote --failover` for one topic, without waiting for the response.
pub(super) fn fail_over(destination: &mut World, topic: &str) {
    let request = AlterLinkRequestV1 { topics: vec![topic.to_owned()], is_failover: true, ..action(PROMOTE) };
    destination.submit(None, LINK_VERSION, &request);
}

/// The destination.
impl World {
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
    pub(super) fn operate(&mut self, link: &mut Link) {
        if self.now_ms < link.operator.next_at_ms {
            return;
        }
        self.move_registry(link);
        let Link { destination, operator, .. } = link;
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
        let exists = |name: &str| self.newest_image().is_some_and(|source| source.topic(name).is_some());
        let promoted = || {
            image
                .mirrors_of(LINK)
                .filter(|mirror| exists(&mirror.topic) && self.plan.is_client_topic(&mirror.topic))
                .map(|mirror| mirror.state() == MirrorState::Promoted)
        };
        if promoted().any(|it| it) && !promoted().all(|it| it) {
            self.checkers.report(Rule::Promotions, "only some of the topics are promoted".to_owned());
        }
        if !self.network.is_faulty {
            return;
        }
        if image.link(LINK).is_none() {
            destination.submit(None, LINK_VERSION, &operator.create());
        } else if self.rng.chance(15) {
            // Without a timeout there is no quiet period, so the mirrors return to `mirroring`.
            let is_failover = self.bug == Some(PlantedBug::PromoteUnderLoad);
            destination.submit(None, LINK_VERSION, &AlterLinkRequestV1 { is_failover, ..action(PROMOTE) });
        } else {
            operator.writes.extend(destination.write_to_mirror());
        }
        let (coordinator, offsets) = (self.coordinator(), self.random_offsets());
        self.submit(coordinator, VERSION, &commit(GROUP, &offsets));
    }

    fn destination(&mut self) -> Result<&mut Self, String> {
        Ok(&mut self.link.as_mut().ok_or("the history has no link")?.destination)
    }

    fn alter_link(&mut self, request: &AlterLinkRequestV1) -> Result<(), String> {
        let slot = self.destination()?.submit(None, LINK_VERSION, request);
        let response: AlterLinkResponseV1 = self.response(&slot, LINK_VERSION)?;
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
            self.counts.truncated += u64::from(stopped.reason.contains("has truncated"));
            if !self.plan.admin.recreates && !self.plan.is_lossy() {
                let text = format!("{} has stopped, because {}", stopped.topic, stopped.reason);
                self.checkers.report(Rule::Promotions, text);
            }
            // The admin client may have failed to recreate a topic of the source.
            let topics = topics
                .iter()
                .filter(|name| image.mirror_named(name).is_some_and(|it| it.state() == MirrorState::Stopped));
            let topics: Vec<_> = topics.cloned().collect();
            if !topics.is_empty() {
                self.alter_link(&AlterLinkRequestV1 { topics, truncates: true, ..action(RESUME) })?;
            }
        }
        self.alter_link(&AlterLinkRequestV1 {
            topics: topics.to_vec(),
            timeout_ms: PROMOTION_MS,
            ..action(PROMOTE)
        })
    }

    /// Commits the group's last offsets, which it returns, and promotes all topics.
    pub(super) fn move_to_destination(&mut self) -> Result<Offsets, String> {
        let offsets = self.random_offsets();
        self.retry(|source| {
            let coordinator = source.coordinator();
            let slot = source.submit(coordinator, VERSION, &commit(GROUP, &offsets));
            let response: OffsetCommitResponse = source.response(&slot, VERSION)?;
            let failed = response.topics.iter().flat_map(|it| &it.partitions).find(|it| it.error_code != 0);
            failed.map_or(Ok(()), |it| Err(format!("a commit has failed: {it:?}")))
        })?;
        let mut topics: Vec<_> = offsets.keys().map(|(name, _)| name.clone()).collect();
        topics.dedup();
        topics.extend(self.plan.registry.map(|_| SCHEMAS_TOPIC.to_owned()));
        // The mirrors of a lossy source inherit its configs, so faults could cost them promoted records.
        if self.plan.is_lossy() {
            self.destination()?.heal();
            self.retry(|source| source.destination()?.not_started().map_or(Ok(()), Err))?;
            self.destination()?.elect_if_offline();
        }
        let (heal_at_ms, lift_at_ms) = (self.now_ms + FAULTS_MS, self.now_ms + LIMITED_MS);
        self.retry(|source| {
            if heal_at_ms <= source.now_ms && !source.destination()?.is_healed {
                source.destination()?.heal();
                source.destination()?.elect_if_offline();
            }
            if lift_at_ms <= source.now_ms {
                // The promotion reports whatever is wrong with the link.
                source.alter_link(&AlterLinkRequestV1 { bytes_per_second: 0, ..action(ALTER) }).ok();
            }
            source.promote(&topics).map_err(|cause| format!("the promotion is refused: {cause}"))
        })?;
        Ok(offsets)
    }

    /// Lets this destination converge, and checks that the group continues at these offsets.
    pub(super) fn check_moved_group(&mut self, offsets: &Offsets) -> Result<(), String> {
        self.heal();
        self.elect_if_offline();
        self.retry(|world| world.not_converged(Producer::is_idle).map_or(Ok(()), Err))?;
        let mut copied = self.committed_offsets(GROUP)?;
        // The mirror of a topic that the source has deleted keeps its offsets, and is not promoted.
        let image = self.newest_image().ok_or("no node is running")?;
        copied.retain(|(name, _), _| {
            image.mirror_named(name).is_none_or(|mirror| mirror.state() == MirrorState::Promoted)
        });
        if copied != *offsets {
            return Err(format!("the group has committed {offsets:?}, but continues at {copied:?}"));
        }
        Ok(())
    }
}
