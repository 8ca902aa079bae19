//! Where the cluster is: flags, then variables, then the file of profiles, then this machine.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_client::{Bootstrap, DEFAULT_PORT, Security, parse_addresses, parse_properties};
use serde::Deserialize;

use crate::error::CliError;
use crate::text_file;

/// The variable with the addresses.
pub(crate) const BOOTSTRAP_VARIABLE: &str = "CHRONIK_BOOTSTRAP";
/// The variable with the name of a profile.
pub(crate) const PROFILE_VARIABLE: &str = "CHRONIK_PROFILE";
/// The variable with the file of settings for clients.
pub(crate) const COMMAND_CONFIG_VARIABLE: &str = "CHRONIK_COMMAND_CONFIG";
/// The variable with what secured nodes want to see over HTTP; theirs has the same name.
const TOKEN_VARIABLE: &str = "CHRONIK_METRICS_TOKEN";
/// The variable with the port of a node on this machine.
const PORT_VARIABLE: &str = "CHRONIK_KAFKA_PORT";
/// The profile that counts where none is named.
const DEFAULT_PROFILE: &str = "default";

/// The cluster that a command is about.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) bootstrap: Bootstrap,
    /// Whether a slip would hurt: deleting wants the name typed.
    pub(crate) is_production: bool,
    /// The file of client settings that the profile names.
    properties: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profile {
    bootstrap: Addresses,
    /// The file that `--command-config` names otherwise.
    properties: Option<PathBuf>,
    #[serde(default)]
    production: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "bootstrap takes addresses in quotes")]
enum Addresses {
    Text(String),
    List(Vec<String>),
}

impl Target {
    /// Finds the cluster. What is named on the command line comes before what lies in the environment.
    pub(crate) fn find(
        bootstrap: Option<&str>,
        profile: Option<&str>,
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let variable =
            |name: &str| variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
        let plain = |text: &str, origin: &str| Self::at(text, origin.to_owned(), false);
        if let Some(name) = profile {
            // Another node of the same cluster: the log-in and the guard of production stay.
            let mut target = Self::of_profile(name, "--profile", variables)?;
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
            return Self::of_profile(name, PROFILE_VARIABLE, variables);
        }
        if let Some(profile) = read_profiles(variables)?.1.remove(DEFAULT_PROFILE) {
            return Self::of(&profile, DEFAULT_PROFILE);
        }
        match variable(PORT_VARIABLE) {
            Some(port) => plain(&format!("localhost:{port}"), PORT_VARIABLE),
            None => plain("localhost", "the default; -b names another"),
        }
    }

    fn of_profile(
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
                "{named_by} names the profile '{name}', and {path} has {known}"
            )));
        };
        Self::of(&profile, name)
    }

    fn of(profile: &Profile, name: &str) -> Result<Self, CliError> {
        let addresses = match &profile.bootstrap {
            Addresses::Text(text) => text.clone(),
            Addresses::List(list) => list.join(","),
        };
        let target = Self::at(&addresses, format!("the profile '{name}'"), profile.production)?;
        Ok(Self { properties: profile.properties.clone(), ..target })
    }

    /// The same cluster, with the settings for connections that the command line names, or the profile, or the environment. The
    /// password in the environment may be that of another cluster than the profile's.
    pub(crate) fn with_settings(
        self,
        named: Option<&str>,
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let variable =
            |name: &str| variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
        let path = named.map(PathBuf::from).or_else(|| self.properties.clone());
        let mut target = match path.or_else(|| variable(COMMAND_CONFIG_VARIABLE).map(PathBuf::from)) {
            Some(path) => self.secured(&path)?,
            None => self,
        };
        if let Some(token) = variable(TOKEN_VARIABLE) {
            let security = Security::clone(&target.bootstrap.security).with_http_token(Some(token));
            target.bootstrap.security = Arc::new(security);
        }
        Ok(target)
    }

    /// The same cluster, with connections that are secured as a file of settings says.
    fn secured(mut self, file: &Path) -> Result<Self, CliError> {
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

    fn at(text: &str, origin: String, is_production: bool) -> Result<Self, CliError> {
        let addresses = parse_addresses(text, DEFAULT_PORT)
            .map_err(|error| CliError::Usage(format!("{error} (the address is from {origin})")))?;
        Ok(Self {
            bootstrap: Bootstrap { addresses, origin, security: Arc::default() },
            is_production,
            properties: None,
        })
    }
}

/// The profiles of the user, and the file that has them or would have.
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
                "{}, line {line}: {message}; a profile looks like [prod] and below it bootstrap = \"kafka:9092\"",
                path.display()
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_comes_before_the_environment() {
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
        check(None, &[], "localhost:9092", "the default; -b names another");
    }
}
