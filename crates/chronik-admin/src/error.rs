//! The errors of admin operations.

use chronik_client::ClientError;
use chronik_types::ErrorCode;
use thiserror::Error;

/// The reason an admin operation failed.
#[derive(Debug, Error)]
pub enum AdminError {
    /// No broker responded, or the response was invalid.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The cluster rejected the request.
    #[error("{operation}: {reason}")]
    Rejected {
        /// The failed operation and its object, such as `cannot delete orders`.
        operation: String,
        /// The cause.
        reason: String,
    },
    /// The operation is temporarily impossible, for example because a partition's leader is offline or being elected.
    #[error("{operation}: {reason}")]
    Unavailable {
        /// The failed operation and its object.
        operation: String,
        /// The cause.
        reason: String,
    },
    /// The user lacks a permission.
    #[error("{operation}: {reason}")]
    NotPermitted {
        /// The failed operation and its object.
        operation: String,
        /// The missing permission.
        reason: String,
    },
    /// The cluster does not enforce ACLs.
    #[error(
        "{operation}: the cluster has no authorizer; set authorizer.class.name to enable ACLs (SECURITY_DISABLED)"
    )]
    NoAuthorizer {
        /// The failed operation and its object.
        operation: String,
    },
    /// The request is invalid, for example because it names a topic that does not exist.
    #[error("{0}")]
    Invalid(String),
}

impl AdminError {
    /// Builds the error for a rejected request, including the broker's message if there is one.
    pub fn rejected(operation: impl Into<String>, code: i16, message: Option<&str>) -> Self {
        Self::of_code(operation.into(), code, reason(code, message))
    }

    /// Like [`Self::rejected`], with a complete reason.
    pub(crate) fn of_code(operation: String, code: i16, reason: String) -> Self {
        if ErrorCode::from_code(code).is_some_and(ErrorCode::is_denial) {
            Self::NotPermitted { operation, reason }
        } else {
            Self::Rejected { operation, reason }
        }
    }

    /// Returns whether the cluster has refused the request, which therefore has had no effect.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Rejected { .. } | Self::NotPermitted { .. })
    }

    /// Builds the error for a topic that does not exist.
    pub fn no_topic(name: &str) -> Self {
        Self::Invalid(format!("topic {name} does not exist; run 'chronik topic list' to see all topics"))
    }

    /// Returns whether the cluster was unreachable or temporarily unavailable.
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::Client(error) => error.is_silence(),
            Self::Unavailable { .. } => true,
            Self::Rejected { .. }
            | Self::NotPermitted { .. }
            | Self::NoAuthorizer { .. }
            | Self::Invalid(_) => false,
        }
    }
}

/// Formats an error as the broker's message, if any, followed by Kafka's name for the code.
pub fn reason(code: i16, message: Option<&str>) -> String {
    let name =
        ErrorCode::from_code(code).map_or_else(|| format!("error {code}"), |code| code.name().to_owned());
    match message.map(|message| message.trim().trim_end_matches('.')).filter(|message| !message.is_empty()) {
        Some(message) => format!("{message} ({name})"),
        None => name,
    }
}

/// Converts `code` to an error, or `None` for success. Unknown codes become `UnknownServerError`.
pub fn to_error(code: i16) -> Option<ErrorCode> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => None,
        Some(error) => Some(error),
        None => Some(ErrorCode::UnknownServerError),
    }
}

/// Describes a failed request in a sentence that names the node exactly once.
pub(crate) fn node_failure_message(node: i32, error: &ClientError) -> String {
    if let ClientError::Again(first) = error {
        node_failure_message(node, first)
    } else if matches!(error, ClientError::Advertised { .. } | ClientError::NodeAway(_)) {
        error.to_string()
    } else {
        not_responding(node, error)
    }
}

pub(crate) fn not_responding(node: i32, cause: impl std::fmt::Display) -> String {
    format!("node {node} is unreachable: {cause}")
}
