//! `AlterConfigs`, `IncrementalAlterConfigs` and `ListConfigResources`, and the effects of config changes.

mod default_min_isr;
mod groups;
mod schemas;
mod topic_policy;
mod topic_roles;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::{ConfigResource, MetadataLog as _};
use chronik_protocol::messages::alter_configs_request as legacy;
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::incremental_alter_configs_request as incremental;
use chronik_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicPartition};
use parking_lot::Mutex;
use proptest::prelude::*;

use super::{Fixture, code};
use crate::config::{
    AllowedValues, BrokerConfig, BrokerConfigEntry, ConfigType, LogLevel, Loggers, TopicConfigDef,
};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

type Op<'a> = (i8, &'a str, Option<&'a str>);

/// An integer broker config at its default.
fn entry(name: &str, default: &str, dynamic: Option<AllowedValues>) -> BrokerConfigEntry {
    BrokerConfigEntry {
        name: name.to_owned(),
        value: Some(default.to_owned()),
        default: Some(default.to_owned()),
        is_static: false,
        is_sensitive: false,
        config_type: ConfigType::Int,
        dynamic,
        documentation: String::new(),
    }
}

/// A broker with both dynamic and read-only configs, and the topic `a`.
fn fixture() -> Fixture {
    let entries = vec![
        entry("num.partitions", "5", None),
        entry("fetch.max.bytes", "5", None),
        entry("max.connections", "5", Some(AllowedValues::Int(0, i32::MAX))),
    ];
    let fixture = Fixture::with_config(BrokerConfig { entries, ..Default::default() });
    fixture.create_topic("a", 1, &[]);
    fixture
}

fn resource(kind: i8, name: &str, ops: &[Op<'_>]) -> incremental::AlterConfigsResource {
    incremental::AlterConfigsResource {
        resource_type: kind,
        resource_name: name.to_owned(),
        configs: ops
            .iter()
            .map(|(operation, name, value)| incremental::AlterableConfig {
                name: (*name).to_owned(),
                config_operation: *operation,
                value: value.map(str::to_owned),
            })
            .collect(),
    }
}

fn change(fixture: &Fixture, kind: i8, name: &str, ops: &[Op<'_>]) -> (ErrorCode, String) {
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource(kind, name, ops)], validate_only: false };
    let mut response: IncrementalAlterConfigsResponse = fixture.call(1, &request);
    let result = response.responses.pop().unwrap();
    assert_eq!((result.resource_type, result.resource_name.as_str()), (kind, name));
    (code(result.error_code), result.error_message.unwrap_or_default())
}

