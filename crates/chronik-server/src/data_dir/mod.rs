//! Inspects, creates and guards the node's directories. `directory_checks` has the order of the checks at startup.
//!
//! These modules log under `chronik_server::os`, which is the name that operators configure.

pub(crate) mod directories;
pub(crate) mod foreign_data;
pub(crate) mod kafka_volume;
pub(crate) mod log_dirs;
pub(crate) mod metadata_dir;
mod mounts;
pub(crate) mod permissions;
pub(crate) mod volumes;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use chronik_disk::{Disk as _, LockHolder, RealDisk};
use rustix::fs::Access;
use thiserror::Error;

use permissions::{ownership, remedy};

/// Whether the steps of a start take effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Start,
    /// For `chronik-server check`: nothing is written or locked, and a running node is no error.
    Check,
}

/// Why the data directory cannot be used.
#[derive(Debug, Error)]
pub enum DataDirError {
    /// The path exists but is not a directory.
    #[error("the data directory {} is not a directory; choose another with CHRONIK_DATA_DIR", path.display())]
    NotADirectory {
        /// The directory.
        path: PathBuf,
    },
    /// The directory does not exist and cannot be created.
    #[error("cannot create the data directory {}: {source}; {}; create it for this user, or choose another \
         with CHRONIK_DATA_DIR", path.display(), ownership(path))]
    Create {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Its file system cannot make files durable.
    #[error("cannot use the data directory {}: {source} with CHRONIK_DATA_DIR", path.display())]
    Unsuitable {
        /// The directory.
        path: PathBuf,
        /// The cause and the remedy.
        #[source]
        source: io::Error,
    },
    /// This user lacks write access.
    #[error(
        "cannot write to the data directory {}: {source}; {}; {}",
        path.display(),
        ownership(path),
        remedy(path)
    )]
    NotWritable {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The directory's contents cannot be read.
    #[error(
        "cannot read the data directory {}: {source}; {}; {}",
        path.display(),
        ownership(path),
        remedy(path)
    )]
    Unreadable {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "the data directory {} is in use by {}; stop that process, or choose another directory with CHRONIK_DATA_DIR",
        path.display(),
        name_of(*holder)
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The lock's holder, if the system reports it.
        holder: Option<LockHolder>,
    },
    /// Another system has written to the directory.
    #[error(
        "the data directory {} holds data of {system} ({evidence}){}; Chronik has not changed it; choose an empty \
         directory with CHRONIK_DATA_DIR",
        path.display(),
        holder.map_or_else(String::new, |holder| format!(" and is in use by {}", name_of(Some(holder))))
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The name of the other system.
        system: &'static str,
        /// The file or directory that identifies that system.
        evidence: String,
        /// The lock's holder, if it is locked.
        holder: Option<LockHolder>,
    },
}

/// Describes the process that holds a lock.
pub(crate) fn name_of(holder: Option<LockHolder>) -> String {
    match holder.and_then(|holder| holder.process) {
        Some(process) => format!("another process ({process})"),
        None => "another process".to_owned(),
    }
}

/// Creates the data directory if necessary, checks that it is writable, and returns its absolute path.
pub(crate) fn prepare_data_dir(path: &Path, mode: Mode) -> Result<PathBuf, DataDirError> {
    let path =
        std::path::absolute(path).map_err(|source| DataDirError::Create { path: path.to_owned(), source })?;
    if path.exists() && !path.is_dir() {
        return Err(DataDirError::NotADirectory { path });
    }
    let existing = path.ancestors().find(|it| it.exists()).unwrap_or(&path);
    let is_missing = existing != path;
    // Any other failure is reported by the step that needs the sync.
    if let Err(source) = RealDisk.sync_dir(existing)
        && source.kind() == io::ErrorKind::Unsupported
        && rustix::fs::access(existing, Access::WRITE_OK).is_ok()
    {
        return Err(DataDirError::Unsuitable { path, source });
    }
    if is_missing && mode == Mode::Check {
        return match rustix::fs::access(existing.join("."), Access::WRITE_OK | Access::EXEC_OK) {
            Ok(()) => Ok(path),
            Err(errno) => Err(DataDirError::Create { path, source: errno.into() }),
        };
    }
    if is_missing && let Err(source) = make_dir(&path) {
        return Err(DataDirError::Create { path, source });
    }
    let access = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    match rustix::fs::access(&path, access) {
        Ok(()) => Ok(path),
        Err(errno) => Err(DataDirError::NotWritable { path, source: errno.into() }),
    }
}

/// Creates a directory and its parents, and syncs their entries: the durability of every file inside depends on them.
#[expect(clippy::disallowed_methods, reason = "the data directory is created before the `Disk` is set up")]
fn make_dir(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
    std::fs::create_dir_all(path)?;
    for parent in missing.into_iter().filter_map(Path::parent) {
        RealDisk.sync_dir(parent)?;
    }
    Ok(())
}

/// Combines a directory's inode and creation time, which a copy of its files does not preserve, and a remount of some
/// network and FUSE file systems neither. It is 0 if unknown.
pub(crate) fn directory_fingerprint(path: &Path) -> u64 {
    let Ok(metadata) = path.metadata() else { return 0 };
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    metadata.ino().rotate_left(32) ^ created.and_then(|time| u64::try_from(time.as_nanos()).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_directory_is_created_or_rejected() {
        let prepare_data_dir = |path: &Path| prepare_data_dir(path, Mode::Start);
        let dir = tempfile::tempdir().expect("a directory");
        let made = prepare_data_dir(&dir.path().join("a/b")).expect("made");
        assert!(made.is_absolute() && made.is_dir());
        assert_eq!(prepare_data_dir(&made).expect("there already"), made);

        let file = tempfile::NamedTempFile::new().expect("a file");
        let error = prepare_data_dir(file.path()).expect_err("a file");
        assert!(
            matches!(error, DataDirError::NotADirectory { .. })
                && error.to_string().contains("CHRONIK_DATA_DIR")
        );
        let error = prepare_data_dir(&file.path().join("below")).expect_err("below a file");
        assert!(matches!(error, DataDirError::Create { .. }), "{error}");
        let error = prepare_data_dir(Path::new("/proc/nothing/here")).expect_err("/proc is not writable");
        assert!(matches!(error, DataDirError::Create { .. } | DataDirError::Unsuitable { .. }), "{error}");
    }
}
