//! What goes back to the browser.

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;

/// An answer, for whoever speaks HTTP.
#[derive(Clone, Debug)]
pub struct Answer {
    /// HTTP's status.
    pub status: u16,
    /// `Content-Type`.
    pub content_type: &'static str,
    /// The name under which a browser is to save it, instead of showing it.
    pub file_name: Option<String>,
    /// What it says.
    pub body: Bytes,
}

impl Answer {
    /// Something as JSON.
    pub fn json(value: &impl Serialize) -> Self {
        match serde_json::to_vec(value) {
            Ok(body) => Self::of(200, "application/json", body),
            Err(error) => Self::refusal(500, &format!("The answer cannot be written as JSON: {error}.")),
        }
    }

    /// Why there is no answer, in a sentence.
    pub fn refusal(status: u16, reason: &str) -> Self {
        Self::of(status, "application/json", json!({ "error": reason }).to_string())
    }

    pub(crate) fn of(status: u16, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self { status, content_type, file_name: None, body: body.into() }
    }

    /// The same as an event of a stream. JSON has no line breaks, so it is one line.
    pub(crate) fn as_event(&self) -> Bytes {
        [b"data: ", &self.body[..], b"\n\n"].concat().into()
    }
}
