//! Constraints on the remote storage configs of a topic. The order of the checks and the messages are those of Kafka
//! 4.4's `LogConfig`.

use chronik_metadata::{
    CONSISTENT_RESTORE_FORMAT, ConfigResource, FINALIZE_ADVICE, MetadataImage, PartitionKey, REMOTE_FORMAT,
    REMOTE_TRUST_FORMAT,
};
use chronik_types::NodeId;

use super::topic::number;
use super::{BrokerValues, TopicOverrides, UPLOAD_FIRST};
use crate::roles::{TopicOperation, check};

pub(super) const ENABLE: &str = "remote.storage.enable";
pub(super) const COPY_DISABLE: &str = "remote.log.copy.disable";
/// The names of the total and the local retention, without their unit.
const RETENTIONS: &[&str] = &["retention", "local.retention"];
/// A topic config that Kafka does not have.
pub(super) const SKIP_LOST: &str = "remote.lost.objects.skip";
/// Another one.
pub(super) const BACKUP_ENABLE: &str = "remote.backup.enable";
/// Its broker synonym.
pub(super) const BROKER_BACKUP_ENABLE: &str = "log.remote.backup.enable";
/// The value of `local.retention.*` that means the total retention.
const SAME_AS_TOTAL: i64 = -2;
const UNLIMITED: i64 = -1;
const DELETE_POLICY_ONLY: &str = "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list.";

/// A topic's limits in one unit.
struct Limits {
    /// `bytes` or `ms`.
    unit: &'static str,
    total: i64,
    local: i64,
    copy_lag: i64,
}

impl Limits {
    fn check_local_retention(&self) -> Result<(), String> {
        let Self { unit, total, local, .. } = *self;
        let invalid =
            |why| Err(format!("Invalid value {local} for configuration local.retention.{unit}: {why}"));
        if 0 <= total && local == UNLIMITED {
            invalid(format!("Value must not be -1 as retention.{unit} value is set as {total}."))
        } else if 0 <= total && total < local {
            invalid(format!("Value must not be more than retention.{unit} property value: {total}"))
        } else {
            Ok(())
        }
    }

    fn check_copy_lag(&self) -> Result<(), String> {
        let Self { unit, copy_lag, .. } = *self;
        let local = if self.local == SAME_AS_TOTAL { self.total } else { self.local };
        if 0 <= local && local < copy_lag {
            return Err(format!(
                "Invalid value {copy_lag} for configuration remote.copy.lag.{unit}: Value must not exceed \
                 local.retention.{unit} (effective value: {local})"
            ));
        }
        Ok(())
    }

    fn check_copy_disabled(&self) -> Result<(), String> {
        let Self { unit, total, local, .. } = *self;
        if local != SAME_AS_TOTAL && local != total {
            return Err(format!(
                "When `remote.log.copy.disable` is set to true, the `local.retention.{unit}` and `retention.{unit}` must \
                 be set to the identical value because there will be no more logs copied to the remote storage."
            ));
        }
        Ok(())
    }
}

