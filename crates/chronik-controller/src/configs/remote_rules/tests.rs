//! Tests of the remote storage configs, through the planning of config changes.

use chronik_metadata::{
    AssignPartition, Command, CommandBatch, CreateTopic, Endpoint, FORMAT_VERSION_MAX, PartitionKey,
    RegisterBroker, RemoteHead, RestoreHead, SetConfig, SetFormatVersion, UnfenceBroker,
};
use chronik_types::{ErrorCode, LogIndex, NodeId, PartitionIndex, Term, TopicId};

use super::*;
use crate::api_error::ApiError;
use crate::configs::{
    BrokerConfigs, ConfigChange, ConfigRequest, PlannedConfigs, is_condition, resource_type,
};

/// A cluster with the topics `t` and `__meta`.
struct Cluster {
    image: MetadataImage,
    configs: BrokerConfigs,
}

/// Splits `a=1 b` into names and values.
fn pairs(text: &str) -> impl Iterator<Item = (String, Option<String>)> {
    text.split_whitespace().map(|pair| match pair.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (pair.to_owned(), None),
    })
}

/// Sets the configs that have a value, and deletes the others.
fn change(text: &str) -> ConfigRequest {
    let change =
        |(name, value): (_, Option<_>)| ConfigChange { name, operation: value.is_none().into(), value };
    ConfigRequest::Change(pairs(text).map(change).collect())
}

impl Cluster {
    fn new(format: u32, has_bucket: bool, given: &str) -> Self {
        let given: BrokerValues = pairs(given).map(|(name, value)| (name, value.unwrap())).collect();
        let image = MetadataImage::default();
        let configs =
            BrokerConfigs::new(NodeId(1), Vec::new(), &given.with_remote_storage(has_bucket), &image);
        let mut cluster = Self { image, configs };
        cluster.apply(vec![SetFormatVersion::new(format).into()]);
        cluster.apply(vec![CreateTopic::new("t", TopicId(7), 1, 1).into()]);
        cluster.apply(vec![CreateTopic::new("__meta", TopicId(8), 1, 1).into()]);
        cluster
    }

    fn with_bucket() -> Self {
        Self::new(REMOTE_FORMAT, true, "")
    }

    fn apply(&mut self, commands: Vec<Command>) {
        let index = LogIndex(self.image.applied_index().get() + 1);
        self.image = self.image.apply(index, Term(1), &CommandBatch::new(commands)).unwrap().image;
    }

    fn alter(&mut self, topic: &str, wanted: &ConfigRequest) -> Result<(), String> {
        match self.configs.plan(&self.image, resource_type::TOPIC, topic, wanted) {
            Ok(PlannedConfigs::Changes(commands)) => {
                self.apply(commands.into_iter().map(Command::from).collect());
            }
            Err(ApiError { code: ErrorCode::InvalidConfig, message }) => return Err(message),
            other => panic!("{other:?}"),
        }
        Ok(())
    }

    fn tier(&mut self, others: &str) -> Result<(), String> {
        self.alter("t", &change(&format!("{ENABLE}=true {others}")))
    }
}

#[test]
fn tiered_topic_follows_kafkas_rules() {
    for valid in [
        "cleanup.policy=",
        "retention.ms=5 local.retention.ms=5 remote.copy.lag.ms=5",
        "retention.ms=-1 local.retention.ms=-1 remote.copy.lag.ms=99",
        "retention.bytes=-7 local.retention.bytes=9",
        "remote.log.copy.disable=true retention.bytes=5 local.retention.bytes=5",
    ] {
        assert_eq!(Cluster::with_bucket().tier(valid), Ok(()), "{valid}");
    }
    for (invalid, message) in [
        ("cleanup.policy=compact", DELETE_POLICY_ONLY),
        ("cleanup.policy=delete,compact", DELETE_POLICY_ONLY),
        (
            "local.retention.ms=-1",
            "Invalid value -1 for configuration local.retention.ms: Value must not be -1 as retention.ms value is set as \
             604800000.",
        ),
        (
            "retention.bytes=0 local.retention.bytes=1 local.retention.ms=-1",
            "Invalid value 1 for configuration local.retention.bytes: Value must not be more than retention.bytes \
             property value: 0",
        ),
        (
            "retention.ms=5 remote.copy.lag.ms=6",
            "Invalid value 6 for configuration remote.copy.lag.ms: Value must not exceed local.retention.ms (effective \
             value: 5)",
        ),
        ("local.retention.bytes=0 remote.copy.lag.bytes=1", "local.retention.bytes (effective value: 0)"),
        (
            "remote.log.copy.disable=true local.retention.ms=5",
            "the `local.retention.ms` and `retention.ms` must be",
        ),
        (
            "remote.log.copy.disable=true local.retention.bytes=5",
            "the `local.retention.bytes` and `retention.bytes`",
        ),
    ] {
        let error = Cluster::with_bucket().tier(invalid).unwrap_err();
        assert!(error.contains(message), "{error}");
        for has_bucket in [true, false] {
            let untiered = Cluster::new(REMOTE_FORMAT, has_bucket, "").alter("t", &change(invalid));
            assert_eq!(untiered, Ok(()), "{invalid}");
        }
    }
}

