//! The rules of streams groups (KIP-1071), on the group `g`.
#![expect(clippy::unwrap_used, reason = "a failure in a helper should fail the test")]

mod counters;
mod limits;
mod membership;
mod model;
mod offsets;
mod storage;
mod topology;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, RwLock};

use chronik_config::Settings;
use chronik_coordinator::{
    Catalog, GroupConfig, GroupOverrides, GroupType, RequestContext, RequestId, Response, SharedCatalog,
    StreamsOverrides, StreamsStatus as Status,
};
use chronik_protocol::messages::streams_group_describe_response_v1::DescribedGroup;
use chronik_protocol::messages::streams_group_heartbeat_request_v1::{
    KeyValue, Subtopology, TaskIds, TopicInfo, Topology,
};
use chronik_protocol::messages::{
    StreamsGroupHeartbeatRequestV1 as Request, StreamsGroupHeartbeatResponseV1,
};
use chronik_types::{ErrorCode, TopicId};

use crate::common::{Harness, error};

const SESSION_MS: u64 = 45_000;
const REBALANCE_MS: u64 = 20_000;

#[derive(Default)]
struct Metadata {
    version: u64,
    topics: BTreeMap<String, (TopicId, i32)>,
    overrides: StreamsOverrides,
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
        GroupOverrides::default()
    }

    fn streams_overrides(&self, _group_id: &str) -> StreamsOverrides {
        self.0.read().unwrap().overrides.clone()
    }
}

/// A member's epoch, and its tasks if the response has them. `0_1 s0_0` is an active task and a standby.
type Outcome = Result<(i32, Option<String>), ErrorCode>;

#[expect(clippy::unnecessary_wraps, reason = "it is compared with outcomes")]
fn assigned(epoch: i32, tasks: &str) -> Outcome {
    Ok((epoch, Some(tasks.to_owned())))
}

