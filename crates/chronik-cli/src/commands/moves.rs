//! `move`: lists and cancels partition reassignments.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::{
    Layout, Reassignment, counted, name_nodes, offline_nodes, reassign, reassignments, validate_cancellations,
};
use chronik_types::TopicPartition;
use clap::{Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;

use crate::completion::topics;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, dash, ids, warn};
use crate::session::Session;

/// List and cancel partition reassignments.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls")]
    List(ListArguments),
    Cancel(CancelArguments),
}

/// List reassignments in progress, with the bytes left to copy.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik move list\n  chronik move list --format json")]
pub(crate) struct ListArguments {
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

/// Cancel reassignments, keeping the original replicas and deleting the new ones.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik move cancel orders --dry-run\n  chronik move cancel --all --yes"
)]
pub(crate) struct CancelArguments {
    /// Cancel the reassignments of these topics.
    #[arg(required_unless_present = "all", value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Cancel all reassignments.
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => session.show(arguments.watch, list),
        Command::Cancel(arguments) => cancel(session, &arguments),
    }
}

fn list(session: &mut Session) -> Result<Exit, CliError> {
    let moves = session.execute(reassignments)?;
    if session.is_json() {
        session.output.json(&moves)?;
    } else if moves.is_empty() {
        session.output.remark("no reassignments in progress")?;
    } else {
        session.output.table(&table(&moves))?;
    }
    Ok(Exit::Success)
}

fn table(moves: &[Reassignment]) -> Table {
    let mut table =
        Table::new(&["TOPIC", ">PARTITION", "TARGET REPLICAS", "ADDING", "REMOVING", ">REMAINING"]);
    for it in moves {
        let nodes = |nodes: &[i32]| if nodes.is_empty() { "-".to_owned() } else { ids(nodes) };
        let left = dash(it.bytes_left.map(bytes));
        table.row([
            it.topic.clone(),
            it.partition.to_string(),
            nodes(&it.to),
            nodes(&it.adding),
            nodes(&it.removing),
            left,
        ]);
    }
    table
}

/// Warns about the replicas that a cancellation deletes, and about the offline ones that then are not replaced.
fn warn_about_cancellations(session: &mut Session, moves: &[Reassignment]) -> Result<(), CliError> {
    let added: usize = moves.iter().map(|it| it.adding.len()).sum();
    let copied: Option<u64> = moves.iter().map(|it| it.bytes_copied).sum();
    warn((0 < added).then(|| {
        let size = copied.map_or_else(|| "of unknown size".to_owned(), |it| format!("with {}", bytes(it)));
        format!("this deletes {} {size}", counted(added, "added replica"))
    }));
    let offline = session.execute(|client, deadline| {
        Ok(offline_nodes(client, &Layout::fetch_all(client, deadline)?, deadline))
    })?;
    let kept: BTreeSet<i32> =
        moves.iter().flat_map(|it| &it.removing).filter(|it| offline.contains(it)).copied().collect();
    warn((!kept.is_empty()).then(|| {
        format!(
            "the replicas on the offline {} are not replaced, so their partitions stay under-replicated",
            name_nodes(kept)
        )
    }));
    Ok(())
}

fn cancel(session: &mut Session, arguments: &CancelArguments) -> Result<Exit, CliError> {
    let mut found = session.execute(reassignments)?;
    found.retain(|it| arguments.all || arguments.topics.contains(&it.topic));
    if found.is_empty() {
        let scope =
            if arguments.all { String::new() } else { format!(" for {}", arguments.topics.join(", ")) };
        session.output.remark(&format!("no reassignments in progress{scope}"))?;
        return Confirmation::nothing_to_do(session);
    }
    let cancellations = found.iter().map(|it| (TopicPartition::new(it.topic.as_str(), it.partition), None));
    let cancellations: BTreeMap<TopicPartition, Option<Vec<i32>>> = cancellations.collect();
    warn_about_cancellations(session, &found)?;
    let plan = Plan { table: table(&found), changes: found, deletes: Vec::new() };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| reassign(client, &cancellations, deadline))
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        validate_cancellations(client, &plan.changes, deadline)
    })
}
