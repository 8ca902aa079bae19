//! Qualified names: `orders-value` in the default context, and `:.context:orders-value` in any other.
//!
//! Configs and modes also belong to a whole context, `:.context:`, or to the registry, whose name is empty.

use std::sync::Arc;

use chronik_types::validate_topic_name;

use crate::error::Error;
use crate::{DEFAULT_CONTEXT, SUBJECT_BYTES_MAX};

/// A qualified subject, or a context.
pub(crate) type Name = Arc<str>;

/// The prefix that selects every context.
pub(crate) const ALL_CONTEXTS: &str = ":*:";
/// The context whose config and mode are the defaults of all others. It has no subjects.
pub(crate) const GLOBAL_CONTEXT: &str = ".__GLOBAL";

/// The context and the unqualified subject.
pub(crate) fn split(name: &str) -> (&str, &str) {
    match name.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (DEFAULT_CONTEXT, name),
    }
}

pub(crate) fn context_of(name: &str) -> &str {
    split(name).0
}

/// Whether a name gives its context, even if that is the default one.
pub(crate) fn is_qualified(name: &str) -> bool {
    name.starts_with(":.")
}

/// Whether a name stands for a context or the registry, rather than a subject.
pub(crate) fn is_scope(name: &str) -> bool {
    split(name).1.is_empty()
}

/// The one spelling of a name, which is in `context` unless it gives its own.
pub(crate) fn qualify(context: &str, name: &str) -> Name {
    let (mut context, mut subject) = if is_qualified(name) { split(name) } else { (context, name) };
    while context == DEFAULT_CONTEXT && is_qualified(subject) {
        (context, subject) = split(subject);
    }
    if context == DEFAULT_CONTEXT { subject.into() } else { format!(":{context}:{subject}").into() }
}

/// The name of the topic resource whose ACLs apply to a subject: `T` for `T-key` and `T-value`, otherwise `@SUBJECT`. No
/// real topic can have such a name, so Kafka's tools can manage all these ACLs.
pub fn acl_topic(subject: &str) -> String {
    let name = qualify(DEFAULT_CONTEXT, subject);
    let topic = name.strip_suffix("-key").or_else(|| name.strip_suffix("-value"));
    topic
        .filter(|topic| validate_topic_name(topic).is_ok())
        .map_or_else(|| format!("@{name}"), ToOwned::to_owned)
}

/// The names whose mode applies to a subject or scope, the most specific first.
pub(crate) fn scopes(name: &str) -> [Name; 4] {
    let context = qualify(context_of(name), "");
    [name.into(), context, qualify(GLOBAL_CONTEXT, ""), Name::default()]
}

/// Checks the name of a new config or mode.
pub(crate) fn check_scope(name: &str) -> Result<(), Error> {
    let (context, subject) = split(name);
    if SUBJECT_BYTES_MAX < name.len() {
        Err(Error::invalid_subject(name, &format!("Use at most {SUBJECT_BYTES_MAX} bytes.")))
    } else if name.chars().any(char::is_control) {
        Err(Error::invalid_subject(name, "Remove its control characters."))
    } else if matches!(subject, "__GLOBAL" | "__EMPTY")
        || subject.starts_with(ALL_CONTEXTS)
        || (context == GLOBAL_CONTEXT && !subject.is_empty())
    {
        Err(Error::invalid_subject(name, "The name is reserved; choose another."))
    } else {
        Ok(())
    }
}

/// Checks the name of a subject that gets a version.
pub(crate) fn check_subject(name: &str) -> Result<(), Error> {
    if is_scope(name) {
        return Err(Error::invalid_subject(
            name,
            "Add a subject after the context, as in ':.context:subject'.",
        ));
    }
    check_scope(name)
}

/// A subject or scope for the audit log.
pub(crate) fn describe(name: &str) -> String {
    match split(name) {
        (DEFAULT_CONTEXT, "") => "the registry".to_owned(),
        (context, "") => format!("context '{}'", context.escape_debug()),
        _ => format!("subject '{}'", name.escape_debug()),
    }
}
