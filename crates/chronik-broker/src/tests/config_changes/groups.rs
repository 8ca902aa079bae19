//! Group configs, and the dynamic broker configs of groups.

use chronik_config::{AssignmentInterval, Settings};
use chronik_controller::SHARE_STATE_TOPIC;
use chronik_coordinator::{GroupOverrides, GroupType, StreamsOverrides};
use chronik_metadata::{AddAcl, Command, CommandBatch, SetConfig, SetFeatureLevel, SetFormatVersion};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use chronik_security::{Operation, Principal, Resource};

use super::*;
use crate::config::{Authorization, CONFIGURED_GROUPS_MAX, SecurityConfig};
use crate::groups::overrides::{group_overrides, streams_overrides};
use crate::groups::share_settings::{OffsetReset, ShareSettings, share_settings};
use crate::tests::authorization::{acl, connect_as};

const SESSION: &str = "consumer.session.timeout.ms";
const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";
const ASSIGNMENT: &str = "consumer.assignment.interval.ms";
const BROKER_ASSIGNMENT: &str = "group.consumer.assignment.interval.ms";

fn apply(fixture: &Fixture, command: impl Into<Command>) {
    let batch = CommandBatch::new(vec![command.into()]);
    fixture.broker.cluster.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok())));
}

/// A broker in format 6 that has the entries of the assignment intervals and of one maximum.
fn start(config: BrokerConfig) -> Fixture {
    let interval = |name| entry(name, "1000", Some(AllowedValues::Int(0, i32::MAX)));
    let entries = vec![
        interval(BROKER_ASSIGNMENT),
        interval("group.share.assignment.interval.ms"),
        interval("group.streams.assignment.interval.ms"),
        entry("group.consumer.max.assignment.interval.ms", "15000", None),
    ];
    let fixture = Fixture::with_config(BrokerConfig { entries, ..config });
    apply(&fixture, SetFormatVersion::new(6));
    fixture
}

fn listed_groups(fixture: &Fixture) -> Vec<String> {
    let request = ListConfigResourcesRequest { resource_types: vec![GROUP] };
    let response: ListConfigResourcesResponse = fixture.call(1, &request);
    response.config_resources.into_iter().map(|resource| resource.resource_name).collect()
}

#[test]
fn group_configs_are_set_listed_and_replaced_and_survive_a_restart() {
    let fixture = start(BrokerConfig::default());
    set(&fixture, GROUP, "g", &[(SET, SESSION, Some("50000")), (SET, HEARTBEAT, Some("6000"))]);
    let fixture = fixture.restart();
    let none = GroupOverrides::default();
    let expected =
        GroupOverrides { session_timeout_ms: Some(50_000), heartbeat_interval_ms: Some(6_000), ..none };
    assert_eq!(group_overrides(&fixture.image(), GroupType::Consumer, "g"), expected);
    assert_eq!(group_overrides(&fixture.image(), GroupType::Consumer, "other"), none);
    assert_eq!(listed_groups(&fixture), ["g"]);
    assert_eq!(change(&fixture, GROUP, "g", &[(APPEND, SESSION, Some("1"))]).0, ErrorCode::InvalidConfig);
    assert_eq!(replace(&fixture, 2, GROUP, "g", &[(ASSIGNMENT, Some("0"))]), ErrorCode::None);
    assert_eq!(
        group_overrides(&fixture.image(), GroupType::Consumer, "g"),
        GroupOverrides { assignment_interval_ms: Some(0), ..none }
    );
    set(&fixture, GROUP, "g", &[(DELETE, ASSIGNMENT, None)]);
    assert!(listed_groups(&fixture).is_empty());
}

#[test]
fn group_configs_are_rejected_until_all_nodes_support_them() {
    let fixture = Fixture::new();
    apply(&fixture, SetFormatVersion::new(4));
    let (error, _) = change(&fixture, GROUP, "g", &[(SET, SESSION, Some("50000"))]);
    assert_eq!(error, ErrorCode::UnsupportedVersion);
    assert_eq!(value(&fixture, GROUP, "g", SESSION).as_deref(), Some("45000"));
}

#[test]
fn a_group_config_overrides_the_broker_config() {
    let fixture = start(BrokerConfig::default());
    let described = || describe(&fixture, GROUP, "g", ASSIGNMENT).unwrap();
    let synonyms = [
        format!("{ASSIGNMENT}=7 8"),
        format!("{BROKER_ASSIGNMENT}=500 3"),
        format!("{BROKER_ASSIGNMENT}=1000 5"),
    ];
    assert_eq!(described(), (Some("1000".to_owned()), 5, synonyms[2..].to_vec()));
    set(&fixture, BROKER, "", &[(SET, BROKER_ASSIGNMENT, Some("500"))]);
    assert_eq!(described(), (Some("500".to_owned()), 3, synonyms[1..].to_vec()));
    set(&fixture, GROUP, "g", &[(SET, ASSIGNMENT, Some("7"))]);
    assert_eq!(described(), (Some("7".to_owned()), 8, synonyms.to_vec()));
}

