//! The cluster heals and balances itself: what calls for it, what it waits for, and what it leaves alone.

mod racks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chronik_controller::balance::{Cause, NODES_JOINING_CONFIG};
use chronik_controller::{META_TOPIC, RequestedReassignments, end_of_move};
use chronik_metadata::{
    AdmitNode, Command, CommandBatch, ConfigResource, LivenessChange, MemberImage, NODES_LEAVING_CONFIG,
    SetConfig, SetFormatVersion, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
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
    CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse, DescribeLogDirsResponse,
};
use chronik_types::{DiskId, NodeId, PartitionIndex};
use parking_lot::Mutex;

use super::Fixture;
use super::leadership::apply;
use crate::config::{BrokerConfig, ClusterNode};
use crate::{PeerCallback, PeerChannel, PeerClient, PeerError};

const MINUTE_MS: u64 = 60_000;
/// How often the controller looks here, as it does when something has changed.
const LOOK_MS: u64 = 500;

/// Broker 1 of a cluster in which topics are to have three replicas.
fn alone() -> Fixture {
    let node = ClusterNode { id: NodeId(1), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let config =
        BrokerConfig { cluster_nodes: vec![node], default_replication_factor: 3, ..BrokerConfig::default() };
    let fixture = Fixture::with_config(config);
    apply(&fixture, vec![SetFormatVersion::new(3).into(), admit(1)]);
    run(&fixture);
    fixture
}

/// The same with brokers up to this one, none of which has joined later than the first topic.
fn brokers(count: i32) -> Fixture {
    let fixture = alone();
    for id in 2..=count {
        join(&fixture, id);
    }
    live(&fixture, 5_000, true);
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
    run(fixture);
}

fn run(fixture: &Fixture) {
    fixture.broker.controller.run(fixture.broker.cluster.clock.now());
}

/// Makes a topic of the usual number of replicas.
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

/// Time passes, and whoever is in service copies what it is given, if anybody does.
fn live(fixture: &Fixture, ms: u64, copies: bool) {
    for _ in 0..ms / LOOK_MS {
        fixture.pass(LOOK_MS);
        run(fixture);
        let image = fixture.image();
        let active: BTreeSet<NodeId> = image.active_brokers().map(|broker| broker.id).collect();
        for topic in image.topics() {
            for (index, state) in topic.partitions().filter(|(_, state)| state.leader.is_some()) {
                let has_it = |node: &NodeId| active.contains(node) && (copies || !state.is_copying(*node));
                let isr: Vec<NodeId> = state.replicas.iter().copied().filter(has_it).collect();
                if isr.len() > state.isr.len() {
                    apply(fixture, vec![UpdateIsr::new(topic.id, index, &isr, None).into()]);
                }
            }
        }
        let image = fixture.image();
        for (topic, index, state) in image.moving() {
            let end = end_of_move((topic.id, index), state, 1, &active);
            apply(fixture, end.map_or_else(Vec::new, |end| end.commands));
        }
    }
}

/// The replicas of a topic's partitions.
fn lists(fixture: &Fixture, topic: &str) -> Vec<Vec<i32>> {
    let image = fixture.image();
    let partitions = image.topic(topic).unwrap().partitions();
    partitions.map(|(_, state)| state.replicas.iter().map(|node| node.get()).collect()).collect()
}

/// How many replicas and leads nodes have.
fn shares(fixture: &Fixture, nodes: &[i32]) -> Vec<(usize, usize)> {
    let lists: Vec<Vec<i32>> =
        fixture.image().topics().flat_map(|topic| lists(fixture, &topic.name)).collect();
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
    fixture.metadata.hear(LivenessChange::Gone { node: NodeId(id) });
}

fn unfence(fixture: &Fixture, id: i32) {
    fixture.metadata.hear(LivenessChange::Returned { node: NodeId(id) });
}

/// What an operator asks for; `None` cancels.
fn reassign(fixture: &Fixture, topic: &str, replicas: Option<&[i32]>) {
    let partitions =
        vec![ReassignablePartition { partition_index: 0, replicas: replicas.map(<[i32]>::to_vec) }];
    let topics = vec![ReassignableTopic { name: topic.to_owned(), partitions }];
    let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
    let answer: AlterPartitionReassignmentsResponse = fixture.call(1, &request);
    assert_eq!(answer.responses[0].partitions[0].error_code, 0, "{answer:?}");
}

#[test]
fn topics_that_were_made_too_early_get_their_replicas_when_nodes_join() {
    let fixture = alone();
    create(&fixture, "early", 3);
    assert_eq!(lists(&fixture, "early"), [[1], [1], [1]]);
    live(&fixture, MINUTE_MS, true);
    assert_eq!(lists(&fixture, "early"), [[1], [1], [1]], "there is nobody else");
    join(&fixture, 2);
    live(&fixture, 5_000, true);
    assert_eq!(lists(&fixture, "early"), [[1, 2], [1, 2], [1, 2]]);
    join(&fixture, 3);
    live(&fixture, 10_000, true);
    assert_eq!(lists(&fixture, "early"), [[1, 2, 3], [1, 2, 3], [1, 2, 3]]);
    assert_eq!(lists(&fixture, META_TOPIC), [[1, 2, 3]]);
    live(&fixture, 2 * MINUTE_MS, true);
    assert_eq!(
        shares(&fixture, &[1, 2, 3]).iter().map(|share| share.1).max(),
        Some(2),
        "leads are shared too"
    );
    let image = fixture.image();
    live(&fixture, 10 * MINUTE_MS, true);
    assert_eq!(fixture.image(), image, "from then on nothing moves");
}

#[test]
fn a_number_of_replicas_that_an_operator_has_chosen_stays() {
    let fixture = brokers(3);
    create(&fixture, "chosen", 1);
    reassign(&fixture, "chosen", Some(&[2, 1]));
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(lists(&fixture, "chosen"), [[2, 1]]);
    let more = CreatePartitionsTopic { name: "chosen".to_owned(), count: 3, assignments: None };
    let request = CreatePartitionsRequest { topics: vec![more], timeout_ms: 1_000, validate_only: false };
    let response: CreatePartitionsResponse = fixture.call(3, &request);
    assert_eq!(response.results[0].error_code, 0, "{response:?}");
    live(&fixture, 5 * MINUTE_MS, true);
    let counts: Vec<usize> = lists(&fixture, "chosen").iter().map(Vec::len).collect();
    assert_eq!(counts, [2, 2, 2], "partitions that are added later have as many");
}

/// Every other partition has node 3 alone in sync, and there is nobody to copy from while that is away.
#[test]
fn partitions_without_a_leader_hold_up_no_others() {
    let fixture = brokers(4);
    create(&fixture, "half", 80);
    let topic = fixture.image().topic("half").cloned().unwrap();
    let is_lost = |place: usize, list: &[i32]| place.is_multiple_of(2) && list.contains(&3);
    let before = lists(&fixture, "half");
    for (place, (index, _)) in topic.partitions().enumerate() {
        if !is_lost(place, &before[place]) {
            continue;
        }
        let lead = SetPartitionLeader::new(topic.id, index, Some(NodeId(3)));
        apply(&fixture, vec![lead.into(), UpdateIsr::new(topic.id, index, &[NodeId(3)], None).into()]);
    }
    fence(&fixture, 3);
    live(&fixture, 20 * MINUTE_MS, true);
    for (place, (list, before)) in lists(&fixture, "half").iter().zip(&before).enumerate() {
        if is_lost(place, before) {
            assert_eq!(list, before, "partition {place} waits for node 3");
        } else {
            assert!(!list.contains(&3), "partition {place} has got another replica: {list:?}");
        }
    }
    assert_eq!(fixture.image().moving_count(), 0);
}

#[test]
fn nothing_changes_where_nobody_can_take_the_place_of_a_node_that_is_gone() {
    let fixture = brokers(3);
    create(&fixture, "in-turn", 6);
    let before = lists(&fixture, "in-turn");
    fence(&fixture, 3);
    live(&fixture, 20 * MINUTE_MS, true);
    assert_eq!(lists(&fixture, "in-turn"), before);
    unfence(&fixture, 3);
    live(&fixture, 20 * MINUTE_MS, true);
    assert_eq!(lists(&fixture, "in-turn"), before);
}

#[test]
fn others_take_the_place_of_a_node_that_stays_away() {
    let fixture = brokers(4);
    create(&fixture, "kept", 4);
    let before = lists(&fixture, "kept");
    fence(&fixture, 3);
    live(&fixture, 14 * MINUTE_MS, true);
    assert_eq!(lists(&fixture, "kept"), before, "it may only restart");
    live(&fixture, 3 * MINUTE_MS, true);
    assert_eq!(shares(&fixture, &[3]), [(0, 0)]);
    assert!(lists(&fixture, "kept").iter().all(|list| list.len() == 3));
    unfence(&fixture, 3);
    live(&fixture, MINUTE_MS / 2, true);
    assert_eq!(shares(&fixture, &[3]), [(0, 0)]);
    live(&fixture, 2 * MINUTE_MS, true);
    let counts: BTreeSet<usize> = shares(&fixture, &[1, 2, 3, 4]).iter().map(|share| share.0).collect();
    assert!(counts.len() <= 2 && !counts.contains(&0), "it has its share again: {counts:?}");
}

#[test]
fn a_node_that_is_back_before_the_copy_is_whole_keeps_its_replicas() {
    let fixture = brokers(4);
    create(&fixture, "kept", 4);
    let before = lists(&fixture, "kept");
    fence(&fixture, 3);
    live(&fixture, 16 * MINUTE_MS, false);
    assert_eq!(fixture.image().moving_count(), 4, "three of these, and the first topic");
    unfence(&fixture, 3);
    live(&fixture, 10_000, false);
    assert_eq!((lists(&fixture, "kept"), fixture.image().moving_count()), (before, 0));
}

/// Until something else happens.
#[test]
fn what_an_operator_cancels_is_left_alone() {
    let fixture = brokers(4);
    create(&fixture, "kept", 1);
    let before = lists(&fixture, "kept");
    fence(&fixture, 3);
    live(&fixture, 16 * MINUTE_MS, false);
    assert_eq!(fixture.image().moving_count(), 2, "this and the first topic");
    reassign(&fixture, "kept", None);
    live(&fixture, 30 * MINUTE_MS, false);
    assert_eq!((lists(&fixture, "kept"), fixture.image().moving_count()), (before, 1));
}

/// Five brokers. After the event the replicas of node 3 are being moved, and an operator has cancelled the move of the topic `kept`.
fn with_cancelled_move(event: impl Fn(&Fixture)) -> Fixture {
    let fixture = brokers(5);
    create_led(&fixture, "kept", [1, 0, 0]);
    create(&fixture, "shared", 10);
    event(&fixture);
    reassign(&fixture, "kept", None);
    fixture
}

fn third_is_gone(fixture: &Fixture) {
    fence(fixture, 3);
    live(fixture, 16 * MINUTE_MS, false);
}

fn third_leaves(fixture: &Fixture) {
    set(fixture, NODES_LEAVING_CONFIG, "3");
    live(fixture, 5_000, false);
}

#[test]
fn a_cancelled_move_stays_cancelled_when_the_other_moves_end() {
    for event in [third_is_gone, third_leaves] {
        let fixture = with_cancelled_move(event);
        live(&fixture, 30 * MINUTE_MS, true);
        assert_eq!(lists(&fixture, "kept"), [[1, 2, 3]]);
        assert_eq!((shares(&fixture, &[3])[0].0, fixture.image().moving_count()), (1, 0));
    }
}

#[test]
fn a_cancelled_move_stays_cancelled_when_another_removal_ends() {
    let fixture = with_cancelled_move(|fixture| {
        set(fixture, NODES_LEAVING_CONFIG, "3,5");
        live(fixture, 5_000, false);
    });
    live(&fixture, 30 * MINUTE_MS, true);
    assert!(fixture.image().member(NodeId(5)).is_none());
    assert_eq!(lists(&fixture, "kept"), [[1, 2, 3]]);
}

#[test]
fn a_cancelled_move_stays_cancelled_although_an_earlier_controller_began_it() {
    let fixture = brokers(4);
    create_led(&fixture, "kept", [1, 0, 0]);
    third_leaves(&fixture);
    let fixture = fixture.restart();
    live(&fixture, 5_000, false);
    reassign(&fixture, "kept", None);
    live(&fixture, 30 * MINUTE_MS, true);
    assert_eq!(lists(&fixture, "kept"), [[1, 2, 3]]);
}

#[test]
fn a_cancelled_move_begins_again_with_the_next_event() {
    let joins: fn(&Fixture) = |fixture| join(fixture, 6);
    let is_asked_for = |fixture: &Fixture| set(fixture, NODES_JOINING_CONFIG, "1");
    let fifth_is_gone = |fixture: &Fixture| fence(fixture, 5);
    for (place, next_event) in [joins, is_asked_for, fifth_is_gone, third_leaves].into_iter().enumerate() {
        let fixture = with_cancelled_move(third_is_gone);
        live(&fixture, 5 * MINUTE_MS, true);
        assert_eq!(lists(&fixture, "kept"), [[1, 2, 3]], "before event {place}");
        next_event(&fixture);
        live(&fixture, 20 * MINUTE_MS, true);
        assert!(!lists(&fixture, "kept")[0].contains(&3), "after event {place}");
    }
}

#[test]
fn a_node_that_joins_gets_its_share_when_all_are_there_and_nobody_else_moves_anything() {
    let fixture = brokers(3);
    create(&fixture, "shared", 8);
    let before = fixture.image().topic("shared").cloned();
    let is_as_before = || fixture.image().topic("shared").cloned() == before;
    join(&fixture, 4);
    live(&fixture, MINUTE_MS - 5_000, true);
    assert!(is_as_before(), "it may go again");
    fence(&fixture, 4);
    unfence(&fixture, 4);
    let throttled = "follower.replication.throttled.replicas";
    let throttle = |list: &str| {
        let topic = ConfigResource::Topic("shared".into());
        apply(&fixture, vec![SetConfig::new(&topic, throttled, Some(list.to_owned())).into()]);
    };
    throttle("*");
    live(&fixture, 5 * MINUTE_MS, true);
    assert!(is_as_before(), "an operator would never get rid of a throttle");
    throttle("");
    set(&fixture, "cluster.balance.enabled", "false");
    live(&fixture, 5 * MINUTE_MS, true);
    assert!(is_as_before());
    set(&fixture, "cluster.balance.enabled", "true");
    live(&fixture, 5 * MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4]);
    // 27 replicas and 9 leads.
    assert!(shares.iter().all(|(held, led)| (6..=7).contains(held) && (2..=3).contains(led)), "{shares:?}");
}

