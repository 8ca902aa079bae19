//! Tests of the settings of consumer, share and streams groups.

use std::ffi::OsString;

use chronik_broker::config::{BrokerConfig, kafka_broker_default};
use chronik_config::{AssignmentInterval, Assignor, MigrationPolicy, RebalanceProtocols, SETTINGS};

use super::{Command, load};

/// Loads a `server.properties` whose lines are these settings, each prefixed with `group.`.
fn broker(settings: &[&str]) -> Result<BrokerConfig, String> {
    broker_with("group.", settings)
}

/// Loads a `server.properties` whose lines are these settings, each with a prefix.
fn broker_with(prefix: &str, settings: &[&str]) -> Result<BrokerConfig, String> {
    let file = settings.iter().map(|setting| format!("{prefix}{setting}")).collect::<Vec<_>>().join("\n");
    let arguments = ["chronik-server", "--properties=p"].map(OsString::from);
    match load(arguments, [], |_| Ok(file.clone().into_bytes())) {
        Ok(Command::Run(config)) => Ok(config.broker(9092)),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.to_string()),
    }
}

#[test]
fn defaults_are_described_as_kafkas_and_leave_the_intervals_unset() {
    let broker = broker(&[]).unwrap();
    assert_eq!(broker.group_consumer_assignment_interval_ms, AssignmentInterval::Default(1_000));
    assert_eq!(
        broker.group_coordinator_rebalance_protocols,
        RebalanceProtocols { consumer: true, streams: true }
    );
    let sections = ["Consumer group protocol", "Share groups", "Streams groups"];
    for spec in SETTINGS.iter().filter(|spec| sections.contains(&spec.section)) {
        let entry = broker.entries.iter().find(|entry| entry.name == spec.name).unwrap();
        assert_eq!(entry.value.as_deref(), kafka_broker_default(spec.name), "{}", spec.name);
        let is_dynamic = spec.name.splitn(3, '.').last() == Some("assignment.interval.ms")
            || spec.name.starts_with("errors.deadletterqueue.");
        assert_eq!(entry.dynamic.is_some(), is_dynamic, "{}", spec.name);
    }
}

#[test]
fn explicit_settings_reach_the_coordinator() {
    let broker = broker(&[
        "coordinator.rebalance.protocols=classic, share",
        "consumer.assignment.interval.ms=1000",
        "consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor, range,\
             org.apache.kafka.coordinator.group.assignor.UniformAssignor",
        "consumer.migration.policy=UPGRADE",
        "streams.rack.aware.assignment.tags=zone, rack",
        "share.max.size=7",
    ])
    .unwrap();
    assert_eq!(broker.group_consumer_assignment_interval_ms, AssignmentInterval::Set(1_000));
    assert_eq!(broker.group_consumer_assignors, [Assignor::Range, Assignor::Uniform]);
    assert_eq!(broker.group_consumer_migration_policy, MigrationPolicy::Upgrade);
    assert_eq!(broker.group_streams_rack_aware_assignment_tags.0, ["zone", "rack"]);
    assert_eq!(broker.group_share_max_size, 7);
    assert_eq!(
        broker.group_coordinator_rebalance_protocols,
        RebalanceProtocols { consumer: false, streams: false }
    );
}

#[test]
fn invalid_settings_are_rejected_with_their_cause() {
    let cases: &[(&[&str], &str)] = &[
        (&["consumer.assignors=uniform,com.example.Own"], "com.example.Own is not built in"),
        (&["consumer.assignors=,"], "a list of uniform and range"),
        (&["consumer.migration.policy=both"], "bidirectional or upgrade"),
        (&["coordinator.rebalance.protocols=consumer"], "the classic protocol cannot be disabled"),
        (&["coordinator.rebalance.protocols=classic,x"], "a list of classic, consumer, share and streams"),
        (&["consumer.regex.refresh.interval.ms=9999"], "from 10000"),
        (&["consumer.session.timeout.ms=44999"], "or equal to group.consumer.min.session.timeout.ms"),
        (&["consumer.session.timeout.ms=60001"], "or equal to group.consumer.max.session.timeout.ms"),
        (&["consumer.heartbeat.interval.ms=500"], "or equal to group.consumer.min.heartbeat.interval.ms"),
        (&["consumer.min.heartbeat.interval.ms=5001"], "the default of group.consumer.heartbeat.interval.ms"),
        (
            &["consumer.max.assignment.interval.ms=999"],
            "or equal to group.consumer.max.assignment.interval.ms",
        ),
        (
            &["consumer.session.timeout.ms=5000", "consumer.min.session.timeout.ms=1"],
            "must be less than group.consumer.session.timeout.ms",
        ),
    ];
    for (settings, cause) in cases {
        let error = broker(settings).map(drop).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn unusual_values_that_kafka_accepts_do_not_prevent_the_start() {
    const PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";
    let settings = [
        "errors.deadletterqueue.topic.name.prefix=",
        "share.coordinator.state.topic.segment.bytes=1",
        "group.share.assignors=org.apache.kafka.coordinator.group.assignor.SimpleAssignor",
        "group.share.persister.class.name=",
    ];
    let broker = broker_with("", &settings).unwrap();
    assert_eq!(broker.errors_deadletterqueue_topic_name_prefix, None);
    assert_eq!(broker.entries.iter().find(|entry| entry.name == PREFIX).unwrap().value.as_deref(), Some(""));
    assert_eq!(broker.share_coordinator_state_topic_segment_bytes, 1 << 20);
}

#[test]
fn custom_share_assignor_is_refused() {
    let error = broker_with("group.share.", &["assignors=com.example.Own"]).err();
    assert!(error.is_some_and(|error| error.contains("only the simple assignor")));
    assert!(broker_with("group.share.", &["assignors=simple"]).is_ok());
}

#[test]
fn contradictory_share_settings_are_rejected_with_their_cause() {
    for (setting, cause) in [
        ("session.timeout.ms=60001", "or equal to group.share.max.session.timeout.ms"),
        ("record.lock.duration.ms=14999", "or equal to group.share.min.record.lock.duration.ms"),
        ("record.lock.duration.ms=60001", "group.share.max.record.lock.duration.ms must be greater"),
        ("partition.max.record.locks=4001", "group.share.max.partition.max.record.locks must be greater"),
        ("max.share.sessions=199", "or equal to group.share.max.size"),
        ("delivery.count.limit=11", "from 2 to 10"),
    ] {
        let error = broker_with("group.share.", &[setting]).map(drop).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

fn streams(settings: &[&str]) -> Result<(), String> {
    broker_with("group.streams.", settings).map(drop)
}

#[test]
fn custom_streams_assignor_is_refused_and_a_topology_plugin_is_ignored() {
    let plugins = ["assignors=sticky", "topology.description.plugin.class=com.example.Store"];
    assert_eq!(streams(&plugins), Ok(()));
    assert!(
        streams(&["assignors=com.example.Own"])
            .is_err_and(|error| error.contains("only the sticky assignor"))
    );
}

#[test]
fn invalid_streams_settings_are_rejected_with_their_cause() {
    for (setting, cause) in [
        ("heartbeat.interval.ms=500", "or equal to group.streams.min.heartbeat.interval.ms"),
        ("num.standby.replicas=3", "or equal to group.streams.max.standby.replicas"),
        ("task.offset.interval.ms=14999", "or equal to group.streams.min.task.offset.interval.ms"),
        ("rack.aware.assignment.tags=zone,zone", "a tag key is empty or repeated"),
    ] {
        let error = streams(&[setting]).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}