#[test]
fn group_configs_require_acls_on_the_group() {
    let super_users = vec![Principal::user("admin")];
    let security =
        SecurityConfig { authorization: Authorization::Enforced, super_users, ..Default::default() };
    let mut fixture = start(BrokerConfig { security, ..Default::default() });
    connect_as(&mut fixture, "alice");
    let alter = |group_id: &str| change(&fixture, GROUP, group_id, &[(SET, SESSION, Some("50000"))]).0;
    apply(&fixture, AddAcl::new(&acl("alice", Operation::DescribeConfigs, Resource::group("read"))));
    apply(&fixture, AddAcl::new(&acl("alice", Operation::AlterConfigs, Resource::group("write"))));
    assert_eq!([alter("read"), alter("write")], [ErrorCode::GroupAuthorizationFailed, ErrorCode::None]);
    let described = ["read", "write", "other"].map(|group_id| value(&fixture, GROUP, group_id, SESSION));
    assert_eq!(described, [Some("45000".to_owned()), Some("50000".to_owned()), None]);
}

#[test]
fn one_request_cannot_exceed_the_limit_on_groups_with_configs() {
    let fixture = start(BrokerConfig::default());
    // Each of these ids counts as 20 groups.
    let fitting = CONFIGURED_GROUPS_MAX / 20;
    let group = |number| {
        resource(GROUP, &format!("{number:04}{}", "x".repeat(19 * 512)), &[(SET, ASSIGNMENT, Some("1"))])
    };
    let request =
        IncrementalAlterConfigsRequest { resources: (0..=fitting).map(group).collect(), validate_only: true };
    let response: IncrementalAlterConfigsResponse = fixture.call(1, &request);
    let codes: Vec<ErrorCode> = response.responses.iter().map(|result| code(result.error_code)).collect();
    assert_eq!(codes, [vec![ErrorCode::None; fitting], vec![ErrorCode::PolicyViolation]].concat());
}

#[test]
fn the_dynamic_assignment_interval_reaches_the_coordinator_within_its_bounds() {
    let interval = |fixture: &Fixture| fixture.broker.groups.config().group_consumer_assignment_interval_ms;
    let fixture = start(BrokerConfig::default());
    assert_eq!(interval(&fixture), AssignmentInterval::Default(1_000));
    set(&fixture, BROKER, "", &[(SET, BROKER_ASSIGNMENT, Some("500"))]);
    assert_eq!(interval(&fixture), AssignmentInterval::Set(500));
    let (error, message) = change(&fixture, BROKER, "", &[(SET, BROKER_ASSIGNMENT, Some("15001"))]);
    assert_eq!(error, ErrorCode::InvalidRequest);
    assert!(message.contains("group.consumer.max.assignment.interval.ms"), "{message}");
    // Earlier releases stored any value.
    apply(
        &fixture,
        SetConfig::new(&ConfigResource::BrokerDefault, BROKER_ASSIGNMENT, Some("99999".to_owned())),
    );
    let fixture = fixture.restart();
    assert_eq!(interval(&fixture), AssignmentInterval::Set(15_000));
    set(&fixture, BROKER, "", &[(DELETE, BROKER_ASSIGNMENT, None)]);
    assert_eq!(interval(&fixture), AssignmentInterval::Default(1_000));
}

#[test]
fn each_type_of_group_has_its_own_timing() {
    let fixture = start(BrokerConfig::default());
    let own = [
        (SET, "share.session.timeout.ms", Some("46000")),
        (SET, "streams.session.timeout.ms", Some("47000")),
    ];
    set(&fixture, GROUP, "g", &own);
    let dynamic = [
        (SET, "group.share.assignment.interval.ms", Some("1")),
        (SET, "group.streams.assignment.interval.ms", Some("2")),
    ];
    set(&fixture, BROKER, "", &dynamic);
    let timing = |group_type| {
        let interval_ms = fixture.broker.groups.config().assignment_interval(group_type).0;
        (group_overrides(&fixture.image(), group_type, "g").session_timeout_ms, interval_ms)
    };
    assert_eq!(
        [GroupType::Consumer, GroupType::Share, GroupType::Streams].map(timing),
        [
            (None, AssignmentInterval::Default(1_000)),
            (Some(46_000), AssignmentInterval::Set(1)),
            (Some(47_000), AssignmentInterval::Set(2))
        ]
    );
}

