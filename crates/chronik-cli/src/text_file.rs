//! Files of settings as editors save them.

use std::io;
use std::path::Path;

/// The text of a file in UTF-16, in UTF-8, or else in ISO-8859-1, as Java reads property files. Line ends become `\n`.
#[expect(clippy::disallowed_methods, reason = "the user's settings lie in files")]
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16(&units).map_err(io::Error::other)
    };
    let text = match bytes.as_slice() {
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, ..] => utf16(u16::from_be_bytes)?,
        _ => str::from_utf8(&bytes)
            .map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned),
    };
    if text.contains('\0') {
        return Err(io::Error::other("it is no text; save it as UTF-8"));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}
