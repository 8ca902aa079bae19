//! Automatic re-replication and rebalancing: the events that trigger them, the conditions that delay them, and the
//! assignments that they leave unchanged.

mod racks;
mod scans;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chronik_config::Settings;
use chronik_controller::balance::{Cause, NODES_JOINING_CONFIG};
use chronik_controller::{META_TOPIC, RequestedReassignments, complete_reassignment};
use chronik_metadata::{
    AdmitNode, Command, CommandBatch, ConfigResource, LivenessChange, MemberImage, NODES_LEAVING_CONFIG,
    SetConfig, SetFormatVersion, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request, encode_response};
use chronik_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use chronik_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use chronik_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, CreatePartitionsRequest,
    CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse,
};
use chronik_types::{DiskId, NodeId, PartitionIndex};
use parking_lot::Mutex;

use super::leadership::apply;
use super::{Fixture, HeldMetadata, StoppedNode, Task, TestDisk};
use crate::config::{BrokerConfig, ClusterNode};
use crate::peer::CLIENT_ID;
use crate::{PeerCallback, PeerChannel, PeerClient, PeerError};

const MINUTE_MS: u64 = 60_000;
/// The interval at which these tests run the controller. It matches the controller's own interval after a change.
const TICK_MS: u64 = 500;

/// Broker 1 as the only member of a cluster whose default replication factor is 3.
fn single_broker() -> Fixture {
    let node = ClusterNode { id: NodeId(1), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let config = BrokerConfig {
        settings: Settings { replication_factor: 3, ..Settings::default() }.into(),
        cluster_nodes: vec![node],
        ..BrokerConfig::default()
    };
    let fixture = Fixture::with_config(config);
    apply(&fixture, vec![SetFormatVersion::new(3).into(), admit(1)]);
    run_controller(&fixture);
    fixture
}

/// A cluster of brokers 1 to `count`, which all joined before any user topic was created.
fn brokers(count: i32) -> Fixture {
    let fixture = single_broker();
    for id in 2..=count {
        join(&fixture, id);
    }
    run_for(&fixture, 5_000, true);
    fixture
}

fn admit(id: i32) -> Command {
    let disk_id = DiskId(id.unsigned_abs().into());
    let (kafka_port, raft_port) = (2, 1);
    AdmitNode::new(&MemberImage { id: NodeId(id), disk_id, host: "h".to_owned(), kafka_port, raft_port })
        .into()
}

fn join(fixture: &Fixture, id: i32) {
    apply(fixture, vec![admit(id)]);
    fixture.add_broker(id, false);
    run_controller(fixture);
}

fn run_controller(fixture: &Fixture) {
    fixture.broker.controller.run(fixture.broker.cluster.clock.now());
}

/// Creates a topic with the default replication factor.
fn create(fixture: &Fixture, name: &str, num_partitions: i32) {
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: -1,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let response: CreateTopicsResponse = fixture.call(7, &request);
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

/// Advances time while running the controller. Active replicas join the ISR and finished reassignments complete. If
/// `syncs_finish` is false, replicas in their initial sync never catch up.
fn run_for(fixture: &Fixture, ms: u64, syncs_finish: bool) {
    for _ in 0..ms / TICK_MS {
        fixture.advance(TICK_MS);
        run_controller(fixture);
        let image = fixture.image();
        let active: BTreeSet<NodeId> = image.active_brokers().map(|broker| broker.id).collect();
        for topic in image.topics() {
            for (index, state) in topic.partitions().filter(|(_, state)| state.leader.is_some()) {
                let is_in_sync =
                    |node: &NodeId| active.contains(node) && (syncs_finish || !state.is_copying(*node));
                let isr: Vec<NodeId> = state.replicas.iter().copied().filter(is_in_sync).collect();
                if isr.len() > state.isr.len() {
                    apply(fixture, vec![UpdateIsr::new(topic.id, index, &isr, None).into()]);
                }
            }
        }
        let image = fixture.image();
        for (topic, index, state) in image.moving() {
            let end = complete_reassignment(
                &chronik_controller::Ranking::new(&image, &chronik_controller::Preferences::default()),
                (topic.id, index),
                state,
                1,
                &active,
            );
            apply(fixture, end.map_or_else(Vec::new, |end| end.commands));
        }
    }
}

/// The replica list of each partition of a topic.
fn replica_lists(fixture: &Fixture, topic: &str) -> Vec<Vec<i32>> {
    let image = fixture.image();
    let partitions = image.topic(topic).unwrap().partitions();
    partitions.map(|(_, state)| state.replicas.iter().map(|node| node.get()).collect()).collect()
}

/// The number of replicas and of preferred leaderships on each of `nodes`.
fn shares(fixture: &Fixture, nodes: &[i32]) -> Vec<(usize, usize)> {
    let lists: Vec<Vec<i32>> =
        fixture.image().topics().flat_map(|topic| replica_lists(fixture, &topic.name)).collect();
    let share = |node: &i32| {
        let held = lists.iter().filter(|list| list.contains(node)).count();
        (held, lists.iter().filter(|list| list.first() == Some(node)).count())
    };
    nodes.iter().map(share).collect()
}

fn set(fixture: &Fixture, name: &str, value: &str) {
    apply(fixture, vec![SetConfig::new(&ConfigResource::BrokerDefault, name, Some(value.to_owned())).into()]);
}

fn unset(fixture: &Fixture, name: &str) {
    apply(fixture, vec![SetConfig::new(&ConfigResource::BrokerDefault, name, None).into()]);
}

fn fence(fixture: &Fixture, id: i32) {
    fixture.metadata.report_liveness(LivenessChange::Gone { node: NodeId(id) });
}

fn unfence(fixture: &Fixture, id: i32) {
    fixture.metadata.report_liveness(LivenessChange::Returned { node: NodeId(id) });
}

/// Reassigns partition 0 as an operator would. `None` cancels the reassignment.
fn reassign(fixture: &Fixture, topic: &str, replicas: Option<&[i32]>) {
    let partitions =
        vec![ReassignablePartition { partition_index: 0, replicas: replicas.map(<[i32]>::to_vec) }];
    let topics = vec![ReassignableTopic { name: topic.to_owned(), partitions }];
    let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
    let response: AlterPartitionReassignmentsResponse = fixture.call(1, &request);
    assert_eq!(response.responses[0].partitions[0].error_code, 0, "{response:?}");
}

/// No broker registers while a restore waits for the old cluster to stop writing.
#[test]
fn first_topic_waits_for_all_nodes_even_if_the_cluster_starts_long_after_its_election() {
    let node = |id| ClusterNode { id: NodeId(id), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let cluster_nodes = [1, 2, 3].map(node).to_vec();
    let settings = Settings { replication_factor: 3, ..Settings::default() }.into();
    let config = BrokerConfig { settings, cluster_nodes, ..BrokerConfig::default() };
    let metadata = Arc::new(HeldMetadata::new());
    let stopped = StoppedNode { config, metadata, clock: Arc::default(), disk: TestDisk::default() };
    let fixture = stopped.start_unregistered(None);
    apply(&fixture, vec![SetFormatVersion::new(2).into()]);
    for _ in 0..50 {
        fixture.advance(100);
        fixture.run(Task::Controller);
    }
    let fixture = fixture.finish_startup();
    for id in [2, 3] {
        fixture.run(Task::Controller);
        fixture.add_broker(id, false);
    }
    fixture.run(Task::Controller);
    assert_eq!(replica_lists(&fixture, META_TOPIC)[0].len(), 3);
}

#[test]
fn under_replicated_topics_gain_replicas_as_nodes_join() {
    let fixture = single_broker();
    create(&fixture, "early", 3);
    assert_eq!(replica_lists(&fixture, "early"), [[1], [1], [1]]);
    run_for(&fixture, MINUTE_MS, true);
    assert_eq!(replica_lists(&fixture, "early"), [[1], [1], [1]], "no other broker exists");
    join(&fixture, 2);
    run_for(&fixture, 5_000, true);
    assert_eq!(replica_lists(&fixture, "early"), [[1, 2], [1, 2], [1, 2]]);
    join(&fixture, 3);
    run_for(&fixture, 10_000, true);
    assert_eq!(replica_lists(&fixture, "early"), [[1, 2, 3], [1, 2, 3], [1, 2, 3]]);
    assert_eq!(replica_lists(&fixture, META_TOPIC), [[1, 2, 3]]);
    run_for(&fixture, 2 * MINUTE_MS, true);
    assert_eq!(
        shares(&fixture, &[1, 2, 3]).iter().map(|share| share.1).max(),
        Some(2),
        "leaderships are balanced too"
    );
    let image = fixture.image();
    run_for(&fixture, 10 * MINUTE_MS, true);
    assert_eq!(fixture.image(), image, "a balanced cluster stays unchanged");
}

#[test]
fn a_replication_factor_set_by_manual_reassignment_is_kept() {
    let fixture = brokers(3);
    create(&fixture, "chosen", 1);
    reassign(&fixture, "chosen", Some(&[2, 1]));
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(replica_lists(&fixture, "chosen"), [[2, 1]]);
    let more = CreatePartitionsTopic { name: "chosen".to_owned(), count: 3, assignments: None };
    let request = CreatePartitionsRequest { topics: vec![more], timeout_ms: 1_000, validate_only: false };
    let response: CreatePartitionsResponse = fixture.call(3, &request);
    assert_eq!(response.results[0].error_code, 0, "{response:?}");
    run_for(&fixture, 5 * MINUTE_MS, true);
    let counts: Vec<usize> = replica_lists(&fixture, "chosen").iter().map(Vec::len).collect();
    assert_eq!(counts, [2, 2, 2], "new partitions get the same replication factor");
}

/// Every other partition has only node 3 in its ISR, so it has no source replica while node 3 is offline.
#[test]
fn leaderless_partitions_do_not_block_re_replication_of_others() {
    let fixture = brokers(4);
    create(&fixture, "half", 80);
    let topic = fixture.image().topic("half").cloned().unwrap();
    let is_lost = |position: usize, list: &[i32]| position.is_multiple_of(2) && list.contains(&3);
    let before = replica_lists(&fixture, "half");
    for (position, (index, _)) in topic.partitions().enumerate() {
        if !is_lost(position, &before[position]) {
            continue;
        }
        let lead = SetPartitionLeader::new(topic.id, index, Some(NodeId(3)));
        apply(&fixture, vec![lead.into(), UpdateIsr::new(topic.id, index, &[NodeId(3)], None).into()]);
    }
    fence(&fixture, 3);
    run_for(&fixture, 20 * MINUTE_MS, true);
    for (position, (list, before)) in replica_lists(&fixture, "half").iter().zip(&before).enumerate() {
        if is_lost(position, before) {
            assert_eq!(list, before, "partition {position} waits for node 3");
        } else {
            assert!(!list.contains(&3), "partition {position} has a replacement replica: {list:?}");
        }
    }
    assert_eq!(fixture.image().moving_count(), 0);
}

#[test]
fn assignments_are_unchanged_if_no_node_can_replace_an_offline_one() {
    let fixture = brokers(3);
    create(&fixture, "in-turn", 6);
    let before = replica_lists(&fixture, "in-turn");
    fence(&fixture, 3);
    run_for(&fixture, 20 * MINUTE_MS, true);
    assert_eq!(replica_lists(&fixture, "in-turn"), before);
    unfence(&fixture, 3);
    run_for(&fixture, 20 * MINUTE_MS, true);
    assert_eq!(replica_lists(&fixture, "in-turn"), before);
}

#[test]
fn replicas_of_a_node_that_stays_offline_are_moved_to_other_nodes() {
    let fixture = brokers(4);
    create(&fixture, "kept", 4);
    let before = replica_lists(&fixture, "kept");
    fence(&fixture, 3);
    run_for(&fixture, 14 * MINUTE_MS, true);
    assert_eq!(replica_lists(&fixture, "kept"), before, "node 3 may only be restarting");
    run_for(&fixture, 3 * MINUTE_MS, true);
    assert_eq!(shares(&fixture, &[3]), [(0, 0)]);
    assert!(replica_lists(&fixture, "kept").iter().all(|list| list.len() == 3));
    unfence(&fixture, 3);
    run_for(&fixture, MINUTE_MS / 2, true);
    assert_eq!(shares(&fixture, &[3]), [(0, 0)]);
    run_for(&fixture, 2 * MINUTE_MS, true);
    let counts: BTreeSet<usize> = shares(&fixture, &[1, 2, 3, 4]).iter().map(|share| share.0).collect();
    assert!(counts.len() <= 2 && !counts.contains(&0), "node 3 has its share again: {counts:?}");
}

#[test]
fn a_replaced_node_regains_its_share_from_a_controller_that_has_restarted() {
    let fixture = brokers(4);
    create(&fixture, "kept", 8);
    fence(&fixture, 3);
    run_for(&fixture, 17 * MINUTE_MS, true);
    assert_eq!(shares(&fixture, &[3]), [(0, 0)]);
    let fixture = fixture.restart();
    run_for(&fixture, 2 * MINUTE_MS, true);
    unfence(&fixture, 3);
    run_for(&fixture, 3 * MINUTE_MS, true);
    assert!(6 <= shares(&fixture, &[3])[0].0, "{:?}", shares(&fixture, &[1, 2, 3, 4]));
}

#[test]
fn a_node_that_returns_before_re_replication_finishes_keeps_its_replicas() {
    let fixture = brokers(4);
    create(&fixture, "kept", 4);
    let before = replica_lists(&fixture, "kept");
    fence(&fixture, 3);
    run_for(&fixture, 16 * MINUTE_MS, false);
    assert_eq!(fixture.image().moving_count(), 4, "three partitions of `kept`, and `__meta`");
    unfence(&fixture, 3);
    run_for(&fixture, 10_000, false);
    assert_eq!((replica_lists(&fixture, "kept"), fixture.image().moving_count()), (before, 0));
}

/// The cancellation holds until the next event.
#[test]
fn a_move_cancelled_by_an_operator_is_not_restarted() {
    let fixture = brokers(4);
    create(&fixture, "kept", 1);
    let before = replica_lists(&fixture, "kept");
    fence(&fixture, 3);
    run_for(&fixture, 16 * MINUTE_MS, false);
    assert_eq!(fixture.image().moving_count(), 2, "`kept` and `__meta`");
    reassign(&fixture, "kept", None);
    run_for(&fixture, 30 * MINUTE_MS, false);
    assert_eq!((replica_lists(&fixture, "kept"), fixture.image().moving_count()), (before, 1));
}

/// Five brokers. `event` starts moving replicas off node 3, and an operator then cancels the move of the topic `kept`.
fn with_cancelled_move(event: impl Fn(&Fixture)) -> Fixture {
    let fixture = brokers(5);
    create_with_leaders(&fixture, "kept", [1, 0, 0]);
    create(&fixture, "shared", 10);
    event(&fixture);
    reassign(&fixture, "kept", None);
    fixture
}

fn node_3_stays_offline(fixture: &Fixture) {
    fence(fixture, 3);
    run_for(fixture, 16 * MINUTE_MS, false);
}

fn decommission_node_3(fixture: &Fixture) {
    set(fixture, NODES_LEAVING_CONFIG, "3");
    run_for(fixture, 5_000, false);
}

#[test]
fn a_cancelled_move_stays_cancelled_when_the_other_moves_finish() {
    for event in [node_3_stays_offline, decommission_node_3] {
        let fixture = with_cancelled_move(event);
        run_for(&fixture, 30 * MINUTE_MS, true);
        assert_eq!(replica_lists(&fixture, "kept"), [[1, 2, 3]]);
        assert_eq!((shares(&fixture, &[3])[0].0, fixture.image().moving_count()), (1, 0));
    }
}

#[test]
fn a_cancelled_move_stays_cancelled_when_another_decommission_finishes() {
    let fixture = with_cancelled_move(|fixture| {
        set(fixture, NODES_LEAVING_CONFIG, "3,5");
        run_for(fixture, 5_000, false);
    });
    run_for(&fixture, 30 * MINUTE_MS, true);
    assert!(fixture.image().member(NodeId(5)).is_none());
    assert_eq!(replica_lists(&fixture, "kept"), [[1, 2, 3]]);
}

#[test]
fn a_cancelled_move_stays_cancelled_if_an_earlier_controller_started_it() {
    let fixture = brokers(4);
    create_with_leaders(&fixture, "kept", [1, 0, 0]);
    decommission_node_3(&fixture);
    let fixture = fixture.restart();
    run_for(&fixture, 5_000, false);
    reassign(&fixture, "kept", None);
    run_for(&fixture, 30 * MINUTE_MS, true);
    assert_eq!(replica_lists(&fixture, "kept"), [[1, 2, 3]]);
}

#[test]
fn a_cancelled_move_stays_cancelled_under_a_controller_that_has_restarted() {
    for event in [node_3_stays_offline, decommission_node_3] {
        let fixture = with_cancelled_move(|fixture| {
            apply(fixture, vec![SetFormatVersion::new(chronik_metadata::FIRST_EPOCH_FORMAT).into()]);
            event(fixture);
        });
        run_for(&fixture, 5_000, false);
        let fixture = fixture.restart();
        run_for(&fixture, 30 * MINUTE_MS, true);
        assert_eq!(replica_lists(&fixture, "kept"), [[1, 2, 3]]);
        set(&fixture, NODES_JOINING_CONFIG, "1");
        run_for(&fixture, 5 * MINUTE_MS, true);
        assert!(!replica_lists(&fixture, "kept")[0].contains(&3));
    }
}

#[test]
fn a_cancelled_move_restarts_at_the_next_event() {
    let joins: fn(&Fixture) = |fixture| join(fixture, 6);
    let request_rebalance = |fixture: &Fixture| set(fixture, NODES_JOINING_CONFIG, "1");
    let fence_node_5 = |fixture: &Fixture| fence(fixture, 5);
    for (position, next_event) in
        [joins, request_rebalance, fence_node_5, decommission_node_3].into_iter().enumerate()
    {
        let fixture = with_cancelled_move(node_3_stays_offline);
        run_for(&fixture, 5 * MINUTE_MS, true);
        assert_eq!(replica_lists(&fixture, "kept"), [[1, 2, 3]], "before event {position}");
        next_event(&fixture);
        run_for(&fixture, 20 * MINUTE_MS, true);
        assert!(!replica_lists(&fixture, "kept")[0].contains(&3), "after event {position}");
    }
}

#[test]
fn a_new_node_gets_its_share_once_it_is_stable_with_no_throttle_set_and_balancing_enabled() {
    let fixture = brokers(3);
    create(&fixture, "shared", 8);
    let before = fixture.image().topic("shared").cloned();
    let is_unchanged = || fixture.image().topic("shared").cloned() == before;
    join(&fixture, 4);
    run_for(&fixture, MINUTE_MS - 5_000, true);
    assert!(is_unchanged(), "the new node may go offline again");
    fence(&fixture, 4);
    unfence(&fixture, 4);
    let throttled = "follower.replication.throttled.replicas";
    let throttle = |list: &str| {
        let topic = ConfigResource::Topic("shared".into());
        apply(&fixture, vec![SetConfig::new(&topic, throttled, Some(list.to_owned())).into()]);
    };
    throttle("*");
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert!(is_unchanged(), "balancing would keep an operator from removing the throttle");
    throttle("");
    set(&fixture, "cluster.balance.enabled", "false");
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert!(is_unchanged());
    set(&fixture, "cluster.balance.enabled", "true");
    run_for(&fixture, 5 * MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4]);
    // 27 replicas and 9 leaderships.
    assert!(shares.iter().all(|(held, led)| (6..=7).contains(held) && (2..=3).contains(led)), "{shares:?}");
}

/// Node 4 has no replicas, so any plan would move some. The leadership counts differ by 3, which triggers nothing.
#[test]
fn a_rolling_restart_moves_no_replica() {
    let fixture = brokers(4);
    create_with_leaders(&fixture, "uneven", [2, 3, 3]);
    let placement =
        |fixture: &Fixture| [replica_lists(fixture, "uneven"), replica_lists(fixture, META_TOPIC)];
    let before = placement(&fixture);
    for id in [2, 3, 4] {
        fence(&fixture, id);
        run_for(&fixture, 2 * MINUTE_MS, true);
        fixture.add_broker(id, false);
        run_for(&fixture, 2 * MINUTE_MS, true);
        assert_eq!(fixture.image().active_brokers().count(), 4);
    }
    let fixture = fixture.restart();
    for minute in 0..60 {
        run_for(&fixture, MINUTE_MS, true);
        assert_eq!(placement(&fixture), before, "minute {minute}");
    }
    set(&fixture, NODES_JOINING_CONFIG, "4");
    run_for(&fixture, 2 * MINUTE_MS, true);
    assert_ne!(placement(&fixture), before, "a plan changes this placement");
}

/// Otherwise `kafka-reassign-partitions.sh --execute` would be rejected, and `--verify` would never find the cluster
/// idle.
#[test]
fn a_new_node_gets_its_share_only_after_a_manual_reassignment_finishes() {
    let fixture = brokers(3);
    let obstacle = || fixture.broker.controller.balance_status().obstacle;
    create(&fixture, "shared", 8);
    create_with_leaders(&fixture, "chosen", [1, 0, 0]);
    let before = replica_lists(&fixture, "shared");
    join(&fixture, 4);
    reassign(&fixture, "chosen", Some(&[1, 2, 4]));
    run_for(&fixture, 5 * MINUTE_MS, false);
    assert_eq!((replica_lists(&fixture, "shared"), fixture.image().moving_count()), (before, 1));
    assert_eq!(obstacle().as_deref(), Some("a manual reassignment is in progress"));
    run_for(&fixture, MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4]);
    // 30 replicas.
    assert!(shares.iter().all(|(held, _)| (7..=8).contains(held)), "{shares:?}");
    assert_eq!(obstacle(), None);
}

#[test]
fn a_decommissioned_node_hands_over_all_replicas() {
    let fixture = brokers(4);
    create(&fixture, "shared", 8);
    set(&fixture, NODES_LEAVING_CONFIG, "2");
    create(&fixture, "new", 4);
    assert!(
        replica_lists(&fixture, "new").iter().all(|list| !list.contains(&2)),
        "node 2 gets no new replicas"
    );
    run_for(&fixture, 3 * MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4]);
    assert_eq!(shares.iter().map(|share| share.0).collect::<Vec<_>>(), [13, 0, 13, 13]);
    assert!(shares.iter().all(|share| share.1 <= 5), "{shares:?}");
}