#[test]
fn the_configs_of_a_streams_group_reach_the_coordinator() {
    const TAGS: &str = "streams.rack.aware.assignment.tags";
    let fixture = start(BrokerConfig::default());
    let own = [
        (SET, "streams.num.standby.replicas", Some("2")),
        (SET, "streams.initial.rebalance.delay.ms", Some("0")),
        (SET, "streams.task.offset.interval.ms", Some("20000")),
        (SET, "streams.acceptable.recovery.lag", Some("5000000000")),
        (APPEND, TAGS, Some("zone, rack")),
    ];
    set(&fixture, GROUP, "g", &own);
    let expected = StreamsOverrides {
        standby_replicas: Some(2),
        initial_rebalance_delay_ms: Some(0),
        task_offset_interval_ms: Some(20_000),
        acceptable_recovery_lag: Some(5_000_000_000),
        rack_aware_tags: Some(vec!["zone".to_owned(), "rack".to_owned()]),
    };
    assert_eq!(fixture.broker.groups.config().catalog.streams_overrides("g"), expected);
    set(&fixture, GROUP, "g", &[(SUBTRACT, TAGS, Some("rack,zone"))]);
    assert_eq!(streams_overrides(&fixture.image(), "g").rack_aware_tags, Some(Vec::new()));
}

#[test]
fn an_internal_group_config_is_described_only_if_it_is_set() {
    const WARMUP: &str = "streams.num.warmup.replicas";
    let fixture = start(BrokerConfig::default());
    set(&fixture, GROUP, "g", &[(SET, WARMUP, Some("2"))]);
    assert_eq!(value(&fixture, GROUP, "g", WARMUP).as_deref(), Some("2"));
    assert_eq!(describe(&fixture, GROUP, "other", WARMUP), None);
}

#[test]
fn share_settings_combine_the_group_configs_with_the_current_bounds_and_feature_level() {
    let fixture = start(BrokerConfig::default());
    let own = [
        ("share.record.lock.duration.ms", "60000"),
        ("share.delivery.count.limit", "2"),
        ("share.partition.max.record.locks", "100"),
        ("share.renew.acknowledge.enable", "FALSE"),
        ("share.isolation.level", "read_committed"),
        ("share.auto.offset.reset", "by_duration:PT1M"),
        ("errors.deadletterqueue.topic.name", "dlq.g"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ];
    set(&fixture, GROUP, "g", &own.map(|(name, value)| (SET, name, Some(value))));
    set(&fixture, GROUP, "other", &[(SET, "errors.deadletterqueue.topic.name", Some(" "))]);
    let config = Settings {
        group_share_record_lock_duration_ms: 20_000,
        group_share_max_record_lock_duration_ms: 40_000,
        ..Settings::default()
    };
    let settings = |group_id| share_settings(&config, &fixture.image(), group_id);
    let defaults = ShareSettings {
        partition: chronik_share::Settings {
            lock_duration_ms: 20_000,
            delivery_count_limit: 5,
            record_locks_max: 2_000,
            has_dead_letter_queue: false,
            backoff: chronik_share::Backoff { initial_ms: 0, max_ms: 300_000 },
        },
        allows_renewal: true,
        reads_committed: false,
        offset_reset: OffsetReset::Latest,
        dead_letter_topic: None,
        copies_dead_letters: false,
    };
    assert_eq!([settings("other"), settings("none")], [defaults.clone(), defaults]);
    let mut expected = ShareSettings {
        partition: chronik_share::Settings {
            lock_duration_ms: 40_000,
            delivery_count_limit: 2,
            record_locks_max: 100,
            has_dead_letter_queue: true,
            backoff: chronik_share::Backoff { initial_ms: 0, max_ms: 300_000 },
        },
        allows_renewal: false,
        reads_committed: true,
        offset_reset: OffsetReset::ByDuration { ms: 60_000 },
        dead_letter_topic: Some("dlq.g".to_owned()),
        copies_dead_letters: true,
    };
    assert_eq!(settings("g"), expected);
    apply(&fixture, SetFeatureLevel::new("share.version", 1));
    (expected.dead_letter_topic, expected.partition.has_dead_letter_queue) = (None, false);
    assert_eq!(settings("g"), expected);
}

#[test]
fn the_share_state_topic_keeps_its_records_and_its_partition_count() {
    let fixture = start(BrokerConfig {
        settings: Settings { share_coordinator_state_topic_num_partitions: 2, ..Settings::default() }.into(),
        ..BrokerConfig::default()
    });
    fixture.broker.controller.with_internal_topic(SHARE_STATE_TOPIC, || {});
    assert_eq!(fixture.image().topic(SHARE_STATE_TOPIC).unwrap().partition_count(), 2);
    for (name, expected) in [
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
        ("min.insync.replicas", "2"),
        ("segment.bytes", "104857600"),
        ("unclean.leader.election.enable", "false"),
    ] {
        // The topic's own config, so that no broker default can replace it.
        let (value, source, _) = describe(&fixture, TOPIC, SHARE_STATE_TOPIC, name).unwrap();
        assert_eq!((value.as_deref(), source), (Some(expected), 1), "{name}");
    }
    let topics =
        vec![CreatePartitionsTopic { name: SHARE_STATE_TOPIC.to_owned(), count: 3, assignments: None }];
    let response: CreatePartitionsResponse =
        fixture.call(3, &CreatePartitionsRequest { topics, timeout_ms: 30_000, ..Default::default() });
    assert_eq!(code(response.results[0].error_code), ErrorCode::InvalidPartitions);
}
