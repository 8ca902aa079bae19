//! A classic group of consumers rebalances for partitions that its leader has missed, and only for those.

use bytes::Bytes;
use chronik_protocol::messages::consumer_protocol_assignment::TopicPartition as Assigned;
use chronik_protocol::messages::consumer_protocol_subscription::TopicPartition as Owned;
use chronik_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, Message, SyncGroupRequest,
};
use chronik_protocol::wire::Writer;
use chronik_types::{ErrorCode, TopicId};

use super::{ALL, Group, T0};
use crate::common::Join;

/// The time after which the coordinator stops waiting for the members to notice a new partition.
const GRACE_MS: u64 = 360_000;

fn encode(message: &impl Message) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(1);
    message.encode(&mut writer, 1).unwrap();
    writer.into_bytes()
}

/// A subscription of a member that owns these partitions of `t0`.
fn subscription(topics: &[&str], owned: &[i32]) -> Bytes {
    encode(&ConsumerProtocolSubscription {
        topics: topics.iter().map(|&name| name.to_owned()).collect(),
        owned_partitions: vec![Owned { topic: "t0".to_owned(), partitions: owned.to_vec() }],
        ..Default::default()
    })
}

/// A classic group of two static members. The leader subscribes to the missing topic `t1`, and the follower to `t0`.
struct Pair {
    group: Group,
    protocol_type: &'static str,
    ids: [String; 2],
    subscriptions: [Bytes; 2],
    generation: i32,
}

impl Pair {
    fn new(protocol_type: &'static str, assigned: &[i32]) -> Self {
        Self::with_leader_of(&["t1"], protocol_type, assigned)
    }

    fn with_leader_of(topics: &[&str], protocol_type: &'static str, assigned: &[i32]) -> Self {
        let subscriptions = [subscription(topics, &[]), subscription(&["t0"], &[])];
        let mut pair = Self {
            group: Group::new(),
            protocol_type,
            ids: Default::default(),
            subscriptions,
            generation: 0,
        };
        pair.rebalance(assigned);
        pair
    }

    fn send_join(&mut self, at: usize) -> chronik_coordinator::RequestId {
        self.group.send_join(&Join {
            member_id: &self.ids[at],
            instance: Some(["leader", "follower"][at]),
            protocol_type: self.protocol_type,
            protocols: &[("range", &self.subscriptions[at])],
            session_timeout_ms: 1_800_000,
            ..Join::default()
        })
    }

    /// Lets a member join with its id, or as a new process. Returns whether that starts a rebalance.
    fn join(&mut self, at: usize, is_restart: bool) -> bool {
        if is_restart {
            self.ids[at].clear();
        }
        let request = self.send_join(at);
        let is_stable = self.group.response(request).is_some();
        if is_stable {
            self.ids[at] = self.group.joined(request).member_id;
        }
        !is_stable
    }

    fn rolling_restart_rebalances(&mut self) -> bool {
        self.join(0, true) || self.join(1, true)
    }

    /// Completes a rebalance in which the follower gets these partitions of `t0`.
    fn rebalance(&mut self, assigned: &[i32]) {
        self.join_both();
        self.sync(assigned);
    }

    fn join_both(&mut self) {
        // The follower's join may be parked already. Repeating it after the leader's would start another generation.
        let order = if self.group.state("g") == "PreparingRebalance" { [1, 0] } else { [0, 1] };
        let requests = order.map(|at| (at, self.send_join(at)));
        self.group.advance(9_000);
        for (at, request) in requests {
            let response = self.group.joined(request);
            (self.ids[at], self.generation) = (response.member_id, response.generation_id);
        }
    }

