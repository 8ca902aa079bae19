//! The private directory of a run, and the removal of those that killed runs have left.
//!
//! The supervisor locks a file in the directory, then writes the directory's name into it, and its nodes inherit the
//! lock. So a directory whose file has that name and is not locked was made here, and all of its users have exited.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::Failure;

/// Names continue with the first node's Kafka port, a hyphen and a random number.
const PREFIX: &str = "chronik-dev-";
const LOCK_FILE: &str = "supervisor.lock";
/// The most bytes that are read from a lock file.
const NAME_BYTES_MAX: u64 = 256;

/// A directory that only this user can enter. Dropping it removes it.
pub(super) struct Directory {
    path: PathBuf,
    pub(super) lock: File,
}

impl Directory {
    pub(super) fn create(kafka_port: u16) -> Result<Self, Failure> {
        let parent = std::env::temp_dir();
        Self::create_in(&parent, kafka_port).map_err(|error| {
            Failure::new(format!(
                "cannot create a directory in {}: {error}; set TMPDIR to a writable directory",
                parent.display()
            ))
        })
    }

    fn create_in(parent: &Path, kafka_port: u16) -> io::Result<Self> {
        let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let name = format!("{PREFIX}{kafka_port}-{random:016x}");
        let path = std::path::absolute(parent.join(&name))?;
        DirBuilder::new().mode(0o700).create(&path)?;
        let mut directory = Self { lock: File::create(path.join(LOCK_FILE))?, path };
        directory.lock.lock()?;
        directory.lock.write_all(name.as_bytes())?;
        Ok(directory)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // The next run tries again.
        remove(&self.path).ok();
    }
}

/// Returns this user's directories of the runs whose first node has this Kafka port, or of all runs.
pub(super) fn list(kafka_port: Option<u16>) -> Vec<PathBuf> {
    let prefix = kafka_port.map_or_else(|| PREFIX.to_owned(), |port| format!("{PREFIX}{port}-"));
    let user = rustix::process::geteuid().as_raw();
    let entries = fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(|name| name.starts_with(&prefix)))
        // This does not follow a symbolic link.
        .filter(|entry| entry.metadata().is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user))
        .map(|entry| entry.path())
        .collect()
}

/// Removes the directories of runs that have ended.
pub(super) fn remove_abandoned() {
    for path in list(None) {
        remove_if_abandoned(&path).ok();
    }
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let lock = File::open(path.join(LOCK_FILE))?;
    lock.try_lock()?;
    let mut name = String::new();
    (&lock).take(NAME_BYTES_MAX).read_to_string(&mut name)?;
    if path.file_name().is_some_and(|own| own == name.as_str()) { remove(path) } else { Ok(()) }
}

/// Keeps a killed run's directory that the user has chosen as `--data-dir`.
pub(super) fn keep(path: &Path) {
    if let Ok(lock) = File::open(path.join(LOCK_FILE))
        && lock.try_lock().is_ok()
    {
        fs::remove_file(path.join(LOCK_FILE)).ok();
    }
}

/// Removes the lock file last, so that an interrupted removal can be repeated.
fn remove(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != LOCK_FILE {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir_all(path)
}
