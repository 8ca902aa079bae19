//! The bucket of the demo's table.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::Failure;

const DIRECTORY: &str = "demo-bucket";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// Returns the URL of the bucket in `root`. A cluster that has used it keeps it, also without `--demo`.
pub(super) fn url(root: &Path, is_wanted: bool) -> Result<Option<String>, Failure> {
    if !is_wanted && !root.join(DIRECTORY).exists() {
        return Ok(None);
    }
    // A table stores its location, so every spelling of `--data-dir` must give the same one.
    let path =
        root.canonicalize().map_err(Failure::of(format!("resolve {}", root.display())))?.join(DIRECTORY);
    Ok(Some(format!("file://{}", percent_encode(path.as_os_str().as_bytes(), ESCAPED))))
}
