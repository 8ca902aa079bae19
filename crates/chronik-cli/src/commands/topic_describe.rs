//! `topic describe`: shows a topic's settings and partitions.

use chronik_admin::{PartitionDetail, TopicDetail, add_tiers, counted, describe_topics, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::completion::topics;
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, dash, ids};
use crate::session::Session;
use crate::settings::format_value;

/// Show the configuration overrides and partitions of topics.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik topic describe orders\n  chronik topic describe orders --format json"
)]
pub(crate) struct Arguments {
    /// Describe these topics.
    #[arg(required = true, value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

#[derive(Serialize)]
struct DescribeOutput<'a> {
    topics: &'a [TopicDetail],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| show(session, arguments))
}

fn show(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let topics = session.execute(|client, deadline| {
        let mut topics = describe_topics(client, &arguments.topics, deadline)?;
        add_tiers(client, &mut topics, deadline)?;
        Ok(topics)
    })?;
    if session.is_json() {
        session.output.json(&DescribeOutput { topics: &topics })?;
        return Ok(Exit::Success);
    }
    for (index, topic) in topics.iter().enumerate() {
        if index > 0 {
            session.output.line("")?;
        }
        session.output.line(&summary(topic))?;
        if let Some(link) = &topic.mirror_of_link {
            session.output.line(&format!("It is a read-only mirror of link {link}. To write to it, run 'chronik link promote {link} {}'.", topic.topic))?;
        }
        session.output.table(&if topic.is_tiered() { tiered_table(topic) } else { table(topic) })?;
    }
    if let Some(warning) = topics.first().and_then(|topic| topic.stale_warning.as_ref()) {
        session.output.remark(warning)?;
    }
    Ok(Exit::Success)
}

fn table(topic: &TopicDetail) -> Table {
    let mut table = Table::new(&["PARTITION", ">LEADER", "REPLICAS", "IN SYNC", ">START", ">END", ">SIZE"]);
    for partition in &topic.partitions {
        table.row(row(partition));
    }
    table
}

fn tiered_table(topic: &TopicDetail) -> Table {
    let mut table = Table::new(&[
        "PARTITION",
        ">LEADER",
        "REPLICAS",
        "IN SYNC",
        ">START",
        ">LOCAL START",
        ">END",
        ">LOCAL SIZE",
        ">REMOTE SIZE",
    ]);
    for partition in &topic.partitions {
        let [index, leader, replicas, in_sync, start, end, size] = row(partition);
        let (local_start, remote_size) =
            (offset(partition.local_start), dash(partition.remote_bytes.map(bytes)));
        table.row([index, leader, replicas, in_sync, start, local_start, end, size, remote_size]);
    }
    table
}

fn offset(offset: Option<i64>) -> String {
    dash(offset.and_then(|offset| u64::try_from(offset).ok()).map(with_separators))
}

fn row(partition: &PartitionDetail) -> [String; 7] {
    // An offline partition can keep its last replica in the ISR.
    let is_fully_replicated =
        partition.leader.is_some() && partition.in_sync.len() == partition.replicas.len();
    let in_sync = if is_fully_replicated {
        "all".to_owned()
    } else {
        dash(Some(ids(&partition.in_sync)).filter(|ids| !ids.is_empty()))
    };
    [
        partition.partition.to_string(),
        partition.leader.map_or_else(|| "offline".to_owned(), |leader| leader.to_string()),
        ids(&partition.replicas),
        in_sync,
        offset(partition.start),
        offset(partition.end),
        dash(partition.size_bytes.map(bytes)),
    ]
}

/// Summarizes the topic: `payments is compacted. 3 partitions, 3 replicas, min.insync.replicas 1; other settings use
/// cluster defaults.`
fn summary(topic: &TopicDetail) -> String {
    let name = &topic.topic;
    let kind = match topic.config("cleanup.policy") {
        Some("compact") => format!("{name} is compacted. "),
        Some("compact,delete" | "delete,compact") => {
            format!("{name} is compacted, and retention also applies. ")
        }
        Some(_) | None => format!("{name}: "),
    };
    let overrides = topic.own_configs().filter(|config| config.name != "cleanup.policy");
    let overrides: Vec<String> = overrides
        .map(|config| {
            format!("{} {}", config.name, format_value(&config.name, config.value.as_deref().unwrap_or("-")))
        })
        .collect();
    let overrides = if overrides.is_empty() { String::new() } else { format!(", {}", overrides.join(", ")) };
    let others = if topic.configs.is_empty() {
        "its settings require DESCRIBE_CONFIGS on the topic"
    } else {
        "other settings use cluster defaults"
    };
    format!(
        "{kind}{}, {}{overrides}; {others}.",
        counted(topic.partitions.len(), "partition"),
        counted(topic.replica_count, "replica"),
    )
}
