//! Patterns that select names, in the syntax of the `regex` crate. They match in linear time, so a match cannot fail.

use std::fmt;

use regex::RegexBuilder;

use crate::java::unquote;

/// The memory of a pattern that is not stored, in bytes.
const TRANSIENT_BYTES_MAX: usize = 10 << 20;

/// A pattern that must match a whole name. It has no look-around and no backreferences.
#[derive(Clone, Debug)]
pub struct WholePattern(regex::Regex);

/// Why a pattern cannot be compiled, in one line that does not repeat the pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidPattern(String);

impl WholePattern {
    /// Compiles the pattern of one command or request. As in Java and RE2, `\Q…\E` quotes text.
    pub fn new(pattern: &str) -> Result<Self, InvalidPattern> {
        Self::stored(&unquote(pattern), TRANSIENT_BYTES_MAX)
    }

    /// Compiles a pattern of the metadata. Nodes of earlier releases compile it too, so this syntax must not change.
    pub fn stored(pattern: &str, bytes_max: usize) -> Result<Self, InvalidPattern> {
        // By itself first, because `a)|(b` is valid inside the group, and would escape the anchors.
        Self::check_stored(pattern)?;
        let compiled = RegexBuilder::new(&format!(r"\A(?:{pattern})\z")).size_limit(bytes_max).build();
        compiled.map(Self).map_err(|error| {
            InvalidPattern(if matches!(error, regex::Error::CompiledTooBig(_)) {
                format!("it compiles to more than {bytes_max} bytes")
            } else {
                "it ends in a comment, or is nested too deeply".to_owned()
            })
        })
    }

    /// Checks only the syntax of a pattern for [`Self::stored`].
    pub fn check_stored(pattern: &str) -> Result<(), InvalidPattern> {
        regex_syntax::parse(pattern).map(drop).map_err(|error| InvalidPattern::of_syntax(&error))
    }

    /// Whether the pattern matches the whole name.
    pub fn is_match(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}

impl InvalidPattern {
    fn of_syntax(error: &regex_syntax::Error) -> Self {
        Self(if let regex_syntax::Error::Parse(error) = error {
            error.kind().to_string()
        } else if let regex_syntax::Error::Translate(error) = error {
            error.kind().to_string()
        } else {
            "invalid syntax".to_owned()
        })
    }
}

impl fmt::Display for InvalidPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidPattern {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_patterns_that_are_not_stored_can_quote_text() {
        let pattern = WholePattern::new(r"\Qa.b)\E-\d|\\Q").unwrap();
        assert_eq!(["a.b)-1", r"\Q", "axb)-1"].map(|name| pattern.is_match(name)), [true, true, false]);
        WholePattern::stored(r"\Qa\E", 1 << 20).unwrap_err();
    }

    #[test]
    fn an_error_gives_its_cause_in_one_line() {
        for (pattern, cause) in [
            ("a)|(b", "unopened group"),
            ("(?!a).*", "look-around"),
            (r"\p{Unknown_Name}", "property not found"),
            ("(?x)a#b", "ends in a comment"),
            ("(a{100}){100}", "more than 1000 bytes"),
        ] {
            let error = WholePattern::stored(pattern, 1000).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains('\n'), "{pattern}: {error}");
        }
    }
}
