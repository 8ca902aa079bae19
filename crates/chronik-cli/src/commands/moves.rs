//! `move`: partitions on their way to other nodes.

use std::collections::BTreeMap;

use chronik_admin::{Move, moves, reassign};
use chronik_types::TopicPartition;
use clap::{Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;

use crate::completion::topics;
use crate::confirm::{Consent, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, dash, ids};
use crate::session::Session;

/// Shows partitions that move to other nodes, and has them stay where they were.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls")]
    List(ListArguments),
    Cancel(CancelArguments),
}

/// Lists partitions that move, with the bytes that are left to copy.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik move list\n  chronik move list --format json")]
pub(crate) struct ListArguments {
    /// Show it anew every 2 s.
    #[arg(short, long)]
    watch: bool,
}

/// Has partitions stay where they were before they began to move. What was copied is removed.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik move cancel orders --dry-run\n  chronik move cancel --all --yes"
)]
pub(crate) struct CancelArguments {
    /// The topics whose partitions stay.
    #[arg(required_unless_present = "all", value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// All that move.
    #[arg(long, conflicts_with = "topics")]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => session.show(arguments.watch, list),
        Command::Cancel(arguments) => cancel(session, &arguments),
    }
}

fn list(session: &mut Session) -> Result<Exit, CliError> {
    let moves = session.ask(moves)?;
    if session.is_json() {
        session.output.json(&moves)?;
    } else if moves.is_empty() {
        session.output.remark("no partition moves")?;
    } else {
        session.output.table(&table(&moves))?;
    }
    Ok(Exit::Done)
}

fn table(moves: &[Move]) -> Table {
    let mut table = Table::new(&["TOPIC", ">PARTITION", "REPLICAS THEN", "COPYING TO", "LEAVING", ">LEFT"]);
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

fn cancel(session: &mut Session, arguments: &CancelArguments) -> Result<Exit, CliError> {
    let mut found = session.ask(moves)?;
    found.retain(|it| arguments.all || arguments.topics.contains(&it.topic));
    if found.is_empty() {
        let what = if arguments.all {
            "no partition".to_owned()
        } else {
            format!("nothing of {}", arguments.topics.join(", "))
        };
        session.output.remark(&format!("{what} moves"))?;
        return Consent::nothing_to_do(session);
    }
    let stay = found.iter().map(|it| (TopicPartition::new(it.topic.as_str(), it.partition), None));
    let stay: BTreeMap<TopicPartition, Option<Vec<i32>>> = stay.collect();
    let plan = Plan { table: table(&found), changes: found, deletes: Vec::new() };
    arguments.consent.carry_out(session, &plan, |session| {
        session.ask(|client, deadline| reassign(client, &stay, deadline))
    })
}
