//! Prepares text for URLs and for messages.

/// The maximum number of characters in a message that quotes another server.
const QUOTED_CHARS_MAX: usize = 400;

/// Shortens a text, and replaces its control characters.
pub(crate) fn one_line(text: &str) -> String {
    text.trim().chars().take(QUOTED_CHARS_MAX).map(|it| if it.is_control() { ' ' } else { it }).collect()
}

/// Like [`one_line`], for the text of a server that may repeat the secrets that it has received.
pub(crate) fn redacted<'a>(text: &str, secrets: impl IntoIterator<Item = &'a str>) -> String {
    let hide = |text: String, secret| text.replace(secret, "***").replace(&encoded(secret), "***");
    one_line(&secrets.into_iter().fold(text.to_owned(), hide))
}

/// Encodes a value for a query or a form.
pub(crate) fn encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
