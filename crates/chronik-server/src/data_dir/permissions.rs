//! The permissions of the data directory, which may belong to another user and be writable through its group, as with
//! `fsGroup` in Kubernetes or a platform that assigns arbitrary uids.

use std::error::Error;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::Access;
use rustix::process::{getegid, geteuid};

/// How deep below the data directory Chronik keeps files.
const DEPTH_MAX: usize = 3;
/// The permission bits of users outside the owner's group.
const OTHERS: u32 = 0o007;

/// Restricts a directory to this user and root. If only another user could do that, the directory stays as it is.
pub(crate) fn restrict_to_owner(path: &Path) {
    if let Err(error) = std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
        && path.metadata().is_ok_and(|metadata| metadata.mode() & OTHERS != 0)
    {
        tracing::warn!(
            target: "chronik_server::os::permissions",
            "Cannot restrict access to {shown}, which holds credentials: {error}; {}; as its owner, run: chmod o= {shown}",
            ownership(path),
            shown = path.display()
        );
    }
}

/// Describes this process's user, and the owner and mode of `path` or of its nearest existing parent.
pub(super) fn ownership(path: &Path) -> String {
    let process = format!("this process runs as uid {} and gid {}", geteuid().as_raw(), getegid().as_raw());
    match path.ancestors().find_map(|path| Some((path, path.metadata().ok()?))) {
        Some((path, metadata)) => format!(
            "{process}, and {} has uid {}, gid {} and mode {:o}",
            path.display(),
            metadata.uid(),
            metadata.gid(),
            metadata.mode() & 0o7777
        ),
        None => process,
    }
}

/// The remedy for missing access to the data directory `path`.
pub(super) fn remedy(path: &Path) -> String {
    format!(
        "run chown -R {} {}, give this user's group write access (fsGroup in Kubernetes), or choose another \
         directory with CHRONIK_DATA_DIR",
        geteuid().as_raw(),
        path.display()
    )
}

/// Adds the inaccessible file, the users and the remedy to a startup error that was caused by permissions.
pub(crate) fn explain(error: Box<dyn Error>, data_dir: &Path) -> Box<dyn Error> {
    // Some errors keep only the text of their cause.
    let denied = [rustix::io::Errno::ACCESS, rustix::io::Errno::PERM].map(|errno| errno.to_string());
    let mut causes = std::iter::successors(Some(error.as_ref()), |error| (*error).source());
    let is_denied = causes.any(|cause| denied.iter().any(|text| cause.to_string().contains(text)));
    match is_denied.then(|| find_inaccessible(data_dir, DEPTH_MAX)).flatten() {
        Some(path) => format!(
            "{error}; cannot read and write {}: {}; {}",
            path.display(),
            ownership(&path),
            remedy(data_dir)
        )
        .into(),
        None => error,
    }
}

/// The first path at or below `path` that this user cannot read and write.
#[expect(clippy::disallowed_methods, reason = "the `Disk` does not report permissions")]
fn find_inaccessible(path: &Path, depth: usize) -> Option<PathBuf> {
    let search = if path.is_dir() { Access::EXEC_OK } else { Access::empty() };
    if rustix::fs::access(path, Access::READ_OK | Access::WRITE_OK | search).is_err() {
        return Some(path.to_owned());
    }
    let entries = std::fs::read_dir(path).ok()?.flatten().filter(|entry| entry.file_name() != "lost+found");
    let depth = depth.checked_sub(1)?;
    entries.into_iter().find_map(|entry| find_inaccessible(&entry.path(), depth))
}