/// Node 4 is offline before its decommission is requested, so the decommission changes no input of the running plan.
#[test]
fn a_running_plan_does_not_wait_for_a_sync_to_an_offline_decommissioned_node() {
    let fixture = brokers(4);
    create(&fixture, "shared", 20);
    fence(&fixture, 4);
    run_for(&fixture, 20 * MINUTE_MS, true);
    join(&fixture, 5);
    run_for(&fixture, MINUTE_MS + 5_000, false);
    create(&fixture, "other", 1);
    reassign(&fixture, "other", Some(&[1, 2, 3]));
    run_for(&fixture, 5_000, false);
    reassign(&fixture, "other", Some(&[1, 2, 4]));
    run_for(&fixture, 5_000, false);
    set(&fixture, NODES_LEAVING_CONFIG, "4");
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!((fixture.image().moving_count(), shares(&fixture, &[4])), (0, vec![(0, 0)]));
}

/// As above, but the offline node already had a replica. A move to fewer replicas waits for all of its target replicas.
#[test]
fn a_running_plan_does_not_wait_for_a_move_that_keeps_an_offline_decommissioned_node() {
    let fixture = brokers(4);
    create(&fixture, "shared", 20);
    create_with_leaders(&fixture, "other", [1, 0, 0]);
    fence(&fixture, 3);
    reassign(&fixture, "other", Some(&[3, 4]));
    run_for(&fixture, 5_000, true);
    run_for(&fixture, 16 * MINUTE_MS, false);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    run_for(&fixture, 5_000, false);
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!((fixture.image().moving_count(), fixture.image().member(NodeId(3))), (0, None));
}

