//! Resolves the cluster to connect to. "Selecting a cluster" in `docs_head.md` lists the precedence.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use chronik_admin::schemas::{EXTERNAL_URL, External};
use chronik_client::{Address, Bootstrap, DEFAULT_PORT, parse_addresses};

use crate::client_config::{ClientConfig, RecordDefaults};
use crate::error::CliError;
use crate::local_node::LocalNode;
use crate::profiles::{Profile, Profiles};
use crate::registry::ExternalRegistry;
use crate::text_file;

/// The variable that holds the bootstrap addresses.
pub(crate) const BOOTSTRAP_VARIABLE: &str = "CHRONIK_BOOTSTRAP";
/// The variable that selects a profile.
pub(crate) const PROFILE_VARIABLE: &str = "CHRONIK_PROFILE";
/// The variable that holds the path of the client properties file.
pub(crate) const COMMAND_CONFIG_VARIABLE: &str = "CHRONIK_COMMAND_CONFIG";
/// The variable that holds the URL of an external schema registry.
pub(crate) const REGISTRY_VARIABLE: &str = "CHRONIK_SCHEMA_REGISTRY_URL";
/// The variable that holds the bearer token for the nodes' HTTP ports. Nodes read the same variable.
const TOKEN_VARIABLE: &str = "CHRONIK_METRICS_TOKEN";
/// The variable that names a file with that token instead.
const TOKEN_FILE_VARIABLE: &str = "CHRONIK_METRICS_TOKEN_FILE";
/// The variable that holds the Kafka port of a local node.
const PORT_VARIABLE: &str = "CHRONIK_KAFKA_PORT";
/// The profile used if none is specified.
pub(crate) const DEFAULT_PROFILE: &str = "default";

/// The source of the bootstrap addresses, from the lowest precedence to the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Localhost,
    Properties,
    CurrentProfile,
    Variable,
    Flag,
}

/// The cluster that a command connects to.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) bootstrap: Bootstrap,
    /// Whether deletions must be confirmed by typing the name.
    pub(crate) is_production: bool,
    /// The `bootstrap.servers` of `--command-config`, if a variable selected other addresses.
    pub(crate) overridden: Option<Vec<Address>>,
    pub(crate) defaults: RecordDefaults,
    /// Messages about settings that have no effect.
    pub(crate) notices: Vec<String>,
    pub(crate) profiles: Profiles,
    /// The node in this container, if the addresses are its own.
    pub(crate) local: Option<LocalNode>,
    /// The schema registry, if it is not the cluster's own.
    pub(crate) registry: Option<ExternalRegistry>,
    /// The `security.protocol` of the client properties.
    protocol: Option<String>,
    source: Source,
    /// The name of the profile that applies.
    profile: Option<String>,
    /// The client properties file from the profile.
    properties: Option<PathBuf>,
}

fn variable<'a>(variables: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// An unreadable file is no error, because most commands need no token. The others report that they lack it.
fn http_token(variables: &BTreeMap<String, String>) -> Option<String> {
    let read = || text_file::read(variable(variables, TOKEN_FILE_VARIABLE)?.as_ref()).ok();
    let token = variable(variables, TOKEN_VARIABLE).map(str::to_owned).or_else(read)?;
    Some(token.trim().to_owned())
}

fn addresses(text: &str, origin: &str) -> Result<Vec<Address>, CliError> {
    parse_addresses(text, DEFAULT_PORT)
        .map_err(|error| CliError::Usage(format!("{error}. The address is from {origin}")))
}