fn set(fixture: &Fixture, kind: i8, name: &str, ops: &[Op<'_>]) {
    assert_eq!(change(fixture, kind, name, ops), (ErrorCode::None, String::new()), "{name} {ops:?}");
}

fn replace(
    fixture: &Fixture,
    version: i16,
    kind: i8,
    name: &str,
    configs: &[(&str, Option<&str>)],
) -> ErrorCode {
    let configs = configs
        .iter()
        .map(|(name, value)| legacy::AlterableConfig {
            name: (*name).to_owned(),
            value: value.map(str::to_owned),
        })
        .collect();
    let resource =
        legacy::AlterConfigsResource { resource_type: kind, resource_name: name.to_owned(), configs };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
    let response: AlterConfigsResponse = fixture.call(version, &request);
    assert_eq!(response.responses.len(), 1);
    code(response.responses[0].error_code)
}

/// Describes one config: its value, its source, and its synonyms as `name=value source`.
fn describe(fixture: &Fixture, kind: i8, name: &str, key: &str) -> Option<(Option<String>, i8, Vec<String>)> {
    let resource = DescribeConfigsResource {
        resource_type: kind,
        resource_name: name.to_owned(),
        configuration_keys: Some(vec![key.to_owned()]),
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        include_documentation: false,
    };
    let mut response: DescribeConfigsResponse = fixture.call(4, &request);
    let mut configs = response.results.pop().unwrap().configs;
    let config = configs.pop()?;
    let synonyms = config
        .synonyms
        .into_iter()
        .map(|synonym| format!("{}={} {}", synonym.name, synonym.value.unwrap_or_default(), synonym.source));
    Some((config.value, config.config_source, synonyms.collect()))
}

fn value(fixture: &Fixture, kind: i8, name: &str, key: &str) -> Option<String> {
    describe(fixture, kind, name, key).and_then(|(value, ..)| value)
}

#[test]
fn the_cluster_wide_min_insync_replicas_can_be_changed_but_not_deleted() {
    let fixture = Fixture::new();
    set(&fixture, BROKER, "", &[(SET, "min.insync.replicas", Some("2"))]);
    let (error, message) = change(&fixture, BROKER, "", &[(DELETE, "min.insync.replicas", None)]);
    assert_eq!(error, ErrorCode::InvalidConfig);
    assert!(message.contains("cannot be removed while ELR is enabled"), "{message}");
    set(&fixture, BROKER, "", &[(SET, "min.insync.replicas", Some("1"))]);
}

#[test]
fn topic_configs_are_set_and_deleted_in_every_version() {
    let fixture = fixture();
    for version in 0..=1 {
        let topic =
            resource(TOPIC, "a", &[(SET, "retention.ms", Some(" +7 ")), (SET, "segment.ms", Some("9"))]);
        let request = IncrementalAlterConfigsRequest { resources: vec![topic], validate_only: false };
        let response: IncrementalAlterConfigsResponse = fixture.call(version, &request);
        assert_eq!((response.responses[0].error_code, &response.responses[0].error_message), (0, &None));
        let retention = describe(&fixture, TOPIC, "a", "retention.ms").unwrap();
        assert_eq!((retention.0.as_deref(), retention.1), (Some("7"), 1));
        set(&fixture, TOPIC, "a", &[(DELETE, "retention.ms", None), (DELETE, "no.such", None)]);
        assert_eq!(describe(&fixture, TOPIC, "a", "retention.ms").unwrap().1, 5);
        assert_eq!(value(&fixture, TOPIC, "a", "segment.ms").as_deref(), Some("9"));
        set(&fixture, TOPIC, "a", &[(DELETE, "segment.ms", None)]);
    }
    for version in 0..=2 {
        set(&fixture, TOPIC, "a", &[(SET, "retention.ms", Some("7"))]);
        let configs = [("segment.ms", Some("11")), ("cleanup.policy", Some("compact"))];
        assert_eq!(replace(&fixture, version, TOPIC, "a", &configs), ErrorCode::None);
        assert_eq!(
            describe(&fixture, TOPIC, "a", "retention.ms").unwrap().1,
            5,
            "`AlterConfigs` resets omitted configs"
        );
        assert_eq!(value(&fixture, TOPIC, "a", "segment.ms").as_deref(), Some("11"));
        assert_eq!(replace(&fixture, version, TOPIC, "a", &[]), ErrorCode::None);
        assert_eq!(fixture.image().configs(&ConfigResource::Topic("a".into())), None);
    }
}

#[test]
fn list_configs_support_append_and_subtract() {
    let fixture = fixture();
    let policy = |op: i8, change: &str| {
        set(&fixture, TOPIC, "a", &[(op, "cleanup.policy", Some(change))]);
        value(&fixture, TOPIC, "a", "cleanup.policy").unwrap()
    };
    assert_eq!(policy(APPEND, "compact"), "delete,compact", "the value is appended to the default");
    assert_eq!(policy(APPEND, "compact"), "delete,compact");
    assert_eq!(policy(SUBTRACT, "delete"), "compact");
    assert_eq!(policy(SUBTRACT, "compact"), "");
    assert_eq!(policy(APPEND, "delete"), "delete");
    set(&fixture, BROKER, "1", &[(APPEND, "log.cleanup.policy", Some("compact"))]);
    assert_eq!(value(&fixture, BROKER, "1", "log.cleanup.policy").as_deref(), Some("delete,compact"));
}

#[test]
fn invalid_changes_are_rejected_with_kafkas_messages() {
    use ErrorCode::{
        InvalidConfig, InvalidRequest, InvalidTopicException, UnknownTopicOrPartition as Unknown,
    };
    let fixture = fixture();
    let (set, delete) = (SET, DELETE);
    let cases: &[(i8, &str, &[Op<'_>], ErrorCode, &str)] = &[
        (TOPIC, "a", &[(set, "retention.ms", Some("abc"))], InvalidConfig, "Not a number of type LONG"),
        (TOPIC, "a", &[(set, "bogus", Some("1"))], InvalidConfig, "Unknown topic config name: bogus"),
        (TOPIC, "b", &[(set, "retention.ms", Some("5"))], Unknown, "The topic 'b' does not exist."),
        (TOPIC, "b", &[(delete, "retention.ms", None)], Unknown, "The topic 'b' does not exist."),
        (TOPIC, "", &[], InvalidRequest, "Default topic resources are not allowed."),
        (TOPIC, "a/b", &[], InvalidTopicException, "Topic name is invalid"),
        (
            TOPIC,
            "a",
            &[(set, "x", None), (APPEND, "y", None)],
            InvalidRequest,
            "Null value not supported for : x, y",
        ),
        (TOPIC, "a", &[(set, "x", Some("")), (delete, "x", None)], InvalidRequest, "duplicate config keys"),
        (
            TOPIC,
            "a",
            &[(APPEND, "retention.ms", Some("5"))],
            InvalidConfig,
            "Can't APPEND to key retention.ms",
        ),
        (TOPIC, "a", &[(SUBTRACT, "bogus", Some("5"))], InvalidConfig, "Can't SUBTRACT to key bogus"),
        (TOPIC, "a", &[(APPEND, "cleanup.policy", Some("shred"))], InvalidConfig, "Invalid value shred"),
        (TOPIC, "a", &[(9, "retention.ms", Some("5"))], InvalidRequest, "Unknown operations type 9"),
        (TOPIC, "a", &[(set, "remote.storage.enable", Some("true"))], InvalidConfig, "Tiered Storage"),
        (
            TOPIC,
            "a",
            &[(set, "min.compaction.lag.ms", Some("10")), (set, "max.compaction.lag.ms", Some("5"))],
            InvalidConfig,
            "conflict topic config setting",
        ),
        (
            BROKER,
            "1",
            &[(set, "num.partitions", Some("5")), (set, "fetch.max.bytes", Some("5"))],
            InvalidRequest,
            "Cannot update these configs dynamically: [fetch.max.bytes, num.partitions]",
        ),
        (BROKER, "", &[(set, "num.io.threads", Some("0"))], InvalidRequest, "Value must be at least 1"),
        (BROKER, "", &[(set, "metric.reporters", Some("a.B"))], InvalidRequest, "Invalid value a.B"),
        (
            BROKER,
            "",
            &[(set, "log.retention.ms", Some("0"))],
            InvalidRequest,
            "unlimited (-1), or at least 1",
        ),
        (
            BROKER,
            "1",
            &[(set, "log.local.retention.ms", Some("604800001"))],
            InvalidRequest,
            "log.local.retention.ms must not be more than log.retention.ms",
        ),
        (
            BROKER,
            "1",
            &[(set, "min.insync.replicas", Some("2"))],
            InvalidConfig,
            "Broker-level min.insync.replicas cannot be altered while ELR is enabled.",
        ),
        (BROKER, "2", &[], InvalidRequest, "Unexpected broker id, expected 1, but received 2"),
        (BROKER, "x", &[], InvalidRequest, "Node id must be an integer, but it is: x"),
        (BROKER, "1", &[(set, "max.connections", Some("-1"))], InvalidRequest, "Value must be at least 0"),
        (BROKER, "1", &[(set, "log.retention.ms", Some("x"))], InvalidRequest, "Not a number of type LONG"),
        (
            BROKER,
            "1",
            &[(APPEND, "log.retention.ms", Some("1"))],
            InvalidConfig,
            "Config value append is not allowed for config key: log.retention.ms",
        ),
        (CLIENT_METRICS, "", &[], InvalidRequest, "Subscription name can't be empty"),
        (CLIENT_METRICS, "m", &[(set, "interval.ms", Some("5"))], InvalidRequest, "between 100 and 3600000"),
        (GROUP, "", &[], InvalidRequest, "Default group resources are not allowed."),
        (GROUP, "g", &[(set, "bogus", Some("5"))], InvalidConfig, "Unknown group config name: bogus"),
        (7, "a", &[], InvalidRequest, "Unknown resource type 7"),
    ];
    for (kind, name, ops, expected, fragment) in cases {
        let before = fixture.image().configs(&ConfigResource::Topic("a".into())).cloned();
        let (found, message) = change(&fixture, *kind, name, ops);
        assert_eq!(found, *expected, "{kind} {name} {ops:?}: {message}");
        assert!(message.contains(fragment), "{kind} {name} {ops:?}: {message}");
        assert_eq!(fixture.image().configs(&ConfigResource::Topic("a".into())).cloned(), before);
    }
    assert_eq!(fixture.image().config_resources().count(), 0, "no rejected change was stored");
    assert_eq!(replace(&fixture, 2, BROKER_LOGGER, "1", &[]), InvalidRequest);
    assert_eq!(replace(&fixture, 2, TOPIC, "a", &[("retention.ms", None)]), InvalidRequest);
    assert_eq!(replace(&fixture, 2, BROKER, "1", &[("num.partitions", Some("1"))]), InvalidRequest);
}

#[test]
fn a_list_cannot_grow_beyond_the_maximum_value_size() {
    let fixture = fixture();
    let replicas =
        |first: i32| (first..first + 4_000).map(|broker| format!("0:{broker}")).collect::<Vec<_>>().join(",");
    let name = "leader.replication.throttled.replicas";
    set(&fixture, TOPIC, "a", &[(SET, name, Some(&replicas(1_000)))]);
    let (found, message) = change(&fixture, TOPIC, "a", &[(APPEND, name, Some(&replicas(5_000)))]);
    assert_eq!(found, ErrorCode::InvalidConfig);
    assert!(message.contains("exceeds the maximum value size of 32767 bytes"), "{message}");
}

#[test]
fn kafka_configs_without_effect_are_accepted_and_described() {
    let fixture = fixture();
    for (name, value) in [
        ("num.io.threads", "9"),
        ("leader.replication.throttled.rate", "1000000"),
        ("follower.replication.throttled.rate", "0"),
        ("log.preallocate", "true"),
        ("transaction.partition.verification.enable", "false"),
    ] {
        for resource in ["1", ""] {
            set(&fixture, BROKER, resource, &[(SET, name, Some(value))]);
            let described = describe(&fixture, BROKER, resource, name).unwrap();
            assert_eq!(described.0.as_deref(), Some(value), "{name}");
            set(&fixture, BROKER, resource, &[(DELETE, name, None)]);
        }
        // Kafka lists a throttle rate only while it is set.
        let source = describe(&fixture, BROKER, "1", name).map(|described| described.1);
        assert_eq!(source, (!name.contains("throttled")).then_some(5), "{name}");
    }
    assert_eq!(value(&fixture, BROKER, "1", "num.io.threads").as_deref(), Some("8"));
}

#[test]
fn an_unknown_broker_config_is_stored_and_its_value_hidden() {
    let fixture = fixture();
    for (resource, source) in [("1", 2), ("", 3)] {
        set(&fixture, BROKER, resource, &[(SET, "plugin.password", Some("hush"))]);
        let (value, found, synonyms) = describe(&fixture, BROKER, resource, "plugin.password").unwrap();
        assert_eq!((value, found), (None, source));
        assert!(synonyms.iter().all(|synonym| synonym.starts_with("plugin.password= ")), "{synonyms:?}");
    }
    let stored = fixture.image().configs(&ConfigResource::BrokerDefault).cloned().unwrap();
    assert_eq!(stored.get("plugin.password").map(String::as_str), Some("hush"));
    set(&fixture, BROKER, "", &[(DELETE, "plugin.password", None)]);
    set(&fixture, BROKER, "1", &[(DELETE, "plugin.password", None)]);
    assert_eq!(describe(&fixture, BROKER, "1", "plugin.password"), None);
}

#[test]
fn an_invalid_stored_value_is_ignored() {
    let fixture = fixture();
    let store = |resource: ConfigResource, name: &str| {
        let command = chronik_metadata::SetConfig::new(&resource, name, Some("0".to_owned()));
        let batch = chronik_metadata::CommandBatch::new(vec![command.into()]);
        chronik_metadata::MetadataLog::propose(
            &*fixture.metadata,
            batch,
            Box::new(|done| assert!(done.is_ok())),
        );
    };
    store(ConfigResource::BrokerDefault, "log.retention.ms");
    store(ConfigResource::Broker(NodeId(1)), "log.retention.ms");
    store(ConfigResource::Broker(NodeId(1)), "max.connections.per.ip");
    let fixture = fixture.restart();
    assert_eq!(
        describe(&fixture, TOPIC, "a", "retention.ms").unwrap(),
        (Some("604800000".to_owned()), 5, vec![])
    );
    assert_eq!(fixture.partition("a", 0).log().config().retention_ms, Some(604_800_000));
    assert_eq!(fixture.broker.cluster.configs.values().get("max.connections.per.ip"), None);
    // Other configs of the same broker can still be changed, and the invalid values can be deleted.
    set(&fixture, BROKER, "1", &[(SET, "max.connections", Some("9"))]);
    set(
        &fixture,
        BROKER,
        "1",
        &[(DELETE, "max.connections.per.ip", None), (DELETE, "log.retention.ms", None)],
    );
    let left = fixture.image().configs(&ConfigResource::Broker(NodeId(1))).cloned().unwrap();
    assert_eq!(left.keys().collect::<Vec<_>>(), ["max.connections"]);
}

#[test]
fn one_request_changes_thousands_of_topics_in_few_proposals() {
    let fixture = Fixture::new();
    let names: Vec<String> = (0..2_500).map(|number| format!("topic-{number}")).collect();
    for names in names.chunks(500) {
        let topics = names.iter().map(|name| CreatableTopic {
            name: name.clone(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        });
        let request = CreateTopicsRequest { topics: topics.collect(), ..Default::default() };
        let created: CreateTopicsResponse = fixture.call(7, &request);
        assert!(created.topics.iter().all(|topic| topic.error_code == 0));
    }
    let resources = names.iter().map(|name| resource(TOPIC, name, &[(SET, "retention.ms", Some("77"))]));
    let request = IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only: false };
    fixture.metadata.hold();
    let pending = fixture.send(1, &request);
    let proposal_count = fixture.metadata.release();
    assert!((1..=10).contains(&proposal_count), "{proposal_count}");
    let response: IncrementalAlterConfigsResponse = super::take_response(&pending, 1);
    assert_eq!(response.responses.len(), names.len());
    assert!(response.responses.iter().all(|result| result.error_code == 0));
    for name in &names {
        assert_eq!(value(&fixture, TOPIC, name, "retention.ms").as_deref(), Some("77"));
    }
}

#[test]
fn a_concurrently_deleted_topic_does_not_fail_changes_to_others() {
    let fixture = fixture();
    fixture.create_topic("b", 1, &[]);
    fixture.create_topic("c", 1, &[]);
    let resources = ["a", "b", "c"].map(|name| resource(TOPIC, name, &[(SET, "retention.ms", Some("5"))]));
    let request = IncrementalAlterConfigsRequest { resources: resources.into(), validate_only: false };
    fixture.metadata.hold();
    let pending = fixture.send(1, &request);
    let topic_id = fixture.image().topic("b").unwrap().id;
    let gone = chronik_metadata::DeleteTopic::new(topic_id);
    let batch = chronik_metadata::CommandBatch::new(vec![gone.into()]);
    fixture.metadata.inner.propose(batch, Box::new(|done| assert!(done.is_ok())));
    assert_eq!(fixture.metadata.release(), 1);
    let response: IncrementalAlterConfigsResponse = super::take_response(&pending, 1);
    let codes: Vec<ErrorCode> = response.responses.iter().map(|result| code(result.error_code)).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::UnknownTopicOrPartition, ErrorCode::None]);
    assert_eq!(value(&fixture, TOPIC, "c", "retention.ms").as_deref(), Some("5"));
}

#[test]
fn an_invalid_config_fails_only_its_own_resource() {
    let fixture = fixture();
    fixture.create_topic("b", 1, &[]);
    let resources = vec![
        resource(TOPIC, "a", &[(SET, "retention.ms", Some("5")), (SET, "segment.ms", Some("-5"))]),
        resource(TOPIC, "b", &[(SET, "retention.ms", Some("5"))]),
    ];
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    let response: IncrementalAlterConfigsResponse = fixture.call(1, &request);
    let codes: Vec<ErrorCode> = response.responses.iter().map(|result| code(result.error_code)).collect();
    assert_eq!(codes, [ErrorCode::InvalidConfig, ErrorCode::None]);
    assert_eq!(describe(&fixture, TOPIC, "a", "retention.ms").unwrap().1, 5);
    assert_eq!(describe(&fixture, TOPIC, "b", "retention.ms").unwrap().1, 1);
}

#[test]
fn a_duplicate_resource_is_rejected_with_one_result() {
    let fixture = fixture();
    let mut resources: Vec<_> =
        (0..1_000).map(|_| resource(TOPIC, "a", &[(SET, "retention.ms", Some("5"))])).collect();
    resources.push(resource(BROKER, "1", &[(SET, "log.retention.ms", Some("5"))]));
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    let response: IncrementalAlterConfigsResponse = fixture.call(1, &request);
    assert_eq!(response.responses.len(), 2);
    assert_eq!(code(response.responses[0].error_code), ErrorCode::InvalidRequest);
    assert_eq!(
        response.responses[0].error_message.as_deref(),
        Some("Each resource must appear at most once.")
    );
    assert_eq!(response.responses[1].error_code, 0);
    assert_eq!(fixture.image().config_resources().count(), 1);
}

#[test]
fn error_messages_truncate_long_input() {
    let fixture = fixture();
    let long = "x".repeat(30_000);
    let (found, message) = change(&fixture, TOPIC, "a", &[(SET, &long, Some("1"))]);
    assert_eq!(found, ErrorCode::InvalidConfig);
    assert!(message.len() <= 1_000);
}

#[test]
fn validate_only_changes_nothing() {
    let fixture = fixture();
    let bad = resource(BROKER, "1", &[(SET, "num.partitions", Some("5"))]);
    let good = resource(TOPIC, "a", &[(SET, "retention.ms", Some("5"))]);
    let request = IncrementalAlterConfigsRequest { resources: vec![bad, good], validate_only: true };
    let response: IncrementalAlterConfigsResponse = fixture.call(1, &request);
    let codes: Vec<ErrorCode> = response.responses.iter().map(|result| code(result.error_code)).collect();
    assert_eq!(codes, [ErrorCode::InvalidRequest, ErrorCode::None]);
    assert_eq!(fixture.image().config_resources().count(), 0);
}

#[test]
fn topic_configs_override_broker_configs_which_override_cluster_defaults() {
    let fixture = fixture();
    let described = || describe(&fixture, TOPIC, "a", "max.message.bytes").unwrap();
    let default = "message.max.bytes=1048588 5".to_owned();
    assert_eq!(described(), (Some("1048588".to_owned()), 5, vec![default.clone()]));
    set(&fixture, BROKER, "", &[(SET, "message.max.bytes", Some("2000000"))]);
    let all = "message.max.bytes=2000000 3".to_owned();
    assert_eq!(described(), (Some("2000000".to_owned()), 3, vec![all.clone(), default.clone()]));
    set(&fixture, BROKER, "1", &[(SET, "message.max.bytes", Some("3000000"))]);
    let one = "message.max.bytes=3000000 2".to_owned();
    assert_eq!(described(), (Some("3000000".to_owned()), 2, vec![one.clone(), all.clone(), default.clone()]));
    set(&fixture, TOPIC, "a", &[(SET, "max.message.bytes", Some("4"))]);
    let own = "max.message.bytes=4 1".to_owned();
    assert_eq!(described(), (Some("4".to_owned()), 1, vec![own, one.clone(), all.clone(), default.clone()]));

    let broker = describe(&fixture, BROKER, "1", "message.max.bytes").unwrap();
    assert_eq!(broker, (Some("3000000".to_owned()), 2, vec![one, all.clone(), default]));
    let cluster_default = describe(&fixture, BROKER, "", "message.max.bytes").unwrap();
    assert_eq!(cluster_default, (Some("2000000".to_owned()), 3, vec![all]));
    assert_eq!(describe(&fixture, BROKER, "", "log.retention.ms"), None);

    set(&fixture, BROKER, "1", &[(DELETE, "message.max.bytes", None)]);
    set(&fixture, TOPIC, "a", &[(DELETE, "max.message.bytes", None)]);
    assert_eq!(described().1, 3);
}

#[test]
fn config_changes_reach_logs_whether_or_not_their_partitions_are_open() {
    let fixture = fixture();
    fixture.create_topic("b", 1, &[("retention.ms", "77")]);
    for topic in ["a", "b"] {
        fixture.append(topic, 0, &[1], BatchOptions::default());
    }
    let check = |fixture: &Fixture, expected: [u64; 2]| {
        for (topic, retention_ms) in ["a", "b"].into_iter().zip(expected) {
            let name = TopicPartition { topic: topic.into(), partition: PartitionIndex(0) };
            let log = fixture.broker.partitions.logs.get(&name).unwrap();
            assert_eq!(log.config().retention_ms, Some(retention_ms), "{topic}");
        }
    };
    set(&fixture, BROKER, "", &[(SET, "log.retention.ms", Some("50"))]);
    check(&fixture, [50, 77]);
    set(&fixture, TOPIC, "a", &[(SET, "retention.ms", Some("60"))]);
    check(&fixture, [60, 77]);

    // After the restart the logs are recovered, but their partitions are not open yet.
    let fixture = fixture.restart();
    set(&fixture, TOPIC, "b", &[(DELETE, "retention.ms", None)]);
    set(&fixture, BROKER, "1", &[(SET, "log.retention.ms", Some("40"))]);
    check(&fixture, [60, 40]);
    set(&fixture, TOPIC, "a", &[(SET, "retention.ms", Some("30"))]);
    check(&fixture, [30, 40]);
    fixture.partition("b", 0);
    fixture.create_topic("c", 1, &[]);
    assert_eq!(fixture.partition("c", 0).log().config().retention_ms, Some(40));
    check(&fixture, [30, 40]);
}

#[test]
fn dynamic_configs_survive_a_restart() {
    let fixture = fixture();
    set(&fixture, TOPIC, "a", &[(SET, "retention.ms", Some("60"))]);
    set(&fixture, BROKER, "1", &[(SET, "log.retention.bytes", Some("9000000"))]);
    set(&fixture, BROKER, "", &[(SET, "min.insync.replicas", Some("2"))]);
    set(&fixture, BROKER, "", &[(SET, "log.segment.bytes", Some("2000000"))]);
    let fixture = fixture.restart();
    assert_eq!(value(&fixture, TOPIC, "a", "retention.ms").as_deref(), Some("60"));
    assert_eq!(describe(&fixture, TOPIC, "a", "retention.bytes").unwrap().1, 2);
    assert_eq!(value(&fixture, TOPIC, "a", "segment.bytes").as_deref(), Some("2000000"));
    assert_eq!(fixture.partition("a", 0).log().config().segment_bytes, 2_000_000);
    let image = fixture.image();
    assert_eq!(fixture.broker.cluster.min_insync_replicas(&image, &"a".into()), 2);
    set(&fixture, TOPIC, "a", &[(SET, "min.insync.replicas", Some("1"))]);
    assert_eq!(fixture.broker.cluster.min_insync_replicas(&fixture.image(), &"a".into()), 1);
}

#[test]
fn the_values_listener_is_notified_of_broker_config_changes() {
    let fixture = fixture();
    let notified: Arc<Mutex<Vec<Option<String>>>> = Arc::default();
    let sink = Arc::clone(&notified);
    fixture.broker.set_values_listener(Box::new(move |values| {
        sink.lock().push(values.get("max.connections").map(str::to_owned));
    }));
    set(&fixture, BROKER, "1", &[(SET, "max.connections", Some("9"))]);
    set(&fixture, TOPIC, "a", &[(SET, "retention.ms", Some("9"))]);
    set(&fixture, BROKER, "1", &[(DELETE, "max.connections", None)]);
    assert_eq!(*notified.lock(), [None, Some("9".to_owned()), None]);
}

/// Mock loggers that store their levels.
#[derive(Clone, Default)]
struct FakeLoggers(Arc<Mutex<BTreeMap<String, LogLevel>>>);

impl Loggers for FakeLoggers {
    fn levels(&self) -> BTreeMap<String, LogLevel> {
        let mut levels = self.0.lock().clone();
        levels.entry("root".to_owned()).or_insert(LogLevel::Info);
        levels
    }

    fn exists(&self, name: &str) -> bool {
        ["root", "here"].contains(&name)
    }

    fn set(&self, changes: &[(String, Option<LogLevel>)]) {
        for (name, level) in changes {
            match level {
                Some(level) => self.0.lock().insert(name.clone(), *level),
                None => self.0.lock().remove(name),
            };
        }
    }
}

#[test]
fn logger_levels_are_changed_through_the_broker_logger_resource() {
    let fixture = fixture();
    assert_eq!(
        change(&fixture, BROKER_LOGGER, "1", &[(SET, "here", Some("INFO"))]).0,
        ErrorCode::InvalidConfig
    );
    let loggers = FakeLoggers::default();
    fixture.broker.set_loggers(Box::new(loggers.clone()));
    set(&fixture, BROKER_LOGGER, "1", &[(SET, "here", Some("DEBUG")), (SET, "root", Some("WARN"))]);
    assert_eq!(
        describe(&fixture, BROKER_LOGGER, "1", "here").unwrap(),
        (Some("DEBUG".to_owned()), 6, Vec::new())
    );
    assert_eq!(value(&fixture, BROKER_LOGGER, "1", "root").as_deref(), Some("WARN"));
    for (ops, expected, fragment) in [
        ((SET, "there", Some("DEBUG")), ErrorCode::InvalidConfig, "Logger there does not exist!"),
        ((DELETE, "there", None), ErrorCode::InvalidConfig, "Logger there does not exist!"),
        (
            (SET, "here", Some("LOUD")),
            ErrorCode::InvalidConfig,
            "TRACE, DEBUG, INFO, WARN, ERROR, FATAL, OFF",
        ),
        ((SET, "here", Some("debug")), ErrorCode::InvalidConfig, "not a supported log level"),
        ((DELETE, "root", None), ErrorCode::InvalidRequest, "root logger is not allowed"),
        ((APPEND, "here", Some("INFO")), ErrorCode::InvalidRequest, "APPEND operation is not allowed"),
    ] {
        let (found, message) = change(&fixture, BROKER_LOGGER, "1", &[(SET, "root", Some("OFF")), ops]);
        // A duplicate key would be reported first.
        if ops.1 != "root" {
            assert_eq!(found, expected, "{ops:?}");
            assert!(message.contains(fragment), "{message}");
        }
        let (found, message) = change(&fixture, BROKER_LOGGER, "1", &[ops]);
        assert_eq!(found, expected, "{ops:?}");
        assert!(message.contains(fragment), "{message}");
        assert_eq!(
            value(&fixture, BROKER_LOGGER, "1", "root").as_deref(),
            Some("WARN"),
            "a change is atomic"
        );
    }
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource(BROKER_LOGGER, "1", &[(DELETE, "here", None)])],
        validate_only: true,
    };
    let response: IncrementalAlterConfigsResponse = fixture.call(1, &request);
    assert_eq!(response.responses[0].error_code, 0);
    assert!(describe(&fixture, BROKER_LOGGER, "1", "here").is_some(), "validation changes nothing");
    set(&fixture, BROKER_LOGGER, "1", &[(DELETE, "here", None)]);
    assert_eq!(describe(&fixture, BROKER_LOGGER, "1", "here"), None);
    assert_eq!(change(&fixture, BROKER_LOGGER, "2", &[]).0, ErrorCode::InvalidRequest);
    assert_eq!(change(&fixture, BROKER_LOGGER, "", &[]).0, ErrorCode::InvalidRequest);
    assert_eq!(fixture.image().config_resources().count(), 0, "levels are not stored");
}

