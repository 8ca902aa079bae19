//! Tests of planning and describing group configs.

use chronik_metadata::{Command, CommandBatch, SetFormatVersion};
use chronik_types::{LogIndex, NodeId, Term};

use super::*;
use crate::configs::{BrokerConfigEntry, ConfigChange, ConfigRequest, ConfigType};

const SESSION: &str = CONSUMER_TIMING.session_timeout.name;
const HEARTBEAT: &str = CONSUMER_TIMING.heartbeat_interval.name;
const ASSIGNMENT: &str = CONSUMER_TIMING.assignment_interval.name;

struct Cluster {
    image: MetadataImage,
    configs: BrokerConfigs,
}

impl Cluster {
    /// A cluster in this format, whose broker has these static configs.
    fn new(format: u32, given: &[(&str, &str)]) -> Self {
        let entry = |(name, value): &(&str, &str)| BrokerConfigEntry {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
            default: kafka_broker_default(name).map(str::to_owned),
            is_static: true,
            is_sensitive: false,
            config_type: ConfigType::Int,
            dynamic: None,
            documentation: String::new(),
        };
        let image = MetadataImage::default();
        let configs =
            BrokerConfigs::new(NodeId(1), given.iter().map(entry).collect(), &BrokerValues::new(), &image);
        let mut cluster = Self { image, configs };
        cluster.apply(vec![SetFormatVersion::new(format).into()]);
        cluster
    }

    fn apply(&mut self, commands: Vec<Command>) {
        let index = LogIndex(self.image.applied_index().get() + 1);
        self.image = self.image.apply(index, Term(1), &CommandBatch::new(commands)).unwrap().image;
    }

    /// Plans to set the configs that have a value, and to delete the others.
    fn plan(&self, group_id: &str, changes: &[(&str, Option<&str>)]) -> Result<PlannedConfigs, ApiError> {
        let change = |(name, value): &(&str, Option<&str>)| ConfigChange {
            name: (*name).to_owned(),
            operation: value.is_none().into(),
            value: value.map(str::to_owned),
        };
        let wanted = ConfigRequest::Change(changes.iter().map(change).collect());
        self.configs.plan(&self.image, resource_type::GROUP, group_id, &wanted)
    }

    fn alter(&mut self, group_id: &str, changes: &[(&str, Option<&str>)]) -> Result<(), ApiError> {
        let plan = self.plan(group_id, changes)?;
        GroupCapacity::of(&self.image).reserve(&plan)?;
        let PlannedConfigs::Changes(commands) = plan else { panic!("{plan:?}") };
        self.apply(commands.into_iter().map(Command::from).collect());
        Ok(())
    }
}

#[test]
fn valid_configs_are_stored_in_canonical_form() {
    let mut cluster = Cluster::new(5, &[]);
    cluster
        .alter("g", &[(SESSION, Some(" +60000 ")), (HEARTBEAT, Some("5000")), (ASSIGNMENT, Some("0"))])
        .unwrap();
    let stored = cluster.image.group_configs("g").unwrap();
    assert_eq!(stored[SESSION], "60000");
    let numbers: Vec<i32> = GROUP_CONFIGS.iter().filter_map(|def| def.value_in(stored)).collect();
    assert_eq!(numbers, [5_000, 60_000, 0]);
    cluster.alter("g", &[(SESSION, None), (HEARTBEAT, None), (ASSIGNMENT, None), ("share.x", None)]).unwrap();
    assert_eq!(cluster.image.group_configs("g"), None);
}