#[test]
fn a_plan_runs_until_its_syncs_finish_even_if_another_node_is_offline() {
    let fixture = brokers(5);
    create_with_leaders(&fixture, "kept", [1, 0, 0]);
    create_with_leaders(&fixture, "other", [1, 0, 0]);
    reassign(&fixture, "other", Some(&[1, 2, 5]));
    run_for(&fixture, 5_000, true);
    fence(&fixture, 3);
    fence(&fixture, 5);
    run_for(&fixture, 20 * MINUTE_MS, false);
    let status = fixture.broker.balance_status();
    assert_eq!(
        (status.cause, status.waiting_count),
        (Some(Cause::Gone(NodeId(3))), 0),
        "no second plan is queued"
    );
}

/// The sync to node 4 does not complete the move, because the offline node 5 is a target replica too.
#[test]
fn an_offline_target_replica_is_replaced_once_the_running_sync_finishes() {
    let fixture = brokers(5);
    create_with_leaders(&fixture, "other", [1, 0, 0]);
    reassign(&fixture, "other", Some(&[5, 3, 4]));
    fence(&fixture, 5);
    set(&fixture, NODES_LEAVING_CONFIG, "5");
    run_for(&fixture, MINUTE_MS, false);
    assert_eq!(fixture.image().moving_count(), 1);
    run_for(&fixture, MINUTE_MS, true);
    assert_eq!((fixture.image().moving_count(), fixture.image().member(NodeId(5))), (0, None));
}

