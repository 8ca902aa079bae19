//! `CreateTopics`, `DeleteTopics`, `CreatePartitions`.

use chronik_config::Settings;
use chronik_metadata::ConfigResource;
use chronik_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use chronik_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use chronik_protocol::messages::delete_topics_request::DeleteTopicState;
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId};

use super::{Fixture, by_name, code};
use crate::config::{BrokerConfig, TOPIC_CONFIGS};
use crate::partition::Proof;

fn new_topic(name: &str, partition_count: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic {
        name: name.to_owned(),
        num_partitions: partition_count,
        replication_factor,
        ..Default::default()
    }
}

fn assigned(name: &str, lists: &[(i32, &[i32])]) -> CreatableTopic {
    let assignments = lists
        .iter()
        .map(|(index, nodes)| CreatableReplicaAssignment {
            partition_index: *index,
            broker_ids: nodes.to_vec(),
        })
        .collect();
    CreatableTopic { assignments, ..new_topic(name, -1, -1) }
}

fn configured(name: &str, config: &str, value: Option<&str>) -> CreatableTopic {
    let config = CreatableTopicConfig { name: config.to_owned(), value: value.map(str::to_owned) };
    CreatableTopic { configs: vec![config], ..new_topic(name, 1, 1) }
}

fn create(fixture: &Fixture, version: i16, topics: Vec<CreatableTopic>) -> CreateTopicsResponse {
    fixture.call(version, &CreateTopicsRequest { topics, ..Default::default() })
}

#[test]
fn a_topic_is_created_in_every_version() {
    let fixture = Fixture::new();
    for version in 2..=7 {
        let name = format!("topic-{version}");
        let mut topic = configured(&name, "retention.ms", Some("5000"));
        topic.num_partitions = 4;
        let response = create(&fixture, version, vec![topic]);
        let [result] = &response.topics[..] else { panic!("{response:?}") };
        assert_eq!(
            (result.name.as_str(), result.error_code, &result.error_message),
            (name.as_str(), 0, &None)
        );
        let image = fixture.image();
        let created = image.topic(&name).unwrap();
        assert_eq!(created.partition_count(), 4);
        for (_, partition) in created.partitions() {
            assert_eq!(partition.leader, Some(NodeId(1)));
            assert_eq!(&*partition.isr, [NodeId(1)]);
        }
        assert_eq!(image.config(&ConfigResource::Topic(name.as_str().into()), "retention.ms"), Some("5000"));
        if version >= 5 {
            assert_eq!((result.num_partitions, result.replication_factor), (4, 1));
            let configs = result.configs.as_deref().unwrap();
            assert_eq!(configs.len(), TOPIC_CONFIGS.len() - 23, "all but those that Kafka lacks");
            let source = |name: &str| {
                let config = configs.iter().find(|config| config.name == name).unwrap();
                (config.value.as_deref().unwrap(), config.config_source)
            };
            assert_eq!(source("retention.ms"), ("5000", 1));
            assert_eq!(source("segment.ms"), ("604800000", 5));
        }
        assert_eq!(result.topic_id, if version == 7 { created.id } else { TopicId::ZERO });
    }
}

#[test]
fn defaults_come_from_the_broker_and_are_clamped_to_the_cluster() {
    let mut config = BrokerConfig {
        settings: Settings { num_partitions: 5, replication_factor: 3, ..Settings::default() }.into(),
        ..Default::default()
    };
    config.topic_values.insert("log.retention.ms".to_owned(), "9".to_owned());
    let fixture = Fixture::with_config(config);
    let response = create(&fixture, 7, vec![new_topic("a", -1, -1)]);
    assert_eq!((response.topics[0].num_partitions, response.topics[0].replication_factor), (5, 1));
    let configs = response.topics[0].configs.as_deref().unwrap();
    let retention = configs.iter().find(|config| config.name == "retention.ms").unwrap();
    assert_eq!((retention.value.as_deref(), retention.config_source), (Some("9"), 4));
}

