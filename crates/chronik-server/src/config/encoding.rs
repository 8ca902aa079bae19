//! Decodes configuration files with [`chronik_types::text`], and adds the path to its errors.

use std::path::Path;

use chronik_types::text::{EncodingError, decode_document, decode_properties};

use super::load::ConfigError;

/// Decodes a TOML file, which must be Unicode.
pub(super) fn toml_text(path: &Path, bytes: &[u8]) -> Result<String, ConfigError> {
    decode_document(bytes).map_err(|cause| error(path, cause))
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

    #[test]
    fn invalid_utf8_is_latin_1_in_properties_and_rejected_in_toml() {
        let latin1 = b"a=1\nrack=gr\xf6\xdfe\n";
        assert_eq!(properties_text(Path::new("x"), latin1).expect("text"), "a=1\nrack=größe\n");
        let error = toml_text(Path::new("x.toml"), latin1).expect_err("a code page").to_string();
        for part in ["x.toml", "line 2", "0xf6", "Windows-1252", "save it as UTF-8"] {
            assert!(error.contains(part), "'{error}' lacks '{part}'");
        }
    }
}
