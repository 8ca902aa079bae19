//! `node`: the cluster membership subcommands.

use clap::Subcommand;

use super::{node_describe, node_list, node_remove, node_standing};
use crate::error::{CliError, Exit};
use crate::session::Session;

/// List, describe, demote and decommission nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls")]
    List(node_list::Arguments),
    Describe(node_describe::Arguments),
    Demote(node_standing::Demote),
    Reinstate(node_standing::Reinstate),
    Remove(node_remove::Arguments),
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => node_list::run(session, &arguments),
        Command::Describe(arguments) => node_describe::run(session, &arguments),
        Command::Demote(arguments) => node_standing::demote(session, &arguments),
        Command::Reinstate(arguments) => node_standing::reinstate(session, &arguments),
        Command::Remove(arguments) => node_remove::run(session, &arguments),
    }
}
