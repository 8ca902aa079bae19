//! Checks that the data directory and the metadata log belong together, before anything is written to either (ADR 64).
//!
//! Partition logs are created on first use, so a node without its data disk would serve them as empty. Directory ids
//! prevent that. Until they are recorded, as in the data of earlier releases, the evidence is the link to the metadata
//! log, which is durable before that log exists, and the registration file.

mod id_file;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_broker::RegistrationFile;
use chronik_broker::node::METADATA_DIR;
use chronik_disk::{Disk as _, RealDisk};
use chronik_log::NEW_DISK;
use chronik_types::{DiskId, NodeId};
use thiserror::Error;

use super::{Mode, metadata_dir};
use crate::os::system;
use id_file::{DIRECTORY_ID, DIRECTORY_LIST, IdFile};

/// Why a node cannot start on its directories.
#[derive(Debug, Error)]
pub(crate) enum DirectoryError {
    #[error(
        "the data directory {} {problem}, but the metadata log in {} has been used with one; mount the data disk, or \
         correct data.dir (log.dirs). If that disk is lost, confirm its replacement with 'touch {}'. To start as a \
         new node, empty both directories",
        data.display(), log.display(), data.join(NEW_DISK).display()
    )]
    MissingData { data: PathBuf, log: PathBuf, problem: &'static str },
    #[error(
        "the data directory {} has another directory id than the metadata log in {} expects, so one of their disks has \
         been replaced; mount the current disks. To continue with these two, run 'touch {}'",
        data.display(), log.display(), data.join(NEW_DISK).display()
    )]
    Replaced { data: PathBuf, log: PathBuf },
    #[error(
        "the metadata log {} is missing, but the data directory {} has been used with one; mount the metadata disk, or \
         correct metadata.log.dir. {remedy}",
        log.display(), data.display()
    )]
    MissingMetadata { data: PathBuf, log: PathBuf, remedy: String },
    #[error(
        "the metadata log {} is missing, but the data directory {} has been used with one, and this node has no cluster \
         to get it from; put the log back, or restore the whole directory. To start a new cluster without the old topics, \
         empty the directory, or run 'touch {}'",
        data.join(METADATA_DIR).display(), data.display(), data.join(NEW_DISK).display()
    )]
    LostMetadata { data: PathBuf },
    #[error(
        "metadata.log.dir {} holds a data directory, and the data directory {} does not; check whether their paths or \
         mounts are swapped",
        metadata.display(), data.display()
    )]
    Swapped { data: PathBuf, metadata: PathBuf },
    #[error(
        "the directory {} belongs to node {found}, but this is node {own}; mount this node's disk, or correct node.id",
        path.display()
    )]
    OtherNode { path: PathBuf, found: NodeId, own: NodeId },
    #[error(
        "the data directory {} belongs to cluster {found}, but the metadata log belongs to cluster {expected}; mount \
         this node's disks, or correct data.dir (log.dirs) and metadata.log.dir",
        data.display()
    )]
    OtherCluster { data: PathBuf, found: String, expected: String },
    #[error("cannot update the data directory {}: {source}; check its permissions and free space", data.display())]
    Update { data: PathBuf, source: io::Error },
}

/// A node's data directory, and the place of its metadata log.
#[derive(Debug)]
pub(crate) struct Directories {
    node: NodeId,
    data: PathBuf,
    /// The entry of the data directory that is the metadata log, or links to it.
    entry: PathBuf,
    /// `metadata.log.dir`, if it is outside the data directory.
    metadata: Option<PathBuf>,
    mode: Mode,
}

impl Directories {
    pub(crate) fn new(node: NodeId, data: &Path, metadata: Option<&Path>, mode: Mode) -> Self {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let data = absolute(data);
        let metadata = metadata.map(absolute).filter(|metadata| !metadata_dir::is_inside(metadata, &data));
        Self { node, entry: data.join(METADATA_DIR), data, metadata, mode }
    }

