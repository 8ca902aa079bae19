//! `remote`: the commands for the bucket of remote storage.

use clap::Subcommand;

use super::{remote_flush, remote_inspect, remote_reclaim, remote_verify};
use crate::error::{CliError, Exit};
use crate::session::Session;

/// Inspect, verify and complete the backup in remote storage.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Inspect(remote_inspect::Arguments),
    Verify(remote_verify::Arguments),
    Flush(remote_flush::Arguments),
    Reclaim(remote_reclaim::Arguments),
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::Inspect(arguments) => remote_inspect::run(session, &arguments),
        Command::Verify(arguments) => remote_verify::run(session, &arguments),
        Command::Flush(arguments) => remote_flush::run(session, &arguments),
        Command::Reclaim(arguments) => remote_reclaim::run(session, &arguments),
    }
}
