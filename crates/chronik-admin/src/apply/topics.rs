//! Plans new topics, config changes and new partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use chronik_types::ErrorCode;

use super::{
    ApplyPlan, BATCH_ITEMS_MAX, Declared, DeclaredTopic, LineError, Located, PlannedChange, Request,
};
use crate::configs::{Config, Resource, Source, describe_configs, ignored_warnings, topic_warnings};
use crate::error::AdminError;
use crate::layout::{Layout, Topic};
use crate::reassignments::list_reassignments;
use crate::text::shell_quote;

/// The config that marks the schema registry's own topic. Only the registry sets it, and creates such a topic.
const MANAGED: &str = "schema.registry.managed";

pub(super) fn plan(
    plan: &mut ApplyPlan,
    client: &Client,
    declared: &Declared,
    timeout: Duration,
) -> Result<(), AdminError> {
    let (mut creations, mut updates, mut expansions) = (Vec::new(), Vec::new(), Vec::new());
    let all: Vec<(&String, &Located<DeclaredTopic>)> = declared.topics.iter().collect();
    for batch in all.chunks(BATCH_ITEMS_MAX) {
        let layout = Layout::fetch_existing(client, batch.iter().map(|it| it.0), Deadline::after(timeout))?;
        let (mut configured, mut other_factors) = (Vec::new(), Vec::new());
        for &(name, topic) in batch {
            let Some(current) = layout.topics.get(name.as_str()).filter(|it| !it.partitions.is_empty())
            else {
                if declares_managed(&topic.value) == Some(true) {
                    plan.warnings.insert(format!(
                        "topic {name} is not created, because {MANAGED}=true leaves that to the schema registry; \
                         remove the config to create an ordinary topic"
                    ));
                } else {
                    creations.push(creation(name, topic));
                    plan.warnings.extend(topic_warnings(
                        name,
                        &declared_configs(&topic.value),
                        std::iter::empty(),
                    ));
                }
                continue;
            };
            if !topic.value.configs.is_empty() {
                configured.push((name, topic));
            }
            match topic.value.partitions.map_or(Ok(None), |count| expansion(name, count, current)) {
                Ok(step) => expansions.extend(step),
                Err(error) => plan.errors.push(error),
            }
            let factor =
                topic.value.replicas.filter(|it| usize::try_from(it.value) != Ok(current.replica_count()));
            other_factors.extend(factor.map(|factor| (name, factor)));
        }
        plan.errors.extend(check_factors(client, &other_factors, Deadline::after(timeout))?);
        let resources: Vec<Resource> = configured.iter().map(|it| Resource::Topic(it.0.clone())).collect();
        let mut described = describe_configs(client, &resources, None, Deadline::after(timeout))?.into_iter();
        for (name, topic) in configured {
            match described.next().unwrap_or_else(|| Err("the response has no result".to_owned())) {
                Ok(current) => {
                    if let Some(update) = config_update(name, topic, &current) {
                        plan.alterations
                            .push((Resource::Topic(name.clone()), declared_configs(&topic.value)));
                        updates.push(update);
                    }
                    let is_managed =
                        current.iter().any(|it| it.name == MANAGED && it.value.as_deref() == Some("true"));
                    if declares_managed(&topic.value) == Some(!is_managed) {
                        let command = if is_managed { "release" } else { "adopt" };
                        plan.warnings.insert(format!(
                            "{MANAGED} of topic {name} is not changed; run 'chronik schema {command}'"
                        ));
                    }
                    let values =
                        current.iter().filter_map(|it| Some((it.name.as_str(), it.value.as_deref()?)));
                    plan.warnings.extend(topic_warnings(name, &declared_configs(&topic.value), values));
                }
                Err(reason) => {
                    let message = format!("cannot describe the configs of topic {name}: {reason}");
                    plan.errors.push(LineError::new(topic.line, message));
                }
            }
        }
    }
    let configs: Vec<_> = declared.topics.values().flat_map(|topic| declared_configs(&topic.value)).collect();
    plan.warnings.extend(ignored_warnings(client, &configs, Deadline::after(timeout)));
    // The cluster validates each new name only against the existing ones.
    let mut metric_names = BTreeMap::new();
    for (change, _) in &creations {
        if let Some(other) = metric_names.insert(change.name.replace('.', "_"), change) {
            let (name, line) = (&other.name, other.line);
            let message = format!(
                "topic {} collides with {name} in line {line}; names must differ in more than '.' and '_'",
                change.name
            );
            plan.errors.push(LineError::new(change.line, message));
        }
    }
    plan.add(creations, Request::Topics);
    plan.add(updates, Request::Configs);
    plan.add(expansions, Request::Partitions);
    Ok(())
}

/// Returns the declared value of [`MANAGED`], if the topic has one.
fn declares_managed(topic: &DeclaredTopic) -> Option<bool> {
    Some(topic.configs.get(MANAGED)?.value.as_deref().is_some_and(|it| it.eq_ignore_ascii_case("true")))
}

fn declared_configs(topic: &DeclaredTopic) -> Vec<(String, Option<String>)> {
    topic.configs.iter().map(|(key, it)| (key.clone(), it.value.clone())).collect()
}