    /// Refuses directories that do not belong together, without writing to them. Otherwise links the data directory to
    /// its metadata log if that has moved or the data disk is new, and returns whether it did. A check returns
    /// whether a start would change the directory.
    pub(crate) fn pair(&self) -> Result<bool, DirectoryError> {
        // Opening the log reports this, with the owner and the remedy.
        if RealDisk.read_dir(&self.entry).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
        {
            return Ok(false);
        }
        if let Some(metadata) = &self.metadata
            && is_used(metadata)
            && !is_used(&self.data)
            && !self.is_data_disk_new()
        {
            return Err(DirectoryError::Swapped { data: self.data.clone(), metadata: metadata.clone() });
        }
        let own = IdFile::read(&self.data.join(DIRECTORY_ID));
        let own = own.as_ref();
        if let Some(log) = self.configured_log().filter(|log| metadata_dir::has_log(log)) {
            self.check_data(own, &log)?;
            let is_own = |log: &Path| list_in(log).is_some_and(|list| list.lists(own));
            // After a copy, the link still leads to the original, which has the same ids.
            let has_moved = self.entry.is_symlink()
                && is_own(&log)
                && self.entry.canonicalize().ok() != log.canonicalize().ok();
            if has_moved || !self.has_entry() {
                return self.update(|| self.link_to(&log)).map(|()| true);
            }
        }
        if !metadata_dir::has_log(&self.entry) {
            let is_unpaired = self.allow_empty_log(own)?;
            return Ok(is_unpaired && self.mode == Mode::Check);
        }
        if self.is_separate() || list_in(&self.entry).is_some_and(|list| list.is_separate) {
            self.check_data(own, &self.entry)?;
        }
        Ok(false)
    }

    /// Refuses a used data directory whose metadata log was deleted. Call it for a node without peers, which would
    /// bootstrap a cluster without its topics.
    pub(crate) fn require_log_if_used(&self) -> Result<(), DirectoryError> {
        // Opening an unreadable log reports that.
        let is_missing =
            metadata_dir::newest_log_file(&self.entry).is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        if is_missing && self.id().is_some() && !self.is_data_disk_new() {
            return Err(DirectoryError::LostMetadata { data: self.data.clone() });
        }
        Ok(())
    }

    /// Whether the data directory has a metadata log, or a link to one.
    pub(super) fn has_log(&self) -> bool {
        metadata_dir::has_log(&self.entry)
    }

    /// The data directory's id, once it has one.
    pub(super) fn id(&self) -> Option<String> {
        IdFile::read(&self.data.join(DIRECTORY_ID))?.directories.first().map(ToString::to_string)
    }

    /// Records the ids, once the metadata log is locked and names its cluster. If that fails, as on a full disk, the
    /// next start records them.
    pub(crate) fn record(&self, cluster: &str, format: u32) -> Result<(), DirectoryError> {
        let own = IdFile::read(&self.data.join(DIRECTORY_ID));
        if self.is_separate() {
            self.check_cluster(own.as_ref(), cluster)?;
        }
        if self.mode == Mode::Start
            && let Err(error) = self.write_ids(own, cluster, format)
        {
            tracing::warn!(
                target: "chronik_server::os::directories",
                "Cannot record the id of the data directory {}: {error}",
                self.data.display()
            );
        }
        Ok(())
    }

    /// Checks the data directory, whose id file is `own`, against an existing metadata log.
    fn check_data(&self, own: Option<&IdFile>, log: &Path) -> Result<(), DirectoryError> {
        let list = list_in(log);
        self.check_node(own, &self.data)?;
        self.check_node(list.as_ref(), log)?;
        let is_paired = match &list {
            Some(list) => {
                self.check_cluster(own, &list.cluster)?;
                list.lists(own)
            }
            None => self.has_entry() || is_used(&self.data),
        };
        if is_paired || self.is_data_disk_new() {
            return Ok(());
        }
        let (data, log) = (self.data.clone(), log.to_owned());
        if own.is_some() {
            return Err(DirectoryError::Replaced { data, log });
        }
        let problem = if is_used(&data) { "has no readable directory id" } else { "is empty or missing" };
        Err(DirectoryError::MissingData { data, log, problem })
    }

    /// Allows a start without a metadata log, unless a separate one is missing and its replacement is not confirmed.
    /// Returns whether it is confirmed.
    fn allow_empty_log(&self, own: Option<&IdFile>) -> Result<bool, DirectoryError> {
        let is_dangling = self.entry.is_symlink() && !self.entry.exists();
        let was_volume = self.has_entry() && own.is_some_and(|own| own.is_separate);
        let is_elsewhere = self.metadata.is_some() || self.entry.is_symlink() || was_volume;
        let is_missing = is_dangling || is_elsewhere && is_used(&self.data);
        if !is_missing {
            return Ok(false);
        }
        self.check_node(own, &self.data)?;
        let (entry, marker) = (self.entry.display(), self.metadata_marker());
        let remedy = if let Some(log) = self.configured_log().filter(|log| metadata_dir::has_log(log)) {
            format!("If the log has moved to {}, remove {entry}", log.display())
        } else if marker.exists() {
            return self.update(|| self.unpair()).map(|()| true);
        } else if is_dangling && self.metadata.is_none() {
            let marker = self.data.join(NEW_DISK);
            format!(
                "If that disk is lost, remove the link {entry} and run 'touch {}' to start with an empty log",
                marker.display()
            )
        } else {
            format!("If that disk is lost, confirm its replacement with 'touch {}'", marker.display())
        };
        let log = self.entry.read_link().ok().or_else(|| self.configured_log());
        let log = log.unwrap_or_else(|| self.entry.clone());
        Err(DirectoryError::MissingMetadata { data: self.data.clone(), log, remedy })
    }