#[test]
fn config_resources_are_listed_by_type() {
    let fixture = fixture();
    fixture.create_topic("b", 1, &[]);
    let list = |version: i16, kinds: &[i8]| {
        let request = ListConfigResourcesRequest { resource_types: kinds.to_vec() };
        let response: ListConfigResourcesResponse = fixture.call(version, &request);
        let listed = response.config_resources.into_iter();
        let listed: Vec<_> =
            listed.map(|resource| (resource.resource_type, resource.resource_name)).collect();
        (code(response.error_code), listed)
    };
    let entry = |kind: i8, name: &str| (kind, name.to_owned());
    assert_eq!(list(0, &[]), (ErrorCode::None, Vec::new()), "there are no client metrics subscriptions");
    let all = vec![entry(TOPIC, "a"), entry(TOPIC, "b"), entry(BROKER, "1"), entry(BROKER_LOGGER, "1")];
    assert_eq!(list(1, &[]), (ErrorCode::None, all));
    assert_eq!(list(1, &[BROKER, BROKER]), (ErrorCode::None, vec![entry(BROKER, "1")]));
    assert_eq!(list(1, &[GROUP, CLIENT_METRICS]), (ErrorCode::None, Vec::new()));
    assert_eq!(list(1, &[TOPIC, 7]), (ErrorCode::UnsupportedVersion, Vec::new()));
}

