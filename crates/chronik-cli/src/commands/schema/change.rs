//! `schema create`, `schema check` and `schema delete`.

use chronik_admin::AdminError;
use chronik_admin::schemas::{self, Definition, Reference, Version, context_of, parse_reference, qualify};
use chronik_schema::Format;
use clap::Args;
use serde_json::json;

use super::{file, read, warn};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::session::Session;

/// A schema for a subject.
#[derive(Debug, Args)]
pub(crate) struct Candidate {
    /// Use this subject.
    #[arg(value_name = "SUBJECT", value_parser = super::subject)]
    subject: String,
    /// Read the schema from this file; - is standard input.
    #[arg(value_name = "FILE")]
    file: String,
    /// Read the file as avro, protobuf or json. [default: by its extension and content]
    #[arg(long = "type", value_name = "TYPE", value_parser = file::format)]
    schema_type: Option<Format>,
    /// Resolve an Avro type, a Protobuf import or a JSON $ref with a subject's version, by default its latest.
    #[arg(long = "reference", value_name = "NAME=SUBJECT[:VERSION]", value_parser = parse_reference)]
    references: Vec<(String, String, Version)>,
    /// Ignore differences in order and spelling that do not change the schema's meaning.
    #[arg(long)]
    normalize: bool,
}

/// Check whether a schema is compatible with a subject, without registering it.
#[derive(Debug, Args)]
#[command(
    after_help = "The command exits with code 10 if the schema is incompatible or invalid.\n\nExamples:\n  \
    chronik schema check orders-value order.avsc"
)]
pub(crate) struct Check {
    #[command(flatten)]
    candidate: Candidate,
    /// Compare only with this version. [default: as the subject's compatibility level requires]
    #[arg(long, value_name = "N")]
    version: Option<Version>,
}

