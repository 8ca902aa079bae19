//! The errors of the REST API. Applications match their codes, and the first sentence of their messages.

use std::fmt::Display;

use crate::{Action, Response, names};

/// The characters of a caller's text that a message repeats.
const QUOTED_CHARS_MAX: usize = 200;

/// Why an operation ends early.
#[derive(Clone, Debug)]
pub(crate) enum Error {
    Refused {
        code: u32,
        message: String,
    },
    /// The operation is a change, and this node is not the writer.
    NeedsWriter,
}

/// A caller's text, shortened and without control characters.
pub(crate) fn excerpt(text: &str) -> String {
    let mut characters = text.chars().map(|found| if found.is_control() { '\u{fffd}' } else { found });
    let start: String = characters.by_ref().take(QUOTED_CHARS_MAX).collect();
    if characters.next().is_some() { start + "..." } else { start }
}

impl Error {
    pub(crate) const INVALID_SCHEMA: u32 = 42201;

    pub(crate) fn new(code: u32, message: impl Into<String>) -> Self {
        Self::Refused { code, message: message.into() }
    }

    /// The response, unless the writer must give it.
    pub(crate) fn response(&self) -> Option<Response> {
        match self {
            Self::Refused { code, message } => Some(Response::error(*code, message)),
            Self::NeedsWriter => None,
        }
    }

    pub(crate) fn denied(action: Action, subject: &str) -> Self {
        let (verb, operation) = match action {
            Action::Read => ("read", "DESCRIBE"),
            Action::Register => ("register a schema under", "WRITE"),
            Action::Delete => ("delete from", "DELETE"),
            Action::Configure => ("configure", "ALTER_CONFIGS"),
        };
        let (topic, subject) = (excerpt(&names::acl_topic(subject)), excerpt(subject));
        let remedy = if topic.starts_with('@') {
            format!(
                "the resource '{topic}' with `chronik acl create --subject SUBJECT`; the ACLs of real topics do not apply to it"
            )
        } else {
            format!("the topic '{topic}' with `chronik acl create`")
        };
        Self::new(
            40301,
            format!("Not authorized to {verb} subject '{subject}'. Grant {operation} on {remedy}."),
        )
    }

    pub(crate) fn subject_not_found(subject: &str) -> Self {
        Self::new(40401, format!("Subject '{subject}' not found."))
    }

    pub(crate) fn version_not_found(version: impl Display) -> Self {
        Self::new(40402, format!("Version {version} not found."))
    }

    pub(crate) fn schema_not_found() -> Self {
        Self::new(40403, "Schema not found")
    }

    pub(crate) fn invalid_schema(cause: impl Display) -> Self {
        Self::new(Self::INVALID_SCHEMA, format!("Invalid schema: {cause}"))
    }

    pub(crate) fn not_permitted(message: impl Into<String>) -> Self {
        Self::new(42205, message)
    }

    pub(crate) fn read_only_mode(name: &str) -> Self {
        let start = if names::is_scope(name) {
            "The registry or context".to_owned()
        } else {
            format!("Subject {name}")
        };
        Self::not_permitted(format!(
            "{start} is in read-only mode. Set the mode READWRITE with PUT /mode first."
        ))
    }

    pub(crate) fn invalid_subject(subject: &str, remedy: &str) -> Self {
        Self::new(
            42208,
            format!("The specified subject '{}' is not a valid subject. {remedy}", excerpt(subject)),
        )
    }

    pub(crate) fn too_large(what: &str, size_bytes: usize, bytes_max: usize, remedy: &str) -> Self {
        let sizes = format!("it has {size_bytes} bytes, and the limit is {bytes_max}");
        Self::new(42209, format!("{what} is too large: {sizes}. {remedy}"))
    }
}