#[test]
fn a_change_that_is_not_applied_in_time_returns_request_timed_out() {
    let fixture = fixture();
    fixture.metadata.hold();
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource(TOPIC, "a", &[(SET, "retention.ms", Some("5"))])],
        validate_only: false,
    };
    let pending = fixture.send(1, &request);
    assert!(pending.lock().is_none());
    fixture.advance(30_000);
    let response: IncrementalAlterConfigsResponse = super::take_response(&pending, 1);
    assert_eq!(code(response.responses[0].error_code), ErrorCode::RequestTimedOut);
    assert_eq!(fixture.metadata.release(), 1);
}

#[test]
fn concurrent_changes_do_not_overwrite_each_other() {
    let fixture = fixture();
    let send_change = |name: &str, ops: &[Op<'_>]| {
        let resources = vec![resource(TOPIC, name, ops)];
        fixture.send(1, &IncrementalAlterConfigsRequest { resources, validate_only: false })
    };
    let replicas = "leader.replication.throttled.replicas";
    fixture.metadata.hold();
    // All of them are planned before the first is applied.
    let changes = ["0:1", "0:2", "0:3"].map(|replica| send_change("a", &[(APPEND, replicas, Some(replica))]));
    assert_eq!(fixture.metadata.release(), 3);
    for pending in &changes {
        let response: IncrementalAlterConfigsResponse = super::take_response(pending, 1);
        assert_eq!((response.responses[0].error_code, &response.responses[0].error_message), (0, &None));
    }
    assert_eq!(value(&fixture, TOPIC, "a", replicas).as_deref(), Some("0:1,0:2,0:3"));

    // For concurrent SET operations, the last one wins.
    set(&fixture, TOPIC, "a", &[(SET, "max.compaction.lag.ms", Some("20"))]);
    fixture.metadata.hold();
    let lower = send_change("a", &[(SET, "max.compaction.lag.ms", Some("5"))]);
    let both = send_change(
        "a",
        &[(SET, "max.compaction.lag.ms", Some("9")), (SET, "min.compaction.lag.ms", Some("8"))],
    );
    fixture.metadata.release();
    for pending in [lower, both] {
        let response: IncrementalAlterConfigsResponse = super::take_response(&pending, 1);
        assert_eq!(response.responses[0].error_code, 0);
    }
    assert_eq!(value(&fixture, TOPIC, "a", "max.compaction.lag.ms").as_deref(), Some("9"));
}

