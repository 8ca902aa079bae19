//! The failure of one attempt at an operation, in words that contain no credential.

use std::error::Error;

use chronik_remote::BucketErrorKind;

/// The longest cause that is taken from a library, in characters.
const CAUSE_CHARS_MAX: usize = 240;

/// Whether and when a retry may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transience {
    Permanent,
    /// At once.
    Brief,
    /// The server is overloaded or down.
    Unavailable,
    /// After a second. The server has not executed the request.
    Throttled,
}

/// A failed attempt.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) kind: BucketErrorKind,
    /// The cause, and the remedy if one is known.
    pub(crate) text: String,
    pub(crate) transience: Transience,
}

impl Failure {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { kind: BucketErrorKind::Failed, text: text.into(), transience: Transience::Permanent }
    }

    pub(crate) fn not_found() -> Self {
        Self { kind: BucketErrorKind::NotFound, ..Self::new("the object does not exist") }
    }

    pub(crate) fn exists() -> Self {
        Self { kind: BucketErrorKind::Exists, ..Self::new("the object already exists") }
    }
}

/// An error and its sources, outermost first.
pub(crate) fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// The text of the innermost error.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    chain(error).last().unwrap_or(error).to_string()
}

/// Makes one short line of a library's text. It omits the secrets, the strings that parsers quote from their input, and
/// the credentials and queries of URLs.
pub(crate) fn sanitize(text: &str, secrets: &[String]) -> String {
    let text = secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "***"));
    let text = match text.split_once('"') {
        Some((before, rest)) => {
            format!("{before}***{}", rest.rsplit_once('"').map_or("", |(_, after)| after))
        }
        None => text,
    };
    let without_credentials = |word: &str| match word.split_once("://") {
        Some((scheme, rest)) => {
            let rest = rest.rsplit('@').next().unwrap_or_default();
            format!("{scheme}://{}", rest.split('?').next().unwrap_or_default())
        }
        None => word.to_owned(),
    };
    let line = text.split_whitespace().map(without_credentials).collect::<Vec<_>>().join(" ");
    line.chars().filter(|char| !char.is_control()).take(CAUSE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitized_text_is_one_line_without_secrets() {
        let text = "key hunter2\r\n at http://me:pass@host/a?sig=abc, string \"x\\\"y\" found";
        assert_eq!(sanitize(text, &["hunter2".to_owned()]), "key *** at http://host/a string *** found");
        assert_eq!(sanitize(&"é".repeat(1_000), &[]).chars().count(), CAUSE_CHARS_MAX);
    }
}
