//! `remote reclaim`: has the cluster continue with a bucket that it no longer trusts.

use std::time::Duration;

use chronik_admin::RemoteOperation::Reclaim;
use chronik_remote::flush::WITHDRAW;
use clap::Args;

use super::remote_request;
use crate::arguments::span;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::session::Session;

const EFFECTS: [&str; 3] = [
    "This cluster becomes the only owner of the bucket that its controller reaches now",
    "It uploads again what the bucket lacks, and reports evicted records that are missing",
    "Another cluster's uploads to this cluster's topics are deleted after remote.checkpoint.retention.ms",
];

/// Continue with a bucket that was emptied, replaced or used by another cluster.
#[derive(Debug, Args)]
#[command(
    after_help = "First stop the other cluster, and make sure that the nodes reach the bucket that you want to keep. Then run \
     'chronik remote flush' to see whether records are missing. Requires ALTER on the cluster.\n\nExamples:\n  chronik \
     remote reclaim\n  chronik remote reclaim --yes"
)]
pub(crate) struct Arguments {
    /// Wait up to this long for the controller.
    #[arg(long, value_parser = span, default_value = "3m", value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.execute(|client, deadline| Reclaim.check_support(client, deadline))?;
    let mut plan = Plan { changes: EFFECTS.to_vec(), table: Table::new(&["EFFECT"]), deletes: Vec::new() };
    for effect in EFFECTS {
        plan.table.row([effect.to_owned()]);
    }
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        note("waiting a checkpoint interval, to be sure that no other cluster writes to the bucket");
        let result = remote_request::run(session, Reclaim, arguments.wait);
        if result.is_err() {
            drop(session.execute(|client, deadline| Reclaim.alter(client, (WITHDRAW, 0), false, deadline)));
        }
        match result?.causes.first() {
            Some(cause) => Err(CliError::Rejected(Reclaim.rejected(cause))),
            None => Ok(()),
        }
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        Reclaim.alter(client, (WITHDRAW, 0), true, deadline)
    })
}
