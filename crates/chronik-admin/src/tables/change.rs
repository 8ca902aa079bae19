//! Rebuilds and drops tables.

use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::AlterTableRequest;
use chronik_types::{ErrorCode, TopicId, TopicPartition};
use serde::Serialize;

use super::{IcebergTable, client_error};
use crate::error::{AdminError, to_error};
use crate::layout::Layout;
use crate::links::cause;

/// The pause before the writer is looked up again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A change of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableOperation {
    /// Empties it, so that it reads the topic again.
    Rebuild,
    /// Deletes its files.
    Drop,
}

/// The effect of a [`TableOperation`].
#[derive(Clone, Debug, Serialize)]
pub struct TableChange {
    /// The table's id.
    pub id: String,
    /// The topic's current or last name.
    pub topic: Option<String>,
    /// The table's URL.
    pub location: String,
    /// The number of rows before the operation, unless the table is unreadable.
    pub row_count: Option<u64>,
    /// An upper bound of those that are lost.
    pub lost_row_count: Option<u64>,
}

impl TableOperation {
    /// Runs the operation on the table's writer, and waits for its end. With `validate_only`, nothing is changed.
    pub fn run(
        self,
        client: &Client,
        table: &IcebergTable,
        validate_only: bool,
        deadline: Deadline,
    ) -> Result<TableChange, AdminError> {
        let is_drop = self == Self::Drop;
        let operation = format!("cannot {} table {}", if is_drop { "drop" } else { "rebuild" }, table.name());
        let table_id = TopicId::parse(&table.id)
            .ok_or_else(|| AdminError::Invalid(format!("{operation}: its id is invalid")))?;
        let request = AlterTableRequest {
            topic: table.topic.clone().unwrap_or_default(),
            table_id,
            is_drop,
            validate_only,
        };
        loop {
            let sent = if table.has_topic {
                let layout = Layout::fetch(client, [table.name()], deadline)?;
                let leader = layout.partition(&TopicPartition::new(table.name(), 0)).and_then(|it| it.leader);
                leader.map(|node| client.node(node, &request, deadline))
            } else {
                Some(client.any_once(&request, deadline))
            };
            match sent {
                Some(Ok(response)) => match to_error(response.error_code) {
                    None => {
                        return Ok(TableChange {
                            id: table.id.clone(),
                            topic: table.topic.clone(),
                            location: table.location.clone(),
                            row_count: u64::try_from(response.row_count).ok(),
                            lost_row_count: u64::try_from(response.lost_row_count).ok(),
                        });
                    }
                    Some(ErrorCode::NotLeaderOrFollower) => {}
                    Some(_) => {
                        return Err(AdminError::Rejected {
                            operation,
                            reason: cause(response.error_code, response.error_message.as_deref()),
                        });
                    }
                },
                Some(Err(error)) if !validate_only && error.is_silence() && !error.is_unsent() => {
                    let reason = format!(
                        "{error}. The node may still finish; check with 'chronik table list', or raise --timeout"
                    );
                    return Err(AdminError::Unavailable { operation, reason });
                }
                Some(Err(error)) => return Err(client_error(error)),
                None => {}
            }
            if deadline.remaining() < Some(RETRY_INTERVAL * 2) || !deadline.pause(RETRY_INTERVAL) {
                let reason =
                    "its writer, the leader of partition 0, is unavailable; see 'chronik status'".to_owned();
                return Err(AdminError::Unavailable { operation, reason });
            }
        }
    }
}
