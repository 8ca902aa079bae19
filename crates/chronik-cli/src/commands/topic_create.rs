//! `topic create`: creates topics.

use chronik_admin::{NewTopic, counted, create_topics};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::completion::topics;
use crate::error::{CliError, Exit};
use crate::session::Session;
use crate::settings::{split, take_count};

/// Create topics.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik topic create refunds -p 6 retention=30d\n  chronik topic create customers cleanup.policy=compact --dry-run"
)]
pub(crate) struct Arguments {
    /// Name the topics and the settings for each; units such as 30d and 10GB are accepted.
    #[arg(required = true, value_name = "TOPIC|SETTING=VALUE", add = ArgValueCompleter::new(topics))]
    words: Vec<String>,
    /// Set the number of partitions. [default: the cluster default]
    #[arg(short, long, value_name = "N")]
    partitions: Option<i32>,
    /// Set the replication factor. [default: the cluster default]
    #[arg(short, long, value_name = "N")]
    replicas: Option<i16>,
    /// Validate the request without creating the topics.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct CreateOutput<'a> {
    topics: &'a [NewTopic],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let (names, mut configs) = split(&arguments.words).map_err(CliError::Usage)?;
    if names.is_empty() {
        return Err(CliError::Usage(
            "a topic name is required, for example: chronik topic create refunds -p 6".to_owned(),
        ));
    }
    let partitions =
        arguments.partitions.or(take_count(&mut configs, "partitions").map_err(CliError::Usage)?);
    let replicas = arguments.replicas.or(take_count(&mut configs, "replicas").map_err(CliError::Usage)?);
    let dry_run = arguments.dry_run;
    let topics = session.execute(|client, deadline| {
        create_topics(client, &names, partitions, replicas, &configs, dry_run, deadline)
    })?;
    if session.is_json() {
        session.output.json(&CreateOutput { topics: &topics })?;
        return Ok(Exit::Success);
    }
    for topic in &topics {
        let size = topic.partition_count.zip(topic.replica_count).map(|(partitions, replicas)| {
            format!(" with {} and {}", counted(partitions, "partition"), counted(replicas, "replica"))
        });
        let was = if dry_run { "would be" } else { "was" };
        session.output.line(&format!("{} {was} created{}.", topic.topic, size.unwrap_or_default()))?;
    }
    Ok(Exit::Success)
}
