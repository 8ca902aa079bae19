//! Refuses a start on the bare mount point of a disk that is not mounted (ADR 77).
//!
//! Such a directory looks like one that the user has emptied, so the evidence must come from outside the volume:
//!
//! - a record of the directory's path within its file system at the last start. Emptying the directory or replacing its
//!   disk keeps that path. Without the disk, the path is that of the mount point, also behind a bind mount.
//! - a mount in `/etc/fstab` or in a systemd unit that is not there.

mod records;

use std::path::{Path, PathBuf};

use chronik_broker::config::configured_dir;
use chronik_log::NEW_DISK;
use thiserror::Error;

use super::directories::Directories;
use super::mounts::{self, ConfiguredMount, Mounts};
use records::{Record, Store};

/// The evidence that a directory's disk is missing.
#[derive(Debug, Error)]
#[error(
    "the disk of the directory {} is not mounted: {evidence}; mount it, and start the node again. To use the directory \
     as it is, confirm that with 'mkdir -p {} && touch {}'",
    dir.display(), dir.display(), dir.join(NEW_DISK).display()
)]
pub(crate) struct MissingVolume {
    dir: PathBuf,
    evidence: String,
}

/// The directories of a node, and the stores for their records.
pub(crate) struct Volumes {
    directories: Directories,
    dirs: Vec<PathBuf>,
    stores: Vec<Store>,
}

impl Volumes {
    pub(crate) fn new(directories: Directories, dirs: impl Iterator<Item = PathBuf>) -> Self {
        // Without the disk, the node cannot know that its data is inside a Kafka volume.
        let outer = |dir: PathBuf| mounts::resolved(configured_dir(&dir));
        let mut dirs: Vec<PathBuf> = dirs.map(outer).collect();
        dirs.sort();
        dirs.dedup();
        Self { directories, dirs, stores: Store::candidates() }
    }

    /// Refuses a directory whose disk is missing, without writing anything. A node that has found its own data directory
    /// is never refused, because that knows the other disks.
    pub(crate) fn check(&self) -> Result<(), MissingVolume> {
        let has_log = self.directories.has_log();
        let configured = if has_log { Vec::new() } else { mounts::configured() };
        let (mounts, id) = (Mounts::read(), self.directories.id());
        for dir in self.dirs.iter().filter(|dir| !dir.join(NEW_DISK).exists()) {
            let records = self.stores.iter().filter_map(|store| store.read(dir));
            // Another node's data counts only if it lies where the recorded disk would be mounted.
            let inner_path = mounts.of(dir).inner_path(dir);
            let of_other_data = records.filter(|record| {
                !has_log || record.directory_id != id && inner_path.ends_with(&record.inner_path)
            });
            if let Some(evidence) = find_evidence(dir, &mounts, of_other_data, &configured) {
                return Err(MissingVolume { dir: dir.clone(), evidence });
            }
        }
        Ok(())
    }

    /// Records the mount of each directory that is not on the root file system. A failure does not prevent the start.
    pub(crate) fn record(&self) {
        let (mounts, directory_id) = (Mounts::read(), self.directories.id());
        for dir in &self.dirs {
            let mount = mounts.of(dir);
            let mut pending = (!mount.is_root()).then(|| Record {
                dir: dir.clone(),
                inner_path: mount.inner_path(dir),
                mount_point: mount.point.clone(),
                directory_id: directory_id.clone(),
            });
            for store in &self.stores {
                // A record on the directory's own disk would disappear with it.
                let is_outside = !store.path().starts_with(&mount.point)
                    && !self.dirs.iter().any(|dir| store.path().starts_with(dir));
                if pending.take_if(|record| is_outside && store.write(record, &mounts).is_ok()).is_none() {
                    store.remove(dir);
                }
            }
            if pending.is_some() {
                tracing::debug!(
                    target: "chronik_server::os::volumes",
                    "Cannot record the mount of {}: no state directory is writable",
                    dir.display()
                );
            }
        }
    }
}

/// Describes why a directory should be on another mount, if it should.
fn find_evidence(
    dir: &Path,
    mounts: &Mounts,
    mut records: impl Iterator<Item = Record>,
    configured: &[ConfiguredMount],
) -> Option<String> {
    let mount = mounts.of(dir);
    // The path is shorter if a new disk is mounted further down.
    let is_missing = |record: &Record| mount.is_root() || !record.inner_path.ends_with(mount.inner_path(dir));
    if let Some(record) = records.find(is_missing) {
        let point = record.mount_point.display();
        return Some(if record.mount_point == mount.point {
            format!(
                "at the last start it was /{} on the disk at {point}, but that mount now leads to /{}",
                record.inner_path.display(),
                mount.inner_path(dir).display()
            )
        } else {
            format!("at the last start a disk was mounted at {point}")
        });
    }
    let absent =
        configured.iter().find(|it| dir.starts_with(&it.point) && !mount.point.starts_with(&it.point))?;
    Some(format!("{} names the mount point {}", absent.file.display(), absent.point.display()))
}

#[cfg(test)]
mod tests;