/// A coordinator without an initial rebalance delay. Its cluster has `t0` and `changelog`, with two partitions each.
struct Group {
    harness: Harness,
    catalog: Arc<TestCatalog>,
    /// The response to the last call.
    last: StreamsGroupHeartbeatResponseV1,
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

fn internal(name: &str, partitions: i32) -> TopicInfo {
    TopicInfo { name: name.to_owned(), partitions, ..Default::default() }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// A stateless subtopology.
fn reading(sources: &[&str]) -> Subtopology {
    Subtopology { source_topics: names(sources), ..Default::default() }
}

fn stateful(subtopology: Subtopology) -> Subtopology {
    Subtopology { state_changelog_topics: vec![internal("changelog", 0)], ..subtopology }
}

/// A join as a process of its own. The subtopologies are numbered from 0.
fn join_with(member: &str, mut subtopologies: Vec<Subtopology>) -> Request {
    for (id, subtopology) in subtopologies.iter_mut().enumerate() {
        subtopology.subtopology_id = id.to_string();
    }
    Request {
        rebalance_timeout_ms: REBALANCE_MS.try_into().unwrap(),
        topology: Some(Topology { epoch: 0, subtopologies }),
        process_id: Some(member.to_owned()),
        ..owning(member, 0, "")
    }
}

/// A join with one stateful subtopology that reads `t0`.
fn join(member: &str) -> Request {
    join_with(member, vec![stateful(reading(&["t0"]))])
}

/// A heartbeat without optional fields.
fn beat(member: &str, member_epoch: i32) -> Request {
    Request { group_id: "g".to_owned(), member_id: member.to_owned(), member_epoch, ..Default::default() }
}

/// A heartbeat that lists the member's tasks.
fn owning(member: &str, epoch: i32, tasks: &str) -> Request {
    let list = |is_standby: bool| {
        let in_role = tasks.split_whitespace().filter(|task| task.starts_with('s') == is_standby);
        let parts = in_role.map(|task| task.trim_start_matches('s').split_once('_').unwrap());
        let entry = |(id, partition): (&str, &str)| TaskIds {
            subtopology_id: id.to_owned(),
            partitions: vec![partition.parse().unwrap()],
        };
        parts.map(entry).collect()
    };
    Request {
        active_tasks: Some(list(false)),
        standby_tasks: Some(list(true)),
        warmup_tasks: Some(Vec::new()),
        ..beat(member, epoch)
    }
}

fn as_instance(instance: &str, request: Request) -> Request {
    Request { instance_id: Some(instance.to_owned()), ..request }
}

fn in_process(process: &str, request: Request) -> Request {
    Request { process_id: Some(process.to_owned()), ..request }
}

fn tag(key: &str, value: &str) -> KeyValue {
    KeyValue { key: key.to_owned(), value: value.to_owned() }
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
        let group = Self { harness, catalog, last: StreamsGroupHeartbeatResponseV1::default() };
        group.configure(|overrides| overrides.initial_rebalance_delay_ms = Some(0));
        group.set_topic("t0", 2);
        group.set_topic("changelog", 2);
        group
    }

    /// In epoch 3, `a` has the task `0_0`, and `b` has `0_1`.
    fn of_two() -> Self {
        let mut group = Self::new();
        assert_eq!(group.call(&join("a")), assigned(2, "0_0 0_1"));
        assert_eq!(group.call(&join("b")), assigned(3, ""));
        assert_eq!(group.call(&beat("a", 2)), assigned(2, "0_0"));
        assert_eq!(group.call(&owning("a", 2, "0_0")), Ok((3, None)));
        assert_eq!(group.call(&beat("b", 3)), assigned(3, "0_1"));
        group
    }

    /// Creates or extends a topic. A count of 0 deletes it.
    fn set_topic(&self, name: &str, partition_count: i32) {
        let mut metadata = self.catalog.0.write().unwrap();
        metadata.version += 1;
        let new_id = TopicId(metadata.version.into());
        let id = metadata.topics.remove(name).map_or(new_id, |(id, _)| id);
        metadata.topics.extend((0 < partition_count).then(|| (name.to_owned(), (id, partition_count))));
    }

    fn configure(&self, change: impl FnOnce(&mut StreamsOverrides)) {
        change(&mut self.catalog.0.write().unwrap().overrides);
    }

    fn send_on(&mut self, api_version: i16, connection: u64, request: &Request) -> RequestId {
        let (context, now) = (RequestContext { connection, ..self.context_v(api_version) }, self.now);
        let effects = self.coordinator.streams_group_heartbeat(now, &context, request);
        self.execute(effects);
        context.request_id
    }

    fn send(&mut self, request: &Request) -> RequestId {
        self.send_on(1, 0, request)
    }

    fn received(&self, id: RequestId) -> Option<&StreamsGroupHeartbeatResponseV1> {
        let Response::StreamsGroupHeartbeat(response) = self.response(id)? else { panic!("another API") };
        Some(response)
    }

    fn outcome(&self, id: RequestId) -> Outcome {
        let response = self.received(id).expect("the heartbeat has a response");
        if response.error_code != 0 {
            return Err(error(response.error_code));
        }
        let mut tasks = Vec::new();
        for (role, list) in [("", &response.active_tasks), ("s", &response.standby_tasks)] {
            for entry in list.iter().flatten() {
                tasks
                    .extend(entry.partitions.iter().map(|at| format!("{role}{}_{at}", entry.subtopology_id)));
            }
        }
        Ok((response.member_epoch, response.active_tasks.is_some().then(|| tasks.join(" "))))
    }

    fn call(&mut self, request: &Request) -> Outcome {
        let id = self.send(request);
        self.last = self.received(id).expect("the heartbeat has a response").clone();
        self.outcome(id)
    }

    /// Checks that the last response has only this status, and that its detail contains a text.
    #[track_caller]
    fn assert_status(&self, code: Status, detail: &str) {
        let statuses = self.last.status.as_deref().unwrap();
        let is_expected =
            matches!(statuses, [it] if it.status_code == code as i8 && it.status_detail.contains(detail));
        assert!(is_expected, "{statuses:?}");
    }

    fn has_no_status(&self) -> bool {
        self.last.status == Some(Vec::new())
    }

    fn describe(&self) -> DescribedGroup {
        self.coordinator.describe_streams_group("g")
    }

    fn member_ids(&self) -> Vec<String> {
        self.describe().members.into_iter().map(|member| member.member_id).collect()
    }

    /// The group's type and state, as listed. Empty if there is no group.
    fn listed(&self) -> String {
        let groups = self.coordinator.list_groups(&[], &[]).unwrap();
        assert!(groups.len() <= 1, "{groups:?}");
        groups.first().map_or_default(|group| format!("{} {}", group.group_type, group.group_state))
    }

    /// Checks that a new coordinator loads the same group.
    fn assert_survives_failover(&mut self) {
        let state = |group: &Self| (group.describe(), group.listed(), group.config.limits.members.used());
        let before = state(self);
        self.fail_over();
        assert_eq!(state(self), before);
    }
}
