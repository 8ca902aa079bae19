//! The files outside a node's volumes that record their mounts: one for each directory.

use std::cmp::Reverse;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use chronik_disk::{Disk as _, RealDisk};
use serde_json::{Value, json};

use crate::data_dir::mounts::{Mounts, resolved};
use crate::os::system::read_file;

/// The most records in a store. The record of a disk that was removed permanently looks like that of a missing one.
pub(super) const RECORDS_MAX: usize = 256;

/// Where a directory was at its node's last start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) dir: PathBuf,
    pub(super) mount_point: PathBuf,
    /// The directory's path within its file system.
    pub(super) inner_path: PathBuf,
    /// The id of the node's data directory, once it has one.
    pub(super) directory_id: Option<String>,
}

impl Record {
    /// A file that is unreadable or corrupt proves nothing.
    fn read(path: &Path) -> Option<Self> {
        let fields: Value = serde_json::from_slice(&RealDisk.read_file(path).ok()?).ok()?;
        let text = |name: &str| fields.get(name)?.as_str();
        Some(Self {
            dir: text("directory")?.into(),
            mount_point: text("mount_point")?.into(),
            inner_path: text("path_in_file_system")?.into(),
            directory_id: text("directory_id").map(str::to_owned),
        })
    }

    /// Whether the directory was deleted, either from a disk that is still there or with the tree around its mount point.
    fn is_obsolete(&self, mounts: &Mounts) -> bool {
        let mount = mounts.of(&self.dir);
        let has_disk = mount.point == self.mount_point && mount.inner_path(&self.dir) == self.inner_path;
        // If that tree is on a missing disk too, it ends at an empty mount point.
        let remains = self.mount_point.ancestors().skip(1).enumerate().find(|(_, path)| path.exists());
        let is_tree_deleted = remains.is_some_and(|(distance, path)| {
            0 < distance && path.read_dir().is_ok_and(|mut entries| entries.next().is_some())
        });
        has_disk && !self.dir.exists() || is_tree_deleted
    }
}

/// A directory with records.
pub(super) struct Store(pub(super) PathBuf);

impl Store {
    /// The stores in order of preference: the user's state directory, and one that a user without a home can write.
    pub(super) fn candidates() -> Vec<Self> {
        let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let state = state.or_else(|| Some(std::env::home_dir()?.join(".local/state")));
        let shared =
            PathBuf::from(format!("/var/tmp/chronik-mounts-{}", rustix::process::geteuid().as_raw()));
        let paths = state.map(|state| state.join("chronik/mounts")).into_iter().chain([shared]);
        // The store itself must not be a link.
        paths.filter_map(|path| Some(Self(resolved(path.parent()?).join(path.file_name()?)))).collect()
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn read(&self, dir: &Path) -> Option<Record> {
        let file = self.file_of(dir);
        let record = self.is_own().then(|| Record::read(&file))?.filter(|record| record.dir == dir)?;
        // A temporary tree may be created again at the same path.
        let created = record.mount_point.parent().and_then(|parent| parent.metadata().ok()?.created().ok());
        let written = file.metadata().and_then(|metadata| metadata.modified()).ok();
        (created <= written).then_some(record)
    }

    /// Replaces a directory's record, and removes obsolete ones.
    pub(super) fn write(&self, record: &Record, mounts: &Mounts) -> io::Result<()> {
        if self.read(&record.dir).as_ref() == Some(record) {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        if !self.is_own() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let fields = json!({
            "directory": record.dir.to_string_lossy(),
            "mount_point": record.mount_point.to_string_lossy(),
            "path_in_file_system": record.inner_path.to_string_lossy(),
            "directory_id": record.directory_id,
        });
        let own = self.file_of(&record.dir);
        RealDisk.replace_file(&own, format!("{fields}\n").as_bytes())?;

        let files = RealDisk.read_dir(&self.0).unwrap_or_default().into_iter();
        let mut others: Vec<PathBuf> =
            files.map(|file| self.0.join(file.name)).filter(|it| *it != own).collect();
        let is_obsolete = |path: &mut PathBuf| Record::read(path).is_some_and(|it| it.is_obsolete(mounts));
        let obsolete: Vec<PathBuf> = others.extract_if(.., is_obsolete).collect();
        others.sort_by_cached_key(|path| Reverse(path.metadata().and_then(|it| it.modified()).ok()));
        for path in obsolete.iter().chain(others.iter().skip(RECORDS_MAX - 1)) {
            // Another node may have removed it.
            drop(RealDisk.remove_file(path));
        }
        Ok(())
    }

    pub(super) fn remove(&self, dir: &Path) {
        if self.read(dir).is_some()
            && let Err(error) = RealDisk.remove_file(&self.file_of(dir))
        {
            tracing::warn!(
                target: "chronik_server::os::volumes::records",
                "Cannot remove the outdated file {}: {error}",
                self.file_of(dir).display()
            );
        }
    }

    /// Any user can create a directory or a link in `/var/tmp`.
    fn is_own(&self) -> bool {
        self.0
            .symlink_metadata()
            .is_ok_and(|it| it.is_dir() && it.uid() == rustix::process::geteuid().as_raw())
    }

    fn file_of(&self, dir: &Path) -> PathBuf {
        // Machines may share a home directory.
        let machine = chronik_types::crc32c(&read_file(Path::new("/etc/machine-id")).unwrap_or_default());
        self.0.join(format!("{:08x}", chronik_types::crc32c_append(machine, dir.as_os_str().as_bytes())))
    }
}
