//! The protection of the schema registry's topic, and validation on produce.

use bytes::BytesMut;
use chronik_metadata::{
    Command, CommandBatch, ConfigResource, SCHEMA_REGISTRY_FORMAT, SCHEMA_REGISTRY_MANAGED as MANAGED,
    SetConfig, SetFormatVersion,
};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::produce_response::PartitionProduceResponse;
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions, Compression, Header};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId, TimestampMs};

use super::{DELETE, SET, TOPIC, change, replace, set};
use crate::config::BrokerConfig;
use crate::tests::{Fixture, Pending, code, produce, take_response};

const VALUES: &str = "confluent.value.schema.validation";
const UNCLEAN: &str = "unclean.leader.election.enable";

fn propose(fixture: &Fixture, command: Command) {
    let done = Box::new(|outcome: Result<_, _>| assert!(outcome.is_ok()));
    fixture.broker.cluster.metadata.propose(CommandBatch::new(vec![command]), done);
}

fn fixture(configs: &[(&str, &str)]) -> Fixture {
    let settings = chronik_config::Settings { schema_registry_port: Some(0), ..Default::default() };
    let config = BrokerConfig { settings: settings.into(), ..BrokerConfig::default() };
    let fixture = Fixture::with_config(config);
    propose(&fixture, SetFormatVersion::new(SCHEMA_REGISTRY_FORMAT).into());
    fixture.create_topic("a", 1, configs);
    fixture
}

fn managed() -> Fixture {
    let fixture = fixture(&[("cleanup.policy", "compact"), (UNCLEAN, "false")]);
    let adopt = SetConfig::new(&ConfigResource::Topic("a".into()), MANAGED, Some("true".to_owned()));
    propose(&fixture, adopt.into());
    fixture
}