#[test]
fn a_move_that_an_operator_has_just_replaced_is_not_reverted() {
    let fixture = brokers(5);
    create_with_leaders(&fixture, "kept", [1, 0, 0]);
    fence(&fixture, 3);
    run_for(&fixture, 16 * MINUTE_MS, false);
    unfence(&fixture, 3);
    let image = fixture.image();
    let mut requested = RequestedReassignments::new(&image, true, &|_| 1);
    requested.reassign("kept", PartitionIndex(0), Some(&[4, 5, 1])).unwrap();
    *fixture.metadata.competing.lock() = Some(CommandBatch::new(requested.into_commands()));
    for _ in 0..4 {
        fixture.advance(TICK_MS);
        run_controller(&fixture);
    }
    assert!(fixture.metadata.competing.lock().is_none(), "the controller proposed the revert");
    run_for(&fixture, 10_000, true);
    assert_eq!(replica_lists(&fixture, "kept"), [[4, 5, 1]]);
}

/// Node 5 is due to get replicas from all other nodes, and the moves from node 2 would be reverted as soon as they
/// started.
#[test]
fn no_replica_moves_back_and_forth_while_a_node_settles_after_a_cancelled_decommission() {
    let fixture = brokers(4);
    create(&fixture, "shared", 80);
    set(&fixture, NODES_LEAVING_CONFIG, "2");
    join(&fixture, 5);
    run_for(&fixture, MINUTE_MS + 5_000, false);
    unset(&fixture, NODES_LEAVING_CONFIG);
    run_for(&fixture, 2_000, false);
    let epochs = || -> Vec<_> {
        let image = fixture.image();
        let partitions = image.topic("shared").unwrap().partitions();
        partitions.map(|(_, state)| state.partition_epoch).collect()
    };
    let before = epochs();
    run_for(&fixture, MINUTE_MS / 2, false);
    assert_eq!(epochs(), before);
    run_for(&fixture, 5 * MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4, 5]);
    // 243 replicas.
    assert!(shares.iter().all(|(held, _)| (48..=49).contains(held)), "{shares:?}");
}