impl Target {
    /// Resolves the cluster. Flags take precedence over environment variables.
    pub(crate) fn find(
        bootstrap: Option<&str>,
        profile: Option<&str>,
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let profiles = Profiles::new(variables);
        let plain = |text: &str, origin: &str, source| {
            let (addresses, origin) = (addresses(text, origin)?, origin.to_owned());
            Ok(Self {
                bootstrap: Bootstrap { addresses, origin, security: Arc::default() },
                is_production: false,
                overridden: None,
                defaults: RecordDefaults::default(),
                notices: Vec::new(),
                profiles: profiles.clone(),
                local: None,
                registry: None,
                protocol: None,
                source,
                profile: None,
                properties: None,
            })
        };
        let from_profile = |profile: Profile, name: &str, source| {
            let target = plain(&profile.addresses(), &format!("the profile '{name}'"), source)?;
            Ok(Self {
                is_production: profile.production,
                properties: profile.properties,
                profile: Some(name.to_owned()),
                ..target
            })
        };
        if let Some(name) = profile {
            // `-b` selects another node of the same cluster, so the profile's credentials and production flag still
            // apply.
            let mut target: Self = from_profile(profiles.named(name, "--profile")?, name, Source::Flag)?;
            if let Some(text) = bootstrap {
                target.bootstrap = plain(text, "-b", Source::Flag)?.bootstrap;
            }
            return Ok(target);
        }
        if let Some(text) = bootstrap {
            return plain(text, "-b", Source::Flag);
        }
        if let Some(text) = variable(variables, BOOTSTRAP_VARIABLE) {
            return plain(text, BOOTSTRAP_VARIABLE, Source::Variable);
        }
        if let Some(name) = variable(variables, PROFILE_VARIABLE) {
            return from_profile(profiles.named(name, PROFILE_VARIABLE)?, name, Source::Variable);
        }
        if let Some(name) = profiles.current()? {
            return from_profile(
                profiles.named(&name, "'chronik profile use'")?,
                &name,
                Source::CurrentProfile,
            );
        }
        if let Some(profile) = profiles.all()?.remove(DEFAULT_PROFILE) {
            return from_profile(profile, DEFAULT_PROFILE, Source::CurrentProfile);
        }
        match variable(variables, PORT_VARIABLE) {
            Some(port) => plain(&format!("localhost:{port}"), PORT_VARIABLE, Source::Localhost),
            None => plain("localhost", "the default; use -b to change it", Source::Localhost),
        }
    }

    /// Names the source of the addresses.
    pub(crate) fn source(&self) -> &str {
        self.bootstrap.origin.strip_suffix("; use -b to change it").unwrap_or(&self.bootstrap.origin)
    }

    /// Names what has selected the cluster, including a profile whose addresses were replaced.
    pub(crate) fn selector(&self) -> String {
        let source = self.source();
        match self.profile.as_ref().map(|name| format!("the profile '{name}'")) {
            Some(profile) if profile != source => format!("{source}, with {profile}"),
            Some(_) | None => source.to_owned(),
        }
    }

    /// Returns whether the user may not know which cluster is selected. A script is assumed to know its variables.
    pub(crate) fn is_indirect(&self, is_interactive: bool) -> bool {
        self.profile.is_some()
            || self.source == Source::Properties
            || self.source == Source::Variable && is_interactive
    }

