//! `--regex`: selects topics or groups by their names.

use chronik_admin::AdminError;
use regex::Regex;

use crate::error::CliError;

/// A regular expression that must match a whole name.
#[derive(Clone, Debug)]
pub(super) struct NamePattern {
    pub(super) text: String,
    regex: Regex,
}

impl NamePattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // Text such as `a)|(b` is valid only inside the anchors, and would escape them.
        let regex = Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$")));
        let regex = regex.map_err(|_| "expected a regular expression such as 'test-.*'")?;
        Ok(Self { text: text.to_owned(), regex })
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.regex.is_match(name)
    }

    /// Returns the error for a pattern that matches no `topic` or `group`.
    pub(super) fn no_match(&self, kind: &str) -> CliError {
        CliError::Rejected(AdminError::Invalid(format!(
            "no {kind} matches '{}'; the regular expression must match the whole name, as in 'test-.*'; run 'chronik \
             {kind} list' to see all {kind}s",
            self.text
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_only_whole_names() {
        let pattern = NamePattern::parse("a|test-.*").unwrap();
        assert_eq!(
            ["a", "test-1", "ab", "latest-1"].map(|name| pattern.matches(name)),
            [true, true, false, false]
        );
        assert!(NamePattern::parse("a)|(b").is_err() && NamePattern::parse("*").is_err());
    }
}
