//! The metadata log is opened before all else.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::{Disk, DiskLock};
use chronik_metadata::{LivenessListener, MetadataLog};
use chronik_raft::{RaftConfig, RaftDriver, RaftError, RaftHandle, RaftTimeouts, Transport};
use chronik_types::{LogIndex, MonotonicMs, NodeId, Term};
use thiserror::Error;

/// The directory of the metadata log within the data directory. No partition's directory can have this name: theirs
/// end in a dash and a number.
pub const METADATA_DIR: &str = "raft";
/// The file that one process holds locked while it uses the data directory, beside the lock of the logs.
pub const METADATA_LOCK: &str = ".lock";

/// The metadata log, with what only the node asks of it and not its broker.
pub trait Quorum: MetadataLog {
    /// Sets who is told, where this node leads, of what it hears of brokers and the image does not say.
    fn set_liveness_listener(&self, listener: LivenessListener);

    /// Hands the lead to another node.
    fn transfer_leadership(&self, to: NodeId);
}

impl Quorum for RaftHandle {
    fn set_liveness_listener(&self, listener: LivenessListener) {
        Self::set_liveness_listener(self, listener);
    }

    fn transfer_leadership(&self, to: NodeId) {
        Self::transfer_leadership(self, to);
    }
}

/// Why the metadata log was not opened.
#[derive(Debug, Error)]
pub enum OpenMetadataError {
    /// Its directory cannot be made.
    #[error("cannot create the directory {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Another process uses the data directory.
    #[error("the data directory {path} is in use by another process")]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory cannot be locked.
    #[error("cannot lock the data directory {path}")]
    Lock {
        /// The data directory.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] Arc<RaftError>),
}

/// The metadata log of a node.
pub struct OpenMetadata {
    /// Drives it: whoever holds this polls it when it is woken.
    pub driver: RaftDriver,
    /// The way to it.
    pub handle: RaftHandle,
    /// The last entry that it had, and its term.
    pub replayed_to: (LogIndex, Term),
    /// The lock of the directory, to be held for as long as the driver.
    pub lock: Box<dyn DiskLock>,
}

/// Opens the metadata log in a data directory. A node that is its only voter leads when this returns.
pub fn open_metadata(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    config: RaftConfig,
    transport: Box<dyn Transport>,
    now: MonotonicMs,
) -> Result<OpenMetadata, OpenMetadataError> {
    open_metadata_with_timeouts(disk, data_dir, config, RaftTimeouts::default(), transport, now)
}

/// As [`open_metadata`], with other timeouts than the defaults.
pub fn open_metadata_with_timeouts(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    config: RaftConfig,
    timeouts: RaftTimeouts,
    transport: Box<dyn Transport>,
    now: MonotonicMs,
) -> Result<OpenMetadata, OpenMetadataError> {
    let dir = data_dir.join(METADATA_DIR);
    let path = data_dir.to_owned();
    disk.create_dir_all(&dir).map_err(|source| OpenMetadataError::Directory { path: dir.clone(), source })?;
    let lock = disk.lock(&dir.join(METADATA_LOCK)).map_err(|source| {
        if source.kind() == io::ErrorKind::WouldBlock {
            OpenMetadataError::InUse { path }
        } else {
            OpenMetadataError::Lock { path, source }
        }
    })?;
    let mut driver = RaftDriver::open_with_timeouts(config, timeouts, Arc::clone(disk), &dir, transport)
        .map_err(Arc::new)?;
    driver.poll(now)?;
    let handle = driver.handle();
    let replayed_to = log_end(&driver);
    Ok(OpenMetadata { driver, handle, replayed_to, lock })
}

/// The last entry of the metadata log, and its term.
fn log_end(driver: &RaftDriver) -> (LogIndex, Term) {
    let (node, image) = (driver.node(), driver.handle().image());
    let index = node.last_index();
    // An entry that is no longer in the log is in the snapshot, and applied.
    let term = node.log_entry(index).map_or(image.applied_term(), |(term, _)| term);
    (index, term)
}
