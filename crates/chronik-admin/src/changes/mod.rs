//! Operations that change topics and groups. The cluster applies or rejects each change as a whole.

pub(crate) mod elections;
pub(crate) mod group_offsets;
mod groups;
pub(crate) mod members;
pub(crate) mod reset;
pub(crate) mod share_offsets;
pub(crate) mod topic_deletion;
mod topics;

use std::time::Duration;

use chronik_client::{Ask, Client, Deadline};

pub use groups::{commit_offsets, commit_request, coordinator, delete_group};
pub use topics::{
    Creation, NewTopic, add_partitions, create_each_topic, create_topics, delete_topics, trim, validate_trim,
};

use crate::error::AdminError;
use crate::layout::Layout;

/// The retry backoff while a coordinator or leader is being elected.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Sends a request to the controller, which `ZooKeeper`-based clusters require. Falls back to any node if the
/// controller is unknown or the request was never sent.
pub(crate) fn send_to_controller<Q: Ask>(
    client: &Client,
    request: &Q,
    deadline: Deadline,
) -> Result<Q::Answer, AdminError> {
    if client.is_for_controllers() {
        return Ok(client.any_once(request, deadline)?);
    }
    let controller = Layout::fetch(client, [""; 0], deadline)?.controller;
    match controller.map(|id| client.node(id, request, deadline)) {
        Some(Err(error)) if !error.is_unsent() => Err(error.into()),
        Some(Ok(response)) => Ok(response),
        Some(Err(_)) | None => Ok(client.any(request, deadline)?),
    }
}

/// Returns the broker-side timeout in milliseconds: 90% of the remaining time, so that the broker responds before the
/// client gives up.
pub(crate) fn timeout_ms(deadline: Deadline) -> i32 {
    let left = deadline.remaining().unwrap_or_default();
    i32::try_from(left.as_millis().saturating_mul(9) / 10).unwrap_or(i32::MAX)
}
