//! The names of subjects and contexts.

use chronik_types::validate_topic_name;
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

/// The name of the topic resource whose ACLs apply to a subject: `T` for `T-key` and `T-value`, otherwise `@SUBJECT`.
pub fn acl_topic(subject: &str) -> String {
    let (".", name) = split(subject) else { return format!("@{subject}") };
    let is_topic = |topic: &&str| validate_topic_name(topic).is_ok();
    let topic = name.strip_suffix("-key").or_else(|| name.strip_suffix("-value")).filter(is_topic);
    topic.map_or_else(|| format!("@{name}"), ToOwned::to_owned)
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

    #[test]
    fn only_key_and_value_subjects_of_the_default_context_use_a_topics_acls() {
        let subjects = ["a-key", "a-key-value", ":.:a-value", "a", "-value", "@a-value", ":.c:a-value"];
        assert_eq!(
            subjects.map(acl_topic),
            ["a", "a-key", "a", "@a", "@-value", "@@a-value", "@:.c:a-value"]
        );
    }
}
