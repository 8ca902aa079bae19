//! Reads the settings files that the user names.

use std::io;
use std::path::Path;

use chronik_types::text::decode_properties;

/// Reads a file with [`decode_properties`].
#[expect(clippy::disallowed_methods, reason = "the CLI reads the user's settings from files")]
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let text = decode_properties(&std::fs::read(path)?).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| io::Error::other("not a text file; save it as UTF-8"))
}
