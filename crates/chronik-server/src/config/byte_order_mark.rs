//! Handles a byte order mark at the start of a secret.
//!
//! 0.2.0 read the mark as part of the secret. A node whose cluster secret has one therefore keeps the node key that
//! includes it, which 0.2.0 accepts, and every node accepts the keys with and without it.

use chronik_security::Secret;
use chronik_types::text::{EncodingError, decode_unicode};

const MARK: char = '\u{feff}';

/// Decodes a secret file. A UTF-8 byte order mark is kept.
pub(super) fn decode(bytes: Vec<u8>) -> Result<String, EncodingError> {
    match String::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text),
        // 0.2.0 accepted NUL characters.
        Ok(text) => Ok(decode_unicode(text.as_bytes()).unwrap_or(text)),
        Err(error) => decode_unicode(error.as_bytes()),
    }
}

/// Returns whether a secret starts with a byte order mark.
pub(super) fn is_marked(secret: &Secret) -> bool {
    secret.expose().starts_with(MARK)
}

/// Removes a byte order mark and surrounding whitespace.
pub(super) fn strip(text: &str) -> &str {
    text.trim_start_matches(MARK).trim()
}

/// Returns a secret without its byte order mark.
pub(super) fn stripped(secret: &Secret) -> Secret {
    strip(secret.expose()).into()
}

/// Returns the cluster secrets, followed by each of them with and without a byte order mark.
pub(super) fn with_variants(secrets: &[Secret]) -> Vec<Secret> {
    let plain = secrets.iter().map(stripped).filter(|secret| !secret.expose().is_empty());
    let variants = plain.flat_map(|secret| [format!("{MARK}{}", secret.expose()).as_str().into(), secret]);
    secrets.iter().cloned().chain(variants).collect()
}
