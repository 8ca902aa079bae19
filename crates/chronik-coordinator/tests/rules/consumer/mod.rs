//! The rules of the consumer group protocol (KIP-848), on the group `g`.
#![expect(clippy::unwrap_used, reason = "a failure in a helper should fail the test")]

mod counters;
mod membership;
mod migration;
mod offsets;
mod storage;
mod subscriptions;
mod unassigned;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, RwLock};

use chronik_config::{AssignmentInterval, Settings};
use chronik_coordinator::{
    Catalog, GroupConfig, GroupOverrides, GroupType, RequestId, ResolvedRegex, Response, SharedCatalog,
};
use chronik_protocol::messages::ConsumerGroupHeartbeatRequest as Request;
use chronik_protocol::messages::ConsumerGroupHeartbeatResponse;
use chronik_protocol::messages::consumer_group_describe_response::DescribedGroup;
use chronik_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use chronik_types::{ErrorCode, TopicId};

use crate::common::{Harness, error};

/// The id of `t0`, as in `TestTopics`.
const T0: TopicId = TopicId(1);
const ALL: &[i32] = &[0, 1, 2, 3];
const SESSION_MS: u64 = 45_000;
const REBALANCE_MS: u64 = 20_000;

#[derive(Default)]
struct Metadata {
    version: u64,
    topics: BTreeMap<String, (TopicId, i32)>,
    overrides: GroupOverrides,
}

#[derive(Default)]
struct TestCatalog(RwLock<Metadata>);

impl Catalog for TestCatalog {
    fn version(&self) -> u64 {
        self.0.read().unwrap().version
    }

    fn topic(&self, name: &str) -> Option<(TopicId, i32)> {
        self.0.read().unwrap().topics.get(name).copied()
    }

    fn topic_name(&self, id: TopicId) -> Option<Arc<str>> {
        let metadata = self.0.read().unwrap();
        metadata.topics.iter().find(|(_, topic)| topic.0 == id).map(|(name, _)| name.as_str().into())
    }

    fn overrides(&self, _group_type: GroupType, _group_id: &str) -> GroupOverrides {
        self.0.read().unwrap().overrides
    }
}

/// A member's epoch, and its partitions if the response has them.
type Outcome = Result<(i32, Option<Vec<i32>>), ErrorCode>;

#[expect(clippy::unnecessary_wraps, reason = "it is compared with outcomes")]
fn assigned(epoch: i32, partitions: &[i32]) -> Outcome {
    Ok((epoch, Some(partitions.to_vec())))
}

/// A coordinator whose cluster has `t0` with four partitions.
struct Group {
    harness: Harness,
    catalog: Arc<TestCatalog>,
}

impl Deref for Group {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        &self.harness
    }
}

impl DerefMut for Group {
    fn deref_mut(&mut self) -> &mut Harness {
        &mut self.harness
    }
}

/// A join to `t0`. `range` makes the partitions predictable.
fn join(member: &str) -> Request {
    Request {
        rebalance_timeout_ms: REBALANCE_MS.try_into().unwrap(),
        subscribed_topic_names: Some(vec!["t0".to_owned()]),
        server_assignor: Some("range".to_owned()),
        ..owning(member, 0, &[])
    }
}

/// A heartbeat without optional fields.
fn beat(member: &str, member_epoch: i32) -> Request {
    Request { group_id: "g".to_owned(), member_id: member.to_owned(), member_epoch, ..Default::default() }
}

/// A heartbeat that lists the member's partitions of `t0`.
fn owning(member: &str, epoch: i32, partitions: &[i32]) -> Request {
    let topic =
        (!partitions.is_empty()).then(|| TopicPartitions { topic_id: T0, partitions: partitions.to_vec() });
    Request { topic_partitions: Some(topic.into_iter().collect()), ..beat(member, epoch) }
}

fn as_instance(instance: &str, request: Request) -> Request {
    Request { instance_id: Some(instance.to_owned()), ..request }
}

