//! The rules of share groups (KIP-932) at the group coordinator and the share coordinator, on the group `g`.
#![expect(clippy::unwrap_used, reason = "a failure in a helper should fail the test")]

mod admin;
mod membership;
mod state;

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use chronik_config::Settings;
use chronik_coordinator::{
    Catalog, Coordinator as _, GroupConfig, GroupOverrides, GroupType, Response, SharedCatalog, StateChange,
};
use chronik_protocol::messages::ShareGroupHeartbeatRequest as Request;
use chronik_share::StateRequest;
use chronik_types::{ErrorCode, TopicId};

use crate::common::{Harness, error};

/// The id of `t0`, as in `TestTopics`.
const T0: TopicId = TopicId(1);

/// The catalog's version, and its topics.
#[derive(Default)]
struct TestCatalog(RwLock<(u64, TopicsByName)>);

type TopicsByName = BTreeMap<String, (TopicId, i32)>;

impl TestCatalog {
    /// A cluster that has `t0` with two partitions.
    fn new() -> (Arc<Self>, SharedCatalog) {
        let catalog = Arc::<Self>::default();
        catalog.set("t0", Some((T0, 2)));
        (Arc::clone(&catalog), SharedCatalog::new(catalog))
    }

    fn set(&self, name: &str, topic: Option<(TopicId, i32)>) {
        let (version, topics) = &mut *self.0.write().unwrap();
        *version += 1;
        topics.remove(name);
        topics.extend(topic.map(|topic| (name.to_owned(), topic)));
    }
}

impl Catalog for TestCatalog {
    fn version(&self) -> u64 {
        self.0.read().unwrap().0
    }

    fn topic(&self, name: &str) -> Option<(TopicId, i32)> {
        self.0.read().unwrap().1.get(name).copied()
    }

    fn topic_name(&self, id: TopicId) -> Option<Arc<str>> {
        self.0.read().unwrap().1.iter().find(|(_, topic)| topic.0 == id).map(|(name, _)| name.as_str().into())
    }

    fn overrides(&self, _group_type: GroupType, _group_id: &str) -> GroupOverrides {
        GroupOverrides::default()
    }
}

/// A member's epoch, and its partitions if the response has them.
type Outcome = Result<(i32, Option<Vec<i32>>), ErrorCode>;

fn beat(member: &str, member_epoch: i32) -> Request {
    Request { group_id: "g".to_owned(), member_id: member.to_owned(), member_epoch, ..Default::default() }
}

fn join(member: &str) -> Request {
    Request { subscribed_topic_names: Some(vec!["t0".to_owned()]), ..beat(member, 0) }
}

struct Group {
    harness: Harness,
    catalog: Arc<TestCatalog>,
}

impl Group {
    fn with(settings: Settings) -> Self {
        let (catalog, shared) = TestCatalog::new();
        Self {
            harness: Harness::with(GroupConfig {
                settings: settings.into(),
                catalog: shared,
                ..GroupConfig::default()
            }),
            catalog,
        }
    }

    fn new() -> Self {
        Self::with(Settings::default())
    }

    /// In epoch 3, `a` has both partitions.
    fn of_one() -> Self {
        let mut group = Self::new();
        assert_eq!(group.call(&join("a")), Ok((2, Some(Vec::new()))));
        group.complete_change(ErrorCode::None);
        assert_eq!(group.call(&beat("a", 2)), Ok((3, Some(vec![0, 1]))));
        group
    }

    /// In epoch 4, both partitions are initialized and the group has no members.
    fn emptied() -> Self {
        let mut group = Self::of_one();
        assert_eq!(group.call(&beat("a", -1)), Ok((-1, None)));
        group
    }

    fn call(&mut self, request: &Request) -> Outcome {
        let harness = &mut self.harness;
        let context = harness.context_v(1);
        let effects = harness.coordinator.share_group_heartbeat(harness.now, &context, request);
        harness.execute(effects);
        let Some(Response::ShareGroupHeartbeat(response)) = harness.response(context.request_id).cloned()
        else {
            return Err(ErrorCode::RequestTimedOut);
        };
        let topics = response.assignment.map(|assignment| assignment.topic_partitions);
        let partitions = topics.map(|all| all.into_iter().flat_map(|topic| topic.partitions).collect());
        if response.error_code == 0 {
            Ok((response.member_epoch, partitions))
        } else {
            Err(error(response.error_code))
        }
    }

    /// The change that the coordinator has started, if any. It never starts two.
    fn started_change(&mut self) -> Option<StateChange> {
        let mut changes = self.harness.coordinator.take_external_actions();
        assert!(changes.len() <= 1, "{changes:?}");
        changes.pop()
    }

    fn report(&mut self, change: &StateChange, error: ErrorCode) {
        let harness = &mut self.harness;
        let effects =
            harness.coordinator.share_state_changed(harness.now, change, &vec![error; change.requests.len()]);
        harness.execute(effects);
    }

    /// Ends the started change with one result for all its requests, and returns them by partition.
    fn complete_change(&mut self, error: ErrorCode) -> Vec<(i32, StateRequest)> {
        let change = self.started_change().expect("a change has started");
        self.report(&change, error);
        change.requests.into_iter().map(|(id, request)| (id.index, request)).collect()
    }

    fn initialized(&self) -> Vec<(TopicId, Vec<i32>)> {
        self.harness.coordinator.share_group_partitions("g").unwrap()
    }
}

fn initialize(state_epoch: i32, start_offset: i64) -> StateRequest {
    StateRequest::Initialize { state_epoch, start_offset }
}
