//! Starts an operation on the bucket, and polls for its result.

use std::time::Duration;

use chronik_admin::{AdminError, RemoteOperation};
use chronik_client::Deadline;
use chronik_remote::checkpoint::CheckpointId;
use chronik_remote::flush::{FlushResult, REMOVE_RESULT, START};

use crate::error::CliError;
use crate::session::Session;

/// The interval between polls for the result.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits up to `limit` for the result. It continues while the cluster is unreachable.
pub(super) fn run(
    session: &mut Session,
    operation: RemoteOperation,
    limit: Duration,
) -> Result<FlushResult, CliError> {
    let rejected = |reason: &str| CliError::Rejected(operation.rejected(reason));
    let id = getrandom::u64().map_err(|error| rejected(&error.to_string()))?.max(1).cast_signed();
    session.execute(|client, deadline| operation.alter(client, (START, id), false, deadline))?;
    let (until, mut has_seen_request) = (Deadline::after(limit), false);
    while until.pause(POLL_INTERVAL) {
        let state = match session.execute(|client, deadline| operation.describe(client, deadline)) {
            Err(CliError::Unreachable { .. }) => continue,
            state => state?,
        };
        if state.finished_id == id {
            // A result that stays has no effect.
            drop(
                session.execute(|client, deadline| {
                    operation.alter(client, (REMOVE_RESULT, id), false, deadline)
                }),
            );
            let checkpoint = state.checkpoint.as_deref().and_then(CheckpointId::parse);
            return Ok(FlushResult { id: id.cast_unsigned(), checkpoint, causes: state.causes });
        } else if state.pending_id == id {
            has_seen_request = true;
        } else if state.pending_id != 0 && has_seen_request {
            return Err(rejected("another request has replaced this one"));
        }
    }
    let reason = "the controller has not responded in time; 'chronik status' shows the bucket's errors";
    let source = AdminError::Unavailable { operation: operation.failure(), reason: reason.to_owned() };
    Err(CliError::Unreachable { origin: None, source })
}
