//! Combines several disks into one, like mount points do.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FileSystem, OpenMode};

/// Passes each operation to the disk whose directory contains the path.
pub struct RoutedDisk {
    root: Arc<dyn Disk>,
    /// The innermost directory first.
    mounts: Vec<(PathBuf, Arc<dyn Disk>)>,
}

impl RoutedDisk {
    /// `root` gets the paths that are in none of the directories. Paths are passed on unchanged.
    pub fn new(root: Arc<dyn Disk>, mut mounts: Vec<(PathBuf, Arc<dyn Disk>)>) -> Self {
        mounts.sort_by_key(|(dir, _)| std::cmp::Reverse(dir.components().count()));
        Self { root, mounts }
    }

    fn disk_of(&self, path: &Path) -> &dyn Disk {
        &**self.mounts.iter().find(|(dir, _)| path.starts_with(dir)).map_or(&self.root, |(_, disk)| disk)
    }
}

impl Disk for RoutedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk_of(path).open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk_of(path).read_dir(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_of(from).hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk_of(path).exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk_of(path).sync_dir(path)
    }

    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        self.disk_of(path).file_system(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk_of(path).space(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk_of(path).lock(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_of(from).rename(from, to)
    }
}
