//! The key of a session from single sign-on ends with the account's subject, for the audit log. A session is found by its
//! whole key, so the user can neither remove nor change that.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::http::key::Key;

/// The characters that are escaped in a cookie.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
/// The maximum length of an escaped subject. OIDC allows 255 ASCII characters, and browsers drop a cookie above 4 KiB.
const SUBJECT_BYTES_MAX: usize = 3 * 255;

pub(super) fn append(key: Key, subject: Option<&str>) -> Key {
    let escaped = subject.map(|it| utf8_percent_encode(it, ESCAPED).to_string());
    match escaped.filter(|it| it.len() <= SUBJECT_BYTES_MAX) {
        Some(escaped) => Key::claimed(&format!("{}.{escaped}", key.secret().expose())),
        None => key,
    }
}

pub(super) fn of(key: &Key) -> Option<String> {
    Some(percent_decode_str(key.secret().expose().split_once('.')?.1).decode_utf8_lossy().into_owned())
}
