//! Writes an object relative to the open root directory. Unlike a write by path, that can neither create the root again
//! nor reach the mount point of its volume.

use std::fs::File;
use std::io::{self, Write as _};

use chronik_remote::PutMode;
use rustix::fs::{AtFlags, Mode, OFlags, linkat, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;

/// Writes atomically and durably. Returns false if a create-only write finds an object.
pub(super) fn write(root: &File, key: &str, bytes: &[u8], mode: PutMode) -> io::Result<bool> {
    let mut parts = key.split('/');
    let name = parts.next_back().unwrap_or_default();
    let directory = parts.try_fold(root.try_clone()?, |parent, name| enter(&parent, name))?;
    let staging =
        format!("{name}#{}", getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(&directory, &staging, flags, Mode::from_raw_mode(0o666))?);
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

/// Opens a subdirectory, and creates it if it is missing.
fn enter(parent: &File, name: &str) -> io::Result<File> {
    let open = || openat(parent, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    match open() {
        Err(Errno::NOENT) => {}
        opened => return Ok(opened?.into()),
    }
    match mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        Ok(()) | Err(Errno::EXIST) => parent.sync_all()?,
        Err(error) => return Err(error.into()),
    }
    Ok(open()?.into())
}
