//! `schema config` and `schema mode`.

use chronik_admin::schemas::{LEVEL, Registry, RegistryConfig, RegistryError, is_scope, scope_name};
use chronik_client::Deadline;
use clap::Args;
use serde_json::{Value, json};

use super::warn;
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
/// The members of metadata, of a rule set and of a rule.
const METADATA_MEMBERS: &[&str] = &["properties", "tags", "sensitive"];
const RULE_SET_MEMBERS: &[&str] = &["domainRules", "migrationRules", "encodingRules", "enableAt"];
const RULE_MEMBERS: &[&str] =
    &["name", "doc", "kind", "mode", "type", "tags", "params", "expr", "onSuccess", "onFailure", "disabled"];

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

fn check_members(name: &str, value: &Value, known: &[&str]) -> Result<(), String> {
    match value.as_object().into_iter().flatten().find(|(member, _)| !known.contains(&member.as_str())) {
        Some((member, _)) => {
            Err(format!("{name} has the unknown member '{member}'; use {}", known.join(", ")))
        }
        None => Ok(()),
    }
}

fn member(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    match name {
        LEVEL | "compatibility" => Ok((LEVEL.to_owned(), json!(constant(value)))),
        _ if TEXT_MEMBERS.contains(&name) => Ok((name.to_owned(), json!(value))),
        _ if JSON_MEMBERS.contains(&name) => {
            let value: Value =
                serde_json::from_str(value).map_err(|_| format!("{name} requires true, false or JSON"))?;
            if name.ends_with("Metadata") {
                check_members(name, &value, METADATA_MEMBERS)?;
            } else if name.ends_with("RuleSet") {
                check_members(name, &value, RULE_SET_MEMBERS)?;
                for rule in RULE_SET_MEMBERS.iter().filter_map(|phase| value[*phase].as_array()).flatten() {
                    check_members("a rule", rule, RULE_MEMBERS)?;
                }
            }
            Ok((name.to_owned(), value))
        }
        _ => Err(format!("expected one of {}, {}", TEXT_MEMBERS.join(", "), JSON_MEMBERS.join(", "))),
    }
}

/// Why the settings of a name may have no effect. `sets_only_alias` is true if the change does nothing else.
fn subject_warning(
    registry: &Registry,
    subject: Option<&str>,
    sets_only_alias: bool,
    deadline: Deadline,
) -> Result<Option<String>, RegistryError> {
    let Some(subject) = subject.filter(|subject| !is_scope(subject)) else { return Ok(None) };
    let config = registry.config(Some(subject), false, deadline)?.unwrap_or_default();
    let target = config.get("alias").and_then(Value::as_str).filter(|target| !target.is_empty());
    if let Some(target) = target.filter(|_| !sets_only_alias) {
        return Ok(Some(format!(
            "{subject} is an alias, so only the settings of subject {target} apply; change those"
        )));
    }
    match registry.versions(subject, false, deadline) {
        Err(error) if error.is_not_found() => Ok(Some(format!(
            "subject {} has no versions yet; check its spelling if it should",
            target.unwrap_or(subject)
        ))),
        versions => versions.map(|_| None),
    }
}

/// Why parts of a config that has been set have no effect.
fn config_warnings(
    registry: &Registry,
    subject: Option<&str>,
    changes: &RegistryConfig,
    deadline: Deadline,
) -> Result<Vec<String>, RegistryError> {
    let sets_only_alias = changes.keys().all(|name| name == "alias");
    let mut warnings = Vec::from_iter(subject_warning(registry, subject, sets_only_alias, deadline)?);
    for name in ["validateFields", "validateRules"] {
        if changes.get(name) == Some(&Value::Bool(true)) && registry.status_if_chronik(deadline)?.is_some() {
            warnings.push(format!("{name} has no effect; Chronik only stores it for other registries"));
        }
    }
    Ok(warnings)
}

pub(super) fn config(session: &mut Session, arguments: &Config) -> Result<Exit, CliError> {
    let (subject, scope) = (arguments.subject.as_deref(), scope_name(arguments.subject.as_deref()));
    if subject.and_then(|subject| member(subject).ok()).is_some() {
        return Err(CliError::Usage("nothing was changed: write --set before NAME=VALUE".to_owned()));
    }
    let level = arguments.compatibility.as_deref().map(|level| (LEVEL.to_owned(), json!(constant(level))));
    let changes: RegistryConfig = arguments.set.iter().cloned().chain(level).collect();
    if changes.len() < arguments.set.len() + usize::from(arguments.compatibility.is_some()) {
        return Err(CliError::Usage("nothing was changed: a config is given twice; remove one".to_owned()));
    }
    if subject.is_none_or(is_scope)
        && changes.get("alias").and_then(Value::as_str).is_some_and(|target| !target.is_empty())
    {
        return Err(CliError::Usage(
            "nothing was changed: only a subject can be an alias; name one".to_owned(),
        ));
    }
    if arguments.reset || !changes.is_empty() {
        session.announce_registry_change()?;
        session.call_registry(&format!("cannot change the config of {scope}"), |registry, deadline| {
            if arguments.reset {
                registry.delete_config(subject, deadline)
            } else {
                registry.set_config(subject, &changes, deadline)
            }
        })?;
    }
    if !changes.is_empty() {
        // The change has succeeded, whether or not the user may read what these checks need.
        let warnings = config_warnings(&session.registry()?, subject, &changes, session.deadline());
        warn(session, &warnings.unwrap_or_default())?;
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
    if arguments.set.is_some() || arguments.reset {
        session.announce_registry_change()?;
    }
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
    if let Some(wanted) = arguments.set.as_deref().map(constant) {
        let warning = subject_warning(&session.registry()?, subject, false, session.deadline());
        let mut warnings = Vec::from_iter(warning.unwrap_or_default());
        if arguments.force && wanted != "IMPORT" {
            warnings.push("--force has an effect only with --set import".to_owned());
        }
        if mode.as_deref() == Some("READONLY_OVERRIDE") && wanted != "READONLY_OVERRIDE" {
            warnings.push(format!(
                "the mode {wanted} has no effect while the context or the registry is in the mode READONLY_OVERRIDE"
            ));
        }
        warn(session, &warnings)?;
    }
    if session.is_json() {
        session.output.json(&json!({ "subject": subject, "mode": mode }))?;
    } else {
        session.output.line(&format!("{scope} is in the mode {}", mode.as_deref().unwrap_or("READWRITE")))?;
    }
    Ok(Exit::Success)
}
