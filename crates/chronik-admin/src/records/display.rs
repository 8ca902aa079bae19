//! Recognizes and formats binary keys and values.

use std::fmt::Write as _;

/// Returns whether bytes are not text: they are invalid UTF-8, or contain a control character that text does not use.
/// Small integers are valid UTF-8, but contain NUL bytes.
pub fn is_binary(bytes: &[u8]) -> bool {
    let is_control = |byte: &u8| *byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r' | 0x1b);
    bytes.iter().any(is_control) || str::from_utf8(bytes).is_err()
}

/// Formats bytes as lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut digits, byte| {
        write!(digits, "{byte:02x}").expect("writing to a String cannot fail");
        digits
    })
}

/// Returns the schema id of bytes in the schema registry's wire format: a zero byte, then a positive 32-bit id. An
/// 8-byte integer can look the same.
pub fn schema_id(bytes: &[u8]) -> Option<i32> {
    let id = i32::from_be_bytes(*bytes.strip_prefix(&[0])?.first_chunk()?);
    (id > 0).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_and_schema_registry_values_are_binary() {
        assert!(is_binary(&42_i64.to_be_bytes()) && is_binary(b"\xff"));
        assert!(!is_binary("größe\t\u{1b}[1m\r\n".as_bytes()));
        assert_eq!(hex(b"\0\x2a\xff"), "002aff");
        assert_eq!(schema_id(b"\0\0\0\x01\x02\x06abc"), Some(258));
        assert_eq!(
            [schema_id(&42_i64.to_be_bytes()), schema_id(b"\0\0\0\x01"), schema_id(b"hello")],
            [None; 3]
        );
    }
}
