//! Writes the files as a new `.tar.gz` that only its owner can read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use chronik_types::TimestampMs;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::error::CliError;

/// The mode of the archive, and of the files in it.
const OWNER_ONLY: u32 = 0o600;

/// Fails if the path exists, so that the user need not wait for that error.
pub(super) fn check_absent(path: &Path) -> Result<(), CliError> {
    if path.symlink_metadata().is_ok() { Err(cannot_create(path, &"it already exists")) } else { Ok(()) }
}

/// Writes the files into `directory` of a new archive. After an error, no partial archive remains.
#[expect(clippy::disallowed_methods, reason = "the CLI writes the file that the user names")]
pub(super) fn write(
    path: &Path,
    directory: &str,
    files: &BTreeMap<String, String>,
    time: TimestampMs,
) -> Result<(), CliError> {
    let file = File::options().write(true).create_new(true).mode(OWNER_ONLY).open(path);
    let file = file.map_err(|error| cannot_create(path, &error))?;
    fill(file, directory, files, time).map_err(|error| {
        // The first error is the one to report.
        drop(std::fs::remove_file(path));
        CliError::no_data(
            &format!("cannot write {}", path.display()),
            &[format!("{error}; name another file")],
        )
    })
}

fn fill(file: File, directory: &str, files: &BTreeMap<String, String>, time: TimestampMs) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(OWNER_ONLY);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(u64::try_from(time.0 / 1_000).unwrap_or(0));
        archive.append_data(&mut header, format!("{directory}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

fn cannot_create(path: &Path, cause: &dyn std::fmt::Display) -> CliError {
    CliError::Usage(format!(
        "cannot create {}: {cause}; name a new file in a writable directory",
        path.display()
    ))
}
