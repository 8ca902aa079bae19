//! Selects topics as Kafka's scripts do, with a pattern in Java's syntax that must match the whole name.

use chronik_regex::{Regex, TooComplex};

use super::error::{ToolError, fail};

/// A compiled pattern.
pub(super) struct TopicFilter {
    text: String,
    regex: Regex,
}

impl TopicFilter {
    pub(super) fn new(text: &str) -> Result<Self, ToolError> {
        let Some(regex) = Regex::java_whole(text) else {
            return fail(format!("{text} is an invalid regex."));
        };
        Ok(Self { text: text.to_owned(), regex })
    }

    /// Compiles Kafka's include list, in which a comma separates alternatives.
    pub(super) fn include_list(text: &str) -> Result<Self, ToolError> {
        Self::new(text.trim().replace(',', "|").replace(' ', "").trim_matches(['"', '\'']))
    }

    pub(super) fn matches(&self, topic: &str) -> Result<bool, ToolError> {
        self.regex.matches_name(topic).or_else(|TooComplex| {
            fail(format!(
                "matching the topic {topic} with the regex {} takes too long; simplify the regex",
                self.text
            ))
        })
    }
}
