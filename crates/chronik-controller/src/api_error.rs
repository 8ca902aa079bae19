//! The error for a rejected admin request.

use chronik_metadata::ProposeError;
use chronik_types::ErrorCode;

/// An error code and message for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// Kafka's error code.
    pub code: ErrorCode,
    /// The operation, its object and the remedy.
    pub message: String,
}

impl ApiError {
    /// Creates an error with this code and message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<&ProposeError> for ApiError {
    /// Converts a failed or rejected proposal.
    fn from(error: &ProposeError) -> Self {
        // The command's position in the batch means nothing to a client.
        let message = if let ProposeError::Refused { error: reason, .. } = error {
            reason.to_string()
        } else {
            error.to_string()
        };
        Self::new(error.error_code(), message)
    }
}
