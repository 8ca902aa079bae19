//! Recognizes the names of broker settings. Like Kafka, a broker stores any other name for a plug-in, and ignores it.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_controller::configs::{
    GROUP_CONFIGS, SettingDef, TOPIC_CONFIGS, TopicConfigDef, is_kafka_broker_config,
};
use chronik_protocol::messages::DescribeConfigsRequest;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;

use super::{Config, Resource, Source};
use crate::error::to_error;
use crate::text::similar_name;

/// The broker settings that `DescribeConfigs` omits while they have no value.
pub const THROTTLE_RATES: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// The settings of each node that has described them.
pub(crate) struct BrokerSettings(pub(crate) BTreeMap<i32, Vec<Config>>);

/// Why a name is no broker setting.
pub(crate) struct UnknownName {
    /// The cause and the remedy.
    pub(crate) reason: String,
    /// Whether it resembles no other config, so that one of Kafka's plug-ins may read it.
    pub(crate) may_be_of_plugin: bool,
}

/// Whether a name is a broker setting, whatever the nodes list.
fn is_always_known(name: &str) -> bool {
    is_kafka_broker_config(name)
        || THROTTLE_RATES.contains(&name)
        || TOPIC_CONFIGS.iter().any(|def| def.broker_synonym == Some(name))
}

/// Returns `; did you mean NAME?`, if a candidate resembles `name`.
pub(super) fn suggestion<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<String> {
    similar_name(name, candidates.map(str::to_owned)).map(|similar| format!("; did you mean {similar}?"))
}

/// Returns the name under which a broker setting can be changed for this resource, if that is another one.
pub(super) fn replacement(resource: &Resource, name: &str) -> Option<&'static str> {
    let dynamic = SettingDef::find(name).and_then(|def| def.unit_of).map_or(name, |(finest, _)| finest);
    let def = TOPIC_CONFIGS.iter().find(|def| def.broker_synonym == Some(dynamic))?;
    let replacement = match resource {
        Resource::Topic(_) => Some(def.name),
        Resource::Node(_) | Resource::AllNodes => def.broker_synonym,
        Resource::Group(_) => None,
    };
    replacement.filter(|replacement| *replacement != name)
}

impl BrokerSettings {
    /// Asks all nodes, because they may run different releases.
    pub(crate) fn fetch(client: &Client, deadline: Deadline) -> Self {
        let requests = client.nodes().into_iter().map(|node| {
            let (resource_type, resource_name) = Resource::Node(node.id).to_wire();
            let resource = DescribeConfigsResource { resource_type, resource_name, configuration_keys: None };
            (node.id, DescribeConfigsRequest { resources: vec![resource], ..Default::default() })
        });
        let described =
            client.each(requests.collect(), deadline).into_iter().filter_map(|(node, response)| {
                let result =
                    response.ok()?.results.into_iter().find(|it| to_error(it.error_code).is_none())?;
                Some((node, result.configs.into_iter().map(Config::read).collect()))
            });
        Self(described.collect())
    }

    /// The listed settings. A broker describes a stored name that it does not know as read-only, and hides its value.
    fn known(&self) -> impl Iterator<Item = &Config> {
        self.0.values().flatten().filter(|config| {
            let is_stored = matches!(config.source, Source::Node | Source::Cluster);
            !(is_stored && config.is_read_only && config.value.is_none())
        })
    }

    /// Returns why no node reads a setting of this name, or `None` if one does.
    pub(crate) fn unknown(&self, name: &str) -> Option<UnknownName> {
        if is_always_known(name) || self.known().any(|config| config.name == name) {
            return None;
        }
        let reason = if let Some(def) = TopicConfigDef::find(name) {
            let default =
                def.broker_synonym.map(|synonym| format!(", or {synonym} for the default of all topics"));
            Some(format!("it is a topic config; use --topic{}", default.unwrap_or_default()))
        } else if GROUP_CONFIGS.iter().any(|def| def.name == name) {
            Some("it is a group config; use --group".to_owned())
        } else {
            let listed = self.known().map(|config| config.name.as_str());
            let candidates = listed.chain(THROTTLE_RATES).chain(TOPIC_CONFIGS.iter().map(|def| def.name));
            suggestion(name, candidates).map(|text| format!("it is not a broker setting{text}"))
        };
        Some(UnknownName {
            may_be_of_plugin: reason.is_none(),
            reason: reason.unwrap_or_else(|| {
                "it is not a broker setting; 'chronik config get --all' lists them".to_owned()
            }),
        })
    }

