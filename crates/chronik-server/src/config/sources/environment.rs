//! The process's environment, and the settings in its `CHRONIK_*` variables.

use std::collections::BTreeMap;
use std::ffi::OsString;

use chronik_admin::similar_name;
use chronik_broker::config::kafka_broker_configs;
use chronik_config::{SETTINGS, env_name};

use super::{Scope, Setting};
use crate::config::load::{ConfigError, Errors, Origin, translated_names};
use crate::config::{CONFIG_VARIABLE, PROPERTIES_VARIABLE};

const PREFIX: &str = "CHRONIK_";
/// The container image sets this variable to 1. In the Compose file it names the image.
const IMAGE_VARIABLE: &str = "CHRONIK_IMAGE";
/// The start of the variables that declare config providers.
const PROVIDER_VARIABLES: &str = "CHRONIK_CONFIG_PROVIDERS";
/// The variables of the build, the Compose file, the scripts and the tests, which a developer's shell may export.
const TOOL_VARIABLES: &[&str] = &[
    "CHRONIK_BASE",
    "CHRONIK_BINARY",
    "CHRONIK_BUILD_BASE",
    "CHRONIK_CLUSTER_DIR",
    "CHRONIK_COMMIT",
    "CHRONIK_COMPLETE",
    "CHRONIK_DEV_DIR",
    chronik_cli::SOCKETS_VARIABLE,
    "CHRONIK_EVERY_CASE",
    "CHRONIK_HOST",
    "CHRONIK_IMAGE_BINARY",
    "CHRONIK_OLD_BINARY",
    "CHRONIK_SIMULATION_SEEDS",
    "CHRONIK_SIM_SEEDS",
];

/// The environment variables. A value that is not UTF-8 is `None`.
#[derive(Clone, Default)]
pub(in crate::config) struct Environment {
    variables: BTreeMap<String, Option<String>>,
}

impl Environment {
    pub(in crate::config) fn new(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let decoded = variables.into_iter();
        let decoded =
            decoded.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok())));
        Self { variables: decoded.collect() }
    }

    /// Removes the variables that `keep` rejects.
    pub(in crate::config) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.variables.retain(|name, _| keep(name));
    }

    /// The exact value of a variable.
    pub(super) fn raw(&self, name: &str) -> Option<&str> {
        self.variables.get(name)?.as_deref()
    }

    /// The trimmed value of a variable, unless it is empty.
    pub(in crate::config) fn get(&self, name: &str) -> Option<&str> {
        self.raw(name).map(str::trim).filter(|value| !value.is_empty())
    }

    /// Whether the process runs in Chronik's container image.
    pub(in crate::config) fn is_in_image(&self) -> bool {
        self.get(IMAGE_VARIABLE) == Some("1")
    }

    /// The variables that start with `prefix`, except service links. A value that is not UTF-8 is an error.
    pub(super) fn starting_with(
        &self,
        prefix: &'static str,
    ) -> impl Iterator<Item = (&str, Result<&str, ConfigError>)> {
        self.variables
            .iter()
            .filter(move |(name, value)| {
                name.starts_with(prefix) && !is_service_link(name, value.as_deref().unwrap_or_default())
            })
            .map(|(name, value)| {
                (name.as_str(), value.as_deref().ok_or_else(|| ConfigError::NotUtf8 { name: name.clone() }))
            })
    }

    /// The settings in `CHRONIK_*` variables.
    pub(super) fn chronik_settings(&self, scope: Scope, errors: &mut Errors) -> Vec<Setting> {
        let names: BTreeMap<String, &str> = SETTINGS
            .iter()
            .flat_map(|spec| [Some(spec.name), spec.alias])
            .flatten()
            .chain(translated_names())
            .map(|name| (env_name(name), name))
            .collect();
        let mut settings = Vec::new();
        for (variable, value) in self.starting_with(PREFIX) {
            if [CONFIG_VARIABLE, PROPERTIES_VARIABLE].contains(&variable) {
                errors.note(value);
            } else if let Some(name) = names.get(variable) {
                if scope.includes(name) {
                    settings
                        .extend(errors.note(value).map(|text| Setting::new(name, Origin::Environment, text)));
                }
            } else if let Some(rest) = variable.strip_prefix(PROVIDER_VARIABLES) {
                let name = format!("config.providers{}", rest.to_ascii_lowercase().replace('_', "."));
                settings
                    .extend(errors.note(value).map(|text| Setting::new(&name, Origin::Environment, text)));
            } else if scope == Scope::All && !is_for_another_program(variable) {
                if kafka_broker_configs().iter().any(|name| env_name(name) == variable) {
                    errors.add(ConfigError::Unsupported { written: variable.to_owned() });
                    continue;
                }
                let suggestion = similar_name(variable, names.keys().cloned());
                errors.add(ConfigError::Unknown { written: variable.to_owned(), suggestion });
            }
        }
        settings
    }
}

fn is_for_another_program(variable: &str) -> bool {
    variable == IMAGE_VARIABLE
        || TOOL_VARIABLES.contains(&variable)
        || chronik_cli::VARIABLES.contains(&variable)
}

/// Whether Kubernetes set this variable. It injects the address of every service into each container, so a service
/// named `chronik` or `kafka-headless` produces variables that look like settings.
fn is_service_link(variable: &str, value: &str) -> bool {
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    let is_port = |word: &str| word.parse::<u16>().is_ok();
    let is_port_link = match variable.rsplit('_').collect::<Vec<_>>().as_slice() {
        ["TCP" | "UDP" | "SCTP", port, ..]
        | ["ADDR" | "PORT" | "PROTO", "TCP" | "UDP" | "SCTP", port, ..] => is_port(port),
        _ => false,
    };
    is_port_link
        || variable.ends_with("_SERVICE_HOST")
        || variable.ends_with("_SERVICE_PORT")
        || variable.contains("_SERVICE_PORT_")
        || variable.ends_with("_PORT") && is_url
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_service_variables_are_recognized() {
        for (variable, value) in [
            ("CHRONIK_SERVICE_HOST", "10.0.0.1"),
            ("CHRONIK_SERVICE_PORT", "9092"),
            ("CHRONIK_SERVICE_PORT_KAFKA", "9092"),
            ("CHRONIK_PORT", "tcp://10.0.0.1:9092"),
            ("CHRONIK_NODE_1_PORT_9092_TCP", "tcp://10.0.0.1:9092"),
            ("CHRONIK_PORT_9092_TCP_ADDR", "10.0.0.1"),
            ("CHRONIK_TCP_PORT_9092_TCP_PROTO", "tcp"),
            ("KAFKA_PORT_9092_SCTP_PORT", "9092"),
        ] {
            assert!(is_service_link(variable, value), "{variable}");
        }
        for variable in ["CHRONIK_KAFKA_PORT", "CHRONIK_PORT", "CHRONIK_TCP", "CHRONIK_X_TCP"] {
            assert!(!is_service_link(variable, "9092"), "{variable}");
        }
    }
}
