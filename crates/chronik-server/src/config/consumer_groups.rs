//! The settings of the consumer group protocol (KIP-848), and those that all group protocols have.

use chronik_broker::config::{Assignor, ConsumerGroupConfig, MigrationPolicy, Timing};

use super::options::{Config, option};
use super::value::{Invalid, Value, ValueType};

/// The protocols that Kafka accepts in `group.coordinator.rebalance.protocols`.
const PROTOCOLS: &[&str] = &["classic", "consumer", "share", "streams"];

impl Config {
    /// The settings that all types of groups have, under the prefix `group.TYPE.`.
    pub(super) fn group_timing(&self, group_type: &str) -> Timing {
        let spec = |name: &str| option(&format!("group.{group_type}.{name}")).expect("it is in the table");
        let number =
            |name: &str| self.values.parse(spec(name).name).expect("it was parsed when it was loaded");
        let if_set = |name: &str| self.values.is_set(spec(name).name).then(|| number(name));
        let range = |name: &str| number(&format!("min.{name}"))..=number(&format!("max.{name}"));
        Timing {
            session_timeout_ms: number("session.timeout.ms"),
            session_timeout_range_ms: range("session.timeout.ms"),
            heartbeat_interval_ms: number("heartbeat.interval.ms"),
            heartbeat_interval_range_ms: range("heartbeat.interval.ms"),
            assignment_interval_ms: if_set("assignment.interval.ms"),
            assignment_interval_range_ms: range("assignment.interval.ms"),
        }
    }

    /// The `group.consumer.*` settings.
    pub(super) fn consumer_groups(&self) -> ConsumerGroupConfig {
        ConsumerGroupConfig {
            timing: self.group_timing("consumer"),
            max_size: self.group_consumer_max_size,
            assignors: self.group_consumer_assignors.0.clone(),
            migration_policy: self.group_consumer_migration_policy,
            regex_refresh_interval_ms: self.group_consumer_regex_refresh_interval_ms,
        }
    }
}

/// The items of a comma-separated list.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// At least one assignor, without duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignors(pub Vec<Assignor>);

impl Value for Assignors {
    const TYPE: ValueType = ValueType::ListOf(&["uniform", "range"]);
    fn parse(text: &str, _range: (i64, i64)) -> Result<Self, Invalid> {
        let mut assignors = Vec::new();
        for item in items(text) {
            let assignor = match item {
                "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => {
                    Assignor::Uniform
                }
                "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => Assignor::Range,
                _ => {
                    let item = item.escape_debug();
                    return Err(Some(format!(
                        "{item} is not built in, and Chronik cannot run Java plugins; remove it"
                    )));
                }
            };
            if !assignors.contains(&assignor) {
                assignors.push(assignor);
            }
        }
        if assignors.is_empty() { Err(None) } else { Ok(Self(assignors)) }
    }
}

/// The optional group protocols that are enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebalanceProtocols {
    /// The consumer protocol.
    pub consumer: bool,
    /// The streams protocol.
    pub streams: bool,
}

impl Value for RebalanceProtocols {
    const TYPE: ValueType = ValueType::ListOf(PROTOCOLS);
    fn parse(text: &str, _range: (i64, i64)) -> Result<Self, Invalid> {
        let text = text.to_ascii_lowercase();
        let has = |protocol: &str| items(&text).any(|item| item == protocol);
        if !items(&text).all(|item| PROTOCOLS.contains(&item)) {
            Err(None)
        } else if has("classic") {
            Ok(Self { consumer: has("consumer"), streams: has("streams") })
        } else {
            Err(Some("the classic protocol cannot be disabled; add it".to_owned()))
        }
    }
}

