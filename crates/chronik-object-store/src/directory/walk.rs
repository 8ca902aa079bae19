//! Lists a directory's objects, and removes what killed writers have left.
//!
//! An object is written to the staging file `name#number`, which is then renamed.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;
use std::time::Duration;

/// How long a staging file or an empty directory must be unchanged to count as abandoned. Removing one too early only
/// fails its write.
pub(super) const ABANDONED_AFTER: Duration = Duration::from_mins(1);

/// The prefixes of all keys.
pub(super) const OWN_PREFIXES: [&str; 4] = ["checkpoints/", "data/", "owner/", "probe/"];

/// Receives an object's key and its file.
pub(super) type Visitor<'a> = dyn FnMut(String, &DirEntry) -> io::Result<()> + 'a;

/// Visits the objects below a prefix, which is empty or ends with a slash. Files may vanish meanwhile. If it `sweeps`,
/// it also removes abandoned files.
pub(super) fn walk(root: &Path, prefix: &str, sweeps: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
    let directory = root.join(prefix);
    let may_remove = sweeps && is_ours(prefix) && is_abandoned(&directory);
    let entries = match fs::read_dir(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        match visit_entry(root, prefix, &entry?, sweeps, visit) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    if may_remove {
        // It fails unless the directory is empty. A reader may also lack the permission.
        let mut parents = directory.ancestors().take_while(|parent| *parent != root);
        parents.any(|parent| fs::remove_dir(parent).is_err());
    }
    Ok(())
}

fn visit_entry(
    root: &Path,
    prefix: &str,
    entry: &DirEntry,
    sweeps: bool,
    visit: &mut Visitor<'_>,
) -> io::Result<()> {
    let name = entry.file_name();
    // No key has such a name, and only the superuser can read `lost+found`.
    let Some(name) = name.to_str().filter(|name| *name != "lost+found") else { return Ok(()) };
    if entry.file_type()?.is_dir() {
        return walk(root, &format!("{prefix}{name}/"), sweeps, visit);
    }
    if !is_staging(name) {
        return visit(format!("{prefix}{name}"), entry);
    }
    if sweeps && is_abandoned(&entry.path()) && is_ours(prefix) {
        // The next listing tries again.
        drop(fs::remove_file(entry.path()));
    }
    Ok(())
}

/// The prefixes one level below a prefix.
pub(super) fn subdirectories(root: &Path, prefix: &str) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(root.join(prefix)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let directories = entries.iter().filter(|entry| !entry.file_type().is_ok_and(|kind| kind.is_file()));
    Ok(directories.filter_map(|entry| Some(format!("{prefix}{}/", entry.file_name().to_str()?))).collect())
}

fn is_staging(name: &str) -> bool {
    let number = name.split_once('#').map_or("", |(_, number)| number);
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether Chronik writes below this prefix. The directory may hold other programs' files too.
fn is_ours(prefix: &str) -> bool {
    OWN_PREFIXES.iter().any(|ours| prefix.starts_with(ours))
}

fn is_abandoned(path: &Path) -> bool {
    let modified_at = path.metadata().and_then(|metadata| metadata.modified());
    modified_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| ABANDONED_AFTER <= age))
}