#[test]
fn partitions_are_assigned_round_robin_and_the_broker_count_limits_the_replicas() {
    let fixture = Fixture::new();
    fixture.add_broker(2, false);
    fixture.add_broker(3, false);
    fixture.add_broker(4, true);
    let response = create(&fixture, 7, vec![new_topic("nine", 9, 3), new_topic("five", 1, 5)]);
    assert_eq!(code(response.topics[0].error_code), ErrorCode::None);
    assert_eq!(code(response.topics[1].error_code), ErrorCode::InvalidReplicationFactor);
    let image = fixture.image();
    let topic = image.topic("nine").unwrap();
    for (index, partition) in topic.partitions() {
        let expected: Vec<i32> = (0..3).map(|at| (index.get() + at) % 3 + 1).collect();
        let replicas: Vec<i32> = partition.replicas.iter().map(|node| node.get()).collect();
        assert_eq!(replicas, expected);
        assert_eq!(partition.leader, Some(partition.replicas[0]));
    }
}

#[test]
fn each_invalid_topic_gets_its_own_error_and_valid_ones_are_created() {
    let fixture = Fixture::new();
    fixture.create_topic("there", 1, &[]);
    fixture.create_topic("a.b", 1, &[]);
    let cases = [
        (new_topic("fine", 1, 1), ErrorCode::None, ""),
        (new_topic("there", 1, 1), ErrorCode::TopicAlreadyExists, "'there' already exists"),
        (new_topic("a_b", 1, 1), ErrorCode::InvalidTopicException, "collides with existing topic: a.b"),
        (new_topic("no/slash", 1, 1), ErrorCode::InvalidTopicException, "invalid"),
        (new_topic("", 1, 1), ErrorCode::InvalidTopicException, "invalid"),
        (new_topic("none", 0, 1), ErrorCode::InvalidPartitions, "non-positive"),
        (new_topic("minus", -2, 1), ErrorCode::InvalidPartitions, "non-positive"),
        (new_topic("factor", 1, 0), ErrorCode::InvalidReplicationFactor, "larger than 0"),
        (new_topic("far", 1, 2), ErrorCode::InvalidReplicationFactor, "2"),
        (configured("unknown", "no.such", Some("1")), ErrorCode::InvalidConfig, "no.such"),
        (configured("bad", "retention.ms", Some("soon")), ErrorCode::InvalidConfig, "retention.ms"),
        (configured("null", "retention.ms", None), ErrorCode::InvalidConfig, "Null value"),
        (assigned("no-broker", &[(0, &[9])]), ErrorCode::InvalidReplicaAssignment, "9"),
        (assigned("twice", &[(0, &[1, 1])]), ErrorCode::InvalidReplicaAssignment, "1"),
        (assigned("gap", &[(1, &[1])]), ErrorCode::InvalidReplicaAssignment, ""),
        (assigned("empty", &[(0, &[])]), ErrorCode::InvalidReplicaAssignment, ""),
        (assigned("manual", &[(0, &[1]), (1, &[1])]), ErrorCode::None, ""),
        (
            CreatableTopic { num_partitions: 1, ..assigned("counted", &[(0, &[1])]) },
            ErrorCode::InvalidRequest,
            "numPartitions",
        ),
        (
            CreatableTopic { replication_factor: 1, ..assigned("factored", &[(0, &[1])]) },
            ErrorCode::InvalidRequest,
            "replication factor",
        ),
        (new_topic("__cluster_metadata", 1, 1), ErrorCode::InvalidRequest, "prohibited"),
    ];
    let response = create(&fixture, 7, cases.iter().map(|(topic, ..)| topic.clone()).collect());
    assert_eq!(response.topics.len(), cases.len());
    let image = fixture.image();
    for (result, (topic, expected, fragment)) in response.topics.iter().zip(&cases) {
        assert_eq!((&result.name, code(result.error_code)), (&topic.name, *expected), "{result:?}");
        if *expected == ErrorCode::None {
            assert!(image.topic(&topic.name).is_some(), "{}", topic.name);
        } else {
            let message = result.error_message.as_deref().unwrap();
            assert!(!message.is_empty() && message.contains(fragment), "{}: {message}", topic.name);
            assert_eq!((result.num_partitions, result.replication_factor), (-1, -1));
            assert_eq!(image.topic(&topic.name).is_some(), topic.name == "there");
        }
    }
}

#[test]
fn a_duplicate_topic_name_is_rejected_with_one_result_and_not_created() {
    let fixture = Fixture::new();
    let topics = ["a", "b", "a", "a"].map(|name| new_topic(name, 1, 1)).to_vec();
    let response = create(&fixture, 6, topics);
    let results = by_name(response.topics.iter().map(|result| (result.name.as_str(), result.error_code)));
    assert_eq!(response.topics.len(), 2);
    assert_eq!(results["a"], ErrorCode::InvalidRequest);
    assert_eq!(results["b"], ErrorCode::None);
    assert!(fixture.image().topic("a").is_none());
}

