//! `transaction`: lists, describes and terminates transactions through their coordinators.

use std::time::Duration;

use chronik_admin::{
    Transaction, describe_transaction, list_transactions, terminate_transaction, validate_termination,
};
use chronik_types::TimestampMs;
use clap::{Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;

use super::name_patterns::NamePattern;
use super::{listing, transaction_producers};
use crate::arguments::span;
use crate::clock::now;
use crate::completion::transactions;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, ids, warn};
use crate::session::Session;

/// Kafka's transaction states.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

/// Inspect transactions and producers, and abort stalled transactions.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls")]
    List(ListArguments),
    Describe(DescribeArguments),
    #[command(visible_alias = "describe-producers")]
    Producers(transaction_producers::ProducersArguments),
    #[command(visible_alias = "hanging")]
    FindHanging(transaction_producers::HangingArguments),
    Abort(transaction_producers::AbortArguments),
    #[command(aliases = ["forceTerminateTransaction", "force-terminate", "fence"])]
    Terminate(TerminateArguments),
}

/// List transactional ids with their state.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik transaction list\n  chronik transaction list --state ongoing --older-than 5m"
)]
pub(crate) struct ListArguments {
    /// Show only ids that contain this text.
    #[arg(value_name = "TEXT")]
    find: Option<String>,
    /// Show only ids that match this regular expression as a whole.
    #[arg(long, alias = "transactional-id-pattern", value_name = "REGEX", value_parser = NamePattern::parse)]
    pattern: Option<NamePattern>,
    /// Show only these states, such as Ongoing or Empty.
    #[arg(long, value_name = "STATE,…", value_delimiter = ',', value_parser = STATES, ignore_case = true, hide_possible_values = true)]
    state: Vec<String>,
    /// Show only these producer ids.
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    producer_id: Vec<i64>,
    /// Show only transactions that have been open for at least this long.
    #[arg(long, value_name = "TIME", value_parser = span)]
    older_than: Option<Duration>,
    /// Set --older-than in milliseconds, as in kafka-transactions.sh.
    #[arg(long, hide = true, conflicts_with = "older_than")]
    duration_filter: Option<u64>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct TransactionalId {
    /// Name the transactional id.
    #[arg(value_name = "ID", add = ArgValueCompleter::new(transactions))]
    id: Option<String>,
    /// Name the transactional id, as in kafka-transactions.sh.
    #[arg(long, alias = "transactionalId", hide = true, value_name = "ID")]
    transactional_id: Option<String>,
}

impl TransactionalId {
    fn describe(&self, session: &mut Session) -> Result<Transaction, CliError> {
        let id = self.id.as_deref().or(self.transactional_id.as_deref()).unwrap_or_default();
        session.execute(|client, deadline| describe_transaction(client, id, deadline))
    }
}

/// Show a transaction's state, age and partitions.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik transaction describe payments")]
pub(crate) struct DescribeArguments {
    #[command(flatten)]
    id: TransactionalId,
}

/// Abort a transactional id's open transaction in all its partitions, and fence its producer.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik transaction terminate payments --dry-run\n  \
    chronik transaction terminate payments --yes")]
pub(crate) struct TerminateArguments {
    #[command(flatten)]
    id: TransactionalId,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => list(session, &arguments),
        Command::Describe(arguments) => describe(session, &arguments),
        Command::Producers(arguments) => transaction_producers::producers(session, &arguments),
        Command::FindHanging(arguments) => transaction_producers::hanging(session, &arguments),
        Command::Abort(arguments) => match &arguments.id {
            Some(id) => {
                let transaction =
                    session.execute(|client, deadline| describe_transaction(client, id, deadline))?;
                terminate(session, &transaction, arguments.confirmation)
            }
            None => transaction_producers::abort(session, &arguments),
        },
        Command::Terminate(arguments) => {
            let transaction = arguments.id.describe(session)?;
            terminate(session, &transaction, arguments.confirmation)
        }
    }
}

fn list(session: &mut Session, arguments: &ListArguments) -> Result<Exit, CliError> {
    let mut found =
        session.execute(|client, deadline| list_transactions(client, &arguments.producer_id, deadline))?;
    let started_before =
        arguments.older_than.or(arguments.duration_filter.map(Duration::from_millis)).map(ago);
    found.retain(|it| {
        arguments.find.as_ref().is_none_or(|text| it.transactional_id.contains(text.as_str()))
            && (arguments.state.is_empty()
                || arguments.state.iter().any(|state| state.eq_ignore_ascii_case(&it.state)))
            && arguments.pattern.as_ref().is_none_or(|pattern| pattern.matches(&it.transactional_id))
            && started_before.is_none_or(|before| it.start.is_some_and(|start| start <= before))
    });
    listing::print(session, "transactions", &found, &table(&found), "no transactions found")
}

fn describe(session: &mut Session, arguments: &DescribeArguments) -> Result<Exit, CliError> {
    let transaction = arguments.id.describe(session)?;
    if session.is_json() {
        session.output.json(&transaction)?;
        return Ok(Exit::Success);
    }
    session.output.table(&table(std::slice::from_ref(&transaction)))?;
    let mut partitions = Table::new(&["TOPIC", "PARTITIONS"]);
    for topic in &transaction.topics {
        partitions.row([topic.topic.clone(), ids(&topic.partitions)]);
    }
    if !partitions.is_empty() {
        session.output.line("")?;
        session.output.table(&partitions)?;
    }
    Ok(Exit::Success)
}

fn terminate(
    session: &mut Session,
    transaction: &Transaction,
    confirmation: Confirmation,
) -> Result<Exit, CliError> {
    if transaction.state == "Ongoing" {
        let aborted = transaction.topics.iter().map(|it| (&it.topic, ids(&it.partitions)));
        warn(aborted.map(|(topic, partitions)| {
            format!("this aborts the transaction's records in {topic}, partitions {partitions}")
        }));
    }
    let table = table(std::slice::from_ref(transaction));
    let plan =
        Plan { changes: vec![transaction], table, deletes: vec![transaction.transactional_id.clone()] };
    confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| terminate_transaction(client, transaction, deadline))
    })?;
    finish_dry_run(session, confirmation.dry_run, |client, deadline| {
        validate_termination(client, transaction, deadline)
    })
}

fn table(transactions: &[Transaction]) -> Table {
    let mut table = Table::new(&[
        "TRANSACTIONAL ID",
        "STATE",
        ">PRODUCER ID",
        ">EPOCH",
        ">COORDINATOR",
        ">OPEN FOR",
        ">TIMEOUT",
    ]);
    for it in transactions {
        table.row([
            it.transactional_id.clone(),
            it.state.clone(),
            it.producer_id.to_string(),
            it.producer_epoch.to_string(),
            it.coordinator.to_string(),
            dash(it.start.map(|start| duration(now().0.saturating_sub(start.0)))),
            duration(it.timeout_ms.into()),
        ]);
    }
    table
}

/// Returns the time that is `span` in the past.
pub(super) fn ago(span: Duration) -> TimestampMs {
    TimestampMs(now().0.saturating_sub(i64::try_from(span.as_millis()).unwrap_or(i64::MAX)))
}

/// Formats milliseconds in the largest unit that leaves at least 2: `90s`, `15m`.
fn duration(ms: i64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    let (unit, unit_ms) = units.into_iter().find(|(_, unit_ms)| ms >= 2 * unit_ms).unwrap_or(("ms", 1));
    format!("{}{unit}", ms.max(0) / unit_ms)
}
