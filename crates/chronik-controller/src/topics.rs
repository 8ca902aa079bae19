//! Validates a topic creation request and turns it into commands.

use std::collections::BTreeMap;

use chronik_metadata::{
    Command, CreateTopic, META_TOPIC, MetadataImage, OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC,
};
use chronik_types::{ErrorCode, NodeId, TopicId, validate_topic_name};

use crate::api_error::ApiError;
use crate::configs::{
    BrokerValues, TopicConfigDef, check_config_support, check_protection_support, check_remote_constraints,
    check_schema_support, check_table_constraints, check_topic_constraints,
};
use crate::placement::Placer;
use crate::roles::{TopicOperation, check, required_configs};

/// The maximum number of partitions that one request may add. Each needs three commands in one metadata entry.
pub const PARTITIONS_PER_REQUEST_MAX: i32 = 30_000;

/// Kafka's and Chronik's internal topics.
pub(crate) const INTERNAL_TOPICS: &[&str] =
    &[META_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC];

/// Whether a request for all topics returns this one. `__meta` is returned only if requested by name: no client
/// produces to it or consumes it, and tools would list it among the users' topics.
pub fn is_listed_topic(name: &str) -> bool {
    name != META_TOPIC
}

/// Whether a topic is reported and placed as internal. [`check`] decides what it allows.
pub fn is_internal_topic(name: &str) -> bool {
    INTERNAL_TOPICS.contains(&name)
}

/// A request to create a topic.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// −1 for the broker's default, or if `assignments` is given.
    pub partition_count: i32,
    /// −1 for the broker's default, or if `assignments` is given.
    pub replication_factor: i16,
    /// A higher replication factor to grow to once there are enough brokers.
    pub wanted_replicas: i16,
    /// The client's manual assignment by partition index; empty for automatic placement.
    pub assignments: Vec<(i32, Vec<i32>)>,
    /// Its config overrides.
    pub configs: Vec<(String, Option<String>)>,
}

/// The defaults for new topics.
pub struct TopicDefaults {
    /// `num.partitions`.
    pub partition_count: i32,
    /// `default.replication.factor`; limited to the number of brokers when applied.
    pub replication_factor: i16,
    /// The broker values that topic configs inherit.
    pub values: BrokerValues,
}

/// A validated topic with its id and placement.
pub struct PlannedTopic {
    /// Its id.
    pub topic_id: TopicId,
    /// The replicas of each partition, the preferred leader first.
    pub replicas: Vec<Vec<NodeId>>,
    /// Its config overrides, in canonical form.
    pub configs: BTreeMap<String, String>,
    /// The commands that create it.
    pub commands: Vec<Command>,
}

impl PlannedTopic {
    /// The number of replicas per partition.
    pub fn replication_factor(&self) -> usize {
        self.replicas.first().map_or(0, Vec::len)
    }
}

/// Validates a new topic and chooses its replicas and leaders, honouring a manual assignment. `placer` accounts for
/// other topics planned against the same image.
pub fn plan_topic(
    image: &MetadataImage,
    placer: &mut Placer,
    wanted: &NewTopic,
    defaults: &TopicDefaults,
    new_id: impl FnOnce() -> TopicId,
) -> Result<PlannedTopic, ApiError> {
    check_name(image, &wanted.name)?;
    let mut configs = check_configs(&wanted.configs)?;
    for &(name, required) in required_configs(image, &wanted.name) {
        let value = configs.entry(name.to_owned()).or_insert_with(|| required.to_owned());
        check(image, &*wanted.name, TopicOperation::SetConfig(name, Some(value)))?;
    }
    check_topic_constraints(&configs, &defaults.values)
        .and_then(|()| check_protection_support(image, &configs))
        .and_then(|()| check_schema_support(image, &configs))
        .and_then(|()| check_config_support(image, &configs))
        .and_then(|()| check_table_constraints(image, &wanted.name, &configs, &defaults.values))
        .and_then(|()| check_remote_constraints(image, &wanted.name, &configs, &defaults.values))
        .map_err(|message| ApiError::new(ErrorCode::InvalidConfig, message))?;
    place(placer, wanted, configs, defaults, new_id)
}