#[test]
fn validate_only_returns_full_results_and_creates_nothing() {
    let fixture = Fixture::new();
    let request = CreateTopicsRequest {
        topics: vec![new_topic("a", 2, 1), new_topic("b", 2, 7)],
        validate_only: true,
        ..Default::default()
    };
    let response: CreateTopicsResponse = fixture.call(7, &request);
    assert_eq!((response.topics[0].error_code, response.topics[0].num_partitions), (0, 2));
    assert!(!response.topics[0].configs.as_deref().unwrap().is_empty());
    assert_eq!(code(response.topics[1].error_code), ErrorCode::InvalidReplicationFactor);
    assert_eq!(fixture.image().topic_count(), 0);
}

#[test]
fn a_request_for_too_many_partitions_creates_none_of_its_topics() {
    let fixture = Fixture::new();
    let response = create(&fixture, 7, vec![new_topic("a", 20_000, 1), new_topic("b", 20_000, 1)]);
    assert!(response.topics.iter().all(|result| code(result.error_code) == ErrorCode::PolicyViolation));
    let response = create(&fixture, 7, vec![new_topic("a", i32::MAX, 1), new_topic("b", i32::MAX, 1)]);
    assert_eq!(response.topics.len(), 2);
    assert_eq!(fixture.image().topic_count(), 0);
}

fn delete_named(fixture: &Fixture, version: i16, names: &[&str]) -> DeleteTopicsResponse {
    let names = names.iter().map(|name| (*name).to_owned());
    let request = if version >= 6 {
        let topics = names.map(|name| DeleteTopicState { name: Some(name), ..Default::default() }).collect();
        DeleteTopicsRequest { topics, timeout_ms: 1_000, ..Default::default() }
    } else {
        DeleteTopicsRequest { topic_names: names.collect(), timeout_ms: 1_000, ..Default::default() }
    };
    fixture.call(version, &request)
}

#[test]
fn a_topic_is_deleted_in_every_version() {
    let fixture = Fixture::new();
    for version in 1..=6 {
        fixture.create_topic("a", 2, &[]);
        fixture.create_topic("b", 1, &[]);
        let earlier = fixture.partition("a", 1);
        let response = delete_named(&fixture, version, &["a", "missing", "b", "b", "b"]);
        let results = by_name(
            response.responses.iter().map(|result| (result.name.as_deref().unwrap(), result.error_code)),
        );
        assert_eq!(response.responses.len(), 3);
        assert_eq!(results["a"], ErrorCode::None);
        assert_eq!(results["missing"], ErrorCode::UnknownTopicOrPartition);
        assert_eq!(results["b"], ErrorCode::InvalidRequest);
        assert!(fixture.image().topic("a").is_none() && fixture.image().topic("b").is_some());
        assert_eq!(earlier.check_leader(Proof::Lease), Err(ErrorCode::UnknownTopicOrPartition));
        assert_eq!(
            fixture.broker.partitions.partition_by_name("a", 0).err(),
            Some(ErrorCode::UnknownTopicOrPartition)
        );
        delete_named(&fixture, version, &["b"]);
        assert_eq!(fixture.image().topic_count(), 0);
    }
}

