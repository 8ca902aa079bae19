//! Decodes the text files that users write, in the encodings that editors and shells save.
//!
//! | Bytes | Decoded as |
//! |---|---|
//! | a UTF-16 byte order mark, or a NUL among the first two bytes | UTF-16, which Windows calls "Unicode" |
//! | valid UTF-8, with or without a byte order mark | UTF-8 |
//! | anything else, in a properties file | ISO-8859-1, as in Java |
//! | anything else | an error, since the code page is unknown |

use std::fmt;

const MARK: char = '\u{feff}';

/// Why a file cannot be decoded. The remedy is always to save it as UTF-8; the caller adds that and the path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EncodingError {
    /// The file starts like UTF-16, but is truncated, UTF-32 or binary.
    InvalidUtf16,
    /// The file is neither UTF-16 nor UTF-8. The message shows a byte, so it does not suit a secret.
    InvalidUtf8 {
        /// The line of the first invalid byte, counted from 1.
        line: usize,
        /// The first invalid byte.
        byte: u8,
    },
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidUtf16 => f.write_str("the file starts like UTF-16 but is not valid UTF-16"),
            Self::InvalidUtf8 { line, byte } => write!(
                f,
                "byte {byte:#04x} in line {line} is not valid UTF-8; the file may use a code page such as Windows-1252"
            ),
        }
    }
}

impl std::error::Error for EncodingError {}

/// Decodes one value, such as a token, from UTF-16 or UTF-8. It removes only the leading byte order marks.
pub fn decode_unicode(bytes: &[u8]) -> Result<String, EncodingError> {
    let mut text = match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [_, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => decode_utf8(bytes),
    }?;
    // A conversion between encodings may add a second mark.
    text.replace_range(..text.len() - text.trim_start_matches(MARK).len(), "");
    Ok(text)
}

/// Decodes a file of lines, such as TOML, JSON or YAML: like [`decode_unicode`], but all lines end in `\n`.
pub fn decode_document(bytes: &[u8]) -> Result<String, EncodingError> {
    decode_unicode(bytes).map(|text| normalize_lines(&text))
}

/// Decodes a properties or INI file: like [`decode_document`], but invalid UTF-8 is read as ISO-8859-1.
pub fn decode_properties(bytes: &[u8]) -> Result<String, EncodingError> {
    match decode_document(bytes) {
        Err(EncodingError::InvalidUtf8 { .. }) => {
            // Another program may have appended to a file with a byte order mark.
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            // In ISO-8859-1 each byte is its own code point: 0xf6 is U+00F6.
            Ok(normalize_lines(&bytes.iter().copied().map(char::from).collect::<String>()))
        }
        result => result,
    }
}

/// Converts the line endings, and removes the byte order marks that concatenated files have.
fn normalize_lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n")
}

fn decode_utf8(bytes: &[u8]) -> Result<String, EncodingError> {
    str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let (valid, rest) = bytes.split_at(error.valid_up_to());
        let line = valid.split(|byte| *byte == b'\n').count();
        EncodingError::InvalidUtf8 { line, byte: rest.first().copied().unwrap_or_default() }
    })
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    // A trailing byte or a NUL indicates UTF-32 or binary data.
    text.ok().filter(|text| rest.is_empty() && !text.contains('\0')).ok_or(EncodingError::InvalidUtf16)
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
            utf16(&format!("{MARK}{marked}"), u16::to_le_bytes),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
        ] {
            for decode in [decode_unicode, decode_document, decode_properties] {
                assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
            }
        }
        assert_eq!(decode_unicode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn lines_are_normalized_except_in_a_value() {
        let text = "a\r\n\u{feff}b\rc\n";
        assert_eq!(decode_unicode(text.as_bytes()).as_deref(), Ok(text));
        for decode in [decode_document, decode_properties] {
            assert_eq!(decode(text.as_bytes()).as_deref(), Ok("a\nb\nc\n"));
        }
    }

    #[test]
    fn invalid_utf8_is_latin_1_in_properties_and_rejected_elsewhere() {
        let latin1 = b"a=1\nrack=gr\xf6\xdfe\n";
        assert_eq!(decode_properties(latin1).as_deref(), Ok("a=1\nrack=größe\n"));
        assert_eq!(decode_properties(b"\xef\xbb\xbfa=\xf6\r\n").as_deref(), Ok("a=ö\n"));
        let error = decode_document(latin1).unwrap_err().to_string();
        for part in ["line 2", "0xf6", "Windows-1252"] {
            assert!(error.contains(part), "'{error}' lacks '{part}'");
        }
    }

    #[test]
    fn broken_utf16_and_utf32_are_rejected() {
        let utf32: Vec<u8> = "\u{feff}a=1".chars().flat_map(|char| u32::from(char).to_le_bytes()).collect();
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x3d\xd8a\0", &utf32, b"\0", b"a\0\0"] {
            for decode in [decode_unicode, decode_document, decode_properties] {
                assert_eq!(decode(bytes), Err(EncodingError::InvalidUtf16), "{bytes:x?}");
            }
        }
    }
}
