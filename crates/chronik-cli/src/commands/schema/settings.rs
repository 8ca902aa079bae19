//! `schema config` and `schema mode`.

use chronik_admin::schemas::{LEVEL, RegistryConfig, scope_name};
use clap::Args;
use serde_json::{Value, json};

use crate::error::{CliError, Exit};
use crate::output::Table;
use crate::session::Session;

/// The members that are text. Registries ignore unknown members, so the command rejects them.
const TEXT_MEMBERS: [&str; 4] = [LEVEL, "compatibilityPolicy", "compatibilityGroup", "alias"];
const JSON_MEMBERS: [&str; 8] = [
    "normalize",
    "validateFields",
    "validateNewSchemas",
    "validateRules",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];

/// Show or change the compatibility level and the other configs of a subject or the registry.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik schema config\n  chronik schema config orders-value --compatibility \
    full-transitive --set normalize=true\n  chronik schema config orders-value --reset"
)]
pub(crate) struct Config {
    /// Use this subject, or the context :.CONTEXT:. [default: the default context; :.__GLOBAL: applies to all]
    #[arg(value_name = "SUBJECT", value_parser = super::subject)]
    subject: Option<String>,
    /// Set the level to none, backward, forward or full; the last three also with -transitive.
    #[arg(long, alias = "level", value_name = "LEVEL")]
    compatibility: Option<String>,
    /// Set a config of the REST API, such as normalize, alias or compatibilityGroup.
    #[arg(long, value_name = "NAME=VALUE", value_parser = member)]
    set: Vec<(String, Value)>,
    /// Remove all configs, so that the defaults apply.
    #[arg(long, conflicts_with_all = ["compatibility", "set"])]
    reset: bool,
}

/// Show or change whether a subject or the registry accepts changes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik schema mode\n  chronik schema mode orders-value --set readonly\n  \
    chronik schema mode orders-value --reset"
)]
pub(crate) struct Mode {
    /// Use this subject, or the context :.CONTEXT:. [default: the whole registry]
    #[arg(value_name = "SUBJECT", value_parser = super::subject)]
    subject: Option<String>,
    /// Set the mode to readwrite, readonly, readonly-override or import.
    #[arg(long, value_name = "MODE")]
    set: Option<String>,
    /// Set the mode import although there are schemas.
    #[arg(long, requires = "set")]
    force: bool,
    /// Remove the subject's mode, so that the registry's applies.
    #[arg(long, requires = "subject", conflicts_with = "set")]
    reset: bool,
}

fn constant(text: &str) -> String {
    text.to_ascii_uppercase().replace('-', "_")
}

fn member(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    match name {
        LEVEL | "compatibility" => Ok((LEVEL.to_owned(), json!(constant(value)))),
        _ if TEXT_MEMBERS.contains(&name) => Ok((name.to_owned(), json!(value))),
        _ if JSON_MEMBERS.contains(&name) => {
            let value =
                serde_json::from_str(value).map_err(|_| format!("{name} requires true, false or JSON"))?;
            Ok((name.to_owned(), value))
        }
        _ => Err(format!("expected one of {}, {}", TEXT_MEMBERS.join(", "), JSON_MEMBERS.join(", "))),
    }
}

pub(super) fn config(session: &mut Session, arguments: &Config) -> Result<Exit, CliError> {
    let (subject, scope) = (arguments.subject.as_deref(), scope_name(arguments.subject.as_deref()));
    if subject.and_then(|subject| member(subject).ok()).is_some() {
        return Err(CliError::Usage("nothing was changed: write --set before NAME=VALUE".to_owned()));
    }
    let level = arguments.compatibility.as_deref().map(|level| (LEVEL.to_owned(), json!(constant(level))));
    let changes: RegistryConfig = arguments.set.iter().cloned().chain(level).collect();
    if arguments.reset || !changes.is_empty() {
        session.call_registry(&format!("cannot change the config of {scope}"), |registry, deadline| {
            if arguments.reset {
                registry.delete_config(subject, deadline)
            } else {
                registry.set_config(subject, &changes, deadline)
            }
        })?;
    }
    let (config, own) =
        session.call_registry(&format!("cannot read the config of {scope}"), |it, deadline| {
            Ok((
                it.config(subject, true, deadline)?.unwrap_or_default(),
                it.config(subject, false, deadline)?,
            ))
        })?;
    if session.is_json() {
        session
            .output
            .json(&json!({ "subject": subject, "config": config, "is_inherited": own.is_none() }))?;
        return Ok(Exit::Success);
    }
    let mut table = Table::new(&["NAME", "VALUE"]);
    for (name, value) in config {
        table.row([name, value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned)]);
    }
    session.output.table(&table)?;
    if own.is_none() {
        session.output.remark(&format!("{scope} has no config of its own"))?;
    }
    Ok(Exit::Success)
}

pub(super) fn mode(session: &mut Session, arguments: &Mode) -> Result<Exit, CliError> {
    let (subject, scope) = (arguments.subject.as_deref(), scope_name(arguments.subject.as_deref()));
    session.call_registry(&format!("cannot change the mode of {scope}"), |registry, deadline| {
        match (&arguments.set, subject.filter(|_| arguments.reset)) {
            (Some(mode), _) => registry.set_mode(subject, &constant(mode), arguments.force, deadline),
            (None, Some(subject)) => registry.delete_mode(subject, deadline),
            (None, None) => Ok(()),
        }
    })?;
    let operation = format!("cannot read the mode of {scope}");
    let mode =
        session.call_registry(&operation, |registry, deadline| registry.mode(subject, true, deadline))?;
    if session.is_json() {
        session.output.json(&json!({ "subject": subject, "mode": mode }))?;
    } else {
        session.output.line(&format!("{scope} is in the mode {}", mode.as_deref().unwrap_or("READWRITE")))?;
    }
    Ok(Exit::Success)
}
