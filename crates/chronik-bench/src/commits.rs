//! Commits a consumer's positions after each fetch, without delaying the next one. One commit is in flight at a time.

use std::collections::BTreeMap;

use chronik_admin::{AdminError, commit_request, coordinator};
use chronik_client::{Connection, Deadline};
use parking_lot::{Condvar, Mutex};

use crate::leaders::check;
use crate::shared::{RETRY_BACKOFF, Shared};

/// The positions that are not committed yet, by partition.
#[derive(Debug, Default)]
pub(crate) struct Commits {
    pending: Mutex<BTreeMap<usize, i64>>,
    added: Condvar,
}

impl Commits {
    pub(crate) fn add(&self, positions: Vec<(usize, i64)>) {
        self.pending.lock().extend(positions);
        self.added.notify_one();
    }

    pub(crate) fn run(&self, shared: &Shared<'_>, group: &str) -> Result<(), AdminError> {
        let mut connection = None;
        while !shared.is_closed() {
            let mut pending = self.pending.lock();
            self.added.wait_while_for(&mut pending, |pending| pending.is_empty(), RETRY_BACKOFF);
            let mut positions = std::mem::take(&mut *pending);
            drop(pending);
            if positions.is_empty() {
                continue;
            }
            match commit(shared, group, &positions, connection.take()) {
                Ok(open) => {
                    connection = Some(open);
                    shared.state.lock().commit_count += 1;
                    continue;
                }
                Err(error) => shared.retry(error)?,
            }
            let mut pending = self.pending.lock();
            positions.append(&mut pending);
            *pending = positions;
            drop(pending);
            shared.pause(RETRY_BACKOFF);
        }
        Ok(())
    }
}

/// Returns the connection to the coordinator, for the next commit.
fn commit(
    shared: &Shared<'_>,
    group: &str,
    positions: &BTreeMap<usize, i64>,
    connection: Option<Connection>,
) -> Result<Connection, AdminError> {
    let (client, deadline) = (shared.client, Deadline::after(shared.plan.timeout));
    let mut connection = match connection {
        Some(connection) => connection,
        None => match coordinator(client, group, deadline) {
            Ok(node) => client.open(node, deadline)?,
            // The lookup has worked before the run.
            Err(AdminError::Rejected { operation, reason }) => {
                return Err(AdminError::Unavailable { operation, reason });
            }
            Err(error) => return Err(error),
        },
    };
    connection.renew_session(client.security(), deadline)?;
    let offsets =
        positions.iter().map(|(partition, offset)| (shared.topic.partition(*partition), *offset)).collect();
    let response = connection.ask(&commit_request(group, &offsets), deadline)?;
    for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
        check(partition.error_code, || format!("cannot commit the offsets of group {group}"))?;
    }
    Ok(connection)
}