/// The decommission is cancelled once with syncs in progress, and once while it is paused, as it would be without disk
/// space.
#[test]
fn a_node_whose_decommission_is_cancelled_keeps_its_replicas_and_regains_its_share() {
    for is_paused in [false, true] {
        let fixture = brokers(4);
        create(&fixture, "shared", 80);
        set(&fixture, NODES_LEAVING_CONFIG, "2");
        run_for(&fixture, 5_000, false);
        run_for(&fixture, TICK_MS, true);
        run_for(&fixture, 5_000, false);
        if is_paused {
            set(&fixture, "cluster.balance.enabled", "false");
            run_for(&fixture, 5_000, true);
        }
        assert_eq!(fixture.image().moving_count() == 0, is_paused);
        let held = || -> Vec<bool> {
            replica_lists(&fixture, "shared").iter().map(|list| list.contains(&2)).collect()
        };
        let before = held();
        assert!((1..45).contains(&shares(&fixture, &[2])[0].0), "the decommission is partly done");
        unset(&fixture, NODES_LEAVING_CONFIG);
        set(&fixture, "cluster.balance.enabled", "true");
        run_for(&fixture, TICK_MS, false);
        run_for(&fixture, MINUTE_MS - 5_000, true);
        assert_eq!(held(), before, "node 2 keeps its replicas while it settles");
        run_for(&fixture, 3 * MINUTE_MS, true);
        let shares = shares(&fixture, &[1, 2, 3, 4]);
        // 243 replicas and 81 leaderships.
        let is_even = |(held, led): &(usize, usize)| (60..=61).contains(held) && (20..=21).contains(led);
        assert!(shares.iter().all(is_even), "{shares:?}");
    }
}

