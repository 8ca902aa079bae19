//! The names of subjects and contexts.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Splits a subject into its context, such as `.staging`, and its name. The default context is `.`.
fn split(subject: &str) -> (&str, &str) {
    match subject.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (".", subject),
    }
}

/// The context of a subject, such as `.staging` for `:.staging:orders-value`. The default context is `.`.
pub fn context_of(subject: &str) -> &str {
    split(subject).0
}

/// Whether a name stands for a context or the registry, rather than a subject.
pub fn is_scope(name: &str) -> bool {
    split(name).1.is_empty()
}

/// Places a subject in a context, unless it names one. The context's leading dot is optional.
pub fn qualify(context: &str, subject: &str) -> String {
    let context = context.trim_matches(':');
    match context.strip_prefix('.').unwrap_or(context) {
        context if context.is_empty() || subject.starts_with(":.") => subject.to_owned(),
        context => format!(":.{context}:{subject}"),
    }
}

/// Names a subject, a context, or for `None` the registry, in messages.
pub fn scope_name(subject: Option<&str>) -> String {
    match subject.map(|subject| (subject, split(subject))) {
        None => "the registry".to_owned(),
        Some((_, (context, ""))) => format!("context {context}"),
        Some((subject, _)) => format!("subject {subject}"),
    }
}

/// Encodes a path segment or a query value.
pub(super) fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_are_qualified_once() {
        assert_eq!(
            ["", ".", "c", ".c", ":.c:"].map(|it| qualify(it, "a")),
            ["a", "a", ":.c:a", ":.c:a", ":.c:a"]
        );
        assert_eq!(qualify(".c", ":.d:a"), ":.d:a");
        assert_eq!([":.c:a:b", ":.c:", "a", ":a"].map(context_of), [".c", ".c", ".", "."]);
    }
}