#[test]
fn topics_are_deleted_by_id_and_duplicates_are_rejected() {
    let fixture = Fixture::new();
    for name in ["a", "b", "c", "d", "e"] {
        fixture.create_topic(name, 1, &[]);
    }
    let image = fixture.image();
    let id = |name: &str| image.topic(name).unwrap().id;
    let (unknown, repeated) = (TopicId(99), TopicId(98));
    let to_delete =
        |name: Option<&str>, topic_id| DeleteTopicState { name: name.map(str::to_owned), topic_id };
    let request = DeleteTopicsRequest {
        topics: vec![
            to_delete(None, id("a")),
            to_delete(None, unknown),
            to_delete(None, TopicId::ZERO),
            to_delete(Some("b"), id("b")),
            to_delete(None, id("c")),
            to_delete(Some("c"), TopicId::ZERO),
            to_delete(None, id("d")),
            to_delete(None, id("d")),
            to_delete(Some("d"), TopicId::ZERO),
            to_delete(None, repeated),
            to_delete(None, repeated),
            to_delete(None, repeated),
            to_delete(Some("e"), TopicId::ZERO),
        ],
        timeout_ms: 1_000,
        ..Default::default()
    };
    let response: DeleteTopicsResponse = fixture.call(6, &request);
    let has = |name: Option<&str>, topic_id: TopicId, error: ErrorCode| {
        let found = response.responses.iter().filter(|result| {
            result.name.as_deref() == name && result.topic_id == topic_id && result.error_code == error.code()
        });
        assert_eq!(found.count(), 1, "{name:?} {topic_id} {error}: {response:?}");
    };
    has(Some("a"), id("a"), ErrorCode::None);
    has(None, unknown, ErrorCode::UnknownTopicId);
    has(None, TopicId::ZERO, ErrorCode::InvalidRequest);
    has(Some("b"), id("b"), ErrorCode::InvalidRequest);
    has(Some("c"), id("c"), ErrorCode::InvalidRequest);
    has(None, id("d"), ErrorCode::InvalidRequest);
    has(Some("d"), id("d"), ErrorCode::InvalidRequest);
    has(None, repeated, ErrorCode::InvalidRequest);
    has(Some("e"), id("e"), ErrorCode::None);
    assert_eq!(response.responses.len(), 9);
    let left: Vec<String> = fixture.image().topics().map(|topic| topic.name.to_string()).collect();
    assert_eq!(left, ["b", "c", "d"]);
}

#[test]
fn deletion_is_rejected_if_delete_topic_enable_is_false() {
    let fixture = Fixture::with_config(BrokerConfig {
        settings: Settings { delete_topic_enable: false, ..Settings::default() }.into(),
        ..Default::default()
    });
    fixture.create_topic("a", 1, &[]);
    for version in 1..=6 {
        let response = delete_named(&fixture, version, &["a"]);
        let expected =
            if version >= 3 { ErrorCode::TopicDeletionDisabled } else { ErrorCode::InvalidRequest };
        assert_eq!(code(response.responses[0].error_code), expected, "version {version}");
    }
    assert!(fixture.image().topic("a").is_some());
}

#[test]
fn a_recreated_topic_has_a_new_id_and_starts_empty() {
    let fixture = Fixture::new();
    fixture.create_topic("a", 1, &[]);
    let first = fixture.image().topic("a").unwrap().id;
    fixture.append("a", 0, &[1, 2, 3], BatchOptions::default());
    delete_named(&fixture, 6, &["a"]);
    fixture.create_topic("a", 1, &[]);
    assert_ne!(fixture.image().topic("a").unwrap().id, first);
    assert_eq!(fixture.partition("a", 0).high_watermark().get(), 0);
}

fn grown_topic(name: &str, count: i32, lists: Option<&[&[i32]]>) -> CreatePartitionsTopic {
    let assignments = lists.map(|lists| {
        lists.iter().map(|nodes| CreatePartitionsAssignment { broker_ids: nodes.to_vec() }).collect()
    });
    CreatePartitionsTopic { name: name.to_owned(), count, assignments }
}

fn grow(fixture: &Fixture, version: i16, topics: Vec<CreatePartitionsTopic>) -> CreatePartitionsResponse {
    let request = CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: false };
    fixture.call(version, &request)
}

#[test]
fn create_partitions_keeps_existing_records_in_every_version() {
    let fixture = Fixture::new();
    fixture.create_topic("a", 1, &[]);
    fixture.append("a", 0, &[1, 2], BatchOptions::default());
    for version in 0..=3 {
        let count = 2 + i32::from(version);
        let response = grow(&fixture, version, vec![grown_topic("a", count, None)]);
        assert_eq!((response.results[0].name.as_str(), response.results[0].error_code), ("a", 0));
        assert_eq!(fixture.image().topic("a").unwrap().next_partition(), PartitionIndex(count));
        assert!(fixture.partition("a", count - 1).check_leader(Proof::Lease).is_ok());
    }
    assert_eq!(fixture.partition("a", 0).high_watermark().get(), 2);
}