/// Node 4 holds nothing, so that any plan would move replicas. Leads differ by 3, which is no event.
#[test]
fn a_rolling_restart_moves_no_replica() {
    let fixture = brokers(4);
    create_led(&fixture, "uneven", [2, 3, 3]);
    let placement = |fixture: &Fixture| [lists(fixture, "uneven"), lists(fixture, META_TOPIC)];
    let before = placement(&fixture);
    for id in [2, 3, 4] {
        fence(&fixture, id);
        live(&fixture, 2 * MINUTE_MS, true);
        fixture.add_broker(id, false);
        live(&fixture, 2 * MINUTE_MS, true);
        assert_eq!(fixture.image().active_brokers().count(), 4);
    }
    let fixture = fixture.restart();
    for minute in 0..60 {
        live(&fixture, MINUTE_MS, true);
        assert_eq!(placement(&fixture), before, "minute {minute}");
    }
    set(&fixture, NODES_JOINING_CONFIG, "4");
    live(&fixture, 2 * MINUTE_MS, true);
    assert_ne!(placement(&fixture), before, "a plan changes this placement");
}

/// Else `--execute` would be refused, and `--verify` would never find that nothing is under way.
#[test]
fn a_node_that_joins_waits_for_its_share_until_the_move_of_an_operator_has_ended() {
    let fixture = brokers(3);
    let obstacle = || fixture.broker.controller.balance_status().obstacle;
    create(&fixture, "shared", 8);
    create_led(&fixture, "chosen", [1, 0, 0]);
    let before = lists(&fixture, "shared");
    join(&fixture, 4);
    reassign(&fixture, "chosen", Some(&[1, 2, 4]));
    live(&fixture, 5 * MINUTE_MS, false);
    assert_eq!((lists(&fixture, "shared"), fixture.image().moving_count()), (before, 1));
    assert_eq!(obstacle().as_deref(), Some("a manual reassignment is in progress"));
    live(&fixture, MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4]);
    // 30 replicas.
    assert!(shares.iter().all(|(held, _)| (7..=8).contains(held)), "{shares:?}");
    assert_eq!(obstacle(), None);
}

