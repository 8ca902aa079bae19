//! The options that select topics, groups or transactions by a regular expression.

use chronik_admin::AdminError;
use chronik_regex::{InvalidPattern, WholePattern};

use crate::error::CliError;

/// Returns the usage error for an option's pattern.
pub(super) fn invalid(cause: &InvalidPattern) -> String {
    format!(
        "expected a regular expression without lookaround or backreferences, such as 'orders|test-.*': {cause}"
    )
}

/// A regular expression that must match a whole name.
#[derive(Clone, Debug)]
pub(super) struct NamePattern {
    pub(super) text: String,
    regex: WholePattern,
}

impl NamePattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let regex = WholePattern::new(text).map_err(|cause| invalid(&cause))?;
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