    /// Returns why the setting of a listener applies to none, or `None` if the name is not of that kind.
    pub(crate) fn unknown_listener(&self, name: &str) -> Option<String> {
        let (listener, _) = name.strip_prefix("listener.name.")?.split_once('.')?;
        let lists =
            self.known().filter(|it| it.name == "listeners" || it.name == "controller.listener.names");
        let entries = lists.filter_map(|it| it.value.as_deref()).flat_map(|value| value.split(','));
        let mut names: Vec<String> =
            entries.filter_map(|entry| entry.trim().split(':').next()).map(str::to_ascii_lowercase).collect();
        names.sort_unstable();
        names.dedup();
        // The nodes that are only controllers have not described their listeners.
        let is_known = names.is_empty() || listener == "controller" || names.iter().any(|it| it == listener);
        (!is_known)
            .then(|| format!("no broker has the listener '{listener}'; use one of {}", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> BrokerSettings {
        let config = |name: &str, value: Option<&str>, source, is_read_only| Config {
            name: name.to_owned(),
            value: value.map(str::to_owned),
            source,
            is_read_only,
            documentation: None,
        };
        let configs = vec![
            config("listeners", Some("INSIDE://:9092, OUTSIDE://:9093"), Source::Static, true),
            config("log.retention.ms", None, Source::Default, false),
            config("max.groups", Some("9"), Source::Cluster, false),
            config("restored.setting", Some("9"), Source::Cluster, true),
            config("retention.ms", None, Source::Cluster, true),
            config("vendor.option", None, Source::Node, true),
        ];
        BrokerSettings(BTreeMap::from([(1, configs)]))
    }

    #[test]
    fn names_of_topics_groups_and_typos_are_unknown_even_if_stored() {
        for (name, remedy, may_be_of_plugin) in [
            ("retention.ms", "--topic, or log.retention.ms", false),
            ("cleanup.policy", "log.cleanup.policy", false),
            ("deletion.protection", "--topic", false),
            ("share.auto.offset.reset", "--group", false),
            ("log.retenton.ms", "did you mean log.retention.ms?", false),
            ("vendor.option", "config get --all", true),
        ] {
            let unknown = settings().unknown(name).expect(name);
            assert!(unknown.reason.contains(remedy), "{}", unknown.reason);
            assert_eq!(unknown.may_be_of_plugin, may_be_of_plugin, "{name}");
        }
    }

    #[test]
    fn settings_are_known_even_if_nodes_do_not_list_them() {
        let unlisted =
            ["min.insync.replicas", "log.remote.backup.enable", "listener.name.inside.max.connections"];
        for name in ["max.groups", "restored.setting"].into_iter().chain(unlisted).chain(THROTTLE_RATES) {
            assert!(settings().unknown(name).is_none(), "{name}");
        }
    }

    #[test]
    fn refused_setting_is_replaced_by_the_name_for_its_resource() {
        let topic = Resource::Topic("orders".to_owned());
        assert_eq!(replacement(&Resource::AllNodes, "log.retention.hours"), Some("log.retention.ms"));
        assert_eq!(replacement(&Resource::AllNodes, "log.retention.ms"), None);
        assert_eq!(replacement(&topic, "log.retention.hours"), Some("retention.ms"));
        assert_eq!(replacement(&topic, "log.cleanup.policy"), Some("cleanup.policy"));
        assert_eq!(replacement(&topic, "min.insync.replicas"), None);
    }

    #[test]
    fn listener_is_named_in_lower_case() {
        assert_eq!(settings().unknown_listener("listener.name.outside.max.connections"), None);
        let reason = settings().unknown_listener("listener.name.OUTSIDE.max.connections").unwrap();
        assert!(reason.ends_with("inside, outside"), "{reason}");
    }
}
