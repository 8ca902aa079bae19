//! Decides whether `consume` has printed all the records that were requested.

use std::time::Duration;

use chronik_admin::{AdminError, HeldBack, Isolation, Layout, Range, Reader};
use chronik_types::TopicPartition;

use super::position::Position;
use crate::error::CliError;
use crate::session::Session;

/// Returns the error for an output that lacks records.
pub(super) fn incomplete(reason: String) -> CliError {
    CliError::Rejected(AdminError::Rejected { operation: "the output is incomplete".to_owned(), reason })
}

/// Fails if an open transaction has held records back.
pub(super) fn check_held_back(held: &HeldBack) -> Result<(), CliError> {
    if held.is_empty() {
        return Ok(());
    }
    Err(incomplete(format!(
        "{held}. Try again when it has ended ('chronik transaction list' shows it), or add --isolation-level \
         read_uncommitted"
    )))
}

/// Fails if `--timeout-ms` has passed because a leader is unavailable or a transaction is open.
pub(super) fn check_idle(
    session: &mut Session,
    reader: &Reader,
    isolation: Isolation,
) -> Result<(), CliError> {
    let (positions, timeout) = (reader.positions(), session.timeout());
    let ids: Vec<TopicPartition> = positions.keys().cloned().collect();
    let mut topics: Vec<&str> = ids.iter().map(|id| &*id.topic).collect();
    topics.dedup();
    let held = session.execute(|client, deadline| {
        let layout = Layout::fetch(client, topics.iter().copied(), deadline)?;
        let ends = Position::End.resolve(client, &layout, &ids, deadline)?;
        let unread = ends.into_iter().zip(positions.values());
        let unread: Vec<_> =
            unread.map(|((id, found), from)| (id, Range { from: *from, until: found.end })).collect();
        HeldBack::find(client, &layout, &unread, isolation, Duration::ZERO, timeout)
    })?;
    check_held_back(&held)
}
