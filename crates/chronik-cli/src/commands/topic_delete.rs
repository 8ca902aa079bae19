//! `topic delete`: deletes topics.

use chronik_admin::{Snapshot, delete_topics, summarize_topics};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::topic_list;
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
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
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let snapshot = session.execute(Snapshot::take)?;
    for name in &arguments.topics {
        if !snapshot.layout.topics.contains_key(name.as_str()) {
            return Err(CliError::no_topic(name));
        }
    }
    let mut topics = summarize_topics(&snapshot);
    topics.retain(|topic| arguments.topics.iter().any(|name| **name == *topic.topic));
    let plan = Plan { table: topic_list::table(&topics), changes: topics, deletes: arguments.topics.clone() };
    let names = &arguments.topics;
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| delete_topics(client, names, deadline))
    })
}
