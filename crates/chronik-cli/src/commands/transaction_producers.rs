//! The `transaction` subcommands that work on partitions: `producers`, `find-hanging` and `abort`.

use std::time::Duration;

use chronik_admin::{
    ActiveProducer, AdminError, Layout, abort_transaction, describe_producers, find_hanging,
    owning_transaction, shell_quote, short_time, validate_abort,
};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::listing;
use super::position::Selection;
use super::transaction::ago;
use crate::arguments::span;
use crate::clock::now;
use crate::completion::{nodes, topics, transactions};
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash};
use crate::session::Session;

#[derive(Debug, Args)]
struct Scope {
    /// Search only these topics. [default: all topics]
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Search only these topics, as in kafka-transactions.sh and rpk.
    #[arg(short, long, alias = "topics", hide = true, value_delimiter = ',')]
    topic: Vec<String>,
    /// Search only these partitions.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Search only the partitions that have a replica on this node.
    #[arg(long, alias = "broker-id", value_name = "ID", add = ArgValueCompleter::new(nodes))]
    node: Option<i32>,
}

impl Scope {
    fn resolve(
        &self,
        client: &Client,
        deadline: Deadline,
    ) -> Result<(Layout, Vec<TopicPartition>), AdminError> {
        let topics = [&*self.topics, &self.topic].concat();
        let layout = if topics.is_empty() {
            Layout::fetch_all(client, deadline)
        } else {
            Layout::fetch(client, &topics, deadline)
        }?;
        let mut ids =
            Selection { topics: &topics, partitions: &self.partitions, group: None }.ids(&layout)?;
        if let Some(node) = self.node {
            ids.retain(|id| layout.partition(id).is_some_and(|partition| partition.replicas.contains(&node)));
            if ids.is_empty() && !layout.has_node(node) {
                return Err(AdminError::Invalid(format!(
                    "node {node} does not exist; run 'chronik node list'"
                )));
            }
        }
        Ok((layout, ids))
    }
}

/// List the idempotent and transactional producers of partitions, with their open transactions.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik transaction producers orders -p 0")]
pub(crate) struct ProducersArguments {
    #[command(flatten)]
    scope: Scope,
}

/// Find transactions that are open in a partition but unknown to every coordinator.
#[derive(Debug, Args)]
#[command(
    after_help = "A hanging transaction blocks read_committed consumers until it is aborted. The command exits \
    with code 10 if it finds one. It requires DESCRIBE on all transactional ids; otherwise it also reports live \
    transactions.\n\nExamples:\n  chronik transaction find-hanging\n  \
    chronik transaction find-hanging orders --older-than 1m"
)]
pub(crate) struct HangingArguments {
    #[command(flatten)]
    scope: Scope,
    /// Skip producers that wrote within this time.
    #[arg(long, value_name = "TIME", value_parser = span, default_value = "15m")]
    older_than: Duration,
    /// Set --older-than in minutes, as in kafka-transactions.sh.
    #[arg(long, hide = true, conflicts_with = "older_than")]
    max_transaction_timeout: Option<u32>,
}

/// Abort a hanging transaction in one partition.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik transaction abort --topic orders -p 0 --start-offset 42 --dry-run\n  \
    chronik transaction abort payments --yes"
)]
pub(crate) struct AbortArguments {
    /// Abort this transactional id's transaction in all its partitions instead, like 'transaction terminate'.
    #[arg(value_name = "ID", conflicts_with_all = ["topic", "partition", "start_offset", "producer_id"], add = ArgValueCompleter::new(transactions))]
    pub(super) id: Option<String>,
    /// Name the topic.
    #[arg(short, long, value_name = "TOPIC", required_unless_present = "id", add = ArgValueCompleter::new(topics))]
    topic: Option<String>,
    /// Name the partition.
    #[arg(short, long, value_name = "N", required_unless_present = "id")]
    partition: Option<i32>,
    /// Select the transaction that starts at this offset.
    #[arg(long, value_name = "OFFSET", required_unless_present_any = ["id", "producer_id"], value_parser = crate::arguments::integer::<i64>)]
    start_offset: Option<i64>,
    /// Select the transaction of this producer.
    #[arg(long, value_name = "ID")]
    producer_id: Option<i64>,
    /// Require this producer epoch, as in kafka-transactions.sh.
    #[arg(long, hide = true, requires = "producer_id")]
    producer_epoch: Option<i32>,
    /// Write the marker with this coordinator epoch, as in kafka-transactions.sh.
    #[arg(long, hide = true, requires = "producer_id", allow_negative_numbers = true)]
    coordinator_epoch: Option<i32>,
    /// Abort even a live transaction, which can then still commit in its other partitions.
    #[arg(long)]
    allow_live: bool,
    #[command(flatten)]
    pub(super) confirmation: Confirmation,
}

