//! `remote flush`: has the cluster upload all its records and write a checkpoint.

use std::time::Duration;

use chronik_admin::RemoteOperation;
use chronik_remote::flush::REPORT_WAIT_MS;
use clap::Args;
use serde::Serialize;

use super::remote_request;
use crate::arguments::span;
use crate::error::{CliError, Exit};
use crate::output::clean;
use crate::session::Session;

/// Upload all records now, and write a checkpoint that restores them exactly.
#[derive(Debug, Args)]
#[command(
    after_help = "Stop the clients first. Exits with code 10, and lists the causes, if the checkpoint is not complete. Topics \
     with remote.backup.enable=false are ignored. Requires ALTER on the cluster.\n\nExamples:\n  chronik remote flush\n  \
     chronik remote flush --wait 10m --format json"
)]
pub(crate) struct Arguments {
    /// Wait up to this long for uploads and open transactions.
    #[arg(long, value_parser = span, default_value = "1m", value_name = "TIME")]
    wait: Duration,
}

#[derive(Serialize)]
struct FlushOutput<'a> {
    is_complete: bool,
    generation: Option<u64>,
    checkpoint: Option<String>,
    missing: &'a [String],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let flush = RemoteOperation::Flush(i64::try_from(arguments.wait.as_millis()).unwrap_or(i64::MAX));
    session.announce_change()?;
    session.execute(|client, deadline| flush.check_support(client, deadline))?;
    let limit = arguments
        .wait
        .saturating_add(Duration::from_millis(REPORT_WAIT_MS))
        .saturating_add(session.timeout());
    let result = remote_request::run(session, flush, limit)?;
    let (is_complete, checkpoint) = (result.causes.is_empty(), result.checkpoint.map(|id| id.to_string()));
    if session.is_json() {
        let generation = result.checkpoint.map(|id| id.generation);
        session.output.json(&FlushOutput { is_complete, generation, checkpoint, missing: &result.causes })?;
    } else {
        session.output.line(&match checkpoint {
            Some(key) if is_complete => {
                format!("All records are uploaded. The checkpoint {key} is complete.")
            }
            Some(key) => format!("The checkpoint {key} is not complete:"),
            None => "The flush has failed:".to_owned(),
        })?;
        result.causes.iter().try_for_each(|cause| session.output.line(&format!("x {}", clean(cause))))?;
    }
    Ok(Exit::from_health(is_complete))
}
