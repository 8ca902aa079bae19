//! Finds out beforehand whether the cluster would refuse to delete topics.

use chronik_client::{Client, Deadline};
use chronik_types::ErrorCode;

use crate::configs::{Config, Resource, describe_configs};
use crate::error::AdminError;
use crate::permissions::{DELETE, require_on_topics, topic_operations};
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, shell_quote};

const ENABLED: &str = "delete.topic.enable";
const PROTECTION: &str = "deletion.protection";
const MANAGED: &str = "schema.registry.managed";

fn has(configs: &[Config], name: &str, value: &str) -> bool {
    let found = configs.iter().find(|config| config.name == name).and_then(|config| config.value.as_ref());
    found.is_some_and(|found| found.trim().eq_ignore_ascii_case(value))
}

fn is_managed(snapshot: &Snapshot, name: &str, configs: &[Config]) -> bool {
    has(configs, MANAGED, "true") && !snapshot.mirrors.contains_key(name)
}

/// Returns the configs that can prevent a deletion, for the topics whose configs the user may describe.
fn readable_configs(
    client: &Client,
    names: &[String],
    deadline: Deadline,
) -> Result<Vec<(String, Vec<Config>)>, AdminError> {
    let mut readable = topic_operations(client, names.iter().map(String::as_str), deadline);
    readable.retain(|_, operations| operations.may_describe_configs());
    let resources: Vec<Resource> = readable.keys().cloned().map(Resource::Topic).collect();
    let described = describe_configs(client, &resources, Some(&[PROTECTION, MANAGED]), deadline)?;
    Ok(readable.into_keys().zip(described.into_iter().map(Result::unwrap_or_default)).collect())
}

/// Returns those of the topics that cannot be deleted because the schema registry manages them.
pub fn managed_topics(
    client: &Client,
    snapshot: &Snapshot,
    names: &[String],
    deadline: Deadline,
) -> Result<Vec<String>, AdminError> {
    let described = readable_configs(client, names, deadline)?.into_iter();
    Ok(described
        .filter(|(name, configs)| is_managed(snapshot, name, configs))
        .map(|(name, _)| name)
        .collect())
}

/// Fails if a permission, or a config that the user may describe, prevents the deletion of one of the topics.
pub fn check_topic_deletion(
    client: &Client,
    snapshot: &Snapshot,
    names: &[String],
    deadline: Deadline,
) -> Result<(), AdminError> {
    let operation = format!("cannot delete {}", abbreviated_list(names));
    require_on_topics(client, &operation, DELETE, names.iter().map(String::as_str), deadline)?;
    // In Kafka, the setting of a dedicated controller decides, and brokers do not report it.
    let is_described = snapshot.versions.is_some() && snapshot.operations.may_describe_configs();
    if let Some(node) = snapshot.layout.controller.filter(|_| is_described) {
        let described = describe_configs(client, &[Resource::Node(node)], Some(&[ENABLED]), deadline);
        if described.unwrap_or_default().into_iter().flatten().any(|configs| has(&configs, ENABLED, "false"))
        {
            let message = format!("Topic deletion is disabled: {ENABLED} is false");
            return Err(AdminError::rejected(
                operation,
                ErrorCode::TopicDeletionDisabled.code(),
                Some(&message),
            ));
        }
    }
    for (name, configs) in readable_configs(client, names, deadline)? {
        let message = if is_managed(snapshot, &name, &configs) {
            "the schema registry manages it. To hand the topic to Kafka clients or another registry, run `chronik \
             schema release`"
                .to_owned()
        } else if has(&configs, PROTECTION, "true") {
            format!(
                "it has {PROTECTION}=true; to delete it, first run `chronik topic alter {} {PROTECTION}=false`",
                shell_quote(&name)
            )
        } else {
            continue;
        };
        let code = ErrorCode::PolicyViolation.code();
        return Err(AdminError::rejected(format!("cannot delete {name}"), code, Some(&message)));
    }
    Ok(())
}
