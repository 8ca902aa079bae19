//! Reads the settings files that the user names.

use std::io::{self, Read as _};
use std::path::Path;

use chronik_types::text::decode_properties;

/// The maximum size of a file on standard input.
const INPUT_BYTES_MAX: usize = 64 << 20;

/// Reads a file with [`decode_properties`].
#[expect(clippy::disallowed_methods, reason = "the CLI reads the user's settings from files")]
pub(crate) fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Like [`read`], for standard input.
pub(crate) fn read_standard_input() -> io::Result<String> {
    let mut bytes = Vec::new();
    io::stdin().take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > INPUT_BYTES_MAX {
        return Err(io::Error::other(format!("it exceeds {INPUT_BYTES_MAX} bytes; split it")));
    }
    decode(&bytes)
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = decode_properties(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| io::Error::other("not a text file; save it as UTF-8"))
}
