//! Resolves the cluster to connect to: from flags, then environment variables, then the default profile, then
//! localhost.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_client::{Bootstrap, DEFAULT_PORT, Security, parse_addresses, parse_properties};
use serde::Deserialize;

use crate::error::CliError;
use crate::text_file;

/// The variable that holds the bootstrap addresses.
pub(crate) const BOOTSTRAP_VARIABLE: &str = "CHRONIK_BOOTSTRAP";
/// The variable that selects a profile.
pub(crate) const PROFILE_VARIABLE: &str = "CHRONIK_PROFILE";
/// The variable that holds the path of the client properties file.
pub(crate) const COMMAND_CONFIG_VARIABLE: &str = "CHRONIK_COMMAND_CONFIG";
/// The variable that holds the bearer token for the nodes' HTTP ports. Nodes read the same variable.
const TOKEN_VARIABLE: &str = "CHRONIK_METRICS_TOKEN";
/// The variable that holds the Kafka port of a local node.
const PORT_VARIABLE: &str = "CHRONIK_KAFKA_PORT";
/// The profile used if none is specified.
const DEFAULT_PROFILE: &str = "default";

/// The cluster that a command connects to.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) bootstrap: Bootstrap,
    /// Whether deletions must be confirmed by typing the name.
    pub(crate) is_production: bool,
    /// The client properties file from the profile.
    properties: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profile {
    bootstrap: Addresses,
    /// The default for `--command-config`.
    properties: Option<PathBuf>,
    #[serde(default)]
    production: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "bootstrap must be a quoted string or a list of strings")]
enum Addresses {
    Text(String),
    List(Vec<String>),
}

impl Target {
    /// Resolves the cluster. Flags take precedence over environment variables.
    pub(crate) fn find(
        bootstrap: Option<&str>,
        profile: Option<&str>,
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let variable =
            |name: &str| variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
        let plain = |text: &str, origin: &str| Self::from_addresses(text, origin.to_owned(), false);
        if let Some(name) = profile {
            // `-b` selects another node of the same cluster, so the profile's credentials and production flag still
            // apply.
            let mut target = Self::from_named_profile(name, "--profile", variables)?;
            if let Some(text) = bootstrap {
                target.bootstrap = plain(text, "-b")?.bootstrap;
            }
            return Ok(target);
        }
        if let Some(text) = bootstrap {
            return plain(text, "-b");
        }
        if let Some(text) = variable(BOOTSTRAP_VARIABLE) {
            return plain(text, BOOTSTRAP_VARIABLE);
        }
        if let Some(name) = variable(PROFILE_VARIABLE) {
            return Self::from_named_profile(name, PROFILE_VARIABLE, variables);
        }
        if let Some(profile) = read_profiles(variables)?.1.remove(DEFAULT_PROFILE) {
            return Self::from_profile(&profile, DEFAULT_PROFILE);
        }
        match variable(PORT_VARIABLE) {
            Some(port) => plain(&format!("localhost:{port}"), PORT_VARIABLE),
            None => plain("localhost", "the default; use -b to change it"),
        }
    }

    fn from_named_profile(
        name: &str,
        named_by: &str,
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let (path, mut profiles) = read_profiles(variables)?;
        let Some(profile) = profiles.remove(name) else {
            let known: Vec<String> = profiles.into_keys().collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            let path = path.display();
            return Err(CliError::Usage(format!(
                "profile '{name}' (from {named_by}) not found in {path}; available profiles: {known}"
            )));
        };
        Self::from_profile(&profile, name)
    }

    fn from_profile(profile: &Profile, name: &str) -> Result<Self, CliError> {
        let addresses = match &profile.bootstrap {
            Addresses::Text(text) => text.clone(),
            Addresses::List(list) => list.join(","),
        };
        let target = Self::from_addresses(&addresses, format!("the profile '{name}'"), profile.production)?;
        Ok(Self { properties: profile.properties.clone(), ..target })
    }

    /// Applies the client properties from the flag, the profile or the environment, in that order. The profile comes
    /// before the environment, whose credentials may belong to another cluster.
    pub(crate) fn with_settings(
        self,
        named: Option<&str>,
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let variable =
            |name: &str| variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
        let path = named.map(PathBuf::from).or_else(|| self.properties.clone());
        let mut target = match path.or_else(|| variable(COMMAND_CONFIG_VARIABLE).map(PathBuf::from)) {
            Some(path) => self.with_properties(&path)?,
            None => self,
        };
        if let Some(token) = variable(TOKEN_VARIABLE) {
            let security = Security::clone(&target.bootstrap.security).with_http_token(Some(token));
            target.bootstrap.security = Arc::new(security);
        }
        Ok(target)
    }

    /// Applies the TLS and SASL settings of a properties file.
    fn with_properties(mut self, file: &Path) -> Result<Self, CliError> {
        let path = file.display();
        let text =
            text_file::read(file).map_err(|source| CliError::File { path: path.to_string(), source })?;
        let properties = parse_properties(&text)
            .map_err(|(line, message)| CliError::Usage(format!("{path}, line {line}: {message}")))?;
        let security = Security::of_properties(&properties)
            .map_err(|error| CliError::Usage(format!("{path}: {error}")))?;
        self.bootstrap.security = Arc::new(security);
        Ok(self)
    }

    fn from_addresses(text: &str, origin: String, is_production: bool) -> Result<Self, CliError> {
        let addresses = parse_addresses(text, DEFAULT_PORT)
            .map_err(|error| CliError::Usage(format!("{error} (the address is from {origin})")))?;
        Ok(Self {
            bootstrap: Bootstrap { addresses, origin, security: Arc::default() },
            is_production,
            properties: None,
        })
    }
}

/// Reads the user's profiles. Returns the file's path too, even if the file does not exist.
fn read_profiles(
    variables: &BTreeMap<String, String>,
) -> Result<(PathBuf, BTreeMap<String, Profile>), CliError> {
    let directory = match (variables.get("XDG_CONFIG_HOME"), variables.get("HOME")) {
        (Some(config), _) if !config.is_empty() => PathBuf::from(config),
        (_, Some(home)) => PathBuf::from(home).join(".config"),
        (_, None) => return Ok((PathBuf::from("profiles.toml"), BTreeMap::new())),
    };
    let path = directory.join("chronik").join("profiles.toml");
    let text = match text_file::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((path, BTreeMap::new())),
        Err(source) => return Err(CliError::File { path: path.display().to_string(), source }),
    };
    match toml::from_str::<BTreeMap<String, Profile>>(&text) {
        Ok(mut profiles) => {
            for file in profiles.values_mut().filter_map(|profile| profile.properties.as_mut()) {
                *file = match (file.strip_prefix("~"), variables.get("HOME")) {
                    (Ok(rest), Some(home)) => Path::new(home).join(rest),
                    (_, _) => directory.join("chronik").join(&file),
                };
            }
            Ok((path, profiles))
        }
        Err(error) => {
            let line =
                error.span().and_then(|span| text.get(..span.start)).unwrap_or_default().split('\n').count();
            let message = error.message().split_whitespace().collect::<Vec<_>>().join(" ");
            Err(CliError::Usage(format!(
                "{}, line {line}: {message}; a profile is a section such as [prod] that contains bootstrap = \
                 \"kafka:9092\"",
                path.display()
            )))
        }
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
