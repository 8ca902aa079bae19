//! Configuration: one table of settings, read from flags, environment and a file.

mod access;
mod advertise;
mod bootstrap;
mod broker;
mod byte_order_mark;
mod client_properties;
mod cluster;
mod cluster_id;
mod contacts;
mod described;
mod directory;
mod docs;
mod encoding;
mod external;
mod health;
mod ignored_data;
mod ineffective;
mod jaas;
mod kafka_volume;
mod kerberos;
mod kraft;
mod listeners;
mod load;
mod local_node;
mod log_dirs;
mod memory;
mod node_security;
mod options;
mod packaged;
mod peers;
mod properties;
mod publishing;
mod quorum;
mod remote;
mod replica_selector;
mod sasl;
mod schema_registry;
mod secured;
mod security;
mod sources;
mod ssl;
mod strimzi;
mod timeouts;
mod tokens;
mod topic_docs;
mod value;
mod verdicts;
mod zookeeper;

use std::ffi::OsString;
use std::io;
use std::path::Path;

use chronik_broker::config::{BrokerRule, TOPIC_CONFIGS, TopicPolicy};
use chronik_client::FileReader;
use chronik_config::SettingDef;

use crate::data_dir::Mode;
use crate::http_client::Url;
use load::Errors;
use sources::{Environment, Flags, Scope, read_values};

pub(crate) use access::{OIDC_CALLBACK, OidcSettings, PROVIDER_CA, private_url};
pub use advertise::{Advertise, AdvertiseError};
pub use chronik_config::{ConsoleAccess, Host, LogFormat, SecurityMode};
pub use cluster::MEMBERS_FILE;
pub use cluster_id::ExpectedClusterId;
pub use contacts::{Contact, Contacts};
pub use directory::Directory;
pub use docs::markdown;
pub use external::{ExternalError, ExternalListener, ExternalListeners};
pub(crate) use kerberos::KerberosSettings;
pub use kraft::Kraft;
pub use listeners::Listener;
pub use load::{ConfigError, Origin, SettingSource, Values};
pub use local_node::local_node;
pub use node_security::{LoginSettings, node_security_remedy};
pub use options::Config;
pub(crate) use peers::is_loopback;
pub use peers::{Peer, Peers, PeersError};
pub(crate) use remote::REMOTE_URL;
pub(crate) use sasl::{CATALOG_LISTENER, CONSOLE_LISTENER, REGISTRY_LISTENER};
pub use security::ListenerSettings;
pub(crate) use sources::InitialTopic;
pub(crate) use tokens::{KeySource, TokenSettings};
pub use value::{AddressLimits, LogFilter};

/// The variable that names the configuration file.
pub const CONFIG_VARIABLE: &str = "CHRONIK_CONFIG";

/// The variable that names a Kafka properties file.
pub const PROPERTIES_VARIABLE: &str = "CHRONIK_PROPERTIES";

/// The lower bound of the idle timeout, in milliseconds: Kafka's delay before it rejects a wrong password.
const IDLE_MS_MIN: i64 = 100;

/// The action that the command line selects.
#[derive(Debug)]
pub enum Command {
    /// Run a node.
    Run(Box<Config>),
    /// Make the checks of a start, and exit.
    Check(Result<Box<Config>, ConfigError>),
    /// Print text and exit.
    Print(String),
    /// Print text, warn about it and exit.
    PrintAndWarn {
        /// The text for standard output.
        text: String,
        /// The line for standard error.
        warning: String,
    },
    /// Check a node's health and exit.
    Health(Url),
    /// Show the node's metadata state and exit.
    Quorum(Box<Config>),
    /// Delete Kafka's files after an import, and exit.
    ForgetKafka {
        /// The node's settings.
        config: Box<Config>,
        /// Whether `--yes` was given.
        is_confirmed: bool,
    },
}