#[test]
fn a_node_that_is_to_leave_gives_everything_away() {
    let fixture = brokers(4);
    create(&fixture, "shared", 8);
    set(&fixture, NODES_LEAVING_CONFIG, "2");
    create(&fixture, "new", 4);
    assert!(lists(&fixture, "new").iter().all(|list| !list.contains(&2)), "it gets nothing more");
    live(&fixture, 3 * MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4]);
    assert_eq!(shares.iter().map(|share| share.0).collect::<Vec<_>>(), [13, 0, 13, 13]);
    assert!(shares.iter().all(|share| share.1 <= 5), "{shares:?}");
}

/// Node 4 is gone before its removal is asked for, so the removal changes no input of the plan that is under way.
#[test]
fn a_plan_under_way_does_not_wait_for_a_copy_to_a_dead_node_that_is_removed() {
    let fixture = brokers(4);
    create(&fixture, "shared", 20);
    fence(&fixture, 4);
    live(&fixture, 20 * MINUTE_MS, true);
    join(&fixture, 5);
    live(&fixture, MINUTE_MS + 5_000, false);
    create(&fixture, "other", 1);
    reassign(&fixture, "other", Some(&[1, 2, 3]));
    live(&fixture, 5_000, false);
    reassign(&fixture, "other", Some(&[1, 2, 4]));
    live(&fixture, 5_000, false);
    set(&fixture, NODES_LEAVING_CONFIG, "4");
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!((fixture.image().moving_count(), shares(&fixture, &[4])), (0, vec![(0, 0)]));
}

