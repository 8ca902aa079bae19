//! Inspects the directories of a node that has several, before anything is written to them.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

use chronik_broker::node::METADATA_DIR;
use chronik_log::{DIR_IDENTITY, NEW_DISK};

use super::foreign_data;
use super::mounts::{Mounts, resolved};
use super::{DataDirError, Mode};

/// Refuses the data of another system, and a data directory that is empty while the others are in use. A directory
/// that is only unreadable or locked stays offline instead.
pub(crate) fn check(data_dir: &Path, log_dirs: &[PathBuf]) -> Result<(), Box<dyn Error>> {
    let others = || log_dirs.iter().filter(|dir| *dir != data_dir);
    for dir in others() {
        if let Err(error @ DataDirError::Foreign { .. }) = foreign_data::check(dir, Mode::Check) {
            return Err(error.into());
        }
    }
    let marker = data_dir.join(NEW_DISK);
    if data_dir.join(METADATA_DIR).symlink_metadata().is_ok() || marker.exists() {
        return Ok(());
    }
    let Some(used) = log_dirs.iter().find(|dir| dir.join(DIR_IDENTITY).exists()) else { return Ok(()) };
    Err(format!(
        "the log directory {} was one of several, but none of the directories has its node's metadata log; mount the \
         disk with the directory '{METADATA_DIR}', or correct log.dirs and metadata.log.dir. If that disk is lost, \
         confirm its replacement with 'touch {}'",
        used.display(),
        marker.display()
    )
    .into())
}

/// The mount of each directory, for the record of the node's disks: its mount point, followed by `//` and the root if
/// it is a bind mount.
pub(crate) fn mount_points(log_dirs: &[PathBuf]) -> BTreeMap<PathBuf, PathBuf> {
    let mounts = Mounts::read();
    let describe = |dir: &PathBuf| {
        let mount = mounts.of(&resolved(dir));
        if mount.is_root() {
            PathBuf::from("/")
        } else if mount.root.as_os_str().is_empty() {
            mount.point
        } else {
            format!("{}//{}", mount.point.display(), mount.root.display()).into()
        }
    };
    log_dirs.iter().map(|dir| (dir.clone(), describe(dir))).collect()
}