/// Reads the command line, the environment and the files that they name, which `read` opens.
pub fn load(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    mut read: impl FnMut(&Path) -> io::Result<Vec<u8>>,
) -> Result<Command, ConfigError> {
    let environment = Environment::new(environment);
    Ok(match docs::parse_arguments(arguments)? {
        docs::Arguments::Print(text) => Command::Print(text),
        docs::Arguments::HealthAt { url, is_in_sync_check } => {
            let url: Url = url.parse().map_err(ConfigError::Arguments)?;
            Command::Health(url.for_check(is_in_sync_check))
        }
        docs::Arguments::Health { flags, is_in_sync_check } => {
            Command::Health(health::url(flags, environment, &mut read)?.for_check(is_in_sync_check))
        }
        docs::Arguments::DataDir(flags) => {
            let values = read_values(&flags, &environment, &mut read, sources::DATA_DIR_SCOPE)?;
            let path: std::path::PathBuf = values.parse("data.dir")?;
            Command::Print(format!("{}\n", path.display()))
        }
        docs::Arguments::ForgetKafka { flags, is_confirmed } => {
            let values = read_values(&flags, &environment, &mut read, sources::DATA_DIR_SCOPE)?;
            let mut config = Box::new(Config::from_values(values)?);
            config.resolve_kafka_volume();
            Command::ForgetKafka { config, is_confirmed }
        }
        docs::Arguments::Check(flags) => {
            Command::Check(flags.and_then(|flags| node_config(&flags, &environment, &mut read, Mode::Check)))
        }
        docs::Arguments::CheckOf(pid) => Command::Check(
            packaged::settings_of(pid, &mut read)
                .and_then(|(flags, environment)| node_config(&flags, &environment, &mut read, Mode::Check)),
        ),
        docs::Arguments::Quorum(flags) => {
            Command::Quorum(node_config(&flags, &environment, &mut read, Mode::Start)?)
        }
        docs::Arguments::ClientProperties(flags) => {
            packaged::client_properties(&flags, &environment, &mut read)?
        }
        docs::Arguments::ClientPropertiesOf(pid) => packaged::client_properties_of(pid, &mut read)?,
        docs::Arguments::Flags(flags) => {
            Command::Run(node_config(&flags, &environment, &mut read, Mode::Start)?)
        }
    })
}

/// Reads and validates the settings of a node.
fn node_config(
    flags: &Flags,
    environment: &Environment,
    read: FileReader<'_>,
    mode: Mode,
) -> Result<Box<Config>, ConfigError> {
    let values = read_values(flags, environment, read, Scope::All)?;
    let placeholders = values.placeholders().clone();
    let validated = Config::from_values(values).and_then(|config| {
        let mut config = Box::new(Config { mode, ..config });
        config.validate(read).map(|()| config)
    });
    validated.map_err(|error| error.for_display(&placeholders))
}

impl Config {
    /// Checks the settings against each other, and derives the unset ones.
    fn validate(&mut self, read: FileReader<'_>) -> Result<(), ConfigError> {
        let mut errors = Errors::default();
        let has_secrets = errors.note(self.read_secret_files(&mut *read)).is_some();
        errors.note(self.check_remote_storage());
        errors.note(self.check_publishing());
        let has_cluster = errors.note(self.check_cluster()).is_some();
        errors.note(self.check_topic_defaults());
        errors.note(self.check_retention());
        errors.note(TopicPolicy::parse(self).map_err(ConfigError::Contradiction));
        errors.note(self.check_idle_time());
        errors.note(self.check_numbers_together());
        errors.note(self.check_compaction_lag());
        errors.note(self.check_address_limit());
        self.check_replica_selector();
        self.resolve_kafka_volume();
        errors.note(self.check_zookeeper());
        errors.note(self.derive_timeouts());
        // The rest would only report the consequences of these errors.
        if has_secrets && has_cluster && errors.note(self.resolve_address(&mut *read)).is_some() {
            self.join_instead_of_bootstrapping();
            errors.note(self.check_cordons());
            errors.note(self.check_schema_registry());
            errors.note(self.check_secured());
            errors.note(self.check_security());
            errors.note(self.check_access(read));
            errors.note(self.check_initial_topics());
        }
        errors.finish()
    }

