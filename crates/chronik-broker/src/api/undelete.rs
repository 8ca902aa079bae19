//! `DescribeDeletedTopics` (key 32004) and `UndeleteTopic` (key 32005), Chronik's own APIs to undo a deletion.

use std::cmp::Reverse;
use std::sync::Arc;

use chronik_controller::{ApiError, NewTopic, TopicOperation, check, plan_former_topic};
use chronik_metadata::{
    ConfigMap, ConfigResource, DELETION_FORMAT, DeletedTopic, FINALIZE_ADVICE, MetadataImage,
};
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::describe_deleted_topics_response::DeletedTopicSummary as Summary;
use chronik_protocol::messages::{
    CreateTopicsRequest, DescribeDeletedTopicsRequest, DescribeDeletedTopicsResponse, UndeleteTopicRequest,
    UndeleteTopicResponse,
};
use chronik_remote::undelete::{PARTITION_LINES_MAX, configs, missing};
use chronik_security::{Operation, Resource};
use chronik_types::{ErrorCode, TopicId};

use super::create_topics::{self, Plan, Planning};
use super::entry::{self, Api, Quota, RequiredAcl};
use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::config::{BrokerValues, TopicConfigDef, is_tiered_and_compacted, table_conflicts};
use crate::context::RequestContext;

const BACKUP_ENABLE: &str = "remote.backup.enable";

/// The handler of `DescribeDeletedTopics`.
pub(super) struct DescribeDeletedTopics;

impl Api for DescribeDeletedTopics {
    type Request = DescribeDeletedTopicsRequest;
    type Response = DescribeDeletedTopicsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: entry::Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        list(broker, context, request.name, |context, listed| {
            let mut response = Self::Response::default();
            match listed {
                Ok(topics) => response.topics = topics,
                Err(it) => (response.error_code, response.error_message) = (it.code.code(), Some(it.message)),
            }
            context.reply(&response);
        });
    }
}

/// The handler of `UndeleteTopic`.
pub(super) struct UndeleteTopic;

impl Api for UndeleteTopic {
    type Request = UndeleteTopicRequest;
    type Response = UndeleteTopicResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Create, resource: entry::Resource::Topic });
    const QUOTA: Quota = Quota::Mutation { rejects_from: 0 };

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let UndeleteTopicRequest { deleted_topic_id, name, timeout_ms, validate_only } = request;
        let topics = vec![CreatableTopic { name, ..Default::default() }];
        create_topics::run(
            broker,
            context,
            CreateTopicsRequest { topics, timeout_ms, validate_only },
            Box::new(move |planning, topic| plan(planning, &topic.name, deleted_topic_id)),
            |context, mut results| {
                let Some(result) = results.pop() else { return };
                let (error_code, error_message) = (result.error_code, result.error_message);
                context.reply(&Self::Response { error_code, error_message, ..Default::default() });
            },
        );
    }
}

pub(super) fn check_support(image: &MetadataImage) -> Result<(), ApiError> {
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
pub(super) fn list(
    broker: &Arc<Broker>,
    context: RequestContext,
    name: String,
    reply: fn(RequestContext, Result<Vec<Summary>, ApiError>),
) {
    let broker_then = Arc::clone(broker);
    broker.cluster.with_fresh_image(move |image| {
        let image = image.map_err(|error| ApiError::from(&error));
        let listed = image.and_then(|image| summaries(&broker_then, &context, &image, &name));
        reply(context, listed);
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
            Summary { warnings, ..summarize(deleted) }
        }),
        Some(id) => {
            let topic = image.topic_by_id(id.get()).filter(|topic| is_visible(&topic.name))?;
            let (checked_count, mut losses) = broker.remote.audit_results(image, topic);
            losses.truncate(PARTITION_LINES_MAX);
            let checked_count = u32::try_from(checked_count).unwrap_or(u32::MAX);
            let undeleted_as = Some(topic.name.to_string());
            Some(Summary { undeleted_as, checked_count, losses, ..summarize(deleted) })
        }
    });
    Ok(summaries.collect())
}

fn summarize(deleted: &DeletedTopic) -> Summary {
    let lengths = deleted.partitions.iter().map(|it| it.offsets().end.saturating_sub(it.offsets().start));
    Summary {
        name: deleted.name.clone(),
        topic_id: deleted.topic_id.get(),
        deleted_at_ms: deleted.deleted_at_ms,
        expires_at_ms: deleted.expires_at_ms,
        partition_count: u32::try_from(deleted.partitions.len()).unwrap_or(u32::MAX),
        record_count: lengths.fold(0, i64::saturating_add),
        group_count: u32::try_from(deleted.groups.len()).unwrap_or(u32::MAX),
        missing: missing(deleted),
        ..Default::default()
    }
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

/// The undeleted topic's configs. Only those of its table are validated, because the topic has existed with them.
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
pub(super) fn plan(planning: Planning<'_>, name: &str, deleted_id: TopicId) -> Plan {
    let Planning { broker, permissions, image, placer } = planning;
    check_support(image)?;
    check(image, name, TopicOperation::Undelete)?;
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
    if deleted.name != name && !deleted.groups.keys().all(may_commit) {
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
    if let Some(conflict) = table_conflicts(&kept, &defaults.values).first() {
        let message = format!(
            "The brokers' defaults no longer suit the topic's table; change them back for the undeletion. {conflict}"
        );
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    }
    let wanted = NewTopic {
        name: name.to_owned(),
        partition_count: i32::try_from(deleted.partitions.len()).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(placer.clamp_factor(deleted.replication_factor))
            .unwrap_or(i16::MAX),
        wanted_replicas: i16::try_from(deleted.replication_factor).unwrap_or(i16::MAX),
        assignments: Vec::new(),
        configs: kept.into_iter().map(|(name, value)| (name, Some(value))).collect(),
    };
    let mut planned = plan_former_topic(image, placer, &wanted, &defaults, || broker.cluster.random.uuid())?;
    planned.commands.push(
        chronik_metadata::UndeleteTopic { deleted_id: deleted.topic_id, topic_id: planned.topic_id.into() }
            .into(),
    );
    Ok((planned, format!(" from the deleted topic {deleted_id}")))
}