/// The same where the dead node has had the partition before: a move to fewer replicas waits for all of them.
#[test]
fn a_plan_under_way_does_not_wait_for_a_move_that_keeps_a_dead_node_that_is_removed() {
    let fixture = brokers(4);
    create(&fixture, "shared", 20);
    create_led(&fixture, "other", [1, 0, 0]);
    fence(&fixture, 3);
    reassign(&fixture, "other", Some(&[3, 4]));
    live(&fixture, 5_000, true);
    live(&fixture, 16 * MINUTE_MS, false);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    live(&fixture, 5_000, false);
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!((fixture.image().moving_count(), fixture.image().member(NodeId(3))), (0, None));
}

#[test]
fn a_plan_is_under_way_until_its_copies_are_whole_although_another_node_is_gone() {
    let fixture = brokers(5);
    create_led(&fixture, "kept", [1, 0, 0]);
    create_led(&fixture, "other", [1, 0, 0]);
    reassign(&fixture, "other", Some(&[1, 2, 5]));
    live(&fixture, 5_000, true);
    fence(&fixture, 3);
    fence(&fixture, 5);
    live(&fixture, 20 * MINUTE_MS, false);
    let status = fixture.broker.balance_status();
    assert_eq!(
        (status.cause, status.waiting_count),
        (Some(Cause::Gone(NodeId(3))), 0),
        "no second plan waits"
    );
}

