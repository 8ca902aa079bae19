//! `schema export` and `schema import`.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_admin::schemas::{self, ImportPlan, Registry, RegistryStatus, StoredSettings, scope_name};
use chronik_admin::{AdminError, counted};
use chronik_client::Client;
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::file::read_text;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::registry::registry_failure;
use crate::session::Session;

const EXPORT_BYTES_MAX: u64 = 1 << 30;
const EXPORTING: &str = "cannot export the schemas";

/// Print all schemas, configs and modes as one JSON document.
#[derive(Debug, Args)]
#[command(
    after_help = "The export includes soft-deleted versions. It requires DESCRIBE on all subjects and READ on the \
    registry's topic; without them, the command prints what it can read, and exits with code 1. An external registry \
    does not list names that have a config but no version, such as aliases; add them with --also.\n\nExamples:\n  chronik schema export --format json\n  chronik schema export > schemas.json"
)]
pub(crate) struct Export {
    /// Also export the config and the mode of this name, which has no version.
    #[arg(long, value_name = "SUBJECT", value_parser = super::subject)]
    also: Vec<String>,
}

/// Add an export to the registry, with the same ids and versions.
#[derive(Debug, Args)]
#[command(
    after_help = "The command first lists all problems, such as an id or a version that already names another \
    schema, and changes nothing if there are any. A schema that Chronik cannot parse is stored as text, with a warning. \
    The command also reserves the ids of permanently deleted schemas. While it runs, the \
    registry is in the mode IMPORT and rejects other registrations; afterwards it has the export's modes. After an \
    interruption, run it again.\n\nExamples:\n  chronik schema import schemas.json --yes"
)]
pub(crate) struct Import {
    /// Read this output of 'chronik schema export'; - is standard input.
    #[arg(value_name = "FILE")]
    file: String,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) fn export(session: &mut Session, arguments: &Export) -> Result<Exit, CliError> {
    let names: BTreeSet<String> = arguments.also.iter().cloned().collect();
    let (is_external, timeout) = (session.external_registry()?.is_some(), session.timeout());
    let (export, gap) = if is_external {
        (session.call_registry(EXPORTING, |registry, _| registry.export(&names, None, timeout))?, None)
    } else {
        export_own(session, &names)?
    };
    session.output.json(&export)?;
    let subjects: BTreeSet<&str> = export.versions.iter().map(|version| &*version.subject).collect();
    let (versions, subjects) =
        (counted(export.versions.len(), "version"), counted(subjects.len(), "subject"));
    session.output.remark(&format!("exported {versions} of {subjects}"))?;
    for name in
        names.iter().filter(|name| export.settings.iter().all(|it| it.subject.as_ref() != Some(*name)))
    {
        note(&format!("warning: --also {name} adds nothing, because that name has no config or mode"));
    }
    if is_external {
        note(
            "an external registry does not list aliases and other names without a version; add them with --also",
        );
    }
    let dangling =
        || Some(format!("{}; check the user's permissions, and export again", export.dangling_reference()?));
    match gap.or_else(dangling) {
        Some(reason) => Err(CliError::Rejected(AdminError::Rejected {
            operation: "the export is incomplete".to_owned(),
            reason,
        })),
        None => Ok(Exit::Success),
    }
}

/// Exports the cluster's own registry. Also returns what the export lacks, if anything.
fn export_own(
    session: &mut Session,
    names: &BTreeSet<String>,
) -> Result<(schemas::Export, Option<String>), CliError> {
    let (before, timeout) = (session.call_registry(EXPORTING, Registry::status)?, session.timeout());
    let stored = read_stored(&session.connect()?, &before, timeout);
    let (export, stored) = session.call_registry(EXPORTING, |registry, _| {
        match registry.export(names, stored.as_ref().ok(), timeout) {
            // The topic has names that the user may not read.
            Err(error) if error.status() == Some(403) && stored.is_ok() => {
                Ok((registry.export(names, None, timeout)?, Err(error.to_string())))
            }
            export => Ok((export?, stored.map(drop).map_err(|error| error.to_string()))),
        }
    })?;
    // The registry filters its lists, but not its counts. They may change during the export.
    let after = session.call_registry(EXPORTING, Registry::status)?;
    let (subjects, schemas) = export.counts();
    let counts = [
        ("subjects", subjects, before.subjects.min(after.subjects)),
        ("schemas", schemas, before.schemas.min(after.schemas)),
    ];
    let hidden =
        counts.into_iter().find(|(_, count, all)| (*count as u64) < *all).map(|(noun, count, all)| {
            format!("it has {count} of {all} {noun}; grant the user DESCRIBE on all topics, and export again")
        });
    let unlisted = stored
        .err()
        .map(|cause| format!("it may lack the configs, modes and ids of names without a version: {cause}"));
    Ok((export, hidden.or(unlisted)))
}

