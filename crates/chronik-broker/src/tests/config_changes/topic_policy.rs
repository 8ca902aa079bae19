//! The topic policy: where it can be set, and which requests it checks.

use chronik_config::Settings;
use chronik_metadata::{PARITY_FORMAT, SetFormatVersion};
use chronik_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, CreatePartitionsRequest,
    CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse, MetadataRequest, MetadataResponse,
};
use chronik_types::ErrorCode::{self, PolicyViolation};

use super::{BROKER, DELETE, SET, TOPIC, change, entry, replace, set};
use crate::config::{BrokerConfig, SettingDef};
use crate::tests::leadership::{apply, three_brokers_with};
use crate::tests::{Fixture, code};

const OK: ErrorCode = ErrorCode::None;
const NAME: &str = "topic.policy.name.pattern";
const RANGES: &str = "topic.policy.ranges";
const EXEMPT: &str = "topic.policy.exempt.pattern";

/// Three brokers with the topic `shared`, which has one partition and three replicas. So has a topic by default.
fn in_format(format: u32) -> Fixture {
    let entries = [NAME, RANGES, EXEMPT]
        .map(|name| entry(name, "", SettingDef::find(name).map(SettingDef::allowed_values)));
    let config = BrokerConfig {
        settings: Settings { num_partitions: 1, replication_factor: 3, ..Settings::default() }.into(),
        entries: entries.to_vec(),
        ..Default::default()
    };
    let fixture = three_brokers_with(config);
    apply(&fixture, vec![SetFormatVersion::new(format).into()]);
    fixture
}

fn with_policy(name: &str, value: &str) -> Fixture {
    let fixture = in_format(PARITY_FORMAT);
    set(&fixture, BROKER, "", &[(SET, name, Some(value)), (SET, EXEMPT, Some("free-.*"))]);
    fixture
}

/// Validates the creation of a topic. `assigned` has the replicas of each partition.
fn create(fixture: &Fixture, name: &str, partitions: i32, replicas: i16, assigned: &[&[i32]]) -> ErrorCode {
    let assignments = assigned.iter().zip(0..).map(|(ids, partition_index)| CreatableReplicaAssignment {
        partition_index,
        broker_ids: ids.to_vec(),
    });
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: partitions,
        replication_factor: replicas,
        assignments: assignments.collect(),
        configs: Vec::new(),
    };
    let request = CreateTopicsRequest { topics: vec![topic], validate_only: true, ..Default::default() };
    code(fixture.call::<_, CreateTopicsResponse>(7, &request).topics[0].error_code)
}

#[test]
fn manual_assignments_and_defaults_cannot_evade_the_topic_policy() {
    let fixture = with_policy(RANGES, "partitions:2..3,replicas:2..2");
    assert_eq!(
        [create(&fixture, "t", 2, 2, &[]), create(&fixture, "t", -1, -1, &[&[1, 2], &[2, 3]])],
        [OK; 2]
    );
    for (partitions, replicas) in [(4, 2), (2, 1), (-1, 2), (2, -1)] {
        assert_eq!(
            create(&fixture, "t", partitions, replicas, &[]),
            PolicyViolation,
            "{partitions} {replicas}"
        );
    }
    assert_eq!(create(&fixture, "t", -1, -1, &[&[1, 2]]), PolicyViolation);
    assert_eq!(create(&fixture, "t", -1, -1, &[&[1], &[2]]), PolicyViolation);
    assert_ne!(create(&fixture, "t", -1, -1, &[&[1, 2], &[2]]), OK);
    assert_eq!(create(&fixture, "free-t", 9, 1, &[]), OK);
}

#[test]
fn automatic_creation_follows_the_policy_except_for_internal_topics() {
    let fixture = with_policy(NAME, "[a-z]+[.].+");
    for (name, is_created) in [("orders", false), ("shop.orders", true), ("free-1", true)] {
        let topic = MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            allow_auto_topic_creation: true,
            ..Default::default()
        };
        let response: MetadataResponse = fixture.call(12, &request);
        assert_eq!(code(response.topics[0].error_code) == PolicyViolation, !is_created, "{name}");
        assert_eq!(fixture.image().topic(name).is_some(), is_created, "{name}");
    }
    fixture.broker.controller.with_internal_topic("__consumer_offsets", || ());
    assert!(fixture.image().topic("__consumer_offsets").is_some());
}

#[test]
fn added_partitions_and_replica_counts_follow_the_policy() {
    let fixture = with_policy(RANGES, "partitions:..2,replicas:2..2");
    let grow = |count| {
        let topic = CreatePartitionsTopic { name: "shared".to_owned(), count, assignments: None };
        let request =
            CreatePartitionsRequest { topics: vec![topic], timeout_ms: 1_000, validate_only: false };
        code(fixture.call::<_, CreatePartitionsResponse>(3, &request).results[0].error_code)
    };
    assert_eq!([grow(3), grow(2)], [PolicyViolation, OK]);
    let reassign = |replicas: &[i32]| {
        let partitions =
            vec![ReassignablePartition { partition_index: 0, replicas: Some(replicas.to_vec()) }];
        let topics = vec![ReassignableTopic { name: "shared".to_owned(), partitions }];
        let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        code(
            fixture.call::<_, AlterPartitionReassignmentsResponse>(1, &request).responses[0].partitions[0]
                .error_code,
        )
    };
    assert_eq!(reassign(&[1, 3, 2]), OK, "an unchanged count is not checked");
    assert_eq!([reassign(&[1]), reassign(&[1, 2])], [PolicyViolation, OK]);
}

#[test]
fn config_changes_follow_the_policy_also_if_they_restore_a_default() {
    let fixture = with_policy(RANGES, "retention.ms:..1000");
    set(&fixture, TOPIC, "shared", &[(SET, "segment.ms", Some("5"))]);
    let (error, message) = change(&fixture, TOPIC, "shared", &[(SET, "retention.ms", Some("-1"))]);
    assert!(error == PolicyViolation && message.contains("retention.ms:..1000"), "{message}");
    set(&fixture, TOPIC, "shared", &[(SET, "retention.ms", Some("1000"))]);
    assert_eq!(change(&fixture, TOPIC, "shared", &[(DELETE, "retention.ms", None)]).0, PolicyViolation);
    assert_eq!(replace(&fixture, 2, TOPIC, "shared", &[]), PolicyViolation);
    set(&fixture, BROKER, "", &[(DELETE, RANGES, None)]);
    set(&fixture, TOPIC, "shared", &[(DELETE, "retention.ms", None)]);
}

#[test]
fn policy_must_be_valid_and_cluster_wide_and_needs_its_format() {
    let fixture = in_format(PARITY_FORMAT - 1);
    let (error, message) = change(&fixture, BROKER, "", &[(SET, NAME, Some("a"))]);
    assert!(error == ErrorCode::UnsupportedVersion && message.contains("finalize"), "{message}");
    apply(&fixture, vec![SetFormatVersion::new(PARITY_FORMAT).into()]);
    for (broker, name, value) in
        [("1", NAME, "a"), ("", NAME, "("), ("", EXEMPT, "["), ("", RANGES, "partitions:9..1")]
    {
        let (error, message) = change(&fixture, BROKER, broker, &[(SET, name, Some(value))]);
        assert!(error == ErrorCode::InvalidRequest && message.contains(name), "{message}");
    }
    assert_eq!(create(&fixture, "t", 1, 1, &[]), OK);
}
