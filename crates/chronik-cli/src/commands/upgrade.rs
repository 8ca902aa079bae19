//! `upgrade finalize`: raises the cluster's data format.

use std::io::{self, IsTerminal as _};

use chronik_admin::finalize_upgrade;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::confirm::Confirmation;
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// Finalize an upgrade.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Finalize(Arguments),
}

/// Raise the data format, which enables the new features and rules out a rollback.
#[derive(Debug, Args)]
#[command(
    after_help = "Every node must be online and upgraded. Prompts only on a terminal, and may be repeated. Requires ALTER \
     on the cluster.\n\nExamples:\n  chronik upgrade finalize --dry-run\n  chronik upgrade finalize --yes"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let before = session.execute(|client, deadline| finalize_upgrade(client, true, deadline))?;
    let (from, to) = (before.data_format, before.data_format_max);
    let mut is_applied = !before.is_finalized() && !arguments.confirmation.dry_run;
    if is_applied {
        let cluster = session.announce_plan()?;
        note(&format!("{cluster} moves from data format {from} to {to}, and then cannot be rolled back"));
        is_applied = !io::stdin().is_terminal() || arguments.confirmation.confirm(session, &cluster, &[])?;
    }
    let message = if is_applied {
        session.execute(|client, deadline| finalize_upgrade(client, false, deadline))?;
        format!("The upgrade is finalized: the cluster uses data format {to}.")
    } else if before.is_finalized() {
        format!("The upgrade is already finalized: the cluster uses data format {to}.")
    } else {
        format!("Nothing was changed. The cluster can move from data format {from} to {to}.")
    };
    if session.is_json() {
        session.output.json(&json!({
            "previous_data_format": from,
            "data_format": if is_applied { to } else { from },
            "data_format_max": to,
            "is_applied": is_applied,
        }))?;
    } else {
        session.output.line(&message)?;
    }
    Ok(Exit::Success)
}
