//! Why a request of an operator is not done.

use chronik_metadata::ProposeError;
use chronik_types::ErrorCode;

/// Why something is not done, as the client is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Kafka's error.
    pub code: ErrorCode,
    /// What was attempted, on what, and what to do.
    pub message: String,
}

impl Refusal {
    /// A refusal in these words.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<&ProposeError> for Refusal {
    /// The metadata log did not take the commands, or refused one of them.
    fn from(error: &ProposeError) -> Self {
        // Which command of a batch it was says nothing to a client.
        let message = if let ProposeError::Refused { error: reason, .. } = error {
            reason.to_string()
        } else {
            error.to_string()
        };
        Self::new(error.error_code(), message)
    }
}
