//! The forms of `DescribeConfigs` and `CreateTopics` that list deleted topics and undelete one.
//! [`chronik_remote::undelete`] defines them.

use std::cmp::Reverse;
use std::sync::Arc;

use chronik_controller::{
    ApiError, NewTopic, Placer, PlannedTopic, TopicOperation, check, plan_former_topic,
};
use chronik_metadata::{
    ConfigMap, ConfigResource, DELETION_FORMAT, DeletedTopic, FINALIZE_ADVICE, MetadataImage, UndeleteTopic,
};
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use chronik_protocol::messages::{CreateTopicsRequest, DescribeConfigsResponse};
use chronik_remote::undelete::{RESOURCE_TYPE, Summary, UNDELETE_CONFIG, configs};
use chronik_security::{Operation, Resource};
use chronik_types::{ErrorCode, TopicId};

use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::config::{BrokerValues, TopicConfigDef, is_tiered_and_compacted};
use crate::context::RequestContext;

const BACKUP_ENABLE: &str = "remote.backup.enable";

fn check_support(image: &MetadataImage) -> Result<(), ApiError> {
    let cause = if image.remote_state().is_none() {
        if image.deleted_topics().next().is_some() {
            let message = "The cluster has left the bucket with its deleted topics. Set remote.storage.url back on all \
                           nodes, and wait for a checkpoint.";
            return Err(ApiError::new(ErrorCode::PolicyViolation, message));
        }
        "The cluster has no remote storage, so deletions are final. Set remote.storage.url on all nodes"
            .to_owned()
    } else if image.format_version() < DELETION_FORMAT {
        format!("Deletions are final until the cluster uses data format {DELETION_FORMAT}. {FINALIZE_ADVICE}")
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::PolicyViolation, format!("{cause} to be able to undo later ones.")))
}

/// Responds with the deleted topics of a name, or with all, the latest deletion first.
pub(super) fn list(broker: &Arc<Broker>, context: RequestContext, name: String) {
    let broker_then = Arc::clone(broker);
    broker.cluster.with_fresh_image(move |image| {
        let image = image.map_err(|error| ApiError::from(&error));
        let empty = DescribeConfigsResult { resource_type: RESOURCE_TYPE, ..Default::default() };
        let entry = |(name, value): (&str, String)| DescribeConfigsResourceResult {
            name: name.to_owned(),
            value: Some(value),
            ..Default::default()
        };
        let result = |summary: Summary| DescribeConfigsResult {
            resource_name: summary.name.clone(),
            configs: summary.into_entries().map(entry).collect(),
            ..empty.clone()
        };
        let results = match image.and_then(|image| summaries(&broker_then, &context, &image, &name)) {
            Ok(summaries) => summaries.into_iter().map(result).collect(),
            Err(ApiError { code, message }) => {
                vec![DescribeConfigsResult { error_code: code.code(), error_message: Some(message), ..empty }]
            }
        };
        context.reply(&DescribeConfigsResponse { results, ..Default::default() });
    });
}

fn summaries(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    name: &str,
) -> Result<Vec<Summary>, ApiError> {
    let permissions = broker.access_control.permissions(context);
    if !name.is_empty() && !permissions.authorize(Operation::Describe, Resource::topic(name)) {
        return Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, "Topic authorization failed."));
    }
    check_support(image)?;
    let is_visible = |name: &str| permissions.is_visible(Operation::Describe, Resource::topic(name));
    let named =
        image.deleted_topics().filter(|it| (name.is_empty() || it.name == name) && is_visible(&it.name));
    let mut found: Vec<_> = named.collect();
    found.sort_by_key(|it| Reverse((it.generation, it.index)));
    let expired_until_ms = broker.deletions.expired_until_ms(context.now);
    let values = broker.cluster.configs.values();
    let summaries = found.into_iter().filter_map(|deleted| match deleted.undeleted_as {
        None => (expired_until_ms < deleted.expires_at_ms).then(|| {
            let warnings = config_warnings(&deleted.configs, &new_configs(image, deleted, &values));
            Summary { warnings, ..Summary::of(deleted, None) }
        }),
        Some(id) => {
            let topic = image.topic_by_id(id.get()).filter(|topic| is_visible(&topic.name))?;
            let (checked_count, losses) = broker.remote.audit_results(image, topic);
            Some(Summary { checked_count, losses, ..Summary::of(deleted, Some(topic.name.to_string())) })
        }
    });
    Ok(summaries.collect())
}

/// The id of the deleted topic, if the creation of a topic is an undeletion.
pub(super) fn requested_id(topic: &CreatableTopic) -> Option<TopicId> {
    let [config] = &topic.configs[..] else { return None };
    TopicId::parse(config.value.as_deref().filter(|_| config.name == UNDELETE_CONFIG)?)
}

/// Whether a client that may create the topic `new` may fill it from the deleted topic `old`. Another name has other
/// ACLs, so that takes the permissions of a copy.
fn is_authorized(permissions: &Permissions<'_>, old: &str, new: &str) -> bool {
    let may = |operation, name| permissions.authorize(operation, Resource::topic(name));
    (permissions.allows(Operation::Delete, Resource::CLUSTER) || may(Operation::Delete, old))
        && (old == new
            || may(Operation::Read, old)
                && may(Operation::DescribeConfigs, old)
                && may(Operation::Write, new))
}

