//! What can go wrong when a cluster is asked or changed.

use chronik_client::ClientError;
use chronik_types::ErrorCode;
use thiserror::Error;

/// Why there is no result.
#[derive(Debug, Error)]
pub enum AdminError {
    /// No broker answered, or what one answered is no answer to the request.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The cluster answered, and said no.
    #[error("{attempt}: {reason}")]
    Refused {
        /// What was attempted, on what.
        attempt: String,
        /// Why not.
        reason: String,
    },
    /// No broker can do it now: the leader of a partition is away, or is being elected.
    #[error("{attempt}: {reason}")]
    Away {
        /// What was attempted, on what.
        attempt: String,
        /// Why not.
        reason: String,
    },
    /// What was asked for cannot be, whatever the cluster says.
    #[error("{0}")]
    Wrong(String),
}

impl AdminError {
    /// The cluster's refusal of `attempt`, in its own words where it has some.
    pub fn refused(attempt: impl Into<String>, code: i16, message: Option<&str>) -> Self {
        Self::Refused { attempt: attempt.into(), reason: reason(code, message) }
    }

    /// The error for a topic that does not exist.
    pub fn no_topic(name: &str) -> Self {
        Self::Wrong(format!("there is no topic {name}; 'chronik topic list' shows all"))
    }

    /// Whether no node answered.
    pub fn is_silence(&self) -> bool {
        match self {
            Self::Client(error) => error.is_silence(),
            Self::Away { .. } => true,
            Self::Refused { .. } | Self::Wrong(_) => false,
        }
    }
}

/// An error code in words, with Kafka's name for it.
pub fn reason(code: i16, message: Option<&str>) -> String {
    let name =
        ErrorCode::from_code(code).map_or_else(|| format!("error {code}"), |code| code.name().to_owned());
    match message.map(|message| message.trim().trim_end_matches('.')).filter(|message| !message.is_empty()) {
        Some(message) => format!("{message} ({name})"),
        None => name,
    }
}

/// `code`, where it is an error.
pub(crate) fn error_of(code: i16) -> Option<ErrorCode> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => None,
        Some(error) => Some(error),
        None => Some(ErrorCode::UnknownServerError),
    }
}