/// The copy to node 4 ends no move, as the dead node 5 is to get the partition too.
#[test]
fn a_dead_node_is_replaced_once_the_copy_that_was_under_way_is_whole() {
    let fixture = brokers(5);
    create_led(&fixture, "other", [1, 0, 0]);
    reassign(&fixture, "other", Some(&[5, 3, 4]));
    fence(&fixture, 5);
    set(&fixture, NODES_LEAVING_CONFIG, "5");
    live(&fixture, MINUTE_MS, false);
    assert_eq!(fixture.image().moving_count(), 1);
    live(&fixture, MINUTE_MS, true);
    assert_eq!((fixture.image().moving_count(), fixture.image().member(NodeId(5))), (0, None));
}

#[test]
fn a_move_that_an_operator_has_just_replaced_is_not_taken_back() {
    let fixture = brokers(5);
    create_led(&fixture, "kept", [1, 0, 0]);
    fence(&fixture, 3);
    live(&fixture, 16 * MINUTE_MS, false);
    unfence(&fixture, 3);
    let image = fixture.image();
    let mut requested = RequestedReassignments::new(&image, true, &|_| 1);
    requested.reassign("kept", PartitionIndex(0), Some(&[4, 5, 1])).unwrap();
    *fixture.metadata.overtaking.lock() = Some(CommandBatch::new(requested.into_commands()));
    for _ in 0..4 {
        fixture.pass(LOOK_MS);
        run(&fixture);
    }
    assert!(fixture.metadata.overtaking.lock().is_none(), "the controller has proposed the way back");
    live(&fixture, 10_000, true);
    assert_eq!(lists(&fixture, "kept"), [[4, 5, 1]]);
}

/// Node 5 is due to get its share from all others, and the moves from node 2 would be taken back as soon as they began.
#[test]
fn no_replica_goes_to_and_fro_while_a_node_settles_whose_removal_is_taken_back() {
    let fixture = brokers(4);
    create(&fixture, "shared", 80);
    set(&fixture, NODES_LEAVING_CONFIG, "2");
    join(&fixture, 5);
    live(&fixture, MINUTE_MS + 5_000, false);
    unset(&fixture, NODES_LEAVING_CONFIG);
    live(&fixture, 2_000, false);
    let epochs = || -> Vec<_> {
        let image = fixture.image();
        let partitions = image.topic("shared").unwrap().partitions();
        partitions.map(|(_, state)| state.partition_epoch).collect()
    };
    let before = epochs();
    live(&fixture, MINUTE_MS / 2, false);
    assert_eq!(epochs(), before);
    live(&fixture, 5 * MINUTE_MS, true);
    let shares = shares(&fixture, &[1, 2, 3, 4, 5]);
    // 243 replicas.
    assert!(shares.iter().all(|(held, _)| (48..=49).contains(held)), "{shares:?}");
}

/// The removal is taken back with copies under way, and while it rests, as a removal that lacks room does.
#[test]
fn a_node_whose_removal_is_taken_back_keeps_its_replicas_and_gets_its_share_again() {
    for is_resting in [false, true] {
        let fixture = brokers(4);
        create(&fixture, "shared", 80);
        set(&fixture, NODES_LEAVING_CONFIG, "2");
        live(&fixture, 5_000, false);
        live(&fixture, LOOK_MS, true);
        live(&fixture, 5_000, false);
        if is_resting {
            set(&fixture, "cluster.balance.enabled", "false");
            live(&fixture, 5_000, true);
        }
        assert_eq!(fixture.image().moving_count() == 0, is_resting);
        let held =
            || -> Vec<bool> { lists(&fixture, "shared").iter().map(|list| list.contains(&2)).collect() };
        let before = held();
        assert!((1..45).contains(&shares(&fixture, &[2])[0].0), "the removal is midway");
        unset(&fixture, NODES_LEAVING_CONFIG);
        set(&fixture, "cluster.balance.enabled", "true");
        live(&fixture, LOOK_MS, false);
        live(&fixture, MINUTE_MS - 5_000, true);
        assert_eq!(held(), before, "node 2 keeps its replicas while it settles");
        live(&fixture, 3 * MINUTE_MS, true);
        let shares = shares(&fixture, &[1, 2, 3, 4]);
        // 243 replicas and 81 leads.
        let is_even = |(held, led): &(usize, usize)| (60..=61).contains(held) && (20..=21).contains(led);
        assert!(shares.iter().all(is_even), "{shares:?}");
    }
}