#[test]
fn inherited_values_count() {
    let cluster = |given| Cluster::new(REMOTE_FORMAT, true, given);
    assert!(cluster("log.local.retention.ms=9").tier("retention.ms=8").unwrap_err().contains("value 9"));
    assert_eq!(cluster("log.cleanup.policy=compact").tier(""), Err(DELETE_POLICY_ONLY.to_owned()));
    assert_eq!(cluster("log.cleanup.policy=compact").tier("cleanup.policy=delete"), Ok(()));
}

#[test]
fn tiering_needs_a_bucket_the_format_and_a_users_topic() {
    let error = Cluster::new(REMOTE_FORMAT, false, "").tier("").unwrap_err();
    assert!(error.starts_with("Tiered Storage functionality is disabled in the broker."), "{error}");
    let mut old = Cluster::new(REMOTE_FORMAT - 1, true, "");
    assert!(old.tier("").unwrap_err().contains("Upgrade all nodes"));
    assert!(old.alter("t", &change("remote.backup.enable=false")).unwrap_err().contains("Upgrade all nodes"));
    let error = Cluster::with_bucket().alter("__meta", &change("remote.storage.enable=true")).unwrap_err();
    assert!(error.contains("internal topic __meta"), "{error}");
}

#[test]
fn turning_tiering_off_needs_consent_in_both_apis() {
    type Api = fn(&str) -> ConfigRequest;
    let replace = |text: &str| ConfigRequest::Replace(pairs(text).collect());
    let apis: [(Api, [&str; 2]); 2] =
        [(change, ["remote.storage.enable=false", ENABLE]), (replace, ["remote.storage.enable=FALSE", ""])];
    for (request, ways) in apis {
        for way in ways {
            let mut cluster = Cluster::with_bucket();
            cluster.tier("").unwrap();
            let error = cluster.alter("t", &request(way)).unwrap_err();
            assert!(error.starts_with("It is invalid to disable remote storage"), "{way}: {error}");
            cluster.alter("t", &request(&format!("{way} remote.log.delete.on.disable=true"))).unwrap();
            cluster.alter("t", &change("remote.log.delete.on.disable cleanup.policy=compact")).unwrap();
        }
    }
}

#[test]
fn tiering_stays_on_while_an_offline_replica_may_have_evicted_records() {
    for (checkpointed_end_offset, is_online, is_refused) in
        [(9, false, true), (5, false, false), (9, true, false)]
    {
        let (mut cluster, node) = (Cluster::with_bucket(), NodeId(2));
        cluster.tier("").unwrap();
        let key = PartitionKey { topic_id: TopicId(7), index: PartitionIndex(0) };
        let head =
            RemoteHead { is_tiered: true, start_offset: 5, checkpointed_end_offset, ..Default::default() };
        cluster.apply(vec![
            RegisterBroker::new(
                node,
                1,
                vec![Endpoint { host: "h".to_owned(), port: 1, ..Endpoint::default() }],
            )
            .into(),
            AssignPartition::new(key.topic_id, key.index, &[node]).into(),
            RestoreHead { partition: key.into(), head }.into(),
        ]);
        if is_online {
            cluster.apply(vec![UnfenceBroker::new(node, None).into()]);
        }
        let result =
            cluster.alter("t", &change("remote.storage.enable=false remote.log.delete.on.disable=true"));
        assert_eq!(result.map_err(|it| it.contains("t-0 on node 2")).err(), is_refused.then_some(true));
    }
}