pub(super) fn producers(session: &mut Session, arguments: &ProducersArguments) -> Result<Exit, CliError> {
    let found = session.execute(|client, deadline| {
        let (layout, ids) = arguments.scope.resolve(client, deadline)?;
        describe_producers(client, &layout, &ids, deadline)
    })?;
    listing::print(
        session,
        "producers",
        &found,
        &table(&found),
        "no idempotent or transactional producers found",
    )
}

pub(super) fn hanging(session: &mut Session, arguments: &HangingArguments) -> Result<Exit, CliError> {
    let minutes = arguments.max_transaction_timeout.map(|minutes| Duration::from_mins(minutes.into()));
    let written_before = ago(minutes.unwrap_or(arguments.older_than));
    let found = session.execute(|client, deadline| {
        let (layout, ids) = arguments.scope.resolve(client, deadline)?;
        find_hanging(client, &layout, &ids, written_before, deadline)
    })?;
    listing::print(session, "hanging", &found, &table(&found), "no hanging transactions found")?;
    if let Some(first) = found.first() {
        session.output.remark(&format!(
            "to abort the first: chronik transaction abort --topic {} -p {} --start-offset {}",
            shell_quote(&first.topic),
            first.partition,
            dash(first.transaction_start_offset)
        ))?;
    }
    Ok(Exit::from_health(found.is_empty()))
}

pub(super) fn abort(session: &mut Session, arguments: &AbortArguments) -> Result<Exit, CliError> {
    let (topics, partitions) = (arguments.topic.as_slice(), arguments.partition.as_slice());
    let (layout, mut producer) = session.execute(|client, deadline| {
        let layout = Layout::fetch(client, topics, deadline)?;
        let ids = Selection { topics, partitions, group: None }.ids(&layout)?;
        let found = describe_producers(client, &layout, &ids, deadline)?.into_iter().find(|it| {
            it.transaction_start_offset.is_some_and(|start| arguments.start_offset.is_none_or(|wanted| wanted == start))
                && arguments.producer_id.is_none_or(|id| id == it.producer_id)
                && arguments.producer_epoch.is_none_or(|epoch| epoch == it.producer_epoch)
        });
        let producer = found.ok_or_else(|| {
            AdminError::Invalid(format!(
                "no open transaction in {} matches; run 'chronik transaction producers' to see them",
                dash(ids.first())
            ))
        })?;
        if !arguments.allow_live
            && let Some(live) = owning_transaction(client, &producer, deadline)?
        {
            return Err(AdminError::Rejected {
                operation: format!("cannot abort the transaction in {} alone", dash(ids.first())),
                reason: format!(
                    "it is not hanging and could still commit in other partitions; run 'chronik transaction terminate \
                     {}', or use --allow-live",
                    shell_quote(&live.transactional_id)
                ),
            });
        }
        Ok((layout, producer))
    })?;
    let current_epoch = producer.coordinator_epoch;
    producer.coordinator_epoch =
        arguments.coordinator_epoch.filter(|epoch| *epoch >= 0).or(producer.coordinator_epoch);
    let table = table(std::slice::from_ref(&producer));
    let plan = Plan { changes: vec![&producer], table, deletes: vec![producer.producer_id.to_string()] };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| abort_transaction(client, &layout, &producer, deadline))
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        validate_abort(client, &layout, &producer, deadline)?;
        match current_epoch.filter(|_| producer.coordinator_epoch < current_epoch) {
            Some(epoch) => Err(AdminError::Invalid(format!(
                "cannot abort the transaction: --coordinator-epoch is below the partition's {epoch}; omit it"
            ))),
            None => Ok(()),
        }
    })
}

fn table(producers: &[ActiveProducer]) -> Table {
    let mut table = Table::new(&[
        "TOPIC",
        ">PARTITION",
        ">PRODUCER ID",
        ">EPOCH",
        ">LAST SEQUENCE",
        "LAST WRITE",
        ">OPEN AT OFFSET",
    ]);
    for it in producers {
        table.row([
            it.topic.clone(),
            it.partition.to_string(),
            it.producer_id.to_string(),
            it.producer_epoch.to_string(),
            dash(it.last_sequence),
            short_time(it.last_timestamp, now()),
            dash(it.transaction_start_offset),
        ]);
    }
    table
}