    fn sync(&mut self, assigned: &[i32]) {
        let assigned_partitions = vec![Assigned { topic: "t0".to_owned(), partitions: assigned.to_vec() }];
        let assignment = encode(&ConsumerProtocolAssignment { assigned_partitions, user_data: None });
        for member_id in self.ids.clone() {
            let assignments = vec![SyncGroupRequestAssignment {
                member_id: self.ids[1].clone(),
                assignment: assignment.clone(),
            }];
            let generation_id = self.generation;
            let request = SyncGroupRequest {
                group_id: "g".to_owned(),
                generation_id,
                member_id,
                assignments,
                ..Default::default()
            };
            let (context, now) = (self.group.context_v(3), self.group.now);
            let effects = self.group.coordinator.sync_group(now, &context, &request);
            self.group.execute(effects);
        }
        assert_eq!(self.group.state("g"), "Stable");
    }

    /// Sends the leader's heartbeat.
    fn is_rebalancing(&mut self) -> bool {
        self.group.heartbeat("g", self.generation, &self.ids[0]) == ErrorCode::RebalanceInProgress
    }

    /// Sends heartbeats before and after a pause. Returns whether they start a rebalance.
    fn rebalances_after(&mut self, ms: u64) -> bool {
        assert_eq!(self.group.heartbeat("g", self.generation, &self.ids[0]), ErrorCode::None);
        self.group.advance(ms);
        self.group.heartbeat("g", self.generation, &self.ids[1]) == ErrorCode::RebalanceInProgress
    }
}

#[test]
fn static_member_that_restarts_with_other_topics_starts_a_rebalance() {
    for (topics, fails_over) in [(&["t0", "t1"][..], false), (&["t2"], true), (&[], false)] {
        let mut pair = Pair::new("consumer", ALL);
        if fails_over {
            pair.group.fail_over();
        }
        pair.subscriptions[1] = subscription(topics, &[]);
        assert!(pair.join(1, true), "{topics:?}");
    }
}

#[test]
fn rolling_restart_with_the_same_topics_starts_no_rebalance() {
    let mut pair = Pair::new("consumer", ALL);
    pair.subscriptions[1] = subscription(&["t0", "t2"], ALL);
    pair.rebalance(ALL);
    pair.group.fail_over();
    pair.subscriptions[1] = encode(&ConsumerProtocolSubscription {
        topics: vec!["t2".to_owned(), "t0".to_owned()],
        user_data: Some(Bytes::from_static(b"another process")),
        ..Default::default()
    });
    assert!(!pair.rolling_restart_rebalances() && !pair.rebalances_after(GRACE_MS));
}

#[test]
fn cooperative_member_that_restarts_instead_of_releasing_partitions_starts_a_rebalance() {
    let mut pair = Pair::new("consumer", ALL);
    pair.subscriptions[1] = subscription(&["t0"], ALL);
    pair.rebalance(&[0, 1]);
    pair.subscriptions[1] = subscription(&["t0"], &[]);
    assert!(pair.join(1, true));
}

#[test]
fn join_starts_a_rebalance_if_a_new_partition_is_unassigned() {
    for (at, is_restart) in [(1, false), (1, true), (0, true)] {
        for (name, id, count) in [("t0", T0, 5), ("t0", TopicId(9), 5), ("t1", TopicId(2), 1)] {
            let mut pair = Pair::new("consumer", ALL);
            assert!(!pair.join(at, is_restart));
            pair.group.set_topic(name, id, count);
            assert!(pair.join(at, is_restart), "member {at}, {name}");
        }
    }
}

#[test]
fn coordinator_starts_a_rebalance_if_no_member_notices_a_new_partition() {
    let mut pair = Pair::new("consumer", ALL);
    assert!(!pair.rebalances_after(GRACE_MS));
    pair.group.set_topic("t0", T0, 5);
    assert!(!pair.rebalances_after(GRACE_MS - 1));
    assert!(pair.rebalances_after(1));
}