#[test]
fn a_change_that_keeps_losing_to_concurrent_changes_gets_a_retriable_error() {
    let fixture = fixture();
    fixture.metadata.hold();
    let append = |broker: i32| {
        let replica = format!("0:{broker}");
        let resources =
            vec![resource(TOPIC, "a", &[(APPEND, "leader.replication.throttled.replicas", Some(&replica))])];
        fixture.send(1, &IncrementalAlterConfigsRequest { resources, validate_only: false })
    };
    let changes: Vec<_> = (0..20).map(append).collect();
    // In each round one change is applied, and all others are planned again.
    let apply = |batch, done| {
        if fixture.metadata.held.lock().is_none() {
            fixture.metadata.hold();
        }
        fixture.metadata.inner.propose(batch, done);
    };
    while 0 < fixture.metadata.end_hold(apply) {}
    let error = |pending| {
        code(super::take_response::<IncrementalAlterConfigsResponse>(pending, 1).responses[0].error_code)
    };
    let mut errors: Vec<_> = changes.iter().map(error).collect();
    errors.dedup();
    assert_eq!(errors, [ErrorCode::None, ErrorCode::RequestTimedOut]);
}

/// A reference model of topic config changes. Applies `ops` to `configs` if they are valid, and returns whether they
/// were.
fn model(configs: &mut BTreeMap<String, String>, ops: &[(i8, usize, usize)]) -> bool {
    let mut next = configs.clone();
    let mut keys = Vec::new();
    for (op, key, value) in ops {
        let (key, is_list) = KEYS[*key];
        let value = VALUES[*value];
        if keys.contains(&key) {
            return false;
        }
        keys.push(key);
        let items = |text: &str| -> Vec<String> {
            text.split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect()
        };
        let default = TopicConfigDef::find(key).map_or("", |def| def.default).to_owned();
        let present = items(next.get(key).unwrap_or(&default));
        match *op {
            SET => {
                next.insert(key.to_owned(), value.to_owned());
            }
            DELETE => {
                next.remove(key);
            }
            _ if !is_list => return false,
            APPEND => {
                let mut list = present;
                list.extend(items(value));
                let mut unique: Vec<String> = Vec::new();
                for item in list {
                    if !unique.contains(&item) {
                        unique.push(item);
                    }
                }
                next.insert(key.to_owned(), unique.join(","));
            }
            _ => {
                let gone = items(value);
                let rest: Vec<String> = present.into_iter().filter(|item| !gone.contains(item)).collect();
                next.insert(key.to_owned(), rest.join(","));
            }
        }
    }
    let is_valid = next.iter().all(|(key, value)| match key.as_str() {
        "cleanup.policy" => {
            value.is_empty() || value.split(',').all(|item| ["compact", "delete"].contains(&item))
        }
        "no.such" => false,
        _ => value.parse::<i64>().is_ok_and(|number| 0 <= number),
    });
    if is_valid {
        *configs = next;
    }
    is_valid
}