/// A cluster whose nodes have all lost power forgets nothing of that: whoever has joined gets its share, also where it had a part of it.
#[test]
fn a_node_that_has_joined_gets_its_share_although_all_nodes_restart() {
    for waits_ms in [MINUTE_MS / 2, MINUTE_MS + 5_000] {
        let fixture = brokers(3);
        create(&fixture, "shared", 40);
        join(&fixture, 4);
        // Nothing is copied until then.
        live(&fixture, waits_ms, false);
        let fixture = fixture.restart();
        live(&fixture, 5 * MINUTE_MS, true);
        let shares = shares(&fixture, &[1, 2, 3, 4]);
        // 123 replicas.
        assert!(shares.iter().all(|(held, _)| (30..=31).contains(held)), "{shares:?}");
        let all = ConfigResource::BrokerDefault;
        assert_eq!(fixture.image().config(&all, NODES_JOINING_CONFIG), None, "it has it");
    }
}

/// Brokers that say how full their disks are, in percent, and that each partition of the topic `sized` takes 4 % of one.
struct Disks(Mutex<BTreeMap<NodeId, i64>>);

impl PeerClient for Disks {
    fn call(
        &self,
        to: NodeId,
        lane: PeerChannel,
        _address: (String, u16),
        _frame: Bytes,
        done: PeerCallback,
    ) {
        if lane == PeerChannel::Disks {
            let Some(full_percent) = self.0.lock().get(&to).copied() else {
                return done(Err(PeerError("no answer".to_owned())));
            };
            let total_bytes = 1_000_000_000;
            let sized = |partition_index| DescribeLogDirsPartition {
                partition_index,
                partition_size: total_bytes / 25,
                ..Default::default()
            };
            let topics = vec![DescribeLogDirsTopic {
                name: "sized".to_owned(),
                partitions: (0..8).map(sized).collect(),
            }];
            let usable_bytes = total_bytes / 100 * (100 - full_percent);
            let dir = DescribeLogDirsResult { total_bytes, usable_bytes, topics, ..Default::default() };
            let body = DescribeLogDirsResponse { results: vec![dir], ..Default::default() };
            done(Ok(encode_response(0, &body, 4).unwrap().slice(FRAME_LENGTH_BYTES..)));
        }
    }
}

#[test]
fn a_disk_that_is_nearly_full_gets_no_share_until_an_operator_asks_again() {
    let disks =
        Arc::new(Disks(Mutex::new([(2, 10), (3, 10), (4, 81)].map(|(id, full)| (NodeId(id), full)).into())));
    let fixture = brokers(3).killed(Arc::clone(&disks) as Arc<dyn PeerClient>);
    create(&fixture, "shared", 8);
    join(&fixture, 4);
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(shares(&fixture, &[4]), [(0, 0)]);
    disks.0.lock().insert(NodeId(4), 20);
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(shares(&fixture, &[4]), [(0, 0)], "it acts on events only");
    set(&fixture, NODES_JOINING_CONFIG, "4");
    live(&fixture, 5 * MINUTE_MS, true);
    assert!((6..=7).contains(&shares(&fixture, &[4])[0].0), "{:?}", lists(&fixture, "shared"));
    // The safety of records counts for more, as long as there is room at all.
    for (full_percent, is_replaced) in [(96, false), (90, true)] {
        let fixture = brokers(4).killed(Arc::clone(&disks) as Arc<dyn PeerClient>);
        disks.0.lock().insert(NodeId(4), full_percent);
        create(&fixture, "kept", 1);
        reassign(&fixture, "kept", Some(&[1, 2, 3]));
        live(&fixture, 5_000, true);
        fence(&fixture, 3);
        live(&fixture, 20 * MINUTE_MS, true);
        assert_eq!(lists(&fixture, "kept")[0].contains(&4), is_replaced, "{full_percent}");
    }
}

/// The broker that accepts a removal has no reports of disks.
#[test]
fn a_node_that_is_to_leave_keeps_its_replicas_until_another_has_room() {
    let (fixture, disks) = with_fourth_disk(96);
    live(&fixture, MINUTE_MS, true);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    live(&fixture, 5 * MINUTE_MS, true);
    let kept = lists(&fixture, "sized").iter().filter(|list| list.contains(&3)).count();
    assert_eq!((kept, held_by_fourth(&fixture)), (2, 6), "only node 4 could take these two");
    assert!(fixture.image().leaving().contains(&NodeId(3)), "the wish stays");
    disks.0.lock().insert(NodeId(4), 20);
    live(&fixture, 5 * MINUTE_MS, true);
    assert!(fixture.image().member(NodeId(3)).is_none(), "{:?}", lists(&fixture, "sized"));
}

/// What `/cluster` tells as `waits_because`.
fn waits_because(fixture: &Fixture) -> String {
    fixture.broker.controller.balance_status().obstacle.unwrap_or_default()
}

