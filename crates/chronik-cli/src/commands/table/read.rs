//! `table list` and `table describe`.

use chronik_admin::{IcebergTable, catalog_url, counted, list_tables, shell_quote, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::commands::listing::finish;
use crate::completion::tables;
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, dash};
use crate::session::Session;

const INCOMPLETE: &str = "the result is incomplete";

/// List tables with their state, lag and rows, including those of deleted topics.
#[derive(Debug, Args)]
#[command(
    after_help = "LAG counts the uploaded offsets that a table has not read, and GAPS those that the topic deleted \
    first. See docs/tables.md.\n\nExamples:\n  chronik table list\n  chronik table list --format json"
)]
pub(crate) struct List {
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

/// Show a table's location, state, gaps, last error and columns, and how to query it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik table describe clicks")]
pub(crate) struct Describe {
    /// Select the table of this topic, or with this id.
    #[arg(value_name = "TOPIC|ID", allow_hyphen_values = true, add = ArgValueCompleter::new(tables))]
    table: String,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

#[derive(Serialize)]
struct DescribeOutput<'a> {
    #[serde(flatten)]
    table: IcebergTable,
    catalog_url: Option<String>,
    query: Vec<String>,
    missing: &'a [String],
}

pub(super) fn list(session: &mut Session, arguments: &List) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let found = session.execute(list_tables)?;
        if session.is_json() {
            session.output.json(&found)?;
        } else if found.tables.is_empty() && found.missing.is_empty() {
            session
                .output
                .remark("no tables; to add one, run 'chronik topic alter TOPIC iceberg.mode=text'")?;
        } else if !found.tables.is_empty() {
            // Only text columns are truncated, and an id must stay whole.
            let mut table =
                Table::new(&["TABLE", "STATE", ">LAG", ">ROWS", ">INVALID", ">GAPS", ">SIZE", ">ID"]);
            for it in &found.tables {
                let unpublished = if it.publish_error.is_some() { ", unpublished" } else { "" };
                let warned = if it.warnings.is_empty() { "" } else { ", warning" };
                let state = format!("{}{unpublished}{warned}", it.state);
                let [lag, rows, invalid, skipped] =
                    [it.lag_records, it.row_count, it.invalid_row_count, it.skipped_count].map(number);
                table.row([
                    dash(it.topic.as_ref()),
                    state,
                    lag,
                    rows,
                    invalid,
                    skipped,
                    dash(it.size_bytes.map(bytes)),
                    it.id.clone(),
                ]);
            }
            session.output.table(&table)?;
        }
        finish(session, INCOMPLETE, &found.missing, arguments.watch)
    })
}

pub(super) fn describe(session: &mut Session, arguments: &Describe) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let (table, others) = super::find(session, &arguments.table, true)?;
        let is_described = !table.is_unknown() && !table.lacks_writer();
        let client = session.connect()?;
        let catalog_url = table.has_topic.then(|| catalog_url(&client, session.deadline())).flatten();
        let query = table.query(catalog_url.as_deref(), client.security().has_sasl());
        if session.is_json() {
            session.output.json(&DescribeOutput { table, catalog_url, query, missing: &others.missing })?;
        } else {
            for (label, text) in facts(&table) {
                session.output.line(&format!("{label:<14}{text}"))?;
            }
            session.output.line("")?;
            print_columns(session, &table)?;
            session.output.line("To query it with DuckDB:")?;
            query.iter().try_for_each(|line| session.output.line(&format!("  {line}")))?;
        }
        if !others.tables.is_empty() {
            session.output.remark(&format!(
                "deleted topics of this name have tables too: {}",
                super::identify(&others.tables)
            ))?;
        }
        if is_described && !others.missing.is_empty() {
            let operation = "other tables of this name may be missing";
            session.output.remark(&CliError::no_data(operation, &others.missing).to_string())?;
            return Ok(Exit::Success);
        }
        finish(session, INCOMPLETE, &others.missing, arguments.watch)
    })
}

fn print_columns(session: &mut Session, table: &IcebergTable) -> std::io::Result<()> {
    if table.columns.is_empty() {
        let cause = "the columns require a first commit, READ on the topic, and upgraded nodes";
        return session.output.remark(cause);
    }
    // A table would truncate a nested type.
    let width = table.columns.iter().map(|it| it.name.chars().count()).max().unwrap_or_default();
    session.output.line("Columns:")?;
    for it in &table.columns {
        let required = if it.is_required { ", required" } else { "" };
        session.output.data_line(&format!("  {:<width$}  {}{required}", it.name, it.kind))?;
    }
    session.output.line("")
}

fn facts(it: &IcebergTable) -> Vec<(&'static str, String)> {
    let layout = match it.partition_by.as_deref() {
        _ if it.is_upsert => ", one row per key".to_owned(),
        None | Some("none") => String::new(),
        Some(unit) => format!(", partitioned by {unit}"),
    };
    let size = it
        .size_bytes
        .zip(it.file_count)
        .map(|(size, files)| format!("{} in {}", bytes(size), counted(files, "file")));
    let commit =
        it.committed_at.as_ref().zip(it.version).map(|(time, version)| format!("{time}, version {version}"));
    let mut facts = vec![
        ("Table", dash(it.topic.as_ref())),
        ("Id", it.id.clone()),
        ("State", it.state.clone()),
        ("Writer", dash(it.writer.map(|node| format!("node {node}")))),
        ("Mode", dash(it.mode.as_ref()) + &layout),
        ("Location", it.location.clone()),
        ("Rows", number(it.row_count)),
        ("Invalid rows", number(it.invalid_row_count)),
        ("Size", dash(size)),
        ("Last commit", dash(commit)),
        (
            "Interval",
            dash(it.commit_interval_ms.map(|ms| {
                format!("{} ms (iceberg.commit.interval.ms); a row takes up to two", with_separators(ms))
            })),
        ),
        ("Lag", dash(it.lag_records.map(|count| counted(count, "uploaded record")))),
        ("Gaps", dash(it.skipped_count.map(|count| counted(count, "offset")))),
    ];
    facts.extend(it.gaps.iter().map(|gap| {
        (
            "",
            format!(
                "partition {}: {} to {}",
                gap.partition,
                gap.start_offset,
                gap.end_offset.saturating_sub(1)
            ),
        )
    }));
    let rebuild = format!("'chronik table rebuild {}'", shell_quote(it.name()));
    if Some(0) < it.invalid_row_count {
        facts.push(("Invalid", format!("kafka_error has the reasons; {rebuild} decodes them again")));
    }
    if it.may_lack_tombstones {
        facts.push(("Tombstones", format!("some may have been missed; {rebuild} removes their keys")));
    }
    facts.extend(it.warnings.iter().map(|warning| ("Warning", warning.clone())));
    facts.extend(it.published_version.map(|version| ("Published", format!("version {version}"))));
    facts.extend(it.publish_error.clone().map(|error| ("Publish error", error)));
    let time = it.last_error_at.as_ref().map_or_default(|time| format!(" ({time})"));
    facts.push(("Last error", dash(it.last_error.as_ref()) + &time));
    facts
}

fn number(count: Option<u64>) -> String {
    dash(count.map(with_separators))
}