#[test]
fn invalid_configs_are_rejected_with_their_cause() {
    let cluster = Cluster::new(5, &[]);
    for (name, value, ending) in [
        (SESSION, "44999", "must be in the range 45000 to 60000 inclusive."),
        (SESSION, "60001", "must be in the range 45000 to 60000 inclusive."),
        (HEARTBEAT, "4999", "must be in the range 5000 to 15000 inclusive."),
        (ASSIGNMENT, "15001", "must be in the range 0 to 15000 inclusive."),
        (ASSIGNMENT, "-1", "Value must be at least 0"),
        (SESSION, "0", "Value must be at least 1"),
        (SESSION, "2147483648", "Not a number of type INT"),
        (SESSION, "", "Not a number of type INT"),
        ("consumer.other", "1", "Unknown group config name: consumer.other"),
        ("share.record.lock.duration.ms", "999", "Value must be at least 1000"),
        ("share.record.lock.duration.ms", "14999", "must be in the range 15000 to 60000 inclusive."),
        ("share.delivery.count.limit", "11", "must be in the range 2 to 10 inclusive."),
        ("share.partition.max.record.locks", "4001", "must be in the range 100 to 4000 inclusive."),
        (
            "share.isolation.level",
            "READ_COMMITTED",
            "String must be one of: read_committed, read_uncommitted",
        ),
        ("share.auto.offset.reset", "none", "'by_duration:<PnDTnHnMn.nS.>'."),
        ("share.renew.acknowledge.enable", "1", "Expected value to be either true or false"),
        ("streams.heartbeat.interval.ms", "15001", "must be in the range 5000 to 15000 inclusive."),
        ("streams.num.standby.replicas", "3", "must be less than or equal to 2"),
        ("streams.num.warmup.replicas", "21", "must be less than or equal to 20"),
        ("streams.task.offset.interval.ms", "14999", "must be greater than or equal to 15000"),
        ("streams.acceptable.recovery.lag", "-1", "Value must be at least 0"),
        ("streams.rack.aware.assignment.tags", "a, b,a", "must not contain duplicate tag keys."),
        ("streams.rack.aware.assignment.tags", "a,", "values must not be empty."),
        ("streams.assignor.name", "other", "Registered assignors are: [sticky]."),
        ("errors.deadletterqueue.topic.name", " __dlq", "must not start with '__'"),
        ("errors.deadletterqueue.topic.name", &"x".repeat(256), "must not be longer than 255 bytes."),
    ] {
        let error = cluster.plan("g", &[(name, Some(value))]).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidConfig, "{error:?}");
        assert!(error.message.contains(name) && error.message.ends_with(ending), "{error:?}");
    }
}

#[test]
fn the_session_timeout_must_exceed_the_inherited_or_own_heartbeat_interval() {
    let given =
        [("group.consumer.min.session.timeout.ms", "1"), ("group.consumer.heartbeat.interval.ms", "7000")];
    let mut cluster = Cluster::new(5, &given);
    let expected = format!("{SESSION} must be greater than {HEARTBEAT}");
    assert_eq!(cluster.alter("g", &[(SESSION, Some("7000"))]).unwrap_err().message, expected);
    cluster.alter("g", &[(SESSION, Some("7000")), (HEARTBEAT, Some("6999"))]).unwrap();
    assert_eq!(cluster.alter("g", &[(HEARTBEAT, None)]).unwrap_err().message, expected);
}

#[test]
fn configs_are_rejected_before_format_5() {
    let cluster = Cluster::new(4, &[]);
    let error = cluster.plan("g", &[(SESSION, Some("50000"))]).unwrap_err();
    assert_eq!(error.code, ErrorCode::UnsupportedVersion);
    assert!(error.message.contains("format 5") && error.message.contains("Upgrade all nodes"), "{error:?}");
    cluster.plan("g", &[(SESSION, None)]).unwrap();
}

#[test]
fn configs_that_format_5_lacks_are_rejected_before_format_6() {
    for name in ["share.renew.acknowledge.enable", "consumer.assignor.offload.enable", DEAD_LETTER_TOPIC.name]
    {
        let changes = [(SESSION, Some("50000")), (name, Some("true"))];
        let error = Cluster::new(5, &[]).plan("g", &changes).unwrap_err();
        assert_eq!(error.code, ErrorCode::UnsupportedVersion);
        assert!(error.message.contains(&format!("{name} requires metadata format 6")), "{error:?}");
        Cluster::new(6, &[]).plan("g", &changes).unwrap();
    }
}

#[test]
fn the_retry_backoff_needs_format_9_and_is_not_negative() {
    for name in ["share.retry.backoff.ms", "share.retry.backoff.max.ms"] {
        let error = Cluster::new(8, &[]).plan("g", &[(name, Some("1"))]).unwrap_err();
        assert!(error.message.contains(&format!("{name} requires metadata format 9")), "{error:?}");
        let error = Cluster::new(9, &[]).plan("g", &[(name, Some("-1"))]).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidConfig);
    }
}