/// Checks the configs `next` that a new or existing topic is to have. A rule applies only if one of its configs changes.
pub(crate) fn check_remote_constraints(
    image: &MetadataImage,
    topic: &str,
    next: &TopicOverrides,
    broker: &BrokerValues,
) -> Result<(), String> {
    let flag = |name| number::<bool>(name, next, broker);
    let current = image.configs(&ConfigResource::Topic(topic.into()));
    let is_changed = |name: &str| current.and_then(|current| current.get(name)) != next.get(name);
    // An older node would reject every later change of the topic's configs.
    for (name, format) in [
        (BACKUP_ENABLE, REMOTE_FORMAT),
        (SKIP_LOST, REMOTE_TRUST_FORMAT),
        (UPLOAD_FIRST, CONSISTENT_RESTORE_FORMAT),
    ] {
        if next.contains_key(name) && is_changed(name) {
            check_format(image, name, format)?;
        }
    }
    if !flag(ENABLE) {
        if !current.is_some_and(|current| number(ENABLE, current, broker)) {
            return Ok(());
        }
        if !flag("remote.log.delete.on.disable") {
            return Err("It is invalid to disable remote storage without deleting remote data. If you want to keep the \
                        remote data and turn to read only, please set \
                        `remote.storage.enable=true,remote.log.copy.disable=true`. If you want to disable remote storage \
                        and delete all remote data, please set \
                        `remote.storage.enable=false,remote.log.delete.on.disable=true`."
                .to_owned());
        }
        return check_replicas_online(image, topic);
    }
    let is_new = is_changed(ENABLE);
    if is_new {
        if !broker.has_remote_storage() {
            return Err("Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote \
                        log storage."
                .to_owned());
        }
        check_format(image, ENABLE, REMOTE_FORMAT)?;
    }
    if (is_new || is_changed("cleanup.policy")) && is_compacted(next, broker) {
        return Err(DELETE_POLICY_ONLY.to_owned());
    }
    if is_new {
        check(image, topic, TopicOperation::Tier).map_err(|error| error.message)?;
    }
    let limits = ["bytes", "ms"].map(|unit| {
        let long = |name: &str| number(&format!("{name}.{unit}"), next, broker);
        Limits {
            unit,
            total: long("retention"),
            local: long("local.retention"),
            copy_lag: long("remote.copy.lag"),
        }
    });
    let changed = |names: &'static [&'static str], is_forced: bool| {
        limits.iter().filter(move |it| {
            is_forced || names.iter().any(|name| is_changed(&format!("{name}.{}", it.unit)))
        })
    };
    changed(RETENTIONS, is_new).try_for_each(Limits::check_local_retention)?;
    changed(&["retention", "local.retention", "remote.copy.lag"], is_new)
        .try_for_each(Limits::check_copy_lag)?;
    if flag(COPY_DISABLE) {
        changed(RETENTIONS, is_new || is_changed(COPY_DISABLE)).try_for_each(Limits::check_copy_disabled)?;
    }
    Ok(())
}

/// Checks that the leaders can learn what each replica has evicted. Otherwise a later election would delete more records.
fn check_replicas_online(image: &MetadataImage, name: &str) -> Result<(), String> {
    let Some(topic) = image.topic(name) else { return Ok(()) };
    for (index, partition) in topic.partitions() {
        let head = image.remote_head(PartitionKey { topic_id: topic.id, index });
        let is_offline = |node: &&NodeId| image.broker(**node).is_none_or(|broker| broker.fenced);
        if head.is_some_and(|head| head.is_tiered && head.start_offset < head.checkpointed_end_offset)
            && let Some(node) = partition.replicas.iter().find(is_offline)
        {
            return Err(format!(
                "Cannot turn tiering off: the replica of {name}-{index} on node {node} is offline, and may have evicted \
                 records that the others still have. Start that node, or reassign its replicas."
            ));
        }
    }
    Ok(())
}

/// Checks that no tiered topic inherits compaction from these broker values.
pub(super) fn check_inherited_policy(image: &MetadataImage, broker: &BrokerValues) -> Result<(), String> {
    for topic in image.topics() {
        if let Some(configs) = image.configs(&ConfigResource::Topic(topic.name.clone()))
            && is_tiered_and_compacted(configs, broker)
        {
            return Err(format!(
                "{DELETE_POLICY_ONLY} Set cleanup.policy=delete on topic {} first.",
                topic.name
            ));
        }
    }
    Ok(())
}

/// Whether a topic with these configs would be both tiered and compacted, which is not supported.
pub fn is_tiered_and_compacted(overrides: &TopicOverrides, broker: &BrokerValues) -> bool {
    number(ENABLE, overrides, broker) && is_compacted(overrides, broker)
}

pub(super) fn is_compacted(overrides: &TopicOverrides, broker: &BrokerValues) -> bool {
    number::<String>("cleanup.policy", overrides, broker).split(',').any(|policy| policy.trim() == "compact")
}

pub(super) fn check_format(image: &MetadataImage, name: &str, first: u32) -> Result<(), String> {
    match image.format_version() {
        format if format < first => Err(format!(
            "The topic config {name} requires metadata format {first}, but the cluster uses format {format}. \
             {FINALIZE_ADVICE}."
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
