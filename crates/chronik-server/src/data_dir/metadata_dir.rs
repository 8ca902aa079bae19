//! Places the metadata log in `metadata.log.dir`.
//!
//! The data directory's `raft` becomes a link to a directory there, so that everything else finds the log as usual.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_disk::{Disk, RealDisk, SimDisk};

use super::{DataDirError, Mode, foreign_data, prepare_data_dir};

/// The prefix of the metadata log's files.
const WAL_PREFIX: &str = "wal-";
/// How often a copy is attempted while a running node replaces the log's files.
const COPY_ATTEMPTS_MAX: usize = 10;

/// Copies the files of the metadata log to a disk in memory, so that opening it changes and locks nothing. Returns that
/// disk and its data directory. The copy of a running node's log looks like the log after a crash.
pub(crate) fn copy_to_memory(data_dir: &Path) -> io::Result<(Arc<dyn Disk>, PathBuf)> {
    let data_dir = data_dir.canonicalize()?;
    let dir = data_dir.join(METADATA_DIR);
    let list = || -> io::Result<Vec<PathBuf>> {
        // Closing the lock's file would release a lock of this process.
        let files = RealDisk.read_dir(&dir)?.into_iter().filter(|it| !it.is_dir && it.name != METADATA_LOCK);
        Ok(files.map(|file| dir.join(file.name)).collect())
    };
    for _ in 0..COPY_ATTEMPTS_MAX {
        let (copy, paths) = (SimDisk::new(), list()?);
        copy.create_dir_all(&dir)?;
        let copied = paths.iter().try_for_each(|path| copy.replace_file(path, &RealDisk.read_file(path)?));
        if list()? == paths {
            return copied.map(|()| (Arc::new(copy) as Arc<dyn Disk>, data_dir));
        }
    }
    Err(io::Error::other("its files keep changing; try again"))
}

/// Whether `dir` holds a metadata log.
pub(crate) fn has_log(dir: &Path) -> bool {
    newest_log_file(dir).is_ok()
}

/// The name of the newest file of the metadata log in `dir`. Names sort by age.
pub(crate) fn newest_log_file(dir: &Path) -> io::Result<String> {
    let is_log =
        |name: &String| name.strip_prefix(WAL_PREFIX).is_some_and(|number| number.parse::<u64>().is_ok());
    let names = RealDisk.read_dir(dir)?.into_iter().map(|file| file.name);
    names.filter(is_log).max().ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Whether `metadata_dir` is the data directory or a part of it, and so has no effect.
pub(super) fn is_inside(metadata_dir: &Path, data_dir: &Path) -> bool {
    resolved(metadata_dir).starts_with(resolved(data_dir))
}

fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Links the metadata log of a new node to `metadata_dir`. An existing log stays where it is.
pub(crate) fn link(data_dir: &Path, metadata_dir: &Path, mode: Mode) -> Result<(), Box<dyn Error>> {
    let metadata_dir = std::path::absolute(metadata_dir)?;
    if is_inside(&metadata_dir, data_dir) {
        return Ok(());
    }
    let (link, target) = (data_dir.join(METADATA_DIR), metadata_dir.join(METADATA_DIR));
    if link.exists() {
        if resolved(&link) != resolved(&target) {
            tracing::warn!(
                target: "chronik_server::os::metadata_dir",
                "metadata.log.dir is ignored, because the metadata log is in {} already; to change that, stop the \
                 node, move that directory to {} and remove {}",
                resolved(&link).display(),
                target.display(),
                link.display()
            );
        }
        return Ok(());
    }
    let in_metadata_dir = |error: DataDirError| {
        error
            .to_string()
            .replace("data directory", "metadata directory")
            .replace("CHRONIK_DATA_DIR", "metadata.log.dir")
    };
    foreign_data::check(&metadata_dir, mode).map_err(in_metadata_dir)?;
    prepare_data_dir(&target, mode).map_err(in_metadata_dir)?;
    if mode == Mode::Check {
        return Ok(());
    }
    std::os::unix::fs::symlink(&target, &link).and_then(|()| RealDisk.sync_dir(data_dir)).map_err(
        |error| {
            format!(
                "cannot link {} to {}: {error}; remove metadata.log.dir",
                link.display(),
                target.display()
            )
        },
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_links_its_metadata_log_and_an_existing_log_stays() {
        let root = tempfile::tempdir().unwrap();
        let dir = |name: &str| prepare_data_dir(&root.path().join(name), Mode::Start).unwrap();
        let link = |data_dir: &Path, metadata_dir: &Path| link(data_dir, metadata_dir, Mode::Start);
        let (new, metadata) = (dir("new"), root.path().join("metadata"));
        for _start in 0..2 {
            link(&new, &metadata).unwrap();
            assert_eq!(new.join(METADATA_DIR).read_link().unwrap(), metadata.join(METADATA_DIR));
            assert!(metadata.join(METADATA_DIR).is_dir());
        }

        let existing = dir("old/raft");
        link(&dir("old"), &root.path().join("unused")).unwrap();
        assert!(!existing.is_symlink() && !root.path().join("unused").exists());

        link(&dir("same"), &dir("same")).unwrap();
        assert!(!dir("same").join(METADATA_DIR).exists());

        dir("kafka/__cluster_metadata-0");
        let error = link(&dir("other"), &dir("kafka")).unwrap_err().to_string();
        assert!(error.contains("Apache Kafka") && error.contains("metadata.log.dir"), "{error}");
    }
}
