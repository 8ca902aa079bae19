//! `schema list` and `schema get`.

use std::collections::BTreeSet;

use chronik_admin::schemas::{Definition, SchemaVersion, Version, qualify};
use chronik_schema::json::{Json, quote};
use chronik_schema::{Format, SchemaId};
use clap::Args;
use serde::Serialize;

use crate::commands::listing;
use crate::error::{CliError, Exit};
use crate::output::Table;
use crate::session::Session;

/// List the subjects with their latest version, or the versions of one subject.
#[derive(Debug, Args)]
#[command(
    after_help = "A subject in a context is written :.CONTEXT:SUBJECT.\n\nExamples:\n  chronik schema list\n  \
    chronik schema list orders-value --deleted"
)]
pub(crate) struct List {
    /// List the versions of this subject.
    #[arg(value_name = "SUBJECT", value_parser = super::subject)]
    subject: Option<String>,
    /// Include those that are soft-deleted.
    #[arg(long)]
    deleted: bool,
}

/// Print a schema.
#[derive(Debug, Args)]
#[command(after_help = "The schema goes to standard output, and its id and references go to standard \
    error.\n\nExamples:\n  chronik schema get orders-value\n  chronik schema get orders-value --version 1\n  \
    chronik schema get --id 1")]
pub(crate) struct Get {
    /// Print a version of this subject.
    #[arg(value_name = "SUBJECT", value_parser = super::subject, required_unless_present = "id", conflicts_with = "id")]
    subject: Option<String>,
    /// Print this version.
    #[arg(long, value_name = "N", default_value = "latest", conflicts_with = "id")]
    version: Version,
    /// Print the schema with this id or GUID.
    #[arg(long, value_name = "ID", value_parser = schema_id)]
    id: Option<SchemaId>,
    /// Look up the id in this context.
    #[arg(long, value_name = "CONTEXT", conflicts_with = "subject")]
    context: Option<String>,
}

fn schema_id(text: &str) -> Result<SchemaId, String> {
    let id = text.parse().map(SchemaId::Id).or_else(|_| text.parse().map(SchemaId::Guid));
    id.map_err(|()| "expected a number or a GUID".to_owned())
}

/// A version without its schema.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) subject: String,
    pub(super) version: i32,
    id: i32,
    #[serde(rename = "type")]
    format: &'static str,
    pub(super) deleted: bool,
}

impl From<SchemaVersion> for Row {
    fn from(SchemaVersion { subject, version, id, deleted, definition, .. }: SchemaVersion) -> Self {
        Self { subject, version, id, format: definition.format.name(), deleted }
    }
}

pub(super) fn table(rows: &[Row]) -> Table {
    let has_deleted = rows.iter().any(|row| row.deleted);
    let mut table =
        Table::new(&["SUBJECT", ">VERSION", ">ID", "TYPE", "DELETED"][..4 + usize::from(has_deleted)]);
    for row in rows {
        let cells = [row.subject.clone(), row.version.to_string(), row.id.to_string(), row.format.to_owned()];
        table.row(
            cells.into_iter().chain(has_deleted.then(|| if row.deleted { "yes" } else { "no" }.to_owned())),
        );
    }
    table
}

/// Returns all versions of a subject.
fn history(session: &mut Session, operation: &str, subject: &str) -> Result<Vec<Row>, CliError> {
    let timeout = session.timeout();
    let versions = session.call_registry(operation, |registry, _| registry.history(subject, timeout))?;
    Ok(versions.into_iter().map(Row::from).collect())
}

pub(super) fn list(session: &mut Session, arguments: &List) -> Result<Exit, CliError> {
    if let Some(subject) = &arguments.subject {
        let mut rows = history(session, &format!("cannot list the versions of subject {subject}"), subject)?;
        rows.retain(|row| arguments.deleted || !row.deleted);
        return listing::print(
            session,
            "versions",
            &rows,
            &table(&rows),
            "all versions are deleted; add --deleted",
        );
    }
    let operation = "cannot list the subjects";
    let latest = session.call_registry(operation, |registry, deadline| {
        match registry.latest_versions("", deadline) {
            // Not every registry lists schemas.
            Err(error) if error.status() == Some(404) => Ok(Vec::new()),
            result => result,
        }
    })?;
    let mut rows: Vec<Row> = latest.into_iter().map(Row::from).collect();
    let listed: BTreeSet<String> = rows.iter().map(|row| row.subject.clone()).collect();
    let all = session
        .call_registry(operation, |registry, deadline| registry.subjects(arguments.deleted, deadline))?;
    for subject in all.iter().filter(|subject| !listed.contains(*subject)) {
        rows.extend(history(session, operation, subject)?.into_iter().max_by_key(|row| !row.deleted));
    }
    rows.sort_by(|left, right| left.subject.cmp(&right.subject));
    let if_empty = "no subjects found; register a schema with 'chronik schema create SUBJECT FILE'";
    listing::print(session, "subjects", &rows, &table(&rows), if_empty)
}

