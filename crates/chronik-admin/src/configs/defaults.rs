//! Resolves the values that topics inherit, before and after a change of broker settings.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_controller::configs::{SettingDef, TopicConfigDef};
use chronik_protocol::messages::DescribeConfigsRequest;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;

use super::{Resource, Source};
use crate::error::{AdminError, to_error};
use crate::probe::responding_nodes;

/// One node's value of each setting in each source.
#[derive(Clone, Debug, Default)]
pub(super) struct Defaults(BTreeMap<String, BTreeMap<Source, String>>);

impl Defaults {
    /// Asks this node. Without one, it asks any node, and omits that node's own dynamic values.
    pub(super) fn fetch(client: &Client, node: Option<i32>, deadline: Deadline) -> Result<Self, AdminError> {
        let operation = "cannot describe the cluster's defaults";
        let Some(asked) = node.or_else(|| responding_nodes(client, deadline).next()) else {
            return Err(AdminError::Unavailable {
                operation: operation.to_owned(),
                reason: "no node responds".to_owned(),
            });
        };
        let (resource_type, resource_name) = Resource::Node(asked).to_wire();
        let resources =
            vec![DescribeConfigsResource { resource_type, resource_name, configuration_keys: None }];
        let request =
            DescribeConfigsRequest { resources, include_synonyms: true, include_documentation: false };
        let mut defaults = Self::default();
        for result in client.node(asked, &request, deadline)?.results {
            if to_error(result.error_code).is_some() {
                return Err(AdminError::rejected(
                    operation,
                    result.error_code,
                    result.error_message.as_deref(),
                ));
            }
            for synonym in result.configs.into_iter().flat_map(|config| config.synonyms) {
                let source = Source::from_wire(synonym.source);
                if node.is_some() || source != Source::Node {
                    defaults.set(&synonym.name, source, synonym.value);
                }
            }
        }
        Ok(defaults)
    }

    /// Sets or removes the value of a setting in one source.
    pub(super) fn set(&mut self, name: &str, source: Source, value: Option<String>) {
        let values = self.0.entry(name.to_owned()).or_default();
        match value {
            Some(value) => values.insert(source, value),
            None => values.remove(&source),
        };
    }

    /// Returns the value of a config for a topic that does not set it.
    pub(super) fn inherited(&self, def: &TopicConfigDef) -> String {
        let effective = |setting: &SettingDef| self.0.get(setting.name)?.values().next().map(String::as_str);
        let value = def.broker_synonym.and_then(SettingDef::find).and_then(|setting| {
            let number = setting.resolve_units(|unit| effective(unit).unwrap_or_default());
            number.map(|it| it.to_string()).or_else(|| effective(setting).map(str::to_owned))
        });
        value.unwrap_or_else(|| def.default.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_value_reveals_the_next_source_in_any_unit() {
        let retention = TopicConfigDef::find("retention.ms").unwrap();
        let mut defaults = Defaults::default();
        for (name, source, value, expected) in [
            ("log.retention.hours", Source::Default, Some("168"), "604800000"),
            ("log.retention.hours", Source::Static, Some("1"), "3600000"),
            ("log.retention.ms", Source::Cluster, Some("-1"), "-1"),
            ("log.retention.ms", Source::Node, Some("5"), "5"),
            ("log.retention.ms", Source::Cluster, None, "5"),
            ("log.retention.ms", Source::Node, None, "3600000"),
        ] {
            defaults.set(name, source, value.map(str::to_owned));
            assert_eq!(defaults.inherited(retention), expected, "{name} {source:?} {value:?}");
        }
    }
}