fn by_regex(regex: &str, request: Request) -> Request {
    Request {
        subscribed_topic_regex: Some(regex.to_owned()),
        subscribed_topic_names: Some(Vec::new()),
        ..request
    }
}

impl Group {
    fn new() -> Self {
        Self::with(Settings::default())
    }

    fn with(settings: Settings) -> Self {
        let catalog = Arc::<TestCatalog>::default();
        let shared = SharedCatalog::new(Arc::clone(&catalog) as Arc<dyn Catalog>);
        let harness = Harness::with(GroupConfig {
            settings: settings.into(),
            catalog: shared,
            ..GroupConfig::default()
        });
        let group = Self { harness, catalog };
        group.set_topic("t0", T0, 4);
        group
    }

    fn assigning_every(interval_ms: i32) -> Self {
        let interval = AssignmentInterval::Set(interval_ms);
        Self::with(Settings { group_consumer_assignment_interval_ms: interval, ..Settings::default() })
    }

    /// In epoch 3, `a` has the partitions 0 and 1, and `b` has 2 and 3.
    fn of_two() -> Self {
        let mut group = Self::new();
        assert_eq!(group.call(&join("a")), assigned(2, ALL));
        assert_eq!(group.call(&join("b")), assigned(3, &[]));
        assert_eq!(group.call(&beat("a", 2)), assigned(2, &[0, 1]));
        assert_eq!(group.call(&owning("a", 2, &[0, 1])), Ok((3, None)));
        assert_eq!(group.call(&beat("b", 3)), assigned(3, &[2, 3]));
        group
    }

    fn set_topic(&self, name: &str, id: TopicId, partition_count: i32) {
        let mut metadata = self.catalog.0.write().unwrap();
        metadata.version += 1;
        metadata.topics.insert(name.to_owned(), (id, partition_count));
    }

    /// Sends a heartbeat. A regex matches the topics that start with it.
    fn send(&mut self, request: &Request) -> RequestId {
        let (context, now, version) = (self.context_v(1), self.now, self.catalog.version());
        let resolved = self.coordinator.claim_regex(now, request, version).map(|regex| {
            let names = self.catalog.0.read().unwrap().topics.clone().into_keys();
            ResolvedRegex { topics: names.filter(|name| name.starts_with(&regex)).collect(), regex, version }
        });
        let effects = self.coordinator.consumer_group_heartbeat(now, &context, request, resolved);
        self.execute(effects);
        context.request_id
    }

    fn received(&self, id: RequestId) -> Option<&ConsumerGroupHeartbeatResponse> {
        let Response::ConsumerGroupHeartbeat(response) = self.response(id)? else { panic!("another API") };
        Some(response)
    }

    fn outcome(&self, id: RequestId) -> Outcome {
        let response = self.received(id).expect("the heartbeat has a response");
        if response.error_code != 0 {
            return Err(error(response.error_code));
        }
        let topics = response.assignment.clone().map(|assignment| assignment.topic_partitions);
        Ok((
            response.member_epoch,
            topics.map(|all| all.into_iter().flat_map(|topic| topic.partitions).collect()),
        ))
    }

    fn call(&mut self, request: &Request) -> Outcome {
        let id = self.send(request);
        self.outcome(id)
    }

    fn describe(&self) -> DescribedGroup {
        self.coordinator.describe_consumer_group("g")
    }

    fn member_ids(&self) -> Vec<String> {
        self.describe().members.into_iter().map(|member| member.member_id).collect()
    }

    /// The group's type and state, as listed.
    fn listed(&self) -> Option<String> {
        let groups = self.coordinator.list_groups(&[], &[]).unwrap();
        assert!(groups.len() <= 1, "{groups:?}");
        groups.first().map(|group| format!("{} {}", group.group_type, group.group_state))
    }

    /// Checks that a new coordinator loads the same group.
    fn assert_survives_failover(&mut self) {
        let before = (self.describe(), self.listed());
        self.fail_over();
        assert_eq!((self.describe(), self.listed()), before);
    }
}
