//! Validates a change of configs. The broker checks the values; this adds the checks for changes without an effect,
//! which Kafka's protocol accepts.

use chronik_client::{Client, Deadline};
use chronik_controller::configs::{GROUP_CONFIGS, Scope, SettingDef};

use super::effects::{group_warnings, scope_warnings};
use super::names::{BrokerSettings, replacement};
use super::{Config, Resource, Source, alter_configs, describe_configs, ignored_warnings, topic_warnings};
use crate::error::AdminError;
use crate::probe::is_chronik;

/// A valid change of one resource's configs.
#[derive(Clone, Debug)]
pub struct ConfigReview {
    /// The configs before the change. It is empty if the user may not describe them.
    pub current: Vec<Config>,
    /// The parts of the change that have no effect, or not yet.
    pub warnings: Vec<String>,
}

/// Fails if [`alter_configs`] would, or if the change sets a name that no node reads. Any name can be unset.
pub fn review_configs(
    client: &Client,
    resource: &Resource,
    changes: &[(String, Option<String>)],
    deadline: Deadline,
) -> Result<ConfigReview, AdminError> {
    // This comes first, because a Chronik node then describes all earlier changes.
    alter_configs(client, resource, changes, true, deadline)
        .map_err(|error| with_remedy(error, resource, changes))?;
    let mut warnings = ignored_warnings(client, changes, deadline);
    let Some(Ok(current)) = describe_configs(client, std::slice::from_ref(resource), None, deadline)?.pop()
    else {
        return Ok(ConfigReview { current: Vec::new(), warnings });
    };
    let own_source = match resource {
        Resource::Topic(_) => Source::Topic,
        Resource::Node(_) => Source::Node,
        Resource::AllNodes => Source::Cluster,
        Resource::Group(_) => Source::Group,
    };
    let is_set = |name: &str| current.iter().any(|config| config.name == name && config.source == own_source);
    if matches!(resource, Resource::Node(_) | Resource::AllNodes) {
        let new = changes.iter().filter(|(name, value)| value.is_some() || !is_set(name));
        let names: Vec<_> = new.map(|(name, value)| (name.as_str(), value.is_none())).collect();
        let settings = BrokerSettings::fetch(client, deadline);
        warnings.extend(check_broker_names(client, resource, &settings, &names, deadline)?);
        warnings.extend(scope_warnings(resource, changes, &settings));
    }
    if let Resource::Group(id) = resource {
        warnings.extend(group_warnings(client, id, changes, deadline));
    }
    if let Resource::Topic(topic) = resource {
        let values =
            current.iter().filter_map(|config| Some((config.name.as_str(), config.value.as_deref()?)));
        warnings.extend(topic_warnings(topic, changes, values));
    }
    for (name, _) in changes.iter().filter(|(name, value)| value.is_none() && !is_set(name)) {
        // A topic can have configs of an older Kafka, which it does not list.
        if own_source == Source::Topic && current.iter().all(|config| config.name != *name) {
            continue;
        }
        warnings.push(
            if own_source == Source::Group && GROUP_CONFIGS.iter().all(|def| def.name != name.as_str()) {
                format!("{name} is not a group config")
            } else {
                format!("{name} is not set for {}, so unsetting it changes nothing", resource.display_name())
            },
        );
    }
    Ok(ConfigReview { current, warnings })
}

/// Adds the remedy, if the broker has refused a setting that has another name or another scope.
fn with_remedy(
    mut error: AdminError,
    resource: &Resource,
    changes: &[(String, Option<String>)],
) -> AdminError {
    if let AdminError::Rejected { reason, .. } = &mut error {
        let mut refused = changes.iter().filter(|(name, _)| reason.contains(name.as_str()));
        let remedy =
            refused.find_map(|(name, _)| match (resource, SettingDef::find(name).map(|def| def.scope)) {
                (Resource::Node(_), Some(Scope::ClusterWide)) => Some("omit --node".to_owned()),
                (Resource::AllNodes, Some(Scope::PerBroker)) => Some("add --node".to_owned()),
                _ => replacement(resource, name).map(|name| format!("use {name}")),
            });
        if let Some(remedy) = remedy {
            *reason = format!("{reason}; {remedy}");
        }
    }
    error
}

/// Refuses to set names that are no broker settings, and returns the warnings about the others. Each name comes with
/// whether it is unset.
fn check_broker_names(
    client: &Client,
    resource: &Resource,
    settings: &BrokerSettings,
    names: &[(&str, bool)],
    deadline: Deadline,
) -> Result<Vec<String>, AdminError> {
    let mut warnings = Vec::new();
    for &(name, is_unset) in names {
        let Some(unknown) = settings.unknown(name) else {
            warnings.extend(
                settings.unknown_listener(name).map(|reason| format!("{name} has no effect: {reason}")),
            );
            continue;
        };
        if is_unset {
            warnings.push(format!("{name} has no effect: {}", unknown.reason));
        } else if unknown.may_be_of_plugin && settings.0.is_empty() {
            warnings.push(format!(
                "cannot check that {name} is a broker setting: no node has described its settings"
            ));
        } else if unknown.may_be_of_plugin && !is_chronik(client, deadline)? {
            warnings.push(format!(
                "{name} is not a setting of Kafka, and has no effect unless a plug-in reads it"
            ));
        } else {
            let operation = format!("cannot set {name} for {}", resource.display_name());
            return Err(AdminError::Rejected { operation, reason: unknown.reason });
        }
    }
    Ok(warnings)
}