/// The pending rebalance survives a power loss of all nodes, even if the new node already had part of its share.
#[test]
fn a_new_node_gets_its_share_after_all_nodes_restart() {
    for waits_ms in [MINUTE_MS / 2, MINUTE_MS + 5_000] {
        let fixture = brokers(3);
        create(&fixture, "shared", 40);
        join(&fixture, 4);
        // No initial sync finishes before the restart.
        run_for(&fixture, waits_ms, false);
        let fixture = fixture.restart();
        run_for(&fixture, 5 * MINUTE_MS, true);
        let shares = shares(&fixture, &[1, 2, 3, 4]);
        // 123 replicas.
        assert!(shares.iter().all(|(held, _)| (30..=31).contains(held)), "{shares:?}");
        let all = ConfigResource::BrokerDefault;
        assert_eq!(fixture.image().config(&all, NODES_JOINING_CONFIG), None, "the rebalance is complete");
    }
}

/// Mock brokers that report their disk usage, given in percent. Each partition of the topic `sized` takes 4 % of a
/// disk.
struct Disks(Mutex<BTreeMap<NodeId, i64>>);

impl PeerClient for Disks {
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        if channel == PeerChannel::Disks {
            let Some(full_percent) = self.0.lock().get(&to).copied() else {
                return done(Err(PeerError("no response".to_owned())));
            };
            let total_bytes = 1_000_000_000;
            let sized = |partition_index| DescribeLogDirsPartition {
                partition_index,
                partition_size: total_bytes / 25,
                ..Default::default()
            };
            let topics = vec![DescribeLogDirsTopic {
                name: "sized".to_owned(),
                partitions: (0..12).map(sized).collect(),
            }];
            let without_sizes = DescribeLogDirsRequest { topics: Some(Vec::new()) };
            let without_sizes = encode_request(0, Some(CLIENT_ID), &without_sizes, 4).unwrap();
            let topics = if frame == without_sizes { Vec::new() } else { topics };
            let usable_bytes = total_bytes / 100 * (100 - full_percent);
            let dir = DescribeLogDirsResult { total_bytes, usable_bytes, topics, ..Default::default() };
            let body = DescribeLogDirsResponse { results: vec![dir], ..Default::default() };
            done(Ok(encode_response(0, &body, 4).unwrap().slice(FRAME_LENGTH_BYTES..)));
        }
    }
}

#[test]
fn re_replication_starts_all_small_partitions_but_only_eight_large_ones() {
    let disks = Arc::new(Disks(Mutex::new([2, 3].map(|id| (NodeId(id), 10)).into())));
    let fixture = brokers(2);
    create(&fixture, "sized", 12);
    create(&fixture, "small", 40);
    let fixture = fixture.kill_and_restart(disks);
    join(&fixture, 3);
    run_for(&fixture, 5_000, false);
    let moving = |name: &str| fixture.image().moving().filter(|(topic, ..)| &*topic.name == name).count();
    assert_eq!(["sized", "small"].map(moving), [8, 40]);
}

#[test]
fn a_node_with_a_nearly_full_disk_gets_no_replicas_until_an_operator_requests_a_rebalance() {
    let disks =
        Arc::new(Disks(Mutex::new([(2, 10), (3, 10), (4, 81)].map(|(id, full)| (NodeId(id), full)).into())));
    let fixture = brokers(3).kill_and_restart(Arc::clone(&disks) as Arc<dyn PeerClient>);
    create(&fixture, "shared", 8);
    join(&fixture, 4);
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(shares(&fixture, &[4]), [(0, 0)]);
    disks.0.lock().insert(NodeId(4), 20);
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(shares(&fixture, &[4]), [(0, 0)], "only events trigger a rebalance");
    set(&fixture, NODES_JOINING_CONFIG, "4");
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert!((6..=7).contains(&shares(&fixture, &[4])[0].0), "{:?}", replica_lists(&fixture, "shared"));
    // Re-replication protects data, so it accepts fuller disks as long as they have any space.
    for (full_percent, is_replaced) in [(96, false), (90, true)] {
        let fixture = brokers(4).kill_and_restart(Arc::clone(&disks) as Arc<dyn PeerClient>);
        disks.0.lock().insert(NodeId(4), full_percent);
        create(&fixture, "kept", 1);
        reassign(&fixture, "kept", Some(&[1, 2, 3]));
        run_for(&fixture, 5_000, true);
        fence(&fixture, 3);
        run_for(&fixture, 20 * MINUTE_MS, true);
        assert_eq!(replica_lists(&fixture, "kept")[0].contains(&4), is_replaced, "{full_percent}");
    }
}

