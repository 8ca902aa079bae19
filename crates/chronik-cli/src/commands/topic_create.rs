//! `topic create`: creates topics.

use chronik_admin::{Creation, NewTopic, counted, create_each_topic};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::completion::topics;
use crate::error::{CliError, Exit};
use crate::output::{note, warn};
use crate::session::Session;
use crate::settings::{Change, split, take_count};

/// Create topics.
#[derive(Debug, Args)]
#[command(
    after_help = "Each topic is created or rejected on its own. The exit code is 1 if any is rejected.\n\nExamples:\n  chronik topic create refunds -p 6 retention=30d\n  chronik topic create customers cleanup.policy=compact --dry-run"
)]
pub(crate) struct Arguments {
    /// Name the topics and the settings for each; units such as 30d and 10GB are accepted.
    #[arg(required = true, value_name = "TOPIC|SETTING=VALUE", add = ArgValueCompleter::new(topics))]
    words: Vec<String>,
    /// Set the number of partitions. [default: the cluster default]
    #[arg(short, long, value_name = "N", allow_negative_numbers = true, value_parser = crate::arguments::integer::<i32>)]
    partitions: Option<i32>,
    /// Set the replication factor. [default: the cluster default]
    #[arg(short, long, alias = "replication-factor", value_name = "N", allow_negative_numbers = true)]
    replicas: Option<i16>,
    /// Leave existing topics unchanged instead of failing.
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the request without creating the topics.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Default, Serialize)]
struct CreateOutput {
    /// The topics that were created.
    topics: Vec<NewTopic>,
    /// The topics that `--if-not-exists` skipped.
    existing: Vec<String>,
    failed: Vec<Failure>,
}

#[derive(Serialize)]
struct Failure {
    topic: String,
    error: String,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let (names, mut configs) = split(&arguments.words)?;
    if names.is_empty() {
        return Err(CliError::Usage(
            "a topic name is required, for example: chronik topic create refunds -p 6 --if-not-exists"
                .to_owned(),
        ));
    }
    let partitions = count(&mut configs, "partitions", arguments.partitions).map_err(CliError::Usage)?;
    let replicas = count(&mut configs, "replicas", arguments.replicas).map_err(CliError::Usage)?;
    let dry_run = arguments.dry_run;
    session.announce_change()?;
    let results = session.execute(|client, deadline| {
        create_each_topic(client, &names, partitions, replicas, &configs, dry_run, deadline)
    })?;
    let (mut outcome, mut errors) = (CreateOutput::default(), Vec::new());
    for result in results {
        match result {
            Creation::Created(topic) => outcome.topics.push(topic),
            Creation::Exists(topic, _) if arguments.if_not_exists => outcome.existing.push(topic),
            Creation::Exists(topic, error) | Creation::Failed(topic, error) => {
                outcome.failed.push(Failure { topic, error: error.to_string() });
                errors.push(error);
            }
        }
    }
    warn(outcome.topics.iter().flat_map(|topic| topic.warnings.iter().cloned()));
    if !session.is_json() {
        print(session, &outcome, dry_run)?;
        let is_set = |name: &str| configs.iter().any(|it| it.0 == name && it.1.as_deref() != Some("off"));
        if !outcome.topics.is_empty() && is_set("iceberg.mode") && !is_set("iceberg.commit.interval.ms") {
            note(
                "records reach the table within twice iceberg.commit.interval.ms, which is 5 minutes unless the nodes set another default",
            );
        }
    } else if errors.len() < names.len() {
        session.output.json(&outcome)?;
    }
    session.output.flush()?;
    let Some(last) = errors.pop() else { return Ok(Exit::Success) };
    for error in errors {
        note(&format!("chronik: {error}"));
    }
    Err(CliError::Rejected(last))
}

/// Returns the count that `NAME=N` or its flag gives.
fn count<N: TryFrom<u32> + PartialEq>(
    configs: &mut Vec<Change>,
    name: &str,
    flag: Option<N>,
) -> Result<Option<N>, String> {
    match (take_count::<N>(configs, name)?, flag) {
        (Some(word), Some(flag)) if word != flag => {
            Err(format!("{name}=N differs from --{name}; remove one of them"))
        }
        (word, flag) => Ok(flag.or(word)),
    }
}

fn print(session: &mut Session, outcome: &CreateOutput, dry_run: bool) -> Result<(), CliError> {
    for topic in &outcome.existing {
        session.output.line(&format!("{topic} already exists and was not changed."))?;
    }
    for topic in &outcome.topics {
        let size = topic.partition_count.zip(topic.replica_count).map(|(partitions, replicas)| {
            format!(" with {} and {}", counted(partitions, "partition"), counted(replicas, "replica"))
        });
        let was = if dry_run { "would be" } else { "was" };
        session.output.line(&format!("{} {was} created{}.", topic.topic, size.unwrap_or_default()))?;
    }
    Ok(())
}