#[test]
fn partition_that_a_member_may_have_joined_for_gets_a_rebalance_at_once_and_one_later() {
    let (grow, fail_over) =
        (|it: &mut Pair| it.group.set_topic("t0", T0, 5), |it: &mut Pair| it.group.fail_over());
    // The leader's metadata is outdated in each rebalance, and the coordinator's is at the rejoin.
    let (rebalance, rejoin) =
        (|it: &mut Pair| it.rebalance(ALL), |it: &mut Pair| assert!(!it.join(1, false)));
    let histories: [&[fn(&mut Pair)]; 3] =
        [&[grow, rebalance], &[grow, rebalance, fail_over], &[rejoin, grow]];
    for steps in histories {
        let mut pair = Pair::new("consumer", ALL);
        assert!(!pair.rebalances_after(GRACE_MS));
        for step in steps {
            step(&mut pair);
        }
        assert!(pair.is_rebalancing());
        pair.rebalance(ALL);
        assert!(!pair.rebalances_after(GRACE_MS - 1));
        assert!(pair.rebalances_after(1));
    }
}

#[test]
fn new_partition_that_the_leader_assigns_causes_no_second_rebalance() {
    let mut pair = Pair::new("consumer", ALL);
    assert!(!pair.rebalances_after(GRACE_MS));
    pair.group.set_topic("t0", T0, 5);
    assert!(!pair.rebalances_after(GRACE_MS - 1));
    pair.rebalance(&[0, 1, 2, 3, 4]);
    assert!(!pair.rebalances_after(GRACE_MS) && !pair.rolling_restart_rebalances());
}

#[test]
fn leader_that_misses_a_topic_of_another_member_in_its_first_assignment_is_asked_again() {
    for assigned in [&[][..], &[0]] {
        let mut pair = Pair::new("consumer", assigned);
        assert!(pair.is_rebalancing());
        pair.rebalance(ALL);
        assert!(!pair.rebalances_after(GRACE_MS));
    }
}

#[test]
fn partition_that_the_assignor_leaves_out_is_offered_once_by_each_coordinator() {
    let mut pair = Pair::with_leader_of(&["t0"], "consumer", &[0]);
    let assert_quiet = |pair: &mut Pair| {
        assert!(
            !pair.join(1, false) && !pair.rolling_restart_rebalances() && !pair.rebalances_after(GRACE_MS)
        );
    };
    assert_quiet(&mut pair);
    pair.group.set_topic("t0", T0, 5);
    assert!(pair.join(1, false));
    pair.rebalance(&[0]);
    assert_quiet(&mut pair);
    pair.group.fail_over();
    assert!(pair.is_rebalancing());
    pair.rebalance(&[0]);
    assert!(pair.rebalances_after(GRACE_MS));
    pair.rebalance(&[0]);
    assert_quiet(&mut pair);
}

/// The leader has asked an isolated broker, which has not heard of the other partitions.
#[test]
fn partition_that_loses_its_owner_gets_one_rebalance() {
    let mut pair = Pair::new("consumer", ALL);
    for generation_count in [1, 2] {
        assert!(!pair.rebalances_after(GRACE_MS));
        for _ in 0..generation_count {
            pair.rebalance(&[0]);
            assert!(!pair.rebalances_after(9_999));
        }
        assert!(pair.rebalances_after(1));
        pair.rebalance(&[0]);
        assert!(!pair.rebalances_after(GRACE_MS));
        pair.rebalance(ALL);
    }
}

#[test]
fn cooperative_rebalance_that_withholds_a_partition_causes_no_other() {
    let mut pair = Pair::new("consumer", ALL);
    for assigned in [&[0], ALL] {
        assert!(!pair.rebalances_after(3_000));
        pair.rebalance(assigned);
    }
    assert!(!pair.rebalances_after(GRACE_MS));
}

#[test]
fn metadata_of_other_protocol_types_is_opaque() {
    let mut pair = Pair::new("connect", ALL);
    pair.group.set_topic("t0", T0, 5);
    pair.subscriptions[1] = subscription(&["t2"], &[]);
    assert!(!pair.rolling_restart_rebalances() && !pair.rebalances_after(GRACE_MS));
}

#[test]
fn follower_that_rejoins_for_a_new_partition_while_the_leader_assigns_starts_a_rebalance() {
    let mut pair = Pair::new("consumer", ALL);
    pair.join_both();
    pair.group.set_topic("t0", T0, 5);
    assert!(!pair.join(1, false));
    pair.sync(ALL);
    assert!(pair.is_rebalancing());
}