fn creation(name: &str, topic: &Located<DeclaredTopic>) -> (PlannedChange, CreatableTopic) {
    let DeclaredTopic { partitions, replicas, configs } = &topic.value;
    let set =
        configs.iter().filter(|it| it.0 != MANAGED).filter_map(|(key, it)| Some((key, it.value.as_ref()?)));
    let mut details = Vec::new();
    details.extend(partitions.map(|it| format!("partitions={}", it.value)));
    details.extend(replicas.map(|it| format!("replicas={}", it.value)));
    details.extend(set.clone().map(|(key, value)| format!("{key}={value}")));
    let mut change =
        PlannedChange::new(topic.line, "create", "topic", name, details.join(", ")).with_keywords(configs);
    change.new_partitions = partitions.map_or(1, |it| it.value.unsigned_abs());
    change.keywords.extend(partitions.map(|it| ("partitions".to_owned(), it.line)));
    change
        .keywords
        .extend(replicas.map(|it| (ErrorCode::InvalidReplicationFactor.name().to_owned(), it.line)));
    let item = CreatableTopic {
        name: name.to_owned(),
        num_partitions: partitions.map_or(-1, |it| it.value),
        replication_factor: replicas.map_or(-1, |it| it.value),
        assignments: Vec::new(),
        configs: set
            .map(|(key, value)| CreatableTopicConfig { name: key.clone(), value: Some(value.clone()) })
            .collect(),
    };
    (change, item)
}

fn expansion(
    name: &str,
    Located { line, value: count }: Located<i32>,
    topic: &Topic,
) -> Result<Option<(PlannedChange, CreatePartitionsTopic)>, LineError> {
    let current = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    if count < current {
        let message = format!(
            "topic {name} has {current} partitions, and cannot shrink to {count}; declare at least {current}"
        );
        return Err(LineError::new(line, message));
    }
    Ok((count > current).then(|| {
        let mut change =
            PlannedChange::new(line, "update", "topic", name, format!("partitions: {current} -> {count}"));
        change.new_partitions = count.abs_diff(current);
        (change, CreatePartitionsTopic { name: name.to_owned(), count, assignments: None })
    }))
}

/// Rejects the replication factors that differ from their topic's. A partition has additional replicas during a
/// reassignment, so its target counts.
fn check_factors(
    client: &Client,
    factors: &[(&String, Located<i16>)],
    deadline: Deadline,
) -> Result<Vec<LineError>, AdminError> {
    if factors.is_empty() {
        return Ok(Vec::new());
    }
    let moves = list_reassignments(client, &Layout::default(), &BTreeMap::new(), deadline)?;
    // A reassignment may have ended since the first metadata request.
    let layout = Layout::fetch_existing(client, factors.iter().map(|it| it.0), deadline)?;
    let errors = factors.iter().filter_map(|&(name, Located { line, value })| {
        let target = moves.iter().find(|it| it.topic == *name).map(|it| it.to.len());
        let current = target.or_else(|| layout.topics.get(name.as_str()).map(Topic::replica_count))?;
        let message = format!(
            "topic {name} has the replication factor {current}, and apply moves no data; declare {current}, or first \
             run: chronik topic alter {} replicas={value}",
            shell_quote(name)
        );
        (usize::try_from(value) != Ok(current)).then(|| LineError::new(line, message))
    });
    Ok(errors.collect())
}

fn config_update(
    name: &str,
    topic: &Located<DeclaredTopic>,
    current: &[Config],
) -> Option<(PlannedChange, AlterConfigsResource)> {
    let (mut details, mut changes) = (Vec::new(), Vec::new());
    for (key, wanted) in topic.value.configs.iter().filter(|it| it.0 != MANAGED) {
        let own = current.iter().find(|config| config.name == *key && config.source == Source::Topic);
        let (old, new) = (own.and_then(|config| config.value.as_deref()), wanted.value.as_deref());
        if old.map(canonical) != new.map(canonical) {
            details.push(format!("{key}: {} -> {}", old.unwrap_or("default"), new.unwrap_or("default")));
            changes.push((key.clone(), wanted.value.clone()));
        }
    }
    (!changes.is_empty()).then(|| {
        let change = PlannedChange::new(topic.line, "update", "topic", name, details.join(", "));
        (change.with_keywords(&topic.value.configs), Resource::Topic(name.to_owned()).alteration(&changes))
    })
}

/// Returns a form that is equal for all spellings of a value. Brokers reformat numbers, booleans and lists.
fn canonical(value: &str) -> BTreeSet<String> {
    let items =
        value.split(',').map(str::trim).map(|item| match (item.parse::<i64>(), item.parse::<f64>()) {
            (Ok(integer), _) => integer.to_string(),
            (_, Ok(number)) => number.to_string(),
            _ => item.to_ascii_lowercase(),
        });
    items.collect()
}

#[cfg(test)]
mod tests {
    use super::canonical;

    #[test]
    fn values_are_compared_as_the_broker_reads_them() {
        for (left, right) in [("0.50", ".5"), ("1", "1.0"), ("+07", "7"), ("True", "true"), ("a, b,a", "a,b")]
        {
            assert_eq!(canonical(left), canonical(right));
        }
        assert_ne!(canonical("9223372036854775807"), canonical("9223372036854775806"));
        assert_ne!(canonical("compact"), canonical("compact,delete"));
    }
}