/// Delete a subject or one of its versions.
#[derive(Debug, Args)]
#[command(
    after_help = "After a soft deletion, consumers can still read the schema by its id. After a permanent one, \
    its records cannot be decoded, unless another subject has the schema.\n\nExamples:\n  chronik schema delete \
    invoices-value --version 1 --dry-run\n  chronik schema delete invoices-value --permanent --yes"
)]
pub(crate) struct Delete {
    /// Delete this subject.
    #[arg(value_name = "SUBJECT", value_parser = super::subject)]
    subject: String,
    /// Delete only this version.
    #[arg(long, value_name = "N")]
    version: Option<Version>,
    /// Delete permanently instead of softly.
    #[arg(long)]
    permanent: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Candidate {
    fn definition(&self, session: &mut Session) -> Result<Definition, CliError> {
        let mut definition = file::read_schema(&self.file, self.schema_type).map_err(|error| {
            if [".avsc", ".proto", ".json"].iter().any(|extension| self.subject.ends_with(extension)) {
                CliError::Usage(format!("{error}; the subject comes first, and then the file"))
            } else {
                error
            }
        })?;
        for (name, subject, version) in self.references.iter().cloned() {
            if definition.references.iter().any(|it| it.name == name) {
                return Err(CliError::Usage(format!("--reference {name} is given twice; remove one")));
            }
            let version =
                read::version(session, &qualify(context_of(&self.subject), &subject), version)?.version;
            definition.references.push(Reference { name, subject, version });
        }
        Ok(definition)
    }
}

pub(super) fn create(session: &mut Session, candidate: &Candidate) -> Result<Exit, CliError> {
    let (Candidate { subject, normalize, .. }, definition) = (candidate, candidate.definition(session)?);
    let format = definition.format.name();
    let operation = format!("cannot register {} as {format} in subject {subject}", candidate.file);
    let schema = schemas::Candidate { subject, definition: &definition, normalize: *normalize };
    session.announce_registry_change()?;
    let (registered, is_new) =
        session.call_registry(&operation, |registry, deadline| schema.register(registry, deadline))?;
    let (id, version, warnings) = (registered.id, registered.version, &registered.warnings);
    warn(session, warnings)?;
    if session.is_json() {
        let document = json!({
            "subject": subject, "version": version, "id": id, "type": format, "is_new": is_new, "warnings": warnings
        });
        session.output.json(&document)?;
    } else {
        let verb = if is_new { "registered" } else { "already registered" };
        let version = version.map_or_default(|version| format!(", version {version}"));
        session.output.line(&format!("{verb}: subject {subject}{version}, id {id}, {format}"))?;
    }
    Ok(Exit::Success)
}

pub(super) fn check(session: &mut Session, arguments: &Check) -> Result<Exit, CliError> {
    let Check { candidate, version } = arguments;
    let (Candidate { subject, file, normalize, .. }, definition) =
        (candidate, candidate.definition(session)?);
    let operation = format!("cannot check {file} against subject {subject}");
    let schema = schemas::Candidate { subject, definition: &definition, normalize: *normalize };
    let (result, exists) =
        session.call_registry(&operation, |registry, deadline| schema.check(registry, *version, deadline))?;
    if !exists {
        session
            .output
            .remark(&format!("subject {subject} has no versions yet; check its spelling if it should"))?;
    }
    warn(session, &result.warnings)?;
    let caveats = schema.caveats(&session.registry()?, exists, session.deadline());
    warn(session, &caveats)?;
    if session.is_json() {
        session.output.json(&result)?;
    } else {
        let verdict = if result.is_compatible { "compatible" } else { "incompatible" };
        session.output.line(&format!("{file} is {verdict} with subject {subject}"))?;
        for message in &result.messages {
            let (reason, remedy) = message.split_once(" Remedy: ").unwrap_or((message, ""));
            session.output.line(&format!("- {reason}"))?;
            if !remedy.is_empty() {
                session.output.line(&format!("  Remedy: {remedy}"))?;
            }
        }
    }
    Ok(Exit::from_health(result.is_compatible))
}

pub(super) fn delete(session: &mut Session, arguments: &Delete) -> Result<Exit, CliError> {
    let Delete { subject, permanent, .. } = arguments;
    // The version that the plan shows is deleted, even if a newer one arrives during the prompt.
    let version =
        arguments.version.map(|it| read::version(session, subject, it)).transpose()?.map(|it| it.version);
    let object = version.map_or_default(|version| format!("version {version} of "));
    let operation = format!("cannot delete {object}subject {subject}");
    let timeout = session.timeout();
    let mut versions = session.call_registry(&operation, |registry, _| registry.history(subject, timeout))?;
    versions.retain(|found| version.is_none_or(|it| it == found.version) && (*permanent || !found.deleted));
    let rows: Vec<_> = versions.iter().cloned().map(read::Row::from).collect();
    if rows.is_empty() {
        let reason = "it is already soft-deleted; add --permanent to delete it permanently".to_owned();
        return Err(CliError::Rejected(AdminError::Rejected { operation, reason }));
    }
    if let Some(row) =
        rows.first().filter(|row| row.subject != subject.strip_prefix(":.:").unwrap_or(subject))
    {
        let reason =
            format!("it is an alias of {}; name that subject, or reset the alias's config", row.subject);
        return Err(CliError::Rejected(AdminError::Rejected { operation, reason }));
    }
    if let Some(reason) = session
        .call_registry(&operation, |registry, _| registry.deletion_obstacle(&versions, *permanent, timeout))?
    {
        return Err(CliError::Rejected(AdminError::Rejected { operation, reason }));
    }
    if *permanent {
        session
            .output
            .remark("records with these ids cannot be decoded afterwards, unless another subject has them")?;
    }
    let is_live = rows.iter().any(|row| !row.deleted);
    let plan = Plan { table: read::table(&rows), changes: rows, deletes: vec![subject.clone()] };
    let target = session.registry_name()?;
    arguments.confirmation.confirm_for(session, &target, &plan, |session| {
        session.call_registry(&operation, |registry, deadline| {
            let steps = [is_live.then_some(false), permanent.then_some(true)];
            steps
                .into_iter()
                .flatten()
                .try_for_each(|permanent| registry.delete(subject, version, permanent, deadline))
        })
    })
}