/// Like [`plan_topic`], for a topic that has existed. Its configs are kept as they were stored.
pub fn plan_former_topic(
    image: &MetadataImage,
    placer: &mut Placer,
    wanted: &NewTopic,
    defaults: &TopicDefaults,
    new_id: impl FnOnce() -> TopicId,
) -> Result<PlannedTopic, ApiError> {
    check_name(image, &wanted.name)?;
    let configs = wanted.configs.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
    place(placer, wanted, configs.collect(), defaults, new_id)
}

fn place(
    placer: &mut Placer,
    wanted: &NewTopic,
    configs: BTreeMap<String, String>,
    defaults: &TopicDefaults,
    new_id: impl FnOnce() -> TopicId,
) -> Result<PlannedTopic, ApiError> {
    let mut wanted_count = usize::try_from(wanted.wanted_replicas).unwrap_or(0);
    let replicas = if wanted.assignments.is_empty() {
        let partition_count = match wanted.partition_count {
            -1 => defaults.partition_count,
            count if count > 0 => count,
            _ => {
                return Err(ApiError::new(
                    ErrorCode::InvalidPartitions,
                    "Number of partitions was set to an invalid non-positive value.",
                ));
            }
        };
        let replication_factor = match wanted.replication_factor {
            // A default factor is clamped to the cluster's size until the cluster grows. An explicit one is not.
            -1 => {
                wanted_count = usize::try_from(defaults.replication_factor).unwrap_or(0);
                placer.clamp_factor(defaults.replication_factor.into())
            }
            factor => usize::try_from(factor).ok().filter(|factor| *factor > 0).ok_or_else(|| {
                ApiError::new(
                    ErrorCode::InvalidReplicationFactor,
                    "Replication factor must be larger than 0, or -1 to use the default value.",
                )
            })?,
        };
        placer.place_topic(partition_count, replication_factor)?
    } else {
        check_assignments(placer, wanted)?
    };
    let topic_id = new_id();
    let mut create = CreateTopic::new(
        wanted.name.clone(),
        topic_id,
        i32::try_from(replicas.len()).unwrap_or(i32::MAX),
        i32::try_from(replicas.first().map_or(0, Vec::len).max(wanted_count)).unwrap_or(i32::MAX),
    );
    create.configs.clone_from(&configs);
    let mut commands = vec![create.into()];
    commands.extend(placer.assignment_commands(topic_id, 0, &replicas, None));
    Ok(PlannedTopic { topic_id, replicas, configs, commands })
}

fn check_name(image: &MetadataImage, name: &str) -> Result<(), ApiError> {
    validate_topic_name(name).map_err(|error| {
        ApiError::new(ErrorCode::InvalidTopicException, format!("Topic name is invalid: {error}"))
    })?;
    if image.topic(name).is_some() {
        let message = format!("Topic '{name}' already exists.");
        return Err(ApiError::new(ErrorCode::TopicAlreadyExists, message));
    }
    // Metric names replace dots with underscores, so topics that differ only in those would share metrics.
    if let Some(twin) = image.colliding_topic(name) {
        let message = format!("Topic '{name}' collides with existing topic: {}", twin.name);
        return Err(ApiError::new(ErrorCode::InvalidTopicException, message));
    }
    Ok(())
}

/// Validates topic configs and returns them in canonical form.
pub fn check_configs(configs: &[(String, Option<String>)]) -> Result<BTreeMap<String, String>, ApiError> {
    let refuse = |message: String| ApiError::new(ErrorCode::InvalidConfig, message);
    let mut checked = BTreeMap::new();
    for (name, value) in configs {
        let Some(def) = TopicConfigDef::find(name) else {
            return Err(refuse(format!("Unknown topic config name: {name}")));
        };
        let Some(value) = value else {
            return Err(refuse(format!("Null value not supported for topic configs: {name}")));
        };
        checked.insert(name.clone(), def.normalize(value).map_err(refuse)?);
    }
    Ok(checked)
}

fn check_assignments(placer: &mut Placer, wanted: &NewTopic) -> Result<Vec<Vec<NodeId>>, ApiError> {
    let invalid = |message: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    if wanted.replication_factor != -1 {
        return invalid(
            "A manual partition assignment was specified, but replication factor was not set to -1.",
        );
    }
    if wanted.partition_count != -1 {
        return invalid("A manual partition assignment was specified, but numPartitions was not set to -1.");
    }
    placer.check_manual(None, &wanted.assignments)
}