    /// Applies the client properties from the flag, the profile or the environment, in that order, and then
    /// `overrides`. The profile comes before the environment, whose credentials may belong to another cluster.
    pub(crate) fn with_settings(
        mut self,
        named: Option<&str>,
        overrides: &[String],
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let path = named.map(PathBuf::from).or_else(|| self.properties.clone());
        let is_chosen = path.is_some();
        let path = path.or_else(|| variable(variables, COMMAND_CONFIG_VARIABLE).map(PathBuf::from));
        let config = ClientConfig::load(path.as_deref(), overrides, variables)?;
        let file = path.map_or_else(|| "--command-property".to_owned(), |path| path.display().to_string());
        let is_flag = named.is_some() || overrides.iter().any(|word| word.starts_with("bootstrap.servers="));
        let is_option = overrides.iter().any(|word| word.starts_with(EXTERNAL_URL));
        let origin = match &self.profile {
            _ if is_option => "--schema-registry".to_owned(),
            Some(name) if is_chosen && named.is_none() => {
                format!("{EXTERNAL_URL} in {file} of the profile '{name}'")
            }
            Some(_) | None => format!("{EXTERNAL_URL} in {file}"),
        };
        let property = config.properties.get(EXTERNAL_URL).map(|url| (url.trim(), origin));
        let inherited = variable(variables, REGISTRY_VARIABLE).map(|url| (url, REGISTRY_VARIABLE.to_owned()));
        let url = if is_chosen || is_option { property.or(inherited) } else { inherited.or(property) };
        self.registry = url.filter(|(url, _)| !url.is_empty()).map(|(url, origin)| ExternalRegistry {
            servers: External::new(url, &config.properties).map(Arc::new),
            origin,
        });
        self.notices = config.notices;
        match &config.bootstrap {
            Some(text) => self.apply_servers(text, format!("bootstrap.servers in {file}"), is_flag)?,
            None if config.has_controllers && self.source == Source::Localhost => {
                return Err(CliError::Usage(format!(
                    "{file}: bootstrap.controllers is not supported; set bootstrap.servers, or use -b"
                )));
            }
            None => {}
        }
        self.bootstrap.security = Arc::new(config.security.with_http_token(http_token(variables).as_deref()));
        self.defaults = config.defaults;
        self.protocol = config.protocol;
        Ok(self)
    }

    /// Returns the name of the profile that applies.
    pub(crate) fn profile(&self) -> Option<&str> {
        self.profile.as_deref()
    }

    /// Uses the node in this container, if there is one and nothing has selected a cluster.
    pub(crate) fn or_local(mut self, find: fn() -> Option<LocalNode>) -> Self {
        if self.source == Source::Localhost
            && let Some(node) = find()
            && let Some(listener) = node.listener(self.protocol.as_deref().unwrap_or("PLAINTEXT"))
        {
            self.bootstrap.addresses.clone_from(&listener.addresses);
            "the node's settings; use -b to change it".clone_into(&mut self.bootstrap.origin);
            self.local = Some(node);
        }
        self
    }

    /// Uses `bootstrap.servers` if it takes precedence. `is_flag` is whether it was named on the command line.
    fn apply_servers(&mut self, text: &str, origin: String, is_flag: bool) -> Result<(), CliError> {
        let is_profile = self.properties.is_some();
        let is_selected = |address: &Address| self.bootstrap.addresses.contains(address);
        if self.source == Source::Localhost || self.source == Source::CurrentProfile && is_flag {
            // The production flag stays: other addresses may still belong to the profile's cluster.
            (self.bootstrap.addresses, self.bootstrap.origin) = (addresses(text, &origin)?, origin);
            self.source = Source::Properties;
        } else if self.source != Source::Flag
            && (is_flag || !is_profile)
            && let Ok(other) = addresses(text, &origin)
            && !other.iter().any(is_selected)
        {
            self.notices.push(format!("not using {origin}, because {} takes precedence", self.source()));
            self.overridden = is_flag.then_some(other);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_take_precedence_over_variables() {
        let check = |bootstrap: Option<&str>, variables: &[(&str, &str)], address: &str, origin: &str| {
            let variables =
                variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            let target = Target::find(bootstrap, None, &variables).unwrap();
            assert_eq!(target.bootstrap.addresses[0].to_string(), address);
            assert_eq!(target.bootstrap.origin, origin);
        };
        check(Some("a"), &[(BOOTSTRAP_VARIABLE, "b")], "a:9092", "-b");
        check(None, &[(BOOTSTRAP_VARIABLE, "b"), (PORT_VARIABLE, "1")], "b:9092", BOOTSTRAP_VARIABLE);
        check(None, &[(BOOTSTRAP_VARIABLE, ""), (PORT_VARIABLE, "1")], "localhost:1", PORT_VARIABLE);
        check(None, &[], "localhost:9092", "the default; use -b to change it");
    }
}