    fn check_node(&self, file: Option<&IdFile>, path: &Path) -> Result<(), DirectoryError> {
        let Some(file) = file.filter(|file| file.node != self.node) else { return Ok(()) };
        Err(DirectoryError::OtherNode { path: path.to_owned(), found: file.node, own: self.node })
    }

    fn check_cluster(&self, own: Option<&IdFile>, cluster: &str) -> Result<(), DirectoryError> {
        let Some(own) = own.filter(|own| own.cluster != cluster) else { return Ok(()) };
        let (found, expected) = (own.cluster.clone(), cluster.to_owned());
        Err(DirectoryError::OtherCluster { data: self.data.clone(), found, expected })
    }

    /// Writes the id, then the list that requires it, and then removes the confirmations, so a crash is safe anywhere.
    fn write_ids(&self, own: Option<IdFile>, cluster: &str, format: u32) -> io::Result<()> {
        let directories = match own {
            Some(own) => own.directories,
            None => {
                vec![DiskId(system::random_seed()?.first_chunk().copied().map_or(0, u128::from_le_bytes))]
            }
        };
        let file = IdFile {
            cluster: cluster.to_owned(),
            node: self.node,
            directories,
            is_separate: self.is_separate(),
        };
        file.write(&self.data.join(DIRECTORY_ID), format)?;
        file.write(&self.entry.join(DIRECTORY_LIST), format)?;
        for marker in [self.data.join(NEW_DISK), self.metadata_marker()] {
            if let Some(dir) = marker.parent().filter(|_| marker.exists()) {
                tracing::warn!(
                    target: "chronik_server::os::directories",
                    "Accepted {} as a new disk",
                    dir.display()
                );
                RealDisk.remove_file(&marker)?;
                RealDisk.sync_dir(dir)?;
            }
        }
        Ok(())
    }

    fn link_to(&self, log: &Path) -> io::Result<()> {
        RealDisk.remove_file_if_exists(&self.entry)?;
        std::os::unix::fs::symlink(log, &self.entry)?;
        RealDisk.sync_dir(&self.data)
    }

    /// Detaches the data directory from a lost metadata log. It gets a new id, so that log is refused if it returns.
    fn unpair(&self) -> io::Result<()> {
        RealDisk.remove_file_if_exists(&self.data.join(DIRECTORY_ID))?;
        if self.metadata.is_some() && self.entry.is_symlink() {
            RealDisk.remove_file(&self.entry)?;
        }
        RealDisk.sync_dir(&self.data)
    }

    fn update(&self, change: impl FnOnce() -> io::Result<()>) -> Result<(), DirectoryError> {
        if self.mode == Mode::Check {
            return Ok(());
        }
        change().map_err(|source| DirectoryError::Update { data: self.data.clone(), source })
    }

    fn configured_log(&self) -> Option<PathBuf> {
        self.metadata.as_ref().map(|dir| dir.join(METADATA_DIR))
    }

    fn metadata_marker(&self) -> PathBuf {
        self.metadata.as_ref().unwrap_or(&self.entry).join(NEW_DISK)
    }

    fn is_data_disk_new(&self) -> bool {
        self.data.join(NEW_DISK).exists()
    }

    fn has_entry(&self) -> bool {
        self.entry.symlink_metadata().is_ok()
    }

    /// Whether the metadata log is linked, or is a volume of its own.
    fn is_separate(&self) -> bool {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        self.entry.is_symlink() || device(&self.entry) != device(&self.data)
    }
}

fn list_in(log: &Path) -> Option<IdFile> {
    IdFile::read(&log.join(DIRECTORY_LIST))
}

/// The node whose data directory `dir` is, if that is recorded.
pub(crate) fn owner_of(dir: &Path) -> Option<NodeId> {
    Some(IdFile::read(&dir.join(DIRECTORY_ID))?.node)
}

/// Whether a node has used `dir` as its data directory.
pub(crate) fn is_used(dir: &Path) -> bool {
    dir.join(DIRECTORY_ID).exists()
        || RegistrationFile::new(Arc::new(RealDisk), dir, String::new()).disk_epoch().is_some()
}
