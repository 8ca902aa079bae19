//! Finds a server's response in the library's errors.
//!
//! The library's text contains the request's URL and the response's body, which may repeat a key id, a token or a
//! signature. Only the status, the error code and the expected region are taken from a response. The library has no
//! public type for them, so they are found in its text.

use object_store::Error;
use object_store::client::HttpError;

use crate::failure::{Transience, chain};

/// The longest error code or region that is taken from a response.
const WORD_BYTES_MAX: usize = 48;

/// An error response.
pub(super) struct Response {
    /// 200 for the failure of one key in a bulk deletion on S3.
    pub(super) status: u16,
    /// Empty if the body has none.
    pub(super) code: String,
    pub(super) region: Option<String>,
    /// The library's text in lower case, which must not be shown.
    text: String,
}

impl Response {
    pub(super) fn of(error: &Error) -> Option<Self> {
        let text = chain(error).map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let word = |start: &str, end: char| {
            let (word, _) = text.split_once(start)?.1.split_once(end)?;
            let is_word = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
            (is_word && word.len() <= WORD_BYTES_MAX).then(|| word.to_owned())
        };
        // In bulk deletions, Azure and Google give each key a status.
        let of_azure_key = || word("(code: ", ')')?.parse().ok();
        let of_google_key =
            || text.split_once("Bulk delete failed for ")?.1.split_once(": ")?.1.get(..3)?.parse().ok();
        let status: Option<u16> = word("status code: ", ' ').and_then(|status| status.parse().ok());
        let status = match status.or_else(of_azure_key).or_else(of_google_key) {
            Some(status) => status,
            None if text.contains("Received redirect without LOCATION") => 301,
            None if text.contains("(code: ") || text.contains("Server returned error response") => 200,
            None => return None,
        };
        let code = word("<Code>", '<').or_else(|| word("(code: ", ')').filter(|_| status == 200));
        let region = word("<Region>", '<');
        Some(Self { status, code: code.unwrap_or_default(), region, text: text.to_lowercase() })
    }

    pub(super) fn has_code(&self, codes: &[&str]) -> bool {
        codes.contains(&self.code.as_str())
    }

    /// Whether the response has one of these phrases, which must be in lower case and unlike a bucket's name.
    pub(super) fn mentions(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.text.contains(phrase))
    }

    pub(super) fn transience(&self) -> Transience {
        if self.status == 429 || self.has_code(&["TooManyRequests", "KMS.ThrottlingException"]) {
            Transience::Throttled
        } else if self.status == 503 || self.has_code(&["SlowDown"]) {
            Transience::Unavailable
        } else if matches!(self.status, 408 | 500 | 502 | 504)
            || self.has_code(&["InternalError", "RequestTimeout"])
        {
            Transience::Brief
        } else {
            Transience::Permanent
        }
    }
}

pub(super) fn is_connection_error(error: &Error) -> bool {
    chain(error).any(<dyn std::error::Error>::is::<HttpError>)
}
