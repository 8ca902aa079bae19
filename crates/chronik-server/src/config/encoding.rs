//! Decodes configuration files with [`chronik_cli::text_file`], and adds the path to its errors.

use std::path::Path;

use chronik_cli::text_file::{EncodingError, decode_properties, decode_unicode};

use super::load::ConfigError;

/// Decodes a TOML file, which must be Unicode.
pub(super) fn toml_text(path: &Path, bytes: &[u8]) -> Result<String, ConfigError> {
    decode_unicode(bytes).map_err(|cause| error(path, cause))
}

/// Decodes a Java properties file, which may also be ISO-8859-1.
pub(super) fn properties_text(path: &Path, bytes: &[u8]) -> Result<String, ConfigError> {
    decode_properties(bytes).map_err(|cause| error(path, cause))
}

fn error(path: &Path, cause: EncodingError) -> ConfigError {
    ConfigError::Encoding { path: path.to_owned(), cause }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "rack=größe 😀\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn utf8_and_utf16_are_decoded_with_or_without_a_bom() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
        ] {
            for read in [toml_text, properties_text] {
                assert_eq!(read(Path::new("x"), &bytes).expect("text"), TEXT, "{bytes:x?}");
            }
        }
        assert_eq!(toml_text(Path::new("x"), b"").expect("text"), "");
    }

    #[test]
    fn invalid_utf8_is_latin_1_in_properties_and_rejected_in_toml() {
        let latin1 = b"a=1\nrack=gr\xf6\xdfe\n";
        assert_eq!(properties_text(Path::new("x"), latin1).expect("text"), "a=1\nrack=größe\n");
        let error = toml_text(Path::new("x.toml"), latin1).expect_err("a code page").to_string();
        for part in ["x.toml", "line 2", "0xf6", "Windows-1252", "save it as UTF-8"] {
            assert!(error.contains(part), "'{error}' lacks '{part}'");
        }
    }

    #[test]
    fn broken_utf_16_and_utf_32_are_refused() {
        let utf32: Vec<u8> = "\u{feff}a=1".chars().flat_map(|char| u32::from(char).to_le_bytes()).collect();
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x3d\xd8a\0", &utf32, b"\0", b"a\0\0"] {
            for read in [toml_text, properties_text] {
                let error = read(Path::new("x"), bytes).expect_err("no text").to_string();
                assert!(error.contains("UTF-16") && error.contains("save it as UTF-8"), "{error}");
            }
        }
    }
}
