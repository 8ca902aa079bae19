//! `group`: the subcommands for consumer, share and streams groups.

use clap::Subcommand;

use super::{group_delete, group_describe, group_list, group_offsets, group_reset};
use crate::error::{CliError, Exit};
use crate::session::Session;

/// List, describe, reset and delete consumer, share and streams groups.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(visible_alias = "ls")]
    List(group_list::Arguments),
    Describe(group_describe::Arguments),
    #[command(visible_alias = "seek", alias = "reset-offsets")]
    Reset(group_reset::Arguments),
    #[command(alias = "rm", alias = "remove")]
    Delete(group_delete::Arguments),
    #[command(aliases = ["offset-delete", "delete-offset"], long_flag = "delete-offsets")]
    DeleteOffsets(group_offsets::DeleteArguments),
    #[command(aliases = ["copy-offsets", "clone"])]
    Copy(group_offsets::CopyArguments),
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::List(arguments) => group_list::run(session, &arguments),
        Command::Describe(arguments) => group_describe::run(session, &arguments),
        Command::Reset(arguments) => group_reset::run(session, &arguments),
        Command::Delete(arguments) => group_delete::run(session, &arguments),
        Command::DeleteOffsets(arguments) => group_offsets::delete(session, &arguments),
        Command::Copy(arguments) => group_offsets::copy(session, &arguments),
    }
}
