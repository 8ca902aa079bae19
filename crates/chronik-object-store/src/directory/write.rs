//! Writes an object relative to the open root directory. Unlike a write by path, that can neither create the root again
//! nor reach the mount point of its volume.
//!
//! Objects have credentials and records, so they are private to the node's user, or to the group that shares the root.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::sync::Once;

use chronik_remote::PutMode;
use rustix::fs::{AtFlags, Mode, OFlags, linkat, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;

/// The directory of the Iceberg tables. Other programs read it, so its own mode alone decides who may.
const TABLES: &str = "iceberg";
/// The mode bits by which an operator shares a directory with its group: setgid, and the permission to write.
const SHARED: u32 = 0o2020;

/// Writes atomically and durably. Returns false if a create-only write finds an object.
pub(super) fn write(root: &File, key: &str, bytes: &[u8], mode: PutMode) -> io::Result<bool> {
    let mut parts = key.split('/');
    let name = parts.next_back().unwrap_or_default();
    let private = if root.metadata()?.mode() & SHARED == 0 { 0o700 } else { 0o770 };
    let (top, allowed) = match parts.next() {
        None => (root.try_clone()?, private),
        Some(TABLES) => (enter(root, TABLES, private)?, 0o777),
        Some(top) => (restrict(enter(root, top, private)?, top, private)?, private),
    };
    let directory = parts.try_fold(top, |parent, name| enter(&parent, name, allowed))?;
    let staging =
        format!("{name}#{}", getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(&directory, &staging, flags, permissions(allowed & 0o666))?);
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    // Some network file systems cannot rename an open file.
    drop(file);
    let published = written.and_then(|()| match mode {
        PutMode::Overwrite => Ok(renameat(&directory, &staging, &directory, name).map(|()| true)?),
        PutMode::Create => match linkat(&directory, &staging, &directory, name, AtFlags::empty()) {
            Err(Errno::EXIST) => Ok(false),
            linked => Ok(linked.map(|()| true)?),
        },
    });
    if mode == PutMode::Create || published.is_err() {
        // If this fails, a listing removes the file.
        unlinkat(&directory, &staging, AtFlags::empty()).unwrap_or_default();
    }
    let is_written = published?;
    directory.sync_all()?;
    Ok(is_written)
}

/// Converts permission bits, whose type differs between systems.
fn permissions(bits: u16) -> Mode {
    Mode::from_raw_mode(bits.into())
}

/// Hides the objects that an earlier release has left readable in a directory. If that fails, it warns once.
fn restrict(directory: File, name: &str, allowed: u16) -> io::Result<File> {
    static WARNING: Once = Once::new();
    let (mode, excess) = (directory.metadata()?.mode(), u32::from(0o777 & !allowed));
    if mode & excess == 0 {
        return Ok(directory);
    }
    // Only its owner can, and some file systems have no modes. Neither may stop the uploads.
    let cause = match directory.set_permissions(Permissions::from_mode(mode & !excess)) {
        Ok(()) if directory.metadata()?.mode() & excess == 0 => return Ok(directory),
        Ok(()) => "the file system ignores modes".to_owned(),
        Err(error) => error.to_string(),
    };
    WARNING.call_once(|| {
        tracing::warn!(
            target: "chronik_broker::remote",
            "Cannot restrict {name}/ in the remote storage directory, so other users may be able to read checkpoints \
             and records: {cause}; set the mode of each subdirectory except {TABLES}/ to {allowed:o}, or restrict the \
             mount"
        );
    });
    Ok(directory)
}

/// Opens a subdirectory, and creates it with `mode` if it is missing.
fn enter(parent: &File, name: &str, mode: u16) -> io::Result<File> {
    let open = || openat(parent, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    match open() {
        Err(Errno::NOENT) => {}
        opened => return Ok(opened?.into()),
    }
    match mkdirat(parent, name, permissions(mode)) {
        Ok(()) | Err(Errno::EXIST) => parent.sync_all()?,
        Err(error) => return Err(error.into()),
    }
    Ok(open()?.into())
}
