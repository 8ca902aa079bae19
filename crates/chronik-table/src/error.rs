//! Why a table makes no progress.

use chronik_remote::{BucketError, RemoteError};
use thiserror::Error;

/// A failed operation on a table. Each text gives the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TableError {
    /// A request to the bucket has failed, or an object of the topic is unusable.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// [`Host::may_write`](crate::Host::may_write) has refused.
    #[error("{0}")]
    Held(String),
    /// The registry is unavailable.
    #[error("cannot read the schemas: {0}")]
    Registry(String),
    /// Another writer has committed first. The next step continues from its version.
    #[error("another node has committed version {0} first")]
    Conflict(u64),
    /// The table stays as it is until an operator acts.
    #[error("{0}")]
    Paused(String),
    /// A file of the table is missing or corrupt.
    #[error(
        "cannot read {name}: {cause}; restore it from a copy of the bucket, or run `chronik table rebuild`"
    )]
    Unreadable {
        /// The file's name.
        name: String,
        /// The cause.
        cause: String,
    },
    /// The node's disk has failed for the index of an upsert table.
    #[error("the index of the table's keys has failed: {0}")]
    Index(String),
    /// The Parquet library has refused to write.
    #[error("cannot write a Parquet file: {0}; please report this as a bug")]
    Encoding(String),
}

impl From<BucketError> for TableError {
    fn from(error: BucketError) -> Self {
        Self::Remote(error.into())
    }
}
