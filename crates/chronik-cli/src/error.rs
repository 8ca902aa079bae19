//! Command outcomes, errors and exit codes.

use std::io;

use chronik_admin::AdminError;
use thiserror::Error;

/// The outcome of a command that ran to completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command succeeded, or the health check passed.
    Success,
    /// The health check failed.
    Unhealthy,
    /// The command has reported its outcome itself, and exits with this code.
    Code(u8),
}

impl Exit {
    /// Returns the outcome of a health check.
    pub(crate) const fn from_health(is_well: bool) -> Self {
        if is_well { Self::Success } else { Self::Unhealthy }
    }

    /// Returns the process exit code.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::Unhealthy => 10,
            Self::Code(code) => code,
        }
    }
}

/// The reason a command failed.
#[derive(Debug, Error)]
pub(crate) enum CliError {
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The cluster is unreachable or did not respond in time.
    #[error("{source}{}", origin.as_ref().map_or_default(|origin| format!(". The address is from {origin}")))]
    Unreachable {
        /// The source of the bootstrap address, if the address may be wrong.
        origin: Option<String>,
        /// The underlying error.
        #[source]
        source: AdminError,
    },
    /// The cluster rejected the request.
    #[error(transparent)]
    Rejected(AdminError),
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file's path.
        path: String,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// Writing the output failed.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl CliError {
    /// Returns the error for a topic that does not exist.
    pub(crate) fn no_topic(name: &str) -> Self {
        Self::Rejected(AdminError::no_topic(name))
    }

    /// Returns the error for an incomplete result. `missing` has the causes.
    pub(crate) fn no_data(operation: &str, missing: &[String]) -> Self {
        Self::Rejected(AdminError::Rejected { operation: operation.to_owned(), reason: missing.join("; ") })
    }

    /// Returns the process exit code. A closed pipe, as with `| head`, counts as success.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            Self::Rejected(_) | Self::Output(_) => 1,
            Self::Usage(_) | Self::File { .. } => 2,
            Self::Unreachable { .. } => 3,
        }
    }
}