/// The broker that accepts a decommission request has no disk reports.
#[test]
fn a_decommissioned_node_keeps_its_replicas_until_another_node_has_disk_space() {
    let (fixture, disks) = with_node_4_disk(96);
    run_for(&fixture, MINUTE_MS, true);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    run_for(&fixture, 5 * MINUTE_MS, true);
    let kept = replica_lists(&fixture, "sized").iter().filter(|list| list.contains(&3)).count();
    assert_eq!((kept, replicas_on_node_4(&fixture)), (2, 6), "only node 4 could take these two");
    assert!(fixture.image().leaving().contains(&NodeId(3)), "the decommission stays pending");
    disks.0.lock().insert(NodeId(4), 20);
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert!(fixture.image().member(NodeId(3)).is_none(), "{:?}", replica_lists(&fixture, "sized"));
}

/// The value that `/cluster` reports as `waits_because`.
fn waits_because(fixture: &Fixture) -> String {
    fixture.broker.controller.balance_status().obstacle.unwrap_or_default()
}

#[test]
fn a_decommission_without_disk_space_reports_why_it_waits() {
    let (fixture, disks) = with_node_4_disk(96);
    run_for(&fixture, MINUTE_MS, true);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(
        waits_because(&fixture),
        "node 3 is leaving, with 3 partitions left: the disks of the other nodes are too full. Free disk space on them, or add a node"
    );
    disks.0.lock().insert(NodeId(4), 20);
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(waits_because(&fixture), "");
}

#[test]
fn re_replication_without_enough_nodes_reports_why_it_waits() {
    let fixture = brokers(3);
    create(&fixture, "kept", 6);
    node_3_stays_offline(&fixture);
    assert_eq!(
        waits_because(&fixture),
        "node 3 is gone, with 7 partitions left: there are too few nodes. Start the offline nodes, or add a node"
    );
    unfence(&fixture, 3);
    run_for(&fixture, 5_000, true);
    assert_eq!(waits_because(&fixture), "");
}

#[test]
fn re_replication_without_a_leader_reports_why_it_waits() {
    let fixture = brokers(4);
    create_with_leaders(&fixture, "kept", [0, 0, 1]);
    let topic = fixture.image().topic("kept").cloned().unwrap();
    let (index, _) = topic.partitions().next().unwrap();
    apply(&fixture, vec![UpdateIsr::new(topic.id, index, &[NodeId(3)], None).into()]);
    fence(&fixture, 3);
    run_for(&fixture, 20 * MINUTE_MS, true);
    let reported = waits_because(&fixture);
    assert!(reported.starts_with("node 3 is gone, with 1 partition left: there is no leader"), "{reported}");
}

/// Nodes 1 and 2 have all records, so suggesting an unclean election would be wrong.
#[test]
fn a_manual_move_to_only_an_offline_node_is_reported_as_a_manual_reassignment() {
    let fixture = brokers(4);
    create_with_leaders(&fixture, "kept", [1, 0, 0]);
    fence(&fixture, 3);
    reassign(&fixture, "kept", Some(&[3]));
    run_for(&fixture, 20 * MINUTE_MS, true);
    let reported = waits_because(&fixture);
    assert!(
        reported.starts_with("node 3 is gone, with 1 partition left: a manual reassignment"),
        "{reported}"
    );
}

#[test]
fn a_decommission_reports_that_it_waits_for_an_operator() {
    let fixture = with_cancelled_move(decommission_node_3);
    let assert_reason = |reason: &str| {
        let reported = waits_because(&fixture);
        assert!(
            reported.starts_with(&format!("node 3 is leaving, with 1 partition left: {reason}")),
            "{reported}"
        );
    };
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_reason("an operator cancelled");
    reassign(&fixture, "kept", Some(&[4, 2, 3]));
    run_for(&fixture, 5_000, false);
    assert_reason("a manual reassignment");
    set(&fixture, "cluster.balance.enabled", "false");
    run_for(&fixture, 5_000, true);
    assert_reason("balancing is disabled");
    set(&fixture, "cluster.balance.enabled", "true");
    set(&fixture, NODES_JOINING_CONFIG, "1");
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert!(fixture.image().member(NodeId(3)).is_none());
    assert_eq!(waits_because(&fixture), "");
}

/// Topics on a single node are permanently under-replicated, and internal topics shrink with their cluster.
#[test]
fn a_small_cluster_reports_no_stall() {
    let fixture = single_broker();
    create(&fixture, "early", 3);
    run_for(&fixture, MINUTE_MS, true);
    assert_eq!(waits_because(&fixture), "");
    let fixture = brokers(4);
    fence(&fixture, 4);
    set(&fixture, NODES_LEAVING_CONFIG, "4");
    run_controller(&fixture);
    assert!(fixture.image().member(NodeId(4)).is_none());
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    for _ in 0..20 {
        run_controller(&fixture);
        assert_eq!(waits_because(&fixture), "");
        run_for(&fixture, TICK_MS, true);
    }
    assert!(fixture.image().member(NodeId(3)).is_none());
}

/// Four brokers with the topic `sized`. The disk of broker 4 is `full_percent` full, and the others have free space.
fn with_node_4_disk(full_percent: i64) -> (Fixture, Arc<Disks>) {
    let fills = [(2, 30), (3, 30), (4, full_percent)].map(|(id, full)| (NodeId(id), full));
    let disks = Arc::new(Disks(Mutex::new(fills.into())));
    let fixture = brokers(4).kill_and_restart(Arc::clone(&disks) as Arc<dyn PeerClient>);
    create(&fixture, "sized", 8);
    (fixture, disks)
}

fn replicas_on_node_4(fixture: &Fixture) -> usize {
    replica_lists(fixture, "sized").iter().filter(|list| list.contains(&4)).count()
}

