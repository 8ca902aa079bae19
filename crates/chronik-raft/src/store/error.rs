//! Storage errors of the metadata log.

use std::io;
use std::path::{Path, PathBuf};

use chronik_disk::is_disk_full;
use chronik_metadata::SnapshotError;
use chronik_types::NodeId;
use thiserror::Error;

/// A storage error of the metadata log.
#[derive(Debug, Error)]
pub enum StoreError {
    /// An IO error. The data being written may or may not be on disk.
    #[error("cannot {attempt} {}", path.display())]
    Io {
        /// The operation.
        attempt: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The disk is full. Nothing has changed, and the write can be retried.
    #[error("the disk is full: cannot write {}", path.display())]
    NoSpace {
        /// The file being written.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// A file is corrupt.
    #[error("{} is corrupt at byte {position_bytes}: {reason}; remove this node's metadata directory and let it join again, or restore a single node from its backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset of the corruption.
        position_bytes: u64,
        /// The cause.
        reason: String,
    },
    /// The snapshot cannot be read.
    #[error("{} cannot be used", path.display())]
    SnapshotUnusable {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: SnapshotError,
    },
    /// There is a snapshot but no log.
    #[error("snapshot {} has no matching log file; remove both and let this node join again, or restore a single node from its backup", snapshot.display())]
    LogMissing {
        /// The snapshot.
        snapshot: PathBuf,
    },
    /// The directory belongs to another node.
    #[error("{} belongs to node {}, but this is node {}", path.display(), display_node(*found), display_node(*expected))]
    OtherNode {
        /// The log file.
        path: PathBuf,
        /// The node that wrote it.
        found: Option<NodeId>,
        /// This node.
        expected: Option<NodeId>,
    },
    /// The node was first started with a different list of voters.
    #[error("{} was created for a cluster of nodes {found:?}, but the peer list has nodes {expected:?}; restore the original peer list, or use a different data directory", path.display())]
    OtherVoters {
        /// The log file.
        path: PathBuf,
        /// The stored voters.
        found: Vec<NodeId>,
        /// The configured voters.
        expected: Vec<NodeId>,
    },
    /// A newer node wrote the file.
    #[error("{} has version {found}, but this build supports only up to {known}: upgrade this node", path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// The newest version that this build supports.
        known: u32,
    },
}

impl StoreError {
    pub(crate) fn io(attempt: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { attempt, path: path.to_owned(), source }
    }

    /// Classifies a write that was rolled back. It can be retried if the disk was full.
    pub(crate) fn write(path: &Path, source: io::Error) -> Self {
        if is_disk_full(&source) {
            Self::NoSpace { path: path.to_owned(), source }
        } else {
            Self::io("write", path, source)
        }
    }
}

fn display_node(node: Option<NodeId>) -> String {
    node.map_or("unknown".to_owned(), |node| node.to_string())
}
