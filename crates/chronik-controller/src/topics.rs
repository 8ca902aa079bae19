//! From "I want this topic" to the commands that make it.

use std::collections::BTreeMap;

use chronik_metadata::{Command, CreateTopic, MetadataImage};
use chronik_types::{ErrorCode, NodeId, TopicId, validate_topic_name};

use crate::configs::{BrokerValues, TopicConfigDef, check_together};
use crate::placement::Placer;
use crate::refusal::Refusal;

/// The most partitions that one request may add. Each takes three commands of one metadata entry.
pub const PARTITIONS_PER_REQUEST_MAX: i32 = 30_000;

/// The first topic of every cluster: it shows that partitions can be assigned.
pub const META_TOPIC: &str = "__meta";
/// The topic that holds groups and offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The topic of transactional ids.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Topics that belong to the broker itself.
const INTERNAL_TOPICS: &[&str] = &[META_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, "__share_group_state"];

/// Whether a topic is among those that a client is told who asks for all. The first one is told to who names it: nobody
/// writes to it or reads it, and tools would show it beside the topics that people have made.
pub fn is_listed_topic(name: &str) -> bool {
    name != META_TOPIC
}

/// Whether a topic belongs to the broker itself.
pub fn is_internal_topic(name: &str) -> bool {
    INTERNAL_TOPICS.contains(&name)
}

/// A topic that someone wants.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// −1 for the broker's default, or where `assignments` says it.
    pub partition_count: i32,
    /// −1 for the broker's default, or where `assignments` says it.
    pub replication_factor: i16,
    /// How many replicas it is to have as soon as there are brokers for them, where that are more.
    pub wanted_replicas: i16,
    /// The replicas of each partition by its number, where the client chooses them; empty where it does not.
    pub assignments: Vec<(i32, Vec<i32>)>,
    /// Its own configs, by name.
    pub configs: Vec<(String, Option<String>)>,
}

/// What a new topic gets that says nothing itself.
pub struct TopicDefaults {
    /// `num.partitions`.
    pub partition_count: i32,
    /// `default.replication.factor`, as far as there are brokers.
    pub replication_factor: i16,
    /// The broker configs behind topic configs.
    pub values: BrokerValues,
}

/// A topic that can be made, with everything decided.
pub struct PlannedTopic {
    /// Its id.
    pub topic_id: TopicId,
    /// The replicas of each partition, the preferred leader first.
    pub replicas: Vec<Vec<NodeId>>,
    /// Its own configs, as they are stored.
    pub configs: BTreeMap<String, String>,
    /// What makes it.
    pub commands: Vec<Command>,
}

impl PlannedTopic {
    /// Replicas of each partition.
    pub fn replication_factor(&self) -> usize {
        self.replicas.first().map_or(0, Vec::len)
    }
}

/// Decides everything about a new topic: where its partitions go, who leads them (KIP-455's manual assignments honoured).
/// `placer` knows what else was planned on the same image.
pub fn plan_topic(
    image: &MetadataImage,
    placer: &mut Placer,
    wanted: &NewTopic,
    defaults: &TopicDefaults,
    new_id: impl FnOnce() -> TopicId,
) -> Result<PlannedTopic, Refusal> {
    check_name(image, &wanted.name)?;
    let configs = check_configs(&wanted.configs)?;
    check_together(&configs, &defaults.values)
        .map_err(|message| Refusal::new(ErrorCode::InvalidConfig, message))?;
    let mut wanted_count = usize::try_from(wanted.wanted_replicas).unwrap_or(0);
    let replicas = if wanted.assignments.is_empty() {
        let partition_count = match wanted.partition_count {
            -1 => defaults.partition_count,
            count if count > 0 => count,
            _ => {
                return Err(Refusal::new(
                    ErrorCode::InvalidPartitions,
                    "Number of partitions was set to an invalid non-positive value.",
                ));
            }
        };
        let replication_factor = match wanted.replication_factor {
            // A default that the cluster cannot reach is clamped to it until it can; a number that was asked for is not.
            -1 => {
                wanted_count = usize::try_from(defaults.replication_factor).unwrap_or(0);
                placer.reachable(defaults.replication_factor.into())
            }
            factor => usize::try_from(factor).ok().filter(|factor| *factor > 0).ok_or_else(|| {
                Refusal::new(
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

fn check_name(image: &MetadataImage, name: &str) -> Result<(), Refusal> {
    validate_topic_name(name).map_err(|error| {
        Refusal::new(ErrorCode::InvalidTopicException, format!("Topic name is invalid: {error}"))
    })?;
    if image.topic(name).is_some() {
        let message = format!("Topic '{name}' already exists.");
        return Err(Refusal::new(ErrorCode::TopicAlreadyExists, message));
    }
    // Metric names turn dots into underscores, so that two topics that differ in nothing else would share theirs.
    if name.contains(['.', '_']) {
        let folded = name.replace('.', "_");
        let twin = image
            .topics()
            .find(|topic| topic.name.len() == name.len() && topic.name.replace('.', "_") == folded);
        if let Some(twin) = twin {
            let message = format!("Topic '{name}' collides with existing topic: {}", twin.name);
            return Err(Refusal::new(ErrorCode::InvalidTopicException, message));
        }
    }
    Ok(())
}

/// Checks configs by the table; names and values come back as they are stored.
pub fn check_configs(configs: &[(String, Option<String>)]) -> Result<BTreeMap<String, String>, Refusal> {
    let refuse = |message: String| Refusal::new(ErrorCode::InvalidConfig, message);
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

fn check_assignments(placer: &mut Placer, wanted: &NewTopic) -> Result<Vec<Vec<NodeId>>, Refusal> {
    let invalid = |message: &str| Err(Refusal::new(ErrorCode::InvalidRequest, message));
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