    /// Rejects a default that its topic config cannot have.
    fn check_topic_defaults(&self) -> Result<(), ConfigError> {
        let values = &self.values;
        for def in &*TOPIC_CONFIGS {
            let Some(spec) = def.broker_synonym.and_then(SettingDef::find) else { continue };
            let Some(text) = values.text(spec).filter(|_| values.is_set(spec.name)) else { continue };
            def.normalize(text).map_err(|detail| values.rejection(spec, Some(detail)))?;
        }
        Ok(())
    }

    fn check_compaction_lag(&self) -> Result<(), ConfigError> {
        let written = |name| self.values.written(name);
        let (min, max) = (self.log_cleaner_min_compaction_lag_ms, self.log_cleaner_max_compaction_lag_ms);
        if max < min {
            return Err(ConfigError::Contradiction(format!(
                "{} is '{min}', but {} is '{max}'; the minimum must not exceed the maximum",
                written("log.cleaner.min.compaction.lag.ms"),
                written("log.cleaner.max.compaction.lag.ms"),
            )));
        }
        Ok(())
    }

    fn check_address_limit(&self) -> Result<(), ConfigError> {
        if self.max_connections_per_ip == 0 && self.max_connections_per_ip_overrides.is_none() {
            return Err(ConfigError::Value {
                written: self.values.written("max.connections.per.ip"),
                value: "0".to_owned(),
                form: "at least 1, unless max.connections.per.ip.overrides admits some addresses".to_owned(),
                detail: None,
            });
        }
        Ok(())
    }

    /// Rejects a retention of zero, which would empty every topic.
    fn check_retention(&self) -> Result<(), ConfigError> {
        let units = SettingDef::find("log.retention.ms").into_iter().flat_map(SettingDef::units);
        match units.map(|unit| unit.name).find(|name| self.values.is_set(name)) {
            Some(name) if self.log_retention_ms == 0 => Err(ConfigError::Value {
                written: self.values.written(name),
                value: "0".to_owned(),
                form: "at least 1, or -1 for unlimited retention".to_owned(),
                detail: None,
            }),
            _ => Ok(()),
        }
    }

    /// Rejects an idle timeout that leaves a client no time to send a request.
    fn check_idle_time(&self) -> Result<(), ConfigError> {
        if (0..=IDLE_MS_MIN).contains(&self.connections_max_idle_ms) {
            return Err(ConfigError::Value {
                written: self.values.written("connections.max.idle.ms"),
                value: self.connections_max_idle_ms.to_string(),
                form: format!("more than {IDLE_MS_MIN}, or -1 to keep idle connections open"),
                detail: None,
            });
        }
        Ok(())
    }

    /// Applies Kafka's rules for pairs of numeric settings, if one of the pair is set.
    fn check_numbers_together(&self) -> Result<(), ConfigError> {
        let values = &self.values;
        let number = |name: &str| {
            // Kafka has no limit by default, and Chronik's default admits a larger request.
            let is_checked = name != "queued.max.request.bytes" || values.is_set(name);
            SettingDef::find(name)
                .filter(|spec| is_checked && !self.is_unused(spec))
                .and_then(|spec| values.text(spec)?.parse::<i64>().ok())
        };
        let is_set = |rule: &&BrokerRule| rule.names.iter().any(|name| values.is_set(name));
        let Some(rule) = BrokerRule::violated(number).find(is_set) else { return Ok(()) };
        let shown = |name: &str| {
            let text = SettingDef::find(name).and_then(|spec| values.text(spec)).unwrap_or_default();
            format!("{} is '{text}'", values.written(name))
        };
        let [one, other] = rule.names;
        Err(ConfigError::Contradiction(format!("{}, but {}; {}", shown(one), shown(other), rule.requirement)))
    }
}

#[cfg(test)]
mod group_tests;
#[cfg(test)]
mod tests;
