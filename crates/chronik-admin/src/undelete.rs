//! Lists deleted topics, and brings one back.

use chronik_client::{Client, Deadline};
pub use chronik_protocol::messages::describe_deleted_topics_response::DeletedTopicSummary;
use chronik_protocol::messages::{DescribeDeletedTopicsRequest, UndeleteTopicRequest};
use chronik_types::ErrorCode;

use crate::changes::timeout_ms;
use crate::error::{AdminError, reason, to_error};
use crate::released::{Route, Target};

/// The deleted topics of a name, or all if it is empty. The latest deletion comes first.
pub fn deleted_topics(
    client: &Client,
    node: Option<i32>,
    name: &str,
    deadline: Deadline,
) -> Result<Vec<DeletedTopicSummary>, AdminError> {
    let route = Route { client, target: node.map_or(Target::Any, Target::Node), deadline };
    let response = route.send(&DescribeDeletedTopicsRequest { name: name.to_owned() })?;
    let reason = match to_error(response.error_code) {
        None => return Ok(response.topics),
        Some(ErrorCode::InvalidRequest) => {
            "the broker is not a release of Chronik that can undelete topics".to_owned()
        }
        Some(_) => reason(response.error_code, response.error_message.as_deref()),
    };
    let operation = if name.is_empty() {
        "cannot list the deleted topics".to_owned()
    } else {
        format!("cannot undelete {name}")
    };
    Err(AdminError::Rejected { operation, reason })
}

/// Brings a deleted topic back under a name. With `validate_only`, nothing is changed.
pub fn undelete_topic(
    client: &Client,
    deleted: &DeletedTopicSummary,
    name: &str,
    validate_only: bool,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let (deleted_topic_id, timeout_ms) = (deleted.topic_id, timeout_ms(deadline));
    let request = UndeleteTopicRequest { deleted_topic_id, name: name.to_owned(), timeout_ms, validate_only };
    let response = Route { client, target: Target::Controller, deadline }.send(&request)?;
    let reason = match to_error(response.error_code) {
        None => return Ok(()),
        Some(ErrorCode::TopicAlreadyExists) => format!(
            "a topic named {name} already exists, which a client may have created automatically; choose another name with \
             --as, or stop its clients, delete it, and repeat this command with --id {deleted_topic_id}"
        ),
        Some(_) => reason(response.error_code, response.error_message.as_deref()),
    };
    Err(AdminError::Rejected { operation: format!("cannot undelete {}", deleted.name), reason })
}