fn batch(options: BatchOptions, values: &[Option<&[u8]>], headers: &[Header<'_>]) -> BytesMut {
    let mut builder = BatchBuilder::new(options);
    for value in values {
        builder.append(TimestampMs(1), Some(b"key"), *value, headers).unwrap();
    }
    builder.finish().unwrap()
}

fn run_until(fixture: &Fixture, is_done: impl Fn() -> bool) {
    let mut steps = (0..1_000).map(|_| fixture.advance(10));
    while !is_done() {
        assert!(steps.next().is_some(), "no result");
    }
}

fn send(fixture: &Fixture, batch: &[u8]) -> Pending {
    fixture.send(9, &produce::request(1, &[("a", 0, batch)]))
}

fn result(fixture: &Fixture, pending: &Pending) -> PartitionProduceResponse {
    run_until(fixture, || pending.lock().is_some());
    take_response::<ProduceResponse>(pending, 9).responses.remove(0).partition_responses.remove(0)
}

fn produce_value(fixture: &Fixture, value: &[u8], headers: &[Header<'_>]) -> (ErrorCode, String) {
    let response = result(fixture, &send(fixture, &batch(BatchOptions::default(), &[Some(value)], headers)));
    (code(response.error_code), response.error_message.unwrap_or_default())
}

fn assert_violation((error, message): (ErrorCode, String), remedy: &str) {
    assert_eq!(error, ErrorCode::PolicyViolation, "{message}");
    assert!(message.contains(remedy), "{message}");
}

/// Case 10.
#[test]
fn clients_cannot_write_grow_or_delete_a_managed_topic() {
    let fixture = managed();
    assert_violation(produce_value(&fixture, b"{}", &[]), "chronik schema release");
    let topics = vec![CreatePartitionsTopic { name: "a".to_owned(), count: 2, assignments: None }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: false };
    let grown = fixture.call::<_, CreatePartitionsResponse>(3, &request).results.remove(0);
    assert_violation((code(grown.error_code), grown.error_message.unwrap()), "chronik schema release");
    let request =
        DeleteTopicsRequest { topic_names: vec!["a".to_owned()], timeout_ms: 1_000, ..Default::default() };
    let deleted = fixture.call::<_, DeleteTopicsResponse>(5, &request).responses.remove(0);
    assert_violation((code(deleted.error_code), deleted.error_message.unwrap()), "chronik schema release");
}

#[test]
fn config_changes_that_endanger_a_managed_topic_are_rejected() {
    let fixture = managed();
    for op in [
        (SET, MANAGED, Some("false")),
        (DELETE, MANAGED, None),
        (SET, "cleanup.policy", Some("compact,delete")),
        (DELETE, "cleanup.policy", None),
        (SET, UNCLEAN, Some("true")),
        (DELETE, UNCLEAN, None),
        (SET, "max.message.bytes", Some("1")),
        (SET, "remote.backup.enable", Some("false")),
    ] {
        assert_violation(change(&fixture, TOPIC, "a", &[op]), "chronik schema release");
    }
    let current = [(MANAGED, Some("TRUE")), ("cleanup.policy", Some("compact")), (UNCLEAN, Some("false"))];
    assert_eq!(replace(&fixture, 2, TOPIC, "a", &current), ErrorCode::None);
    assert_eq!(replace(&fixture, 2, TOPIC, "a", &current[1..]), ErrorCode::PolicyViolation);
    set(&fixture, TOPIC, "a", &[(SET, "segment.ms", Some("1000"))]);
}

#[test]
fn clients_cannot_make_a_topic_managed() {
    let fixture = fixture(&[(MANAGED, "false")]);
    assert_violation(change(&fixture, TOPIC, "a", &[(SET, MANAGED, Some("true"))]), "chronik schema adopt");
    let configs = vec![CreatableTopicConfig { name: MANAGED.to_owned(), value: Some("true".to_owned()) }];
    let topic = CreatableTopic {
        name: "b".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        configs,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let created = fixture.call::<_, CreateTopicsResponse>(7, &request).topics.remove(0);
    assert_violation((code(created.error_code), created.error_message.unwrap()), "chronik schema adopt");
}

#[test]
fn values_without_a_registered_id_are_rejected_with_any_codec_and_size() {
    let large = vec![7; 100_000];
    for stored in ["producer", "gzip"] {
        let fixture =
            fixture(&[("redpanda.value.schema.id.validation", "true"), ("compression.type", stored)]);
        for compression in [Compression::None, Compression::Lz4] {
            let options = BatchOptions { compression, ..BatchOptions::default() };
            for (value, cause) in [
                (&b"{}"[..], "byte 123"),
                (&large, "byte 7"),
                (&[0, 0, 0, 0, 9], "schema 9 is not registered under subject 'a-value'"),
            ] {
                let response = result(&fixture, &send(&fixture, &batch(options, &[None, Some(value)], &[])));
                assert_eq!(code(response.error_code), ErrorCode::InvalidRecord);
                let [error] = &response.record_errors[..] else { panic!("{response:?}") };
                assert_eq!(error.batch_index, 1, "a null is exempt");
                assert!(error.batch_index_error_message.as_ref().unwrap().contains(cause), "{error:?}");
            }
        }
        let tombstone = result(&fixture, &send(&fixture, &batch(BatchOptions::default(), &[None], &[])));
        assert_eq!((tombstone.error_code, tombstone.base_offset), (0, 0));
    }
}

#[test]
fn an_id_in_a_header_takes_precedence() {
    let fixture = fixture(&[(VALUES, "true"), ("schema.validation.context", "c")]);
    let header = Header { key: b"__value_schema_id", value: Some(&[0, 0, 0, 0, 8]) };
    let (_, message) = produce_value(&fixture, &[0, 0, 0, 0, 9], &[header]);
    assert!(message.contains("schema 8 is not registered under subject ':.c:a-value'"), "{message}");
}

#[test]
fn a_retry_of_a_stored_batch_succeeds_after_validation_is_enabled() {
    let fixture = fixture(&[]);
    let produce = |base_sequence| {
        let (producer_id, producer_epoch) = (ProducerId(5), ProducerEpoch(0));
        let options = BatchOptions { producer_id, producer_epoch, base_sequence, ..BatchOptions::default() };
        let response = result(&fixture, &send(&fixture, &batch(options, &[Some(b"{}")], &[])));
        (code(response.error_code), response.base_offset)
    };
    assert_eq!(produce(0), (ErrorCode::None, 0));
    set(&fixture, TOPIC, "a", &[(SET, VALUES, Some("true"))]);
    assert_eq!([produce(0), produce(1)], [(ErrorCode::None, 0), (ErrorCode::InvalidRecord, -1)]);
    set(&fixture, TOPIC, "a", &[(DELETE, VALUES, None)]);
    assert_eq!(produce(1), (ErrorCode::None, 1));
}
