//! Validates the settings of the schema registry.

use chronik_config::ConsoleAccess;
use chronik_controller::{TopicOperation, allows};
use chronik_metadata::MetadataImage;
use chronik_metadata::Roles;
use chronik_types::validate_topic_name;

use super::external::ExternalListeners;
use super::load::ConfigError;
use super::options::Config;

const PORT: &str = "schema.registry.port";
const TOPIC: &str = "schema.registry.topic";

impl Config {
    /// The port on which this node serves the registry, if it does. A controller-only node ignores the port, so that
    /// all nodes can share one configuration.
    pub(crate) fn registry_port(&self) -> Option<u16> {
        self.schema_registry_port.filter(|_| self.roles() != Roles::Controller)
    }

    /// Whether the registry's port exempts other hosts from TLS.
    pub(crate) fn registry_allows_clear_text(&self) -> bool {
        let like_console = self.console.is_some_and(|access| access != ConsoleAccess::Off);
        self.schema_registry_allow_clear_text.unwrap_or(like_console)
    }

    /// Rejects an invalid topic, and a port that the node already uses.
    pub(super) fn check_schema_registry(&mut self) -> Result<(), ConfigError> {
        let (port, topic) = (self.registry_port(), self.schema_registry_topic.clone());
        let is_allowed = allows(&MetadataImage::default(), &*topic, TopicOperation::HoldSchemas);
        let is_internal = (!is_allowed).then(|| "it is an internal topic".to_owned());
        if let Some(detail) = validate_topic_name(&topic).err().map(|error| error.to_string()).or(is_internal)
        {
            return Err(ConfigError::Value {
                written: self.values.written(TOPIC),
                value: topic,
                form: "a topic name such as _schemas".to_owned(),
                detail: Some(detail),
            });
        }
        let written = self.values.written(PORT);
        if self.schema_registry_port.is_some() && self.roles() == Roles::Controller {
            self.values.warn(format!(
                "{written} has no effect on a controller-only node; brokers serve the schema registry"
            ));
        }
        let Some(port) = port.filter(|port| *port != 0) else { return Ok(()) };
        let external = self.external_listeners.iter().flat_map(ExternalListeners::as_slice);
        let others = [
            (Some(self.kafka_port), "Kafka port"),
            (self.own_address.as_ref().map(|own| own.raft_port), "Raft port"),
            (self.http_port, "HTTP port"),
        ];
        let mut others = others
            .into_iter()
            .chain(external.map(|listener| (Some(listener.port), "port for another listener")));
        match others.find(|(other, _)| *other == Some(port)) {
            Some((_, name)) => Err(ConfigError::Contradiction(format!(
                "{written} is '{port}', which is also this node's {name}; give the schema registry a port of its own, \
                 usually 8081"
            ))),
            None => Ok(()),
        }
    }
}
