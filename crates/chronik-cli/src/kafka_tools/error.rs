//! The ways in which a stand-in ends early.

use std::io;

use chronik_admin::{AdminError, reason};
use chronik_client::ClientError;

use crate::error::CliError;

/// Why a stand-in stops before its end.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ToolError {
    /// There is nothing more to do: the help was printed, or the reader closed the pipe.
    Done,
    /// The error was already printed, in Kafka's format.
    Reported,
    /// The arguments are invalid, or the operation failed.
    Failed(String),
    /// A flag or value that the stand-in lacks.
    Unsupported(String),
}

/// Returns the error for invalid arguments or a failed operation.
pub(super) fn fail<T>(text: impl Into<String>) -> Result<T, ToolError> {
    Err(ToolError::Failed(text.into()))
}

/// Converts the error code of a response. Kafka's scripts print the broker's message, if it sent one.
pub(super) fn check(code: i16, message: Option<&str>) -> Result<(), ToolError> {
    match message.filter(|message| !message.is_empty()) {
        _ if code == 0 => Ok(()),
        Some(message) => fail(message),
        None => fail(reason(code, None)),
    }
}

impl From<io::Error> for ToolError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Self::Done
        } else {
            Self::Failed(format!("cannot write the output: {error}"))
        }
    }
}

impl From<AdminError> for ToolError {
    fn from(error: AdminError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<ClientError> for ToolError {
    fn from(error: ClientError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<CliError> for ToolError {
    fn from(error: CliError) -> Self {
        Self::Failed(error.to_string())
    }
}