#[test]
fn a_removal_without_room_tells_why_it_waits() {
    let (fixture, disks) = with_fourth_disk(96);
    live(&fixture, MINUTE_MS, true);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(
        waits_because(&fixture),
        "node 3 is leaving, with 3 partitions left: the disks of the other nodes are too full. Free disk space on them, or add a node"
    );
    disks.0.lock().insert(NodeId(4), 20);
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(waits_because(&fixture), "");
}

#[test]
fn healing_without_enough_nodes_tells_why_it_waits() {
    let fixture = brokers(3);
    create(&fixture, "kept", 6);
    third_is_gone(&fixture);
    assert_eq!(
        waits_because(&fixture),
        "node 3 is gone, with 7 partitions left: there are too few nodes. Start the offline nodes, add a node, or \
         reassign the partitions to fewer replicas"
    );
    unfence(&fixture, 3);
    live(&fixture, 5_000, true);
    assert_eq!(waits_because(&fixture), "");
}

#[test]
fn healing_without_a_leader_tells_why_it_waits() {
    let fixture = brokers(4);
    create_led(&fixture, "kept", [0, 0, 1]);
    let topic = fixture.image().topic("kept").cloned().unwrap();
    let (index, _) = topic.partitions().next().unwrap();
    apply(&fixture, vec![UpdateIsr::new(topic.id, index, &[NodeId(3)], None).into()]);
    fence(&fixture, 3);
    live(&fixture, 20 * MINUTE_MS, true);
    let told = waits_because(&fixture);
    assert!(told.starts_with("node 3 is gone, with 1 partition left: there is no leader"), "{told}");
}

/// Nodes 1 and 2 have everything, so that an unclean election would be the wrong advice.
#[test]
fn a_move_to_a_dead_node_alone_is_told_to_be_an_operators() {
    let fixture = brokers(4);
    create_led(&fixture, "kept", [1, 0, 0]);
    fence(&fixture, 3);
    reassign(&fixture, "kept", Some(&[3]));
    live(&fixture, 20 * MINUTE_MS, true);
    let told = waits_because(&fixture);
    assert!(told.starts_with("node 3 is gone, with 1 partition left: a manual reassignment"), "{told}");
}

#[test]
fn a_removal_tells_that_it_waits_for_an_operator() {
    let fixture = with_cancelled_move(third_leaves);
    let is_told = |reason: &str| {
        let told = waits_because(&fixture);
        assert!(told.starts_with(&format!("node 3 is leaving, with 1 partition left: {reason}")), "{told}");
    };
    live(&fixture, 5 * MINUTE_MS, true);
    is_told("an operator cancelled");
    reassign(&fixture, "kept", Some(&[4, 2, 3]));
    live(&fixture, 5_000, false);
    is_told("a manual reassignment");
    set(&fixture, "cluster.balance.enabled", "false");
    live(&fixture, 5_000, true);
    is_told("balancing is disabled");
    set(&fixture, "cluster.balance.enabled", "true");
    set(&fixture, NODES_JOINING_CONFIG, "1");
    live(&fixture, 5 * MINUTE_MS, true);
    assert!(fixture.image().member(NodeId(3)).is_none());
    assert_eq!(waits_because(&fixture), "");
}

/// Topics of a single node lack replicas for good, and internal topics shrink with their cluster.
#[test]
fn a_small_cluster_tells_of_no_wait() {
    let fixture = alone();
    create(&fixture, "early", 3);
    live(&fixture, MINUTE_MS, true);
    assert_eq!(waits_because(&fixture), "");
    let fixture = brokers(4);
    fence(&fixture, 4);
    set(&fixture, NODES_LEAVING_CONFIG, "4");
    run(&fixture);
    assert!(fixture.image().member(NodeId(4)).is_none());
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    for _ in 0..20 {
        run(&fixture);
        assert_eq!(waits_because(&fixture), "");
        live(&fixture, LOOK_MS, true);
    }
    assert!(fixture.image().member(NodeId(3)).is_none());
}

/// Four brokers with the topic `sized`. The disk of broker 4 is this full, and the others have room.
fn with_fourth_disk(full_percent: i64) -> (Fixture, Arc<Disks>) {
    let fills = [(2, 30), (3, 30), (4, full_percent)].map(|(id, full)| (NodeId(id), full));
    let disks = Arc::new(Disks(Mutex::new(fills.into())));
    let fixture = brokers(4).killed(Arc::clone(&disks) as Arc<dyn PeerClient>);
    create(&fixture, "sized", 8);
    (fixture, disks)
}

fn held_by_fourth(fixture: &Fixture) -> usize {
    lists(fixture, "sized").iter().filter(|list| list.contains(&4)).count()
}