const KEYS: [(&str, bool); 5] = [
    ("cleanup.policy", true),
    ("retention.ms", false),
    ("segment.jitter.ms", false),
    ("flush.ms", false),
    ("no.such", false),
];
const VALUES: [&str; 7] = ["compact", "delete", "delete,compact", "0", "17", "-7", "shred"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn random_changes_match_the_reference_model(
        requests in prop::collection::vec(
            prop::collection::vec((0_i8..4, 0..KEYS.len(), 0..VALUES.len()), 0..4),
            1..20,
        )
    ) {
        let mut fixture = Fixture::new();
        fixture.create_topic("a", 1, &[]);
        let mut expected = BTreeMap::new();
        for (count, ops) in requests.iter().enumerate() {
            let request_ops: Vec<Op<'_>> =
                ops.iter().map(|(op, key, value)| (*op, KEYS[*key].0, Some(VALUES[*value]))).collect();
            let is_valid = model(&mut expected, ops);
            let (found, message) = change(&fixture, TOPIC, "a", &request_ops);
            prop_assert_eq!(found == ErrorCode::None, is_valid, "{:?}: {}", request_ops, message);
            let stored = fixture.image().configs(&ConfigResource::Topic("a".into())).cloned();
            prop_assert_eq!(&*stored.unwrap_or_default(), &expected);
            if count == 7 {
                fixture = fixture.restart();
            }
        }
    }
}

#[test]
fn configs_of_another_broker_do_not_apply() {
    let fixture = fixture();
    let other = ConfigResource::Broker(NodeId(2));
    let command = chronik_metadata::SetConfig::new(&other, "log.retention.ms", Some("5".to_owned()));
    let batch = chronik_metadata::CommandBatch::new(vec![command.into()]);
    chronik_metadata::MetadataLog::propose(
        &*fixture.metadata,
        batch,
        Box::new(|outcome| assert!(outcome.is_ok())),
    );
    assert_eq!(describe(&fixture, TOPIC, "a", "retention.ms").unwrap().1, 5);
}