#[test]
fn a_disk_that_stays_full_is_relieved_once_even_if_reports_lag() {
    let (fixture, disks) = with_node_4_disk(85);
    run_for(&fixture, 9 * MINUTE_MS, true);
    assert_eq!(replicas_on_node_4(&fixture), 6, "retention may still free space");
    run_for(&fixture, 3 * MINUTE_MS, true);
    assert_eq!(replicas_on_node_4(&fixture), 3, "from 85 % to 73 %");
    run_for(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(replicas_on_node_4(&fixture), 3, "the broker still reports its old usage");
    disks.0.lock().insert(NodeId(4), 73);
    run_for(&fixture, 20 * MINUTE_MS, true);
    assert_eq!(replicas_on_node_4(&fixture), 3, "no replica moves back to balance the counts");
}

#[test]
fn no_replica_leaves_a_disk_at_80_percent_after_a_dip_or_without_reports() {
    let (fixture, disks) = with_node_4_disk(80);
    for (full_percent, minutes) in [(80, 12), (85, 8), (78, 2), (85, 6)] {
        disks.0.lock().insert(NodeId(4), full_percent);
        run_for(&fixture, minutes * MINUTE_MS, true);
        assert_eq!(replicas_on_node_4(&fixture), 6, "{minutes} minutes at {full_percent} %");
    }
    disks.0.lock().remove(&NodeId(4));
    run_for(&fixture, 12 * MINUTE_MS, true);
    assert_eq!(replicas_on_node_4(&fixture), 6, "the last report is stale");
}

#[test]
fn a_full_disk_is_not_relieved_while_a_node_is_offline() {
    let (fixture, disks) = with_node_4_disk(85);
    let obstacle = || fixture.broker.controller.balance_status().obstacle;
    fence(&fixture, 2);
    run_for(&fixture, 12 * MINUTE_MS, true);
    assert_eq!((replicas_on_node_4(&fixture), obstacle().as_deref()), (6, Some("node 2 is offline")));
    disks.0.lock().insert(NodeId(4), 60);
    run_for(&fixture, 2 * MINUTE_MS, true);
    assert_eq!(obstacle(), None, "no rebalance is pending any more");
}

/// Creates a topic on brokers 1 to 3. `counts` gives the number of partitions that each of them leads.
fn create_with_leaders(fixture: &Fixture, name: &str, counts: [usize; 3]) {
    let lists = [[1, 2, 3], [2, 3, 1], [3, 1, 2]].into_iter().zip(counts);
    let lists = lists.flat_map(|(list, count)| vec![list.to_vec(); count]);
    let assign = |(partition_index, broker_ids)| CreatableReplicaAssignment { partition_index, broker_ids };
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: (0..).zip(lists).map(assign).collect(),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let response: CreateTopicsResponse = fixture.call(7, &request);
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

fn leader_counts(fixture: &Fixture) -> Vec<usize> {
    shares(fixture, &[1, 2, 3]).iter().map(|share| share.1).collect()
}

/// Broker 1 also leads `__meta`.
#[test]
fn leaderships_that_differ_by_more_than_3_and_a_tenth_are_rebalanced_after_five_minutes() {
    for (counts, balanced) in [([4, 2, 2], [5, 2, 2]), ([4, 3, 1], [3, 3, 3]), ([39, 36, 36], [40, 36, 36])] {
        let fixture = brokers(3);
        create_with_leaders(&fixture, "uneven", counts);
        let before = leader_counts(&fixture);
        run_for(&fixture, 4 * MINUTE_MS, false);
        assert_eq!(leader_counts(&fixture), before);
        run_for(&fixture, 2 * MINUTE_MS, false);
        assert_eq!(leader_counts(&fixture), balanced);
    }
}

#[test]
fn leaders_chosen_by_an_operator_are_not_rebalanced() {
    let fixture = brokers(3);
    for name in ["a", "b", "c", "d", "e", "f"] {
        create_with_leaders(&fixture, name, [1, 0, 0]);
        reassign(&fixture, name, Some(&[2, 1, 3]));
    }
    run_for(&fixture, 12 * MINUTE_MS, true);
    assert_eq!(leader_counts(&fixture), [1, 6, 0]);
}

#[test]
fn a_node_that_flaps_for_an_hour_causes_no_reassignment() {
    let fixture = brokers(4);
    create(&fixture, "kept", 4);
    let before = replica_lists(&fixture, "kept");
    for change in [fence, unfence].into_iter().cycle().take(180) {
        change(&fixture, 3);
        run_for(&fixture, 20_000, false);
        assert_eq!(replica_lists(&fixture, "kept"), before);
    }
}

#[test]
fn two_nodes_decommissioned_together_are_both_unregistered() {
    let fixture = brokers(5);
    create(&fixture, "shared", 10);
    set(&fixture, NODES_LEAVING_CONFIG, "2,3");
    run_for(&fixture, 3 * MINUTE_MS, true);
    let image = fixture.image();
    assert_eq!(image.brokers().map(|broker| broker.id.get()).collect::<Vec<_>>(), [1, 4, 5]);
    assert!(image.leaving().is_empty());
    assert!(shares(&fixture, &[1, 4, 5]).iter().all(|share| share.0 == 11));
}

#[test]
fn a_target_replica_that_stays_offline_is_replaced() {
    let fixture = brokers(5);
    create_with_leaders(&fixture, "kept", [1, 0, 0]);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    run_for(&fixture, 5_000, false);
    let target = replica_lists(&fixture, "kept")[0].iter().copied().find(|node| 3 < *node).unwrap();
    fence(&fixture, target);
    run_for(&fixture, 17 * MINUTE_MS, true);
    let held: BTreeSet<i32> = replica_lists(&fixture, "kept").concat().into_iter().collect();
    assert_eq!(held, [1, 2, if target == 4 { 5 } else { 4 }].into());
}
