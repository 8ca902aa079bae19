//! The APIs ask the controller what a topic allows. The controller's own test has all cells.

use chronik_controller::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use chronik_metadata::{
    BeginDeletion, Command, DELETION_PROTECTION, FORMAT_VERSION_MAX, LinkImage, METADATA_LOG_TOPIC,
    MirrorImage, SCHEMA_REGISTRY_MANAGED, SetConfig, SetFormatVersion, SetLink, SetMirror,
};
use chronik_protocol::messages as m;
use chronik_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::CreatableTopicConfig;
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;

use super::*;
use crate::tests::leadership::apply;
use crate::tests::{delete_records, produce};

/// A broker with the topic `name`, whose name gives its role.
fn with_role(name: &str) -> Fixture {
    let fixture = Fixture::new();
    apply(&fixture, vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()]);
    fixture.create_topic(name, 1, &[]);
    let topic_id = fixture.image().topic(name).unwrap().id.into();
    let enable =
        |key| vec![SetConfig::new(&ConfigResource::Topic(name.into()), key, Some("true".to_owned())).into()];
    let commands: Vec<Command> = match name {
        "deleting" => vec![BeginDeletion { topic_id }.into()],
        "mirror" => {
            let link = LinkImage { name: "old".to_owned(), ..Default::default() };
            let mirror = MirrorImage {
                topic: name.to_owned(),
                link: link.name.clone(),
                topic_id,
                ..Default::default()
            };
            vec![SetLink { link, ..Default::default() }.into(), SetMirror { mirror, removes: false }.into()]
        }
        "registry" => enable(SCHEMA_REGISTRY_MANAGED),
        "protected" => enable(DELETION_PROTECTION),
        _ => return fixture,
    };
    apply(&fixture, commands);
    fixture
}

fn append(fixture: &Fixture, name: &str) -> ErrorCode {
    let response: m::ProduceResponse =
        fixture.call(9, &produce::request(1, &[(name, 0, &produce::keyed(1))]));
    code(response.responses[0].partition_responses[0].error_code)
}

fn grow(fixture: &Fixture, name: &str) -> ErrorCode {
    let topics = vec![CreatePartitionsTopic { name: name.to_owned(), count: 2, assignments: None }];
    let request = m::CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: false };
    code(fixture.call::<_, m::CreatePartitionsResponse>(3, &request).results[0].error_code)
}

fn delete(fixture: &Fixture, name: &str) -> ErrorCode {
    let request = m::DeleteTopicsRequest {
        topic_names: vec![name.to_owned()],
        timeout_ms: 1_000,
        ..Default::default()
    };
    code(fixture.call::<_, m::DeleteTopicsResponse>(5, &request).responses[0].error_code)
}

fn create(fixture: &Fixture, name: &str, policy: &str) -> ErrorCode {
    let configs =
        vec![CreatableTopicConfig { name: "cleanup.policy".to_owned(), value: Some(policy.to_owned()) }];
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 1_000, validate_only: false };
    code(fixture.call::<_, CreateTopicsResponse>(7, &request).topics[0].error_code)
}

#[test]
fn each_api_returns_the_refusal_of_each_role() {
    const OK: ErrorCode = ErrorCode::None;
    const INTERNAL: ErrorCode = ErrorCode::InvalidTopicException;
    const FIXED: ErrorCode = ErrorCode::InvalidPartitions;
    const POLICY: ErrorCode = ErrorCode::PolicyViolation;
    const UNKNOWN: ErrorCode = ErrorCode::UnknownTopicOrPartition;
    // Produce, DeleteRecords, CreatePartitions, IncrementalAlterConfigs and DeleteTopics.
    for (name, expected) in [
        ("ordinary", [OK, OK, OK, OK, OK]),
        (OFFSETS_TOPIC, [INTERNAL, INTERNAL, FIXED, POLICY, OK]),
        (TRANSACTIONS_TOPIC, [INTERNAL, INTERNAL, FIXED, POLICY, OK]),
        (SHARE_STATE_TOPIC, [INTERNAL, INTERNAL, FIXED, POLICY, OK]),
        ("deleting", [UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN, OK]),
        ("mirror", [POLICY, POLICY, POLICY, OK, OK]),
        ("registry", [POLICY, POLICY, POLICY, POLICY, POLICY]),
        ("protected", [OK, OK, OK, OK, POLICY]),
    ] {
        let fixture = with_role(name);
        let found = [
            append(&fixture, name),
            delete_records::delete(&fixture, 2, name, 0, 0).0,
            grow(&fixture, name),
            change(&fixture, TOPIC, name, &[(SET, "cleanup.policy", Some("compact,delete"))]).0,
            delete(&fixture, name),
        ];
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn an_internal_topic_cannot_join_a_transaction() {
    let request = m::AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "t".to_owned(),
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: OFFSETS_TOPIC.to_owned(),
            partitions: vec![0],
        }],
        ..Default::default()
    };
    let response: m::AddPartitionsToTxnResponse = with_role(OFFSETS_TOPIC).call(3, &request);
    let result = &response.results_by_topic_v3_and_below[0].results_by_partition[0];
    assert_eq!(code(result.partition_error_code), ErrorCode::TopicAuthorizationFailed);
}

#[test]
fn reserved_names_are_not_created_automatically() {
    let fixture = Fixture::new();
    for name in ["ordinary", TRANSACTIONS_TOPIC, METADATA_LOG_TOPIC] {
        append(&fixture, name);
        let topics = Some(vec![MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() }]);
        let request = m::MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
        let _: m::MetadataResponse = fixture.call(12, &request);
        assert_eq!(fixture.image().topic(name).is_some(), name == "ordinary", "{name}");
    }
    assert_eq!(create(&fixture, METADATA_LOG_TOPIC, "delete"), ErrorCode::InvalidRequest);
}

#[test]
fn a_coordinators_topic_keeps_its_cleanup_policy() {
    assert_eq!(create(&Fixture::new(), OFFSETS_TOPIC, "delete"), ErrorCode::PolicyViolation);
    let fixture = with_role(OFFSETS_TOPIC);
    let resource = ConfigResource::Topic(OFFSETS_TOPIC.into());
    assert_eq!(fixture.image().config(&resource, "cleanup.policy"), Some("compact"));
    let others = [("segment.ms", Some("1000"))];
    assert_eq!(replace(&fixture, 2, TOPIC, OFFSETS_TOPIC, &others), ErrorCode::PolicyViolation);

    // An earlier release has allowed a wrong value. It blocks no other change, and can be corrected.
    apply(&fixture, vec![SetConfig::new(&resource, "cleanup.policy", Some("delete".to_owned())).into()]);
    set(&fixture, TOPIC, OFFSETS_TOPIC, &[(SET, "segment.ms", Some("1000"))]);
    set(&fixture, TOPIC, OFFSETS_TOPIC, &[(SET, "cleanup.policy", Some("compact"))]);
}