#[test]
fn tiered_topic_cannot_inherit_compaction() {
    let mut cluster = Cluster::with_bucket();
    let compact = |cluster: &Cluster| {
        cluster.configs.plan(&cluster.image, resource_type::BROKER, "", &change("log.cleanup.policy=compact"))
    };
    cluster.tier("").unwrap();
    assert!(compact(&cluster).unwrap_err().message.ends_with("on topic t first."));
    cluster.tier("cleanup.policy=delete").unwrap();
    compact(&cluster).unwrap();
}

#[test]
fn backup_config_is_listed_only_with_a_bucket_or_a_value() {
    let listed = |values: &BrokerValues, overrides: &TopicOverrides| {
        [BACKUP_ENABLE, BROKER_BACKUP_ENABLE, ENABLE].map(|name| values.lists(name, overrides))
    };
    let (none, plain) = (TopicOverrides::new(), BrokerValues::new());
    let set = |name: &str| [(name.to_owned(), "false".to_owned())];
    assert_eq!(listed(&plain, &none), [false, false, true]);
    assert_eq!(listed(&plain, &set(BACKUP_ENABLE).into()), [true, false, true]);
    assert_eq!(listed(&set(BROKER_BACKUP_ENABLE).into_iter().collect(), &none), [true; 3]);
    assert_eq!(listed(&plain.with_remote_storage(true), &none), [true; 3]);
}

impl Cluster {
    /// Stores configs without validation, as an import does.
    fn store(&mut self, resource: &ConfigResource, configs: &str) {
        self.apply(
            pairs(configs).map(|(name, value)| SetConfig::new(resource, name, value).into()).collect(),
        );
    }
}

#[test]
fn stored_topic_configs_block_no_other_change() {
    // The broker's settings, the stored configs, and a change that is still rejected.
    for (given, stored, invalid) in [
        (
            "",
            "message.format.version=3.0-IV1 message.downconversion.enable=false",
            "message.format.version=2.8",
        ),
        ("", "segment.bytes=1024", "segment.bytes=1025"),
        ("log.cleaner.max.compaction.lag.ms=5", "min.compaction.lag.ms=9", "min.compaction.lag.ms=8"),
        ("log.retention.ms=5", "remote.storage.enable=true local.retention.ms=9", "retention.ms=8"),
        ("log.retention.ms=5", "remote.storage.enable=true remote.copy.lag.ms=9", "local.retention.ms=4"),
        ("log.cleanup.policy=compact", "remote.storage.enable=true", "cleanup.policy=compact"),
        (
            "log.local.retention.ms=5",
            "remote.storage.enable=true remote.log.copy.disable=true",
            "retention.ms=9",
        ),
    ] {
        for has_bucket in [true, false] {
            let mut cluster = Cluster::new(REMOTE_FORMAT, has_bucket, given);
            cluster.store(&ConfigResource::Topic("t".into()), stored);
            assert_eq!(cluster.alter("t", &change("retention.bytes=7")), Ok(()), "{stored}");
            assert_eq!(cluster.alter("t", &change(stored)), Ok(()), "{stored}");
            let all = ConfigRequest::Replace(pairs(&format!("{stored} flush.ms=1")).collect());
            assert_eq!(cluster.alter("t", &all), Ok(()), "{stored}");
            assert!(cluster.alter("t", &change(invalid)).is_err(), "{invalid}");
        }
    }
}

