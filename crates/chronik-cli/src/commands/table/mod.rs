//! `table`: the commands for Iceberg tables.

mod change;
mod read;

use chronik_admin::{
    AdminError, IcebergTable, IcebergTables, TableOperation, find_tables, shell_quote, topics_with_tables,
};
use clap::Subcommand;

use crate::error::{CliError, Exit};
use crate::output::{dash, note};
use crate::session::Session;

/// Inspect, rebuild and drop the Iceberg tables of topics.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(alias = "ls")]
    List(read::List),
    Describe(read::Describe),
    /// Empty a table and fill it again, after showing how many rows its topic no longer has.
    #[command(
        after_help = "The table keeps its location, and takes the topic's current configs. Until it has caught up, queries \
        return only some of the rows.\n\nExamples:\n  chronik table rebuild clicks --dry-run\n  chronik table rebuild clicks --yes"
    )]
    Rebuild(change::Arguments),
    /// Delete a table's files from the bucket.
    #[command(
        alias = "delete",
        after_help = "First set iceberg.mode=off, or delete the topic. If several tables have the name, pass the id from \
        'chronik table list'.\n\nExamples:\n  chronik table drop clicks --dry-run\n  chronik table drop clicks --yes"
    )]
    Drop(change::Arguments),
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => read::list(session, &arguments),
        Command::Describe(arguments) => read::describe(session, &arguments),
        Command::Rebuild(arguments) => change::run(session, TableOperation::Rebuild, &arguments),
        Command::Drop(arguments) => change::run(session, TableOperation::Drop, &arguments),
    }
}

/// Reports that deleting these topics or their records leaves the rows. `command` is the one that removes them.
pub(super) fn note_kept_rows(
    session: &mut Session,
    topics: &[String],
    command: &str,
) -> Result<(), CliError> {
    let with_tables = topics_with_tables(&session.connect()?, session.deadline());
    for topic in topics.iter().filter(|topic| with_tables.contains(*topic)) {
        note(&format!(
            "the table of {topic} keeps its rows; to remove them, run 'chronik table {command} {}' afterwards",
            shell_quote(topic)
        ));
    }
    Ok(())
}

/// Returns the table that the user means, and the others of its name. With `prefers_existing`, the name of an existing
/// topic is not ambiguous.
fn find(
    session: &mut Session,
    name: &str,
    prefers_existing: bool,
) -> Result<(IcebergTable, IcebergTables), CliError> {
    let mut found = session.execute(|client, deadline| find_tables(client, name, deadline))?;
    let message = match found.tables.as_slice() {
        [] => format!(
            "table {name} does not exist; run 'chronik table list' to see all tables, or 'chronik topic alter {} \
             iceberg.mode=text' to give a topic one",
            shell_quote(name)
        ),
        [first, others @ ..] if others.is_empty() || prefers_existing && first.has_topic => {
            return Ok((found.tables.remove(0), found));
        }
        all => format!("several tables have the name {name}; pass one of their ids: {}", identify(all)),
    };
    Err(CliError::Rejected(AdminError::Invalid(message)))
}

/// Lists the ids of tables, with what distinguishes them.
fn identify(tables: &[IcebergTable]) -> String {
    let described = tables
        .iter()
        .map(|it| format!("{} ({}, last commit {})", it.id, it.state, dash(it.committed_at.as_ref())));
    described.collect::<Vec<_>>().join(", ")
}