fn read_stored(
    client: &Client,
    status: &RegistryStatus,
    timeout: Duration,
) -> Result<StoredSettings, AdminError> {
    match &*status.owner {
        "missing" => Ok(StoredSettings::default()),
        _ => StoredSettings::read(client, &status.topic, timeout),
    }
}

#[derive(Serialize)]
struct Change {
    action: &'static str,
    subject: Option<String>,
    details: String,
}

pub(super) fn import(session: &mut Session, arguments: &Import) -> Result<Exit, CliError> {
    let export: schemas::Export = serde_json::from_str(&read_text(&arguments.file, EXPORT_BYTES_MAX)?)
        .map_err(|error| {
            CliError::Usage(format!(
                "{} is not the output of 'chronik schema export': {error}",
                arguments.file
            ))
        })?;
    let (registry, timeout) = (session.registry()?, session.timeout());
    // Without the topic, the plan does not know the permanently deleted ids, which the registry may refuse.
    let stored = if session.external_registry()?.is_some() {
        None
    } else {
        let status = session.call_registry("cannot import the schemas", Registry::status)?;
        read_stored(&session.connect()?, &status, timeout).ok()
    };
    let import = ImportPlan::new(&registry, stored.as_ref(), &export, timeout).map_err(registry_failure)?;
    for warning in &import.warnings {
        note(&format!("warning: {warning}"));
    }
    if !import.problems.is_empty() {
        for problem in &import.problems {
            note(&format!("problem: {problem}"));
        }
        return Err(CliError::Rejected(AdminError::Invalid(format!(
            "cannot import the schemas because of the {} above. Nothing was changed",
            counted(import.problems.len(), "problem")
        ))));
    }
    if import.is_empty() {
        session.output.remark("the registry already has everything in the export")?;
        return Confirmation::nothing_to_do(session);
    }
    let change =
        |action, subject: Option<&String>, details| Change { action, subject: subject.cloned(), details };
    let additions = import.additions.iter();
    let changes: Vec<Change> =
        additions
            .map(|it| change("add", Some(&it.subject), format!("version {}, id {}", it.version, it.id)))
            .chain(
                import
                    .deletions
                    .iter()
                    .map(|(it, number)| change("soft-delete", Some(it), format!("version {number}"))),
            )
            .chain(import.max_ids.iter().map(|(context, id)| {
                change("reserve ids", None, format!("up to {id}, in context '{context}'"))
            }))
            .chain(
                import
                    .configs
                    .iter()
                    .map(|(it, config)| change("set config", it.as_ref(), json!(config).to_string())),
            )
            .chain(import.modes.iter().map(|(it, mode)| change("set mode", it.as_ref(), mode.clone())))
            .collect();
    let mut table = Table::new(&["ACTION", "SUBJECT", "DETAILS"]);
    for Change { action, subject, details } in &changes {
        table.row([
            (*action).to_owned(),
            subject.clone().unwrap_or_else(|| scope_name(None)),
            details.clone(),
        ]);
    }
    let target = session.registry_name()?;
    arguments.confirmation.confirm_for(
        session,
        &target,
        &Plan { changes, table, deletes: Vec::new() },
        |_| {
            import.apply(&registry, &export, timeout).map_err(|error| {
                note("the import is incomplete; remove the cause, and run the command again");
                registry_failure(error)
            })
        },
    )
}
