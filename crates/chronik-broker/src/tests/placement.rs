//! Placement and initial ISRs of new partitions while a node is offline, automatic topic creation, and the visibility
//! of `__meta`.

use std::collections::BTreeMap;

use chronik_controller::OFFSETS_TOPIC;
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use chronik_protocol::messages::describe_topic_partitions_request::TopicRequest;
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, ElectLeadersRequest,
    ElectLeadersResponse, FindCoordinatorRequest, FindCoordinatorResponse, ListConfigResourcesRequest,
    ListConfigResourcesResponse, MetadataRequest, MetadataResponse, ProduceResponse,
};
use chronik_types::{ErrorCode, NodeId, TopicId};

use super::leadership::{produce, three_brokers};
use super::{Fixture, code, take_response};
use crate::clock::Clock as _;
use crate::config::{BrokerConfig, ClusterNode};

/// A cluster of three registered brokers, of which those in `offline` are fenced.
fn cluster(offline: &[i32]) -> Fixture {
    let fixture = configured_cluster(3);
    for id in [2, 3] {
        fixture.add_broker(id, offline.contains(&id));
    }
    fixture
}

/// Node 1 of a cluster of `count` configured nodes. No other node has registered.
fn configured_cluster(count: i32) -> Fixture {
    let node = |id| ClusterNode { id: NodeId(id), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let cluster_nodes = (1..=count).map(node).collect();
    Fixture::with_config(BrokerConfig { cluster_nodes, ..BrokerConfig::default() })
}

fn new_topic(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic { name: name.to_owned(), num_partitions, replication_factor, ..Default::default() }
}

fn assigned(name: &str, nodes: &[i32]) -> CreatableTopic {
    let assignment = CreatableReplicaAssignment { partition_index: 0, broker_ids: nodes.to_vec() };
    CreatableTopic { assignments: vec![assignment], ..new_topic(name, -1, -1) }
}

/// The error codes in the order of the topics.
fn create(fixture: &Fixture, topics: Vec<CreatableTopic>) -> Vec<ErrorCode> {
    let request = CreateTopicsRequest { topics, timeout_ms: 1_000, ..Default::default() };
    let response: CreateTopicsResponse = fixture.call(7, &request);
    response.topics.iter().map(|topic| code(topic.error_code)).collect()
}

/// Replicas, leader and ISR of each partition.
fn states(fixture: &Fixture, topic: &str) -> Vec<(Vec<i32>, i32, Vec<i32>)> {
    let image = fixture.image();
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect();
    let partitions = image.topic(topic).expect("the topic exists").partitions();
    let state = partitions.map(|(_, state)| {
        (numbers(&state.replicas), state.leader.map_or(-1, NodeId::get), numbers(&state.isr))
    });
    state.collect()
}

#[test]
fn an_offline_node_gets_replicas_but_is_left_out_of_the_isr() {
    let fixture = cluster(&[2]);
    assert_eq!(create(&fixture, vec![new_topic("nine", 9, 3)]), [ErrorCode::None]);
    let round =
        [(vec![1, 2, 3], 1, vec![1, 3]), (vec![2, 3, 1], 3, vec![3, 1]), (vec![3, 1, 2], 3, vec![3, 1])];
    assert_eq!(states(&fixture, "nine"), [round.clone(), round.clone(), round.clone()].concat());
    // Topics with the default replication factor get three replicas too, and so does `__consumer_offsets`.
    assert_eq!(create(&fixture, vec![new_topic("default", -1, -1)]), [ErrorCode::None]);
    assert_eq!(states(&fixture, "default"), round);
    let request = FindCoordinatorRequest { key: "group".to_owned(), ..Default::default() };
    let found: FindCoordinatorResponse = fixture.call(3, &request);
    assert_eq!(code(found.error_code), ErrorCode::None);
    assert!(
        states(&fixture, OFFSETS_TOPIC)
            .iter()
            .all(|(replicas, leader, isr)| { replicas.len() == 3 && isr.len() == 2 && *leader == isr[0] })
    );
    let topics = vec![CreatePartitionsTopic { name: "nine".to_owned(), count: 12, assignments: None }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: false };
    let grown: CreatePartitionsResponse = fixture.call(3, &request);
    assert_eq!(code(grown.results[0].error_code), ErrorCode::None);
    assert_eq!(states(&fixture, "nine")[9..], round);
}

#[test]
fn the_replication_factor_is_limited_to_the_registered_brokers() {
    let fixture = cluster(&[2, 3]);
    assert_eq!(
        create(&fixture, vec![new_topic("three", 1, 3), new_topic("four", 1, 4)]),
        [ErrorCode::None, ErrorCode::InvalidReplicationFactor]
    );
    // Configured nodes do not count until they register.
    let fixture = configured_cluster(3);
    fixture.add_broker(2, false);
    assert_eq!(
        create(&fixture, vec![new_topic("three", 1, 3), new_topic("default", 2, -1)]),
        [ErrorCode::InvalidReplicationFactor, ErrorCode::None]
    );
    assert_eq!(states(&fixture, "default"), [(vec![1, 2], 1, vec![1, 2]), (vec![2, 1], 2, vec![2, 1])]);
}

#[test]
fn an_offline_node_gets_no_replicas_if_enough_others_are_online() {
    let fixture = cluster(&[2]);
    assert_eq!(create(&fixture, vec![new_topic("single", 2, 1)]), [ErrorCode::None]);
    assert_eq!(states(&fixture, "single"), [(vec![1], 1, vec![1]), (vec![3], 3, vec![3])]);
}

/// Matches Kafka's `ReplicationControlManager`.
#[test]
fn a_manual_assignment_may_include_offline_nodes_but_needs_an_online_one() {
    let fixture = cluster(&[2]);
    assert_eq!(
        create(&fixture, vec![assigned("some", &[2, 3]), assigned("only", &[2])]),
        [ErrorCode::None, ErrorCode::InvalidReplicaAssignment]
    );
    assert_eq!(states(&fixture, "some"), [(vec![2, 3], 3, vec![3])]);
}

/// The number of partitions for which each broker is the preferred leader.
fn preferred(fixture: &Fixture) -> BTreeMap<i32, usize> {
    let image = fixture.image();
    let mut counts = BTreeMap::new();
    for (_, state) in image.topics().flat_map(|topic| topic.partitions()) {
        *counts.entry(state.replicas[0].get()).or_default() += 1;
    }
    counts
}

#[test]
fn small_topics_spread_evenly_within_and_across_requests() {
    let even = BTreeMap::from([(1, 20), (2, 20), (3, 20)]);
    let together = cluster(&[]);
    let topics = (0..60).map(|number| new_topic(&format!("t{number}"), 1, 3)).collect();
    assert_eq!(create(&together, topics), [ErrorCode::None; 60]);
    assert_eq!(preferred(&together), even);
    let one_by_one = cluster(&[]);
    for number in 0..60 {
        assert_eq!(create(&one_by_one, vec![new_topic(&format!("t{number}"), 1, 3)]), [ErrorCode::None]);
    }
    assert_eq!(preferred(&one_by_one), even);
    assert_eq!(create(&one_by_one, vec![new_topic("table", 3, 1)]), [ErrorCode::None]);
    assert_eq!(states(&one_by_one, "table").iter().map(|state| state.1).collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn main_topics_of_equal_services_get_different_leaders() {
    let fixture = cluster(&[]);
    let leaders = ["orders", "payments", "users", "mail"].map(|service| {
        for suffix in ["", "-retry", "-dlq"] {
            assert_eq!(
                create(&fixture, vec![new_topic(&format!("{service}{suffix}"), 1, 3)]),
                [ErrorCode::None]
            );
        }
        states(&fixture, service)[0].1
    });
    assert!([1, 2, 3].iter().all(|node| leaders.contains(node)), "{leaders:?}");
}

fn metadata(fixture: &Fixture, names: Option<&[&str]>, may_create: bool) -> Vec<(String, ErrorCode)> {
    let topic = |name: &&str| MetadataRequestTopic { name: Some((*name).to_owned()), ..Default::default() };
    let topics = names.map(|names| names.iter().map(topic).collect());
    let request = MetadataRequest { topics, allow_auto_topic_creation: may_create, ..Default::default() };
    let response: MetadataResponse = fixture.call(12, &request);
    response
        .topics
        .into_iter()
        .map(|topic| (topic.name.unwrap_or_default(), code(topic.error_code)))
        .collect()
}

/// Sends records to the topic `shared`.
fn produced(fixture: &Fixture) -> ErrorCode {
    let response: ProduceResponse = take_response(&produce(fixture, 9), 9);
    code(response.responses[0].partition_responses[0].error_code)
}

fn delete(fixture: &Fixture, name: &str) {
    let topic_names = vec![name.to_owned()];
    let request = DeleteTopicsRequest { topic_names, timeout_ms: 1_000, ..Default::default() };
    let response: DeleteTopicsResponse = fixture.call(5, &request);
    assert_eq!(code(response.responses[0].error_code), ErrorCode::None);
}

#[test]
fn a_produce_does_not_recreate_a_recently_deleted_topic() {
    let fixture = three_brokers();
    let before = fixture.image();
    delete(&fixture, "shared");
    assert_eq!(produced(&fixture), ErrorCode::UnknownTopicOrPartition);
    assert!(fixture.image().topic("shared").is_none());
    // A `Metadata` request still creates the topic, although it reports the deletion.
    assert_eq!(
        metadata(&fixture, Some(&["shared"]), true),
        [("shared".to_owned(), ErrorCode::UnknownTopicOrPartition)]
    );
    let again = fixture.image().topic("shared").expect("the topic is created").id;
    assert_ne!(again, before.topic("shared").expect("the topic existed").id);
    delete(&fixture, "shared");
    fixture.advance(600_000);
    assert_eq!(produced(&fixture), ErrorCode::UnknownTopicOrPartition);
    assert!(fixture.image().topic("shared").is_some(), "the deletion is forgotten after a while");
}

/// Another node deletes the topic. This one receives the records before it learns of the deletion, and plans the
/// automatic creation afterwards.
#[test]
fn a_produce_concurrent_with_a_deletion_does_not_recreate_the_topic() {
    let fixture = Fixture::new();
    fixture.metadata.hold_barriers();
    assert_eq!(produced(&fixture), ErrorCode::UnknownTopicOrPartition);
    super::leadership::apply(
        &fixture,
        vec![chronik_metadata::CreateTopic::new("shared", TopicId(5), 1, 1).into()],
    );
    super::leadership::apply(&fixture, vec![chronik_metadata::DeleteTopic::new(TopicId(5)).into()]);
    assert_eq!(fixture.metadata.release_barriers(), 1);
    assert!(fixture.image().topic("shared").is_none());
}

#[test]
fn the_meta_topic_is_listed_only_if_requested_by_name() {
    let fixture = cluster(&[]);
    fixture.broker.controller.run(fixture.clock.now());
    assert_eq!(create(&fixture, vec![new_topic("orders", 3, 3)]), [ErrorCode::None]);
    let orders = || vec!["orders".to_owned()];
    let names =
        |topics: Vec<(String, ErrorCode)>| topics.into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    assert_eq!(names(metadata(&fixture, None, false)), orders());
    assert_eq!(metadata(&fixture, Some(&["__meta"]), false), [("__meta".to_owned(), ErrorCode::None)]);

    let described = |names: &[&str]| {
        let topics = names.iter().map(|name| TopicRequest { name: (*name).to_owned() }).collect();
        let request =
            DescribeTopicPartitionsRequest { topics, response_partition_limit: 100, ..Default::default() };
        let response: DescribeTopicPartitionsResponse = fixture.call(0, &request);
        response.topics.into_iter().filter_map(|topic| topic.name).collect::<Vec<_>>()
    };
    assert_eq!(described(&[]), orders());
    assert_eq!(described(&["__meta"]), ["__meta"]);

    let dirs: DescribeLogDirsResponse = fixture.call(4, &DescribeLogDirsRequest { topics: None });
    let held = dirs.results.iter().flat_map(|dir| &dir.topics).map(|topic| topic.name.clone());
    assert_eq!(held.collect::<Vec<_>>(), orders());

    let request = ListConfigResourcesRequest { resource_types: vec![2] };
    let listed: ListConfigResourcesResponse = fixture.call(1, &request);
    let listed = listed.config_resources.into_iter().map(|resource| resource.resource_name);
    assert_eq!(listed.collect::<Vec<_>>(), orders());

    let request = ElectLeadersRequest { topic_partitions: None, timeout_ms: 1_000, election_type: 0 };
    let elected: ElectLeadersResponse = fixture.call(2, &request);
    let elected = elected.replica_election_results.into_iter().map(|result| result.topic);
    assert_eq!(elected.collect::<Vec<_>>(), orders());
}
