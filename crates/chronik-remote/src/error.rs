//! The errors of remote storage.

use thiserror::Error;

use crate::bucket::{BucketError, BucketErrorKind};

/// Why an object cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RemoteError {
    /// The operation has failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The object's bytes are not those that were written.
    #[error("the object {key} is corrupt: {reason}; if this persists, restore it from a copy of the bucket")]
    Corrupt {
        /// The object's key.
        key: String,
        /// The cause.
        reason: &'static str,
    },
    /// A newer build wrote the object.
    #[error(
        "the object {key} has format version {found}, which this build does not support; upgrade this node"
    )]
    UnknownVersion {
        /// The object's key.
        key: String,
        /// Its version.
        found: u32,
    },
}

impl RemoteError {
    /// Creates a [`RemoteError::Corrupt`].
    pub fn corrupt(key: &str, reason: &'static str) -> Self {
        Self::Corrupt { key: key.to_owned(), reason }
    }

    /// Whether the object is missing or corrupt, as opposed to a failure of the bucket.
    pub fn is_unusable(&self) -> bool {
        self.is_not_found() || matches!(self, Self::Corrupt { .. })
    }

    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Bucket(error) if error.kind == BucketErrorKind::NotFound)
    }
}
