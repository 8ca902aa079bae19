//! Parses `sasl.jaas.config`, which holds a client's credentials or a broker's users.

use std::collections::BTreeMap;

use crate::Secret;

/// One login module with its options: `a.PlainLoginModule required username="alice" password='secret';`.
#[derive(Debug)]
pub struct JaasEntry {
    /// The class of the login module.
    pub module: String,
    /// The options by name, without their quotes.
    pub options: BTreeMap<String, Secret>,
}

impl JaasEntry {
    /// Parses exactly one entry, accepting the same quotes and comments as Kafka. The final semicolon is optional.
    pub fn parse(text: &str) -> Option<Self> {
        let ends_name = |char: char| char == '=' || ends_value(char);
        let (module, rest) = word(text, ends_name)?;
        let (_control_flag, mut rest) = word(rest, ends_name)?;
        let mut options = BTreeMap::new();
        while !skip_blank(rest.strip_prefix(';').unwrap_or(rest)).is_empty() {
            let (name, after_name) = word(rest, ends_name)?;
            let (value, after_value) = word(after_name.strip_prefix('=')?, ends_value)?;
            options.insert(name, Secret::from(value.as_str()));
            rest = after_value;
        }
        Some(Self { module, options })
    }
}

fn ends_value(char: char) -> bool {
    char == ';' || char.is_whitespace()
}

/// Skips leading whitespace and comments.
fn skip_blank(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let end = match text.get(..2) {
            Some("//") => "\n",
            Some("/*") => "*/",
            _ => return text,
        };
        text = text.split_once(end).map_or("", |(_, rest)| rest);
    }
}

/// Parses the next quoted or bare word, and returns it with the text that starts at the following word.
fn word(text: &str, is_end: impl Fn(char) -> bool) -> Option<(String, &str)> {
    let text = skip_blank(text);
    let mut chars = text.chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        let (bare, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
        return (!bare.is_empty()).then(|| (bare.to_owned(), skip_blank(rest)));
    };
    let mut quoted = String::new();
    loop {
        match chars.next()? {
            '\\' => quoted.push(chars.next()?),
            char if char == quote => return Some((quoted, skip_blank(chars.as_str()))),
            char => quoted.push(char),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_with_either_quote_and_without_comments() {
        let text = "a.B required a=\"y; z\"\n b = 'it\"s' /* user_gone=\"x\" */ c=\"\\\"\" d=e= // f=g\n;";
        let entry = JaasEntry::parse(text).unwrap();
        let options: Vec<_> = entry.options.iter().map(|(name, value)| (&**name, value.expose())).collect();
        assert_eq!(entry.module, "a.B");
        assert_eq!(options, [("a", "y; z"), ("b", "it\"s"), ("c", "\""), ("d", "e=")]);
    }

    #[test]
    fn incomplete_or_multiple_entries_are_rejected() {
        for wrong in [
            "",
            ";",
            "a.B;",
            "a.B x=y;",
            "a.B required x;",
            "a.B required x=\"y;",
            "a.B required; c.D required;",
        ] {
            assert!(JaasEntry::parse(wrong).is_none(), "{wrong}");
        }
    }
}