pub(super) fn version(
    session: &mut Session,
    subject: &str,
    version: Version,
) -> Result<SchemaVersion, CliError> {
    let operation = format!("cannot read {}", version.describe(subject));
    session.call_registry(&operation, |registry, deadline| registry.version(subject, version, deadline))
}

pub(super) fn get(session: &mut Session, arguments: &Get) -> Result<Exit, CliError> {
    #[derive(Serialize)]
    struct ById<'a> {
        id: Option<i32>,
        #[serde(flatten)]
        definition: &'a Definition,
    }
    let (summary, definition) = if let Some(id) = arguments.id {
        let context = qualify(arguments.context.as_deref().unwrap_or_default(), "");
        let operation = format!("cannot read schema {id}");
        let definition =
            session.call_registry(&operation, |it, deadline| it.schema(id, &context, deadline))?.0;
        if session.is_json() {
            let id = if let SchemaId::Id(id) = id { Some(id) } else { None };
            session.output.json(&ById { id, definition: &definition })?;
        }
        (format!("id {id}"), definition)
    } else {
        let found = version(session, arguments.subject.as_deref().unwrap_or_default(), arguments.version)?;
        if session.is_json() {
            session.output.json(&found)?;
        }
        let deleted = if found.deleted { " (deleted)" } else { "" };
        (
            format!("subject {}, version {}{deleted}, id {}", found.subject, found.version, found.id),
            found.definition,
        )
    };
    if !session.is_json() {
        for line in
            [format!("{summary}, {}", definition.format.name())].into_iter().chain(attachments(&definition))
        {
            session.output.remark(&line)?;
        }
        if session.output.is_terminal() {
            lines(&definition).iter().try_for_each(|line| session.output.data_line(line))?;
        } else {
            session.output.raw(format!("{}\n", definition.schema.trim_end()).as_bytes())?;
        }
    }
    Ok(Exit::Success)
}

/// Describes a schema's references, metadata and rules, one per line.
pub(super) fn attachments(definition: &Definition) -> Vec<String> {
    let references = definition
        .references
        .iter()
        .map(|it| format!("reference: {}={}:{}", it.name, it.subject, it.version));
    let metadata = definition.metadata.iter().map(|it| format!("metadata: {it}"));
    references.chain(metadata).chain(definition.rule_set.iter().map(|it| format!("rule set: {it}"))).collect()
}

/// Returns a schema's lines. JSON is indented.
pub(super) fn lines(definition: &Definition) -> Vec<String> {
    let mut lines = Vec::new();
    match Json::parse(&definition.schema).ok().filter(|_| definition.format != Format::Protobuf) {
        Some(json) => indent(&json, "", "", "", &mut lines),
        None => lines.extend(definition.schema.lines().map(|line| line.replace('\t', "  "))),
    }
    lines
}

/// Adds a value's lines. The parser has bounded its depth.
fn indent(json: &Json, margin: &str, label: &str, comma: &str, lines: &mut Vec<String>) {
    let (children, [open, close]): (Vec<(String, &Json)>, _) = match (json.as_object(), json.as_array()) {
        (Some(members), _) => {
            (members.iter().map(|(name, it)| (quote(name) + ": ", it)).collect(), ['{', '}'])
        }
        (_, items) => (items.unwrap_or_default().iter().map(|it| (String::new(), it)).collect(), ['[', ']']),
    };
    if children.is_empty() {
        return lines.push(format!("{margin}{label}{json}{comma}"));
    }
    lines.push(format!("{margin}{label}{open}"));
    for (at, (label, child)) in children.iter().enumerate() {
        indent(child, &format!("{margin}  "), label, if at + 1 < children.len() { "," } else { "" }, lines);
    }
    lines.push(format!("{margin}{close}{comma}"));
}