#[test]
fn a_disk_that_stays_full_is_relieved_once_although_reports_are_late() {
    let (fixture, disks) = with_fourth_disk(85);
    live(&fixture, 9 * MINUTE_MS, true);
    assert_eq!(held_by_fourth(&fixture), 6, "retention may make room");
    live(&fixture, 3 * MINUTE_MS, true);
    assert_eq!(held_by_fourth(&fixture), 3, "from 85 % to 73 %");
    live(&fixture, 5 * MINUTE_MS, true);
    assert_eq!(held_by_fourth(&fixture), 3, "the broker still reports what it had");
    disks.0.lock().insert(NodeId(4), 73);
    live(&fixture, 20 * MINUTE_MS, true);
    assert_eq!(held_by_fourth(&fixture), 3, "no replica comes back to even out counts");
}

#[test]
fn a_disk_is_left_alone_up_to_80_percent_after_a_dip_and_without_reports() {
    let (fixture, disks) = with_fourth_disk(80);
    for (full_percent, minutes) in [(80, 12), (85, 8), (78, 2), (85, 6)] {
        disks.0.lock().insert(NodeId(4), full_percent);
        live(&fixture, minutes * MINUTE_MS, true);
        assert_eq!(held_by_fourth(&fixture), 6, "{minutes} minutes at {full_percent} %");
    }
    disks.0.lock().remove(&NodeId(4));
    live(&fixture, 12 * MINUTE_MS, true);
    assert_eq!(held_by_fourth(&fixture), 6, "its last report is old");
}

#[test]
fn a_full_disk_waits_while_a_node_is_away() {
    let (fixture, disks) = with_fourth_disk(85);
    let obstacle = || fixture.broker.controller.balance_status().obstacle;
    fence(&fixture, 2);
    live(&fixture, 12 * MINUTE_MS, true);
    assert_eq!((held_by_fourth(&fixture), obstacle().as_deref()), (6, Some("node 2 is offline")));
    disks.0.lock().insert(NodeId(4), 60);
    live(&fixture, 2 * MINUTE_MS, true);
    assert_eq!(obstacle(), None, "there is nothing to wait for any more");
}

/// Makes a topic of brokers 1 to 3, each of which leads so many of its partitions.
fn create_led(fixture: &Fixture, name: &str, counts: [usize; 3]) {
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

fn leads(fixture: &Fixture) -> Vec<usize> {
    shares(fixture, &[1, 2, 3]).iter().map(|share| share.1).collect()
}

/// Broker 1 leads the first topic too.
#[test]
fn leads_that_differ_by_more_than_3_and_a_tenth_are_evened_out_after_five_minutes() {
    for (counts, evened) in [([4, 2, 2], [5, 2, 2]), ([4, 3, 1], [3, 3, 3]), ([39, 36, 36], [40, 36, 36])] {
        let fixture = brokers(3);
        create_led(&fixture, "uneven", counts);
        let before = leads(&fixture);
        live(&fixture, 4 * MINUTE_MS, false);
        assert_eq!(leads(&fixture), before);
        live(&fixture, 2 * MINUTE_MS, false);
        assert_eq!(leads(&fixture), evened);
    }
}

#[test]
fn leaders_that_an_operator_has_chosen_stay_however_uneven() {
    let fixture = brokers(3);
    for name in ["a", "b", "c", "d", "e", "f"] {
        create_led(&fixture, name, [1, 0, 0]);
        reassign(&fixture, name, Some(&[2, 1, 3]));
    }
    live(&fixture, 12 * MINUTE_MS, true);
    assert_eq!(leads(&fixture), [1, 6, 0]);
}

#[test]
fn a_node_that_comes_and_goes_for_an_hour_causes_no_copy() {
    let fixture = brokers(4);
    create(&fixture, "kept", 4);
    let before = lists(&fixture, "kept");
    for change in [fence, unfence].into_iter().cycle().take(180) {
        change(&fixture, 3);
        live(&fixture, 20_000, false);
        assert_eq!(lists(&fixture, "kept"), before);
    }
}

#[test]
fn two_nodes_that_leave_at_once_are_both_forgotten() {
    let fixture = brokers(5);
    create(&fixture, "shared", 10);
    set(&fixture, NODES_LEAVING_CONFIG, "2,3");
    live(&fixture, 3 * MINUTE_MS, true);
    let image = fixture.image();
    assert_eq!(image.brokers().map(|broker| broker.id.get()).collect::<Vec<_>>(), [1, 4, 5]);
    assert!(image.leaving().is_empty());
    assert!(shares(&fixture, &[1, 4, 5]).iter().all(|share| share.0 == 11));
}

#[test]
fn another_node_takes_the_place_of_a_new_replica_that_stays_away() {
    let fixture = brokers(5);
    create_led(&fixture, "kept", [1, 0, 0]);
    set(&fixture, NODES_LEAVING_CONFIG, "3");
    live(&fixture, 5_000, false);
    let target = lists(&fixture, "kept")[0].iter().copied().find(|node| 3 < *node).unwrap();
    fence(&fixture, target);
    live(&fixture, 17 * MINUTE_MS, true);
    let held: BTreeSet<i32> = lists(&fixture, "kept").concat().into_iter().collect();
    assert_eq!(held, [1, 2, if target == 4 { 5 } else { 4 }].into());
}
