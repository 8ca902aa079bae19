//! `topic delete`: deletes topics.

use chronik_admin::{Layout, Snapshot, delete_topics, summarize_topics};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::topic_list;
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// Delete topics and their records, after showing their size and consumer groups.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik topic delete refunds --dry-run\n  chronik topic delete refunds --yes"
)]
pub(crate) struct Arguments {
    /// Delete these topics.
    #[arg(required = true, value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Skip topics that do not exist instead of failing.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let snapshot = session.execute(Snapshot::take)?;
    let names = &existing(&snapshot.layout, &arguments.topics, arguments.if_exists)?;
    if names.is_empty() {
        return Confirmation::nothing_to_do(session);
    }
    let mut topics = summarize_topics(&snapshot);
    topics.retain(|topic| names.iter().any(|name| **name == *topic.topic));
    let plan = Plan { table: topic_list::table(&topics), changes: topics, deletes: names.clone() };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| delete_topics(client, names, deadline))
    })
}

/// Returns the named topics that exist, without duplicates. A missing topic is an error unless `if_exists` is set.
pub(super) fn existing(layout: &Layout, names: &[String], if_exists: bool) -> Result<Vec<String>, CliError> {
    let mut found = Vec::new();
    for name in names {
        if !layout.topics.contains_key(name.as_str()) {
            if !if_exists {
                return Err(CliError::no_topic(name));
            }
            note(&format!("topic {name} does not exist; skipping it"));
        } else if !found.contains(name) {
            found.push(name.clone());
        }
    }
    Ok(found)
}