impl Value for MigrationPolicy {
    const TYPE: ValueType = ValueType::OneOf(&["bidirectional", "upgrade", "downgrade", "disabled"]);
    fn parse(text: &str, _range: (i64, i64)) -> Result<Self, Invalid> {
        match text.to_ascii_lowercase().as_str() {
            "bidirectional" => Ok(Self::Bidirectional),
            "upgrade" => Ok(Self::Upgrade),
            "downgrade" => Ok(Self::Downgrade),
            "disabled" => Ok(Self::Disabled),
            _ => Err(None),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::ffi::OsString;

    use chronik_broker::config::{BrokerConfig, kafka_broker_default};

    use super::*;
    use crate::config::{Command, OPTIONS, load};

    /// Loads a `server.properties` whose lines are these settings, each prefixed with `group.`.
    fn broker(settings: &[&str]) -> Result<BrokerConfig, String> {
        broker_with("group.", settings)
    }

    /// Loads a `server.properties` whose lines are these settings, each with a prefix.
    pub(in crate::config) fn broker_with(prefix: &str, settings: &[&str]) -> Result<BrokerConfig, String> {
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
        assert_eq!(broker.groups.consumer, ConsumerGroupConfig::default());
        assert!(broker.consumer_protocol_enabled && broker.streams_protocol_enabled);
        let sections = ["Consumer group protocol", "Share groups", "Streams groups"];
        for spec in OPTIONS.iter().filter(|spec| sections.contains(&spec.section)) {
            let entry = broker.entries.iter().find(|entry| entry.name == spec.name).unwrap();
            assert_eq!(entry.value.as_deref(), kafka_broker_default(spec.name), "{}", spec.name);
            let is_dynamic = spec.name.splitn(3, '.').last() == Some("assignment.interval.ms");
            assert_eq!(entry.dynamic.is_some(), is_dynamic, "{}", spec.name);
        }
    }

    #[test]
    fn explicit_settings_reach_the_coordinator() {
        let broker = broker(&[
            "coordinator.rebalance.protocols=classic, share",
            "consumer.session.timeout.ms=6000",
            "consumer.min.session.timeout.ms=1",
            "consumer.max.session.timeout.ms=7000",
            "consumer.heartbeat.interval.ms=5000",
            "consumer.min.heartbeat.interval.ms=2",
            "consumer.max.heartbeat.interval.ms=8000",
            "consumer.assignment.interval.ms=1000",
            "consumer.min.assignment.interval.ms=3",
            "consumer.max.assignment.interval.ms=9000",
            "consumer.max.size=4",
            "consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor, range,\
             org.apache.kafka.coordinator.group.assignor.UniformAssignor",
            "consumer.migration.policy=UPGRADE",
            "consumer.regex.refresh.interval.ms=10000",
        ])
        .unwrap();
        let expected = ConsumerGroupConfig {
            timing: Timing {
                session_timeout_ms: 6_000,
                session_timeout_range_ms: 1..=7_000,
                heartbeat_interval_ms: 5_000,
                heartbeat_interval_range_ms: 2..=8_000,
                assignment_interval_ms: Some(1_000),
                assignment_interval_range_ms: 3..=9_000,
            },
            max_size: 4,
            assignors: vec![Assignor::Range, Assignor::Uniform],
            migration_policy: MigrationPolicy::Upgrade,
            regex_refresh_interval_ms: 10_000,
        };
        assert_eq!(broker.groups.consumer, expected);
        assert!(!broker.consumer_protocol_enabled && !broker.streams_protocol_enabled);
    }

    #[test]
    fn invalid_settings_are_rejected_with_their_cause() {
        let cases: &[(&[&str], &str)] = &[
            (&["consumer.assignors=uniform,com.example.Own"], "com.example.Own is not built in"),
            (&["consumer.assignors=,"], "a list of uniform and range"),
            (&["consumer.migration.policy=both"], "bidirectional or upgrade"),
            (&["coordinator.rebalance.protocols=consumer"], "the classic protocol cannot be disabled"),
            (
                &["coordinator.rebalance.protocols=classic,x"],
                "a list of classic, consumer, share and streams",
            ),
            (&["consumer.regex.refresh.interval.ms=9999"], "from 10000"),
            (&["consumer.session.timeout.ms=44999"], "or equal to group.consumer.min.session.timeout.ms"),
            (&["consumer.session.timeout.ms=60001"], "or equal to group.consumer.max.session.timeout.ms"),
            (&["consumer.heartbeat.interval.ms=500"], "or equal to group.consumer.min.heartbeat.interval.ms"),
            (
                &["consumer.min.heartbeat.interval.ms=5001"],
                "the default of group.consumer.heartbeat.interval.ms",
            ),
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
}
