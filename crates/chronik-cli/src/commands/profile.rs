//! `profile`: lists, saves, selects and deletes connection profiles.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chronik_client::{DEFAULT_PORT, parse_addresses};
use clap::{Args, Subcommand};
use serde::Serialize;
use toml_edit::{table, value};

use crate::arguments::Common;
use crate::error::{CliError, Exit};
use crate::output::{Table, dash};
use crate::profile::{BOOTSTRAP_VARIABLE, DEFAULT_PROFILE, PROFILE_VARIABLE};
use crate::profiles::Profiles;
use crate::session::Session;

/// Save and select the connection settings of clusters.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the profiles, and mark the current one.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  chronik profile list\n  chronik profile list --format json"
    )]
    List,
    #[command(aliases = ["add", "create"])]
    Set(Set),
    /// Select the profile for commands that name no cluster.
    #[command(
        after_help = "Examples:\n  chronik profile use staging\n  chronik profile use prod --format json"
    )]
    Use(Name),
    /// Delete a profile, but not its client properties file.
    #[command(
        aliases = ["rm", "remove"],
        after_help = "Examples:\n  chronik profile delete staging\n  chronik profile delete prod --format json"
    )]
    Delete(Name),
}

#[derive(Debug, Args)]
pub(crate) struct Name {
    /// Name the profile.
    #[arg(value_name = "NAME")]
    name: String,
}

/// Create a profile, or change the given settings of one.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik profile set staging -b localhost:9092\n  chronik profile set prod -b \
     kafka-1:9092,kafka-2:9092 --production --format json"
)]
pub(crate) struct Set {
    /// Name the profile.
    #[arg(value_name = "NAME")]
    name: String,
    /// Save these bootstrap servers; required for a new profile.
    #[arg(short, long, alias = "bootstrap-server", value_name = "HOST[:PORT],…")]
    bootstrap: Option<String>,
    /// Save the path of this client properties file.
    #[arg(long, alias = "properties", value_name = "FILE")]
    command_config: Option<String>,
    /// Require typing the name to confirm a deletion; =false turns this off.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    production: Option<bool>,
}

#[derive(Serialize)]
struct ListOutput {
    profiles: Vec<ProfileOutput>,
}

#[derive(Serialize)]
struct ProfileOutput {
    profile: String,
    bootstrap: String,
    properties: Option<String>,
    is_production: bool,
    is_current: bool,
}

impl Command {
    /// Returns a warning if common options or variables defeat the command.
    pub(crate) fn warning(&self, common: &Common, variables: &BTreeMap<String, String>) -> Option<String> {
        match self {
            Self::Set(_) if !common.command_properties.is_empty() || common.schema_registry.is_some() => Some(
                "--command-property and --schema-registry are not saved; put these settings into the file of \
                 --command-config"
                    .to_owned(),
            ),
            Self::Use(_) => [BOOTSTRAP_VARIABLE, PROFILE_VARIABLE]
                .into_iter()
                .find(|name| variables.get(*name).is_some_and(|value| !value.trim().is_empty()))
                .map(|name| format!("{name} takes precedence over the current profile; unset it")),
            Self::Set(_) | Self::List | Self::Delete(_) => None,
        }
    }
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    let profiles = session.target.profiles.clone();
    match command {
        Command::List => {}
        Command::Set(set) => save(&profiles, &set)?,
        Command::Use(Name { name }) => {
            profiles.named(&name, "the command line")?;
            profiles.select(&name)?;
        }
        Command::Delete(Name { name }) => {
            profiles.named(&name, "the command line")?;
            profiles.edit(|document| drop(document.remove(&name)))?;
            if profiles.current()? == Some(name) {
                profiles.select("")?;
            }
        }
    }
    list(session, &profiles)
}

fn save(profiles: &Profiles, set: &Set) -> Result<(), CliError> {
    let name = set.name.as_str();
    if name.is_empty() || name != name.trim() || name.contains(char::is_control) {
        return Err(CliError::Usage(format!("invalid profile name '{name}'; use a name such as prod")));
    }
    let is_new = !profiles.all()?.contains_key(name);
    match &set.bootstrap {
        Some(text) => {
            drop(parse_addresses(text, DEFAULT_PORT).map_err(|error| CliError::Usage(error.to_string()))?);
        }
        None if is_new => {
            return Err(CliError::Usage(format!("the new profile '{name}' requires -b HOST:PORT")));
        }
        None => {}
    }
    // A relative path in a profile is relative to the profiles, so save an absolute one.
    let absolute = |path: &String| {
        let found = std::fs::metadata(path).and_then(|_| std::path::absolute(path));
        found.map_err(|source| CliError::File { path: path.clone(), source })
    };
    let properties: Option<PathBuf> = set.command_config.as_ref().map(absolute).transpose()?;
    profiles.edit(|document| {
        let section = document.entry(name).or_insert_with(table);
        for (key, new) in [
            ("bootstrap", set.bootstrap.as_deref().map(value)),
            ("properties", properties.map(|path| value(path.display().to_string()))),
            ("production", set.production.map(value)),
        ] {
            if let Some(new) = new {
                section[key] = new;
            }
        }
    })
}

fn list(session: &mut Session, profiles: &Profiles) -> Result<Exit, CliError> {
    let current = profiles.current()?.unwrap_or_else(|| DEFAULT_PROFILE.to_owned());
    let listed = profiles.all()?.into_iter().map(|(name, profile)| ProfileOutput {
        bootstrap: profile.addresses(),
        properties: profile.properties.map(|path| path.display().to_string()),
        is_production: profile.production,
        is_current: name == current,
        profile: name,
    });
    let profiles: Vec<_> = listed.collect();
    if session.is_json() {
        session.output.json(&ListOutput { profiles })?;
    } else if profiles.is_empty() {
        session.output.remark("no profiles; create one with 'chronik profile set NAME -b HOST:PORT'")?;
    } else {
        let mut table = Table::new(&["PROFILE", "CURRENT", "PRODUCTION", "BOOTSTRAP", "PROPERTIES"]);
        for it in profiles {
            let [current, production] =
                [it.is_current, it.is_production].map(|is| if is { "yes" } else { "no" }.to_owned());
            table.row([it.profile, current, production, it.bootstrap, dash(it.properties)]);
        }
        session.output.table(&table)?;
    }
    Ok(Exit::Success)
}