#[test]
fn each_invalid_create_partitions_topic_gets_its_own_error() {
    let fixture = Fixture::new();
    fixture.add_broker(2, false);
    for name in
        ["same", "less", "minus", "few", "none", "no-broker", "twice", "wide", "fine", "double", "huge"]
    {
        fixture.create_topic(name, 2, &[]);
    }
    let cases = [
        (grown_topic("missing", 3, None), ErrorCode::UnknownTopicOrPartition, ""),
        (grown_topic("same", 2, None), ErrorCode::InvalidPartitions, "already has 2 partition(s)"),
        (grown_topic("less", 1, None), ErrorCode::InvalidPartitions, "1 would not be an increase"),
        (grown_topic("minus", -1, None), ErrorCode::InvalidPartitions, "-1 would not be an increase"),
        (grown_topic("few", 4, Some(&[&[1]])), ErrorCode::InvalidReplicaAssignment, "only 1 assignment(s)"),
        (grown_topic("none", 4, Some(&[])), ErrorCode::InvalidReplicaAssignment, "only 0 assignment(s)"),
        (grown_topic("no-broker", 3, Some(&[&[9]])), ErrorCode::InvalidReplicaAssignment, "9"),
        (grown_topic("twice", 3, Some(&[&[1, 1]])), ErrorCode::InvalidReplicaAssignment, "1"),
        (grown_topic("wide", 3, Some(&[&[1, 2]])), ErrorCode::InvalidReplicaAssignment, ""),
        (grown_topic("fine", 4, Some(&[&[2], &[1]])), ErrorCode::None, ""),
        (grown_topic("huge", i32::MAX, None), ErrorCode::PolicyViolation, "30000"),
    ];
    let mut topics: Vec<_> = cases.iter().map(|(topic, ..)| topic.clone()).collect();
    topics.extend([grown_topic("double", 3, None), grown_topic("double", 4, None)]);
    let response = grow(&fixture, 3, topics);
    assert_eq!(response.results.len(), cases.len() + 1);
    for (topic, expected, fragment) in &cases {
        let result = response.results.iter().find(|result| result.name == topic.name).unwrap();
        assert_eq!(code(result.error_code), *expected, "{result:?}");
        if *expected != ErrorCode::None {
            let message = result.error_message.as_deref().unwrap();
            assert!(!message.is_empty() && message.contains(fragment), "{}: {message}", topic.name);
        }
    }
    let double = response.results.iter().find(|result| result.name == "double").unwrap();
    assert_eq!(code(double.error_code), ErrorCode::InvalidRequest);
    let image = fixture.image();
    for topic in image.topics() {
        assert_eq!(topic.partition_count(), if &*topic.name == "fine" { 4 } else { 2 }, "{}", topic.name);
    }
    let leaders: Vec<_> = image.topic("fine").unwrap().partitions().map(|(_, found)| found.leader).collect();
    assert_eq!(leaders[2..], [Some(NodeId(2)), Some(NodeId(1))]);
}

#[test]
fn the_topics_of_a_request_share_one_partition_limit() {
    let fixture = Fixture::new();
    for name in ["a", "b"] {
        fixture.create_topic(name, 1, &[]);
    }
    let topics = vec![grown_topic("a", 20_000, None), grown_topic("b", 20_000, None)];
    let request = CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: true };
    let response: CreatePartitionsResponse = fixture.call(3, &request);
    let results = by_name(response.results.iter().map(|result| (result.name.as_str(), result.error_code)));
    assert_eq!((results["a"], results["b"]), (ErrorCode::None, ErrorCode::PolicyViolation));
}

#[test]
fn validate_only_adds_no_partitions() {
    let fixture = Fixture::new();
    fixture.create_topic("a", 1, &[]);
    let topics = vec![grown_topic("a", 3, None)];
    let request = CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: true };
    let response: CreatePartitionsResponse = fixture.call(3, &request);
    assert_eq!(code(response.results[0].error_code), ErrorCode::None);
    assert_eq!(fixture.image().topic("a").unwrap().partition_count(), 1);
}

#[test]
fn metadata_reports_a_deleted_topic_as_unknown_once_although_it_creates_it_again() {
    use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
    use chronik_protocol::messages::{MetadataRequest, MetadataResponse};

    let fixture = Fixture::new();
    let topics = Some(vec![MetadataRequestTopic { name: Some("a".to_owned()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    let look_up = || code(fixture.call::<_, MetadataResponse>(12, &request).topics[0].error_code);
    assert_eq!(look_up(), ErrorCode::None);
    delete_named(&fixture, 5, &["a"]);
    assert_eq!([look_up(), look_up()], [ErrorCode::UnknownTopicOrPartition, ErrorCode::None]);
}
