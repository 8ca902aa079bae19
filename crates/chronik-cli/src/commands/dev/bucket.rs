//! The bucket for tables, unless `--set` chooses another.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::Failure;
use super::node::Node;

const DIRECTORY: &str = "dev-bucket";
/// The bucket that `--demo` of earlier releases has created.
const DEMO_DIRECTORY: &str = "demo-bucket";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// Returns the URL of the bucket in `root`.
pub(super) fn url(root: &Path) -> Result<String, Failure> {
    let name = if root.join(DEMO_DIRECTORY).exists() { DEMO_DIRECTORY } else { DIRECTORY };
    // A table stores its location, so every spelling of `--data-dir` must give the same one.
    let path = root.canonicalize().map_err(Failure::of(format!("resolve {}", root.display())))?.join(name);
    Ok(format!("file://{}", percent_encode(path.as_os_str().as_bytes(), ESCAPED)))
}

/// Removes the bucket if the user has deleted the data of all nodes. A new cluster would refuse it.
pub(super) fn remove_if_abandoned(root: &Path, node_count: u16) -> Result<(), Failure> {
    let is_empty = |id| Node::data_dir(root, id).read_dir().is_ok_and(|mut entries| entries.next().is_none());
    let path = root.join(DIRECTORY);
    if !(path.exists() && (1..=node_count).all(is_empty)) {
        return Ok(());
    }
    std::fs::remove_dir_all(&path).map_err(Failure::of(format!("remove {}", path.display())))
}
