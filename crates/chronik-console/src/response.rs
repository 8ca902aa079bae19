//! The console's HTTP responses.

use bytes::Bytes;
use chronik_admin::AdminError;
use chronik_client::ClientError;
use serde::Serialize;
use serde_json::{Value, json};

/// An HTTP response, independent of any HTTP library.
#[derive(Clone, Debug)]
pub struct ConsoleResponse {
    /// The status code.
    pub status: u16,
    /// `Content-Type`.
    pub content_type: &'static str,
    /// The file name, if the browser should download the body instead of displaying it.
    pub file_name: Option<String>,
    /// The body.
    pub body: Bytes,
    /// For the audit log: each topic that has received records, with their position or number.
    pub written: Vec<(String, Value)>,
}

impl ConsoleResponse {
    /// The status of a change that has failed after a part of it was applied. After a 5xx, a proxy could repeat it.
    pub const PARTLY_APPLIED: u16 = 424;

    /// Builds a 200 response with a JSON body.
    pub fn json(value: &impl Serialize) -> Self {
        match serde_json::to_vec(value) {
            Ok(body) => Self::of(200, "application/json", body),
            Err(error) => Self::error(500, &format!("Cannot serialize the response as JSON: {error}.")),
        }
    }

    /// Builds an error response. `reason` is a sentence for the user.
    pub fn error(status: u16, reason: &str) -> Self {
        Self::of(status, "application/json", json!({ "error": reason }).to_string())
    }

    pub(crate) fn not_found() -> Self {
        Self::error(404, "Page not found.")
    }

    /// Builds the response to a failed operation. `rejected` is the status if the request itself is the cause, other
    /// than by a denial. It must be below 500, because a proxy takes those for a failure of the node.
    pub(crate) fn failure(error: &AdminError, rejected: u16) -> Self {
        let status = match error {
            AdminError::Client(ClientError::Unsupported { .. })
            | AdminError::Rejected { .. }
            | AdminError::NoAuthorizer { .. }
            | AdminError::Invalid(_) => rejected,
            AdminError::Client(error) if error.is_unencodable() => 400,
            AdminError::Client(_) | AdminError::Unavailable { .. } => 503,
            AdminError::NotPermitted { .. } => 403,
        };
        Self::error(status, &format!("{error}."))
    }

    pub(crate) fn of(status: u16, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self { status, content_type, file_name: None, body: body.into(), written: Vec::new() }
    }

    pub(crate) fn with_written(self, written: impl IntoIterator<Item = (String, Value)>) -> Self {
        Self { written: written.into_iter().collect(), ..self }
    }

    /// Formats the body as a server-sent event. Compact JSON has no line breaks, so one `data:` line is enough.
    pub(crate) fn as_event(&self) -> Bytes {
        [b"data: ", &self.body[..], b"\n\n"].concat().into()
    }
}
