//! `remote reclaim`: has the cluster continue with a bucket that it no longer trusts.

use std::time::Duration;

use chronik_remote::flush::RECLAIM_CONFIG;
use clap::Args;

use super::remote_request::RemoteRequest;
use crate::arguments::span;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::session::Session;

const RECLAIM: RemoteRequest =
    RemoteRequest { operation: "cannot reclaim the bucket", config: RECLAIM_CONFIG };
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
    RECLAIM.check_support(session)?;
    let mut plan = Plan { changes: EFFECTS.to_vec(), table: Table::new(&["EFFECT"]), deletes: Vec::new() };
    for effect in EFFECTS {
        plan.table.row([effect.to_owned()]);
    }
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        note("waiting a checkpoint interval, to be sure that no other cluster writes to the bucket");
        let result = RECLAIM.send(session, |id| id.to_string(), arguments.wait);
        match result.inspect_err(|_| RECLAIM.withdraw(session))?.causes.first() {
            Some(cause) => Err(CliError::Rejected(RECLAIM.rejected(cause))),
            None => Ok(()),
        }
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        RECLAIM.validate(client, deadline)
    })
}
