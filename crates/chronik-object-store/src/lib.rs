//! Buckets on S3, Google Cloud Storage, Azure Blob Storage and local directories.
//!
//! [`open`] implements [`Bucket`](chronik_remote::Bucket) with the `object_store` crate, on threads of its own. Every
//! operation has a deadline, and no error contains a credential.

#![expect(
    clippy::disallowed_methods,
    reason = "a bucket is not on the `Disk`; the simulator replaces it whole"
)]

mod backend;
mod blocking;
mod client;
mod cloud;
mod deadline;
mod directory;
mod failure;
mod http;
mod location;
mod probe;
mod retry;
mod settings;
mod variables;

use chronik_remote::Store;
use thiserror::Error;

pub use blocking::block_on;
pub use location::{Location, UrlError};
pub use probe::{ProbeError, probe};

use variables::Variables;

/// Why a bucket's client cannot be created. The message is one line with the remedy.
#[derive(Clone, Debug, Error)]
pub enum OpenError {
    /// The URL is invalid.
    #[error("the remote storage URL {0}")]
    Url(UrlError),
    /// The provider's variables are invalid, or the system lacks something.
    #[error("cannot use {location}: {cause}")]
    Client {
        /// The URL.
        location: String,
        /// The cause and the remedy.
        cause: String,
    },
}

/// The user of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A node, which repeats failed operations itself. An unsupported setting is only a warning, so that a node that has
    /// passed the probe starts again after an upgrade.
    Node {
        /// How many writes may be in flight, and at least as many reads. It is at least [`TRANSFERS_MIN`].
        transfers_max: usize,
    },
    /// A command or the probe. It waits longer for an overloaded server, refuses unsupported settings, and changes
    /// nothing by reading or listing.
    Command,
}

/// How many writes a command or a small node may have in flight.
pub const TRANSFERS_MIN: usize = 8;

impl Caller {
    fn transfers_max(self) -> usize {
        match self {
            Self::Node { transfers_max } => transfers_max,
            Self::Command => TRANSFERS_MIN,
        }
    }
}

/// A bucket's client.
#[derive(Debug)]
pub struct Opened {
    /// The bucket.
    pub store: Store,
    /// The URL under which the readers of Iceberg tables find the bucket.
    pub reader_url: String,
    /// One line for each of the provider's settings that has no effect.
    pub warnings: Vec<String>,
}

/// Creates the client for the bucket at `url`, without contacting it. The endpoint, the region and the credentials come
/// from the provider's environment variables.
///
/// Dropping the last clone of the store abandons the operations in flight.
pub fn open(url: &str, caller: Caller) -> Result<Opened, OpenError> {
    let location = url.parse().map_err(OpenError::Url)?;
    client::connect(&location, &Variables::of_process(), caller, deadline::TIMEOUT)
}

#[cfg(test)]
mod tests;