#[test]
fn stored_configs_of_other_resources_block_no_other_change() {
    for (kind, name, stored, valid, invalid) in [
        (resource_type::BROKER, "", "log.segment.bytes=1024", "log.roll.ms=9", "log.segment.bytes=1025"),
        (
            resource_type::GROUP,
            "g",
            "consumer.session.timeout.ms=7 consumer.x=1",
            "share.auto.offset.reset=earliest",
            "consumer.session.timeout.ms=8",
        ),
        (
            resource_type::CLIENT_METRICS,
            "s",
            "match=client_id=( x=1",
            "interval.ms=1000",
            "match=client_id=((",
        ),
    ] {
        let mut cluster = Cluster::new(FORMAT_VERSION_MAX, false, "");
        cluster.store(&ConfigResource::from_kafka(kind, name).unwrap(), stored);
        let plan = |wanted| cluster.configs.plan(&cluster.image, kind, name, &wanted);
        for wanted in [change(valid), ConfigRequest::Replace(pairs(&format!("{stored} {valid}")).collect())] {
            let planned = plan(wanted);
            assert!(
                matches!(&planned, Ok(PlannedConfigs::Changes(it)) if it.iter().filter(|it| !is_condition(it)).count() == 1),
                "{planned:?}"
            );
        }
        assert!(plan(change(invalid)).is_err(), "{invalid}");
    }
}

/// Plans two changes on one image, and applies both. Returns `None` unless each is valid alone, and otherwise whether
/// the metadata log accepts the second, and whether it is valid after the first.
fn race(kind: i8, name: &str, [before, first, second]: [&str; 3]) -> Option<(bool, bool)> {
    let mut cluster =
        Cluster::new(FORMAT_VERSION_MAX, true, "group.consumer.max.heartbeat.interval.ms=60000");
    let plan = |cluster: &Cluster, text| {
        let planned = cluster.configs.plan(&cluster.image, kind, name, &change(text));
        let Ok(PlannedConfigs::Changes(commands)) = planned else { return None };
        Some(commands.into_iter().map(Command::from).collect::<Vec<_>>()).filter(|it| !it.is_empty())
    };
    cluster.apply(plan(&cluster, before).unwrap());
    let late = CommandBatch::new(plan(&cluster, second)?);
    cluster.apply(plan(&cluster, first)?);
    let index = LogIndex(cluster.image.applied_index().get() + 1);
    let delta = cluster.image.apply(index, Term(1), &late).unwrap().delta;
    Some((!delta.configs_changed.is_empty(), plan(&cluster, second).is_some()))
}

#[test]
fn change_that_a_concurrent_one_makes_invalid_is_not_applied() {
    let changes = "iceberg.mode=text remote.backup.enable=false remote.log.copy.disable=true remote.storage.enable=true \
                   remote.storage.enable=false remote.log.delete.on.disable=false cleanup.policy=compact retention.ms=9 \
                   retention.ms=3600000 local.retention.ms=50 remote.copy.lag.ms=99 retention.bytes=9 \
                   local.retention.bytes=50 remote.copy.lag.bytes=99 iceberg.commit.interval.ms=1000000 \
                   iceberg.upsert=true iceberg.partition.by=hour iceberg.retention.ms=3600000 min.compaction.lag.ms=9 \
                   max.compaction.lag.ms=5";
    let mut conflict_count = 0;
    for before in
        ["flush.ms=1", "iceberg.mode=bytes", "remote.storage.enable=true remote.log.delete.on.disable=true"]
    {
        for first in changes.split(' ') {
            for second in changes.split(' ').filter(|it| *it != first) {
                if let Some((is_applied, false)) = race(resource_type::TOPIC, "t", [before, first, second]) {
                    assert!(!is_applied, "{before}, then {first} and {second}");
                    conflict_count += 1;
                }
            }
        }
    }
    assert!(40 <= conflict_count, "{conflict_count}");
}

#[test]
fn concurrent_changes_of_a_broker_or_a_group_cannot_break_a_rule() {
    let broker = ["log.retention.ms=99", "log.retention.ms=5", "log.local.retention.ms=9"];
    assert_eq!(race(resource_type::BROKER, "", broker), Some((false, false)));
    let group = [
        "consumer.session.timeout.ms=60000",
        "consumer.session.timeout.ms=45000",
        "consumer.heartbeat.interval.ms=50000",
    ];
    assert_eq!(race(resource_type::GROUP, "g", group), Some((false, false)));
}

#[test]
fn concurrent_changes_of_unrelated_configs_are_both_applied() {
    let changes = ["flush.ms=1", "flush.ms=2", "iceberg.mode=text"];
    assert_eq!(race(resource_type::TOPIC, "t", changes), Some((true, true)));
}