/// The undeleted topic's configs. They are not validated, because the topic has existed with them.
fn new_configs(image: &MetadataImage, deleted: &DeletedTopic, values: &BrokerValues) -> ConfigMap {
    let known = configs(deleted).filter(|(name, _)| TopicConfigDef::find(name).is_some());
    let mut all: ConfigMap = known.map(|(name, value)| (name.clone(), value.clone())).collect();
    // A deleted mirror of the registry's topic may be outdated, so it needs an adoption.
    all.remove(chronik_metadata::SCHEMA_REGISTRY_MANAGED);
    // The default policy may have changed since the deletion.
    if is_tiered_and_compacted(&all, values) {
        all.insert("cleanup.policy".to_owned(), "delete".to_owned());
    }
    // With its backup turned off, its leaders would abandon the records in the bucket.
    let default = image.config(&ConfigResource::BrokerDefault, "log.remote.backup.enable");
    let value = deleted.configs.get(BACKUP_ENABLE).map(String::as_str).or(default);
    let mut heads = deleted.partitions.iter().filter_map(|it| it.head.as_ref());
    if value.is_some_and(|value| value.trim().eq_ignore_ascii_case("false"))
        && heads.any(|head| !head.is_tiered)
    {
        all.insert(BACKUP_ENABLE.to_owned(), "true".to_owned());
    }
    all
}

/// Names the configs that an undeletion changes. It omits the old values, which require `DESCRIBE_CONFIGS`.
fn config_warnings(old: &ConfigMap, new: &ConfigMap) -> Vec<String> {
    let dropped = old.keys().filter(|name| !new.contains_key(*name)).map(|name| {
        let cause = match TopicConfigDef::find(name) {
            Some(_) => "it applied only to the deleted topic",
            None => "Chronik has no such config",
        };
        format!("the config {name} is not kept, because {cause}")
    });
    let set = new.iter().filter(|(name, value)| old.get(*name) != Some(*value));
    let set = set.map(|(name, value)| {
        format!("the topic gets {name}={value}, so that it keeps its records in the bucket")
    });
    dropped.chain(set).collect()
}

/// Validates and places the undeleted topic, which the client may create.
pub(super) fn plan(
    broker: &Broker,
    permissions: &Permissions<'_>,
    (image, placer): (&MetadataImage, &mut Placer),
    request: &CreateTopicsRequest,
    deleted_id: TopicId,
) -> Result<PlannedTopic, ApiError> {
    check_support(image)?;
    let name = match &request.topics[..] {
        [it] if (it.num_partitions, it.replication_factor, it.assignments.len()) == (-1, -1, 0) => &it.name,
        _ => {
            let message =
                "A request to undelete a topic must have no other topic, and set no partitions or replicas.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
    };
    check(image, &**name, TopicOperation::Undelete)?;
    let expired_until_ms = broker.deletions.expired_until_ms(broker.cluster.clock.now());
    let deleted = image
        .deleted_topic(deleted_id)
        .filter(|it| it.undeleted_as.is_none() && expired_until_ms < it.expires_at_ms);
    let Some(deleted) = deleted else {
        let message =
            format!("The topic with id {deleted_id} is not deleted, has expired or was undeleted already.");
        return Err(ApiError::new(ErrorCode::UnknownTopicId, message));
    };
    if !is_authorized(permissions, &deleted.name, name) {
        let message = "Undeleting a topic requires DELETE on it. Another name also requires READ and DESCRIBE_CONFIGS on \
                       the old name, and WRITE on the new one.";
        return Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, message));
    }
    // As for a commit, because the groups get offsets in a topic that they have never read.
    let may_commit = |group: &String| permissions.authorize(Operation::Read, Resource::group(group));
    if deleted.name != *name && !deleted.groups.keys().all(may_commit) {
        let message =
            "Undeleting a topic under another name requires READ on each group that has offsets in it.";
        return Err(ApiError::new(ErrorCode::GroupAuthorizationFailed, message));
    }
    if let Some(location) = &deleted.former_location {
        let message = format!(
            "Its records are in {location}, which the cluster has left. Set remote.storage.url back on all nodes, and wait \
             for a checkpoint."
        );
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    let defaults = broker.controller.topic_defaults(image)?;
    let kept = new_configs(image, deleted, &defaults.values);
    let wanted = NewTopic {
        name: name.clone(),
        partition_count: i32::try_from(deleted.partitions.len()).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(placer.clamp_factor(deleted.replication_factor))
            .unwrap_or(i16::MAX),
        wanted_replicas: i16::try_from(deleted.replication_factor).unwrap_or(i16::MAX),
        assignments: Vec::new(),
        configs: kept.into_iter().map(|(name, value)| (name, Some(value))).collect(),
    };
    let mut planned = plan_former_topic(image, placer, &wanted, &defaults, || broker.cluster.random.uuid())?;
    planned
        .commands
        .push(UndeleteTopic { deleted_id: deleted.topic_id, topic_id: planned.topic_id.into() }.into());
    Ok(planned)
}