#[test]
fn every_config_accepts_its_default_and_names_broker_configs_of_kafka() {
    let mut cluster = Cluster::new(9, &[]);
    for def in GROUP_CONFIGS {
        let described = cluster.configs.describe_group(def, &ConfigMap::new(), &cluster.configs.values());
        let default = described.value.unwrap();
        cluster.alter("g", &[(def.name, Some(&default))]).unwrap();
        assert_eq!(cluster.image.group_configs("g").unwrap()[def.name], default);
        assert!(def.bounds.into_iter().flatten().all(|name| kafka_broker_default(name).is_some()), "{def:?}");
    }
    assert_eq!(cluster.image.group_configs("g").unwrap().len(), GROUP_CONFIGS.len());
}

#[test]
fn each_type_of_group_has_its_own_bounds_and_heartbeat_interval() {
    for group_type in ["share", "streams"] {
        let cluster = Cluster::new(6, &[(&format!("group.{group_type}.min.session.timeout.ms"), "1")]);
        let session = format!("{group_type}.session.timeout.ms");
        cluster.plan("g", &[(&session, Some("5001"))]).unwrap();
        cluster.plan("g", &[(SESSION, Some("5001"))]).unwrap_err();
        assert_eq!(
            cluster.plan("g", &[(&session, Some("5000"))]).unwrap_err().message,
            format!("{session} must be greater than {group_type}.heartbeat.interval.ms")
        );
    }
}

#[test]
fn a_config_is_described_with_its_broker_synonyms() {
    use ConfigSource::{Default, DynamicGroup, StaticBroker};
    let mut cluster = Cluster::new(5, &[("group.consumer.session.timeout.ms", "46000")]);
    cluster.alter("g", &[(SESSION, Some("50000"))]).unwrap();
    let describe = |def: &GroupConfigDef, configs: &ConfigMap| {
        let described = cluster.configs.describe_group(def, configs, &cluster.configs.values());
        let sources: Vec<_> = described.synonyms.iter().map(|synonym| synonym.source).collect();
        (described.value.unwrap(), described.source, sources)
    };
    let (own, none) = (cluster.image.group_configs("g").unwrap(), ConfigMap::new());
    assert_eq!(
        describe(&CONSUMER_TIMING.session_timeout, own),
        ("50000".to_owned(), DynamicGroup, vec![DynamicGroup, StaticBroker, Default])
    );
    assert_eq!(
        describe(&CONSUMER_TIMING.session_timeout, &none),
        ("46000".to_owned(), StaticBroker, vec![StaticBroker, Default])
    );
    assert_eq!(describe(&CONSUMER_TIMING.heartbeat_interval, own), ("5000".to_owned(), Default, Vec::new()));
}

#[test]
fn a_config_that_no_broker_config_overrides_is_described_with_its_own_default() {
    let cluster = Cluster::new(6, &[("group.streams.assignors", "com.example.Own")]);
    for (def, name, default) in [
        (&DEAD_LETTER_TOPIC, DEAD_LETTER_TOPIC.name, ""),
        (&STREAMS_ASSIGNOR, "group.streams.assignors", "sticky"),
    ] {
        let described = cluster.configs.describe_group(def, &ConfigMap::new(), &cluster.configs.values());
        let (value, source) = (Some(default.to_owned()), ConfigSource::Default);
        let synonyms = vec![Synonym { name: name.to_owned(), value: value.clone(), source }];
        assert_eq!(described, DescribedConfig { value, source, synonyms });
    }
}

#[test]
fn at_the_limit_only_groups_that_have_configs_can_be_altered() {
    let mut cluster = Cluster::new(5, &[]);
    let set = [(ASSIGNMENT, Some("1"))];
    let long_id = |number: usize| format!("{number:04}{}", "x".repeat(19 * 512));
    for number in 0..CONFIGURED_GROUPS_MAX / group_weight(&long_id(0)) {
        cluster.alter(&long_id(number), &set).unwrap();
    }
    assert_eq!(cluster.alter("g", &set).unwrap_err().code, ErrorCode::PolicyViolation);
    cluster.alter(&long_id(0), &[(SESSION, Some("50000"))]).unwrap();
    cluster.alter(&long_id(1), &[(ASSIGNMENT, None)]).unwrap();
    // One request cannot use the freed capacity twice.
    let mut capacity = GroupCapacity::of(&cluster.image);
    capacity.reserve(&cluster.plan(&long_id(1), &set).unwrap()).unwrap();
    capacity.reserve(&cluster.plan("g", &set).unwrap()).unwrap_err();
}
