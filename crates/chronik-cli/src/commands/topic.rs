//! `topic`: the topic subcommands.

use clap::Subcommand;

use super::{
    consume, produce, topic_alter, topic_create, topic_delete, topic_describe, topic_list, topic_trim,
    topic_undelete,
};
use crate::error::{CliError, Exit};
use crate::session::Session;

/// List, describe and manage topics.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls")]
    List(topic_list::Arguments),
    Describe(topic_describe::Arguments),
    Create(topic_create::Arguments),
    Alter(topic_alter::Arguments),
    #[command(alias = "rm", alias = "remove")]
    Delete(topic_delete::Arguments),
    Undelete(topic_undelete::Arguments),
    #[command(alias = "delete-records")]
    Trim(topic_trim::Arguments),
    #[command(hide = true)]
    Consume(consume::Arguments),
    #[command(hide = true)]
    Produce(produce::Arguments),
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => topic_list::run(session, &arguments),
        Command::Describe(arguments) => topic_describe::run(session, &arguments),
        Command::Create(arguments) => topic_create::run(session, &arguments),
        Command::Alter(arguments) => topic_alter::run(session, &arguments),
        Command::Delete(arguments) => topic_delete::run(session, &arguments),
        Command::Undelete(arguments) => topic_undelete::run(session, &arguments),
        Command::Trim(arguments) => topic_trim::run(session, &arguments),
        Command::Consume(arguments) => consume::run(session, &arguments),
        Command::Produce(arguments) => produce::run(session, &arguments),
    }
}
