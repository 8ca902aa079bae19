//! Decodes configuration files in the encodings that editors commonly save. The server uses this module too.
//!
//! | Bytes | Decoded as |
//! |---|---|
//! | a UTF-16 byte order mark, or a NUL among the first two bytes | UTF-16, which Windows calls "Unicode" |
//! | valid UTF-8, with or without a byte order mark | UTF-8 |
//! | anything else, in a properties file | ISO-8859-1, as in Java |
//! | anything else | an error, since the code page is unknown |

use std::io;
use std::path::Path;

use thiserror::Error;

/// Why a file cannot be decoded. The remedy is always to save it as UTF-8; the caller adds that and the path.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum EncodingError {
    /// The file starts like UTF-16, but is truncated, UTF-32 or binary.
    #[error("the file starts like UTF-16 but is not valid UTF-16")]
    InvalidUtf16,
    /// The file is neither UTF-16 nor UTF-8.
    #[error(
        "byte {byte:#04x} in line {line} is not valid UTF-8; the file may use a code page such as Windows-1252"
    )]
    InvalidUtf8 {
        /// The line of the first invalid byte, counted from 1.
        line: usize,
        /// The first invalid byte.
        byte: u8,
    },
}

/// Decodes UTF-16 or UTF-8 and removes the byte order mark.
pub fn decode_unicode(bytes: &[u8]) -> Result<String, EncodingError> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [_, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => match str::from_utf8(bytes) {
            Ok(text) => Ok(text.strip_prefix('\u{feff}').unwrap_or(text).to_owned()),
            Err(error) => {
                let (valid, rest) = bytes.split_at(error.valid_up_to());
                let line = valid.split(|byte| *byte == b'\n').count();
                Err(EncodingError::InvalidUtf8 { line, byte: rest.first().copied().unwrap_or_default() })
            }
        },
    }
}

/// Decodes a Java properties file: like [`decode_unicode`], but invalid UTF-8 is read as ISO-8859-1.
pub fn decode_properties(bytes: &[u8]) -> Result<String, EncodingError> {
    match decode_unicode(bytes) {
        // In ISO-8859-1 each byte is its own code point: 0xf6 is U+00F6.
        Err(EncodingError::InvalidUtf8 { .. }) => Ok(bytes.iter().copied().map(char::from).collect()),
        result => result,
    }
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    // A trailing byte or a NUL indicates UTF-32 or binary data.
    text.ok().filter(|text| rest.is_empty() && !text.contains('\0')).ok_or(EncodingError::InvalidUtf16)
}

/// Reads a CLI settings file with [`decode_properties`] and converts its line endings to `\n`.
#[expect(clippy::disallowed_methods, reason = "the CLI reads the user's settings from files")]
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let text = decode_properties(&std::fs::read(path)?).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| io::Error::other("not a text file; save it as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "rack=größe 😀\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn utf8_and_utf16_are_decoded_with_or_without_bom() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
        ] {
            for decode in [decode_unicode, decode_properties] {
                assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
            }
        }
        assert_eq!(decode_unicode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_utf8_is_latin_1_in_properties_and_rejected_elsewhere() {
        let latin1 = b"a=1\nrack=gr\xf6\xdfe\n";
        assert_eq!(decode_properties(latin1).as_deref(), Ok("a=1\nrack=größe\n"));
        let error = decode_unicode(latin1).unwrap_err().to_string();
        for part in ["line 2", "0xf6", "Windows-1252"] {
            assert!(error.contains(part), "'{error}' lacks '{part}'");
        }
    }

    #[test]
    fn broken_utf16_and_utf32_are_rejected() {
        let utf32: Vec<u8> = "\u{feff}a=1".chars().flat_map(|char| u32::from(char).to_le_bytes()).collect();
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x3d\xd8a\0", &utf32, b"\0", b"a\0\0"] {
            for decode in [decode_unicode, decode_properties] {
                assert_eq!(decode(bytes), Err(EncodingError::InvalidUtf16), "{bytes:x?}");
            }
        }
    }
}
