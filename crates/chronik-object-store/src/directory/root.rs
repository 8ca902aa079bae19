//! The root directory, whose volume may be unmounted at any time.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

use super::explain;
use crate::failure::Failure;

pub(super) struct Root {
    pub(super) path: PathBuf,
    /// Whether an operation has seen `owner/`.
    was_owned: AtomicBool,
}

impl Root {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), was_owned: AtomicBool::new(false) }
    }

    /// Runs a function on the open directory. Its result counts only if the path still names that directory afterwards.
    pub(super) fn with<T>(&self, function: impl FnOnce(&File) -> Result<T, Failure>) -> Result<T, Failure> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(&self.path, flags, Mode::empty());
        let directory = File::from(opened.map_err(|error| unusable(&error.into()))?);
        let result = function(&directory);
        if !self.was_owned.load(Relaxed) && find_owner(&directory).is_ok() {
            self.was_owned.store(true, Relaxed);
        }
        let identity =
            |found: io::Result<Metadata>| found.map(|it| (it.dev(), it.ino())).map_err(|it| unusable(&it));
        if identity(self.path.metadata())? != identity(directory.metadata())? {
            return Err(Failure::new(
                "the directory was replaced meanwhile; check that its volume is mounted",
            ));
        }
        result
    }

    /// Fails if the directory has lost its owner, as the empty mount point of a volume has.
    pub(super) fn check_owned(&self, directory: &File) -> Result<(), Failure> {
        if self.was_owned.load(Relaxed) && find_owner(directory) == Err(Errno::NOENT) {
            return Err(Failure::new("the directory no longer has owner/; check that its volume is mounted"));
        }
        Ok(())
    }
}

fn find_owner(directory: &File) -> Result<(), Errno> {
    rustix::fs::statat(directory, "owner", AtFlags::empty()).map(drop)
}

fn unusable(error: &io::Error) -> Failure {
    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
        Failure::new("the directory does not exist; mount it, or correct the URL")
    } else {
        explain(error)
    }
}
