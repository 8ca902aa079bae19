//! `ssl.principal.mapping.rules`: maps a certificate's subject to a principal.

use std::str::FromStr;

use chronik_config::{Invalid, Value};
use chronik_regex::java::{self, Translation};
use chronik_security::Principal;
use fancy_regex::{Regex, RegexBuilder};

/// The most backtracking steps of one search. A subject that needs more is rejected.
const BACKTRACKS_MAX: usize = 500_000;

/// An ordered list of rules. The first match wins.
#[derive(Clone, Debug)]
pub struct PrincipalRules(Vec<Rule>);

impl Value for PrincipalRules {
    fn parse(text: &str) -> Result<Self, Invalid> {
        text.parse().map_err(Some)
    }
}

#[derive(Clone, Debug)]
enum Rule {
    /// The subject is the name.
    Default,
    /// The whole subject has to match.
    Pattern(Box<PatternRule>),
}

#[derive(Clone, Debug)]
pub(super) struct PatternRule {
    /// The pattern, anchored at both ends.
    whole: Regex,
    pattern: Regex,
    replacement: Vec<Piece>,
    case: Case,
}

/// A part of a replacement.
#[derive(Clone, Debug)]
enum Piece {
    Char(char),
    Group(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Case {
    Kept,
    Lower,
    Upper,
}

impl Default for PrincipalRules {
    fn default() -> Self {
        Self(vec![Rule::Default])
    }
}

impl PrincipalRules {
    /// Maps a subject to its principal. Returns `None` if no rule matches. A rule that exceeds the backtracking limit is
    /// an error, because a later rule could name another user.
    pub(crate) fn principal(&self, subject: &str) -> Result<Option<Principal>, fancy_regex::Error> {
        for rule in &self.0 {
            match rule {
                Rule::Default => return Ok(Some(Principal::user(subject))),
                Rule::Pattern(rule) if rule.matches(subject)? => {
                    return Ok(Some(Principal::user(rule.replace(subject, usize::MAX)?)));
                }
                Rule::Pattern(_) => {}
            }
        }
        Ok(None)
    }
}

impl Case {
    pub(super) fn apply(self, name: String) -> String {
        match self {
            Self::Kept => name,
            Self::Lower => name.to_lowercase(),
            Self::Upper => name.to_uppercase(),
        }
    }
}

impl PatternRule {
    /// Compiles a pattern and a replacement in Java's syntax.
    pub(super) fn new(pattern: &str, replacement: &str, case: Case) -> Result<Self, String> {
        let invalid = |cause: String| format!("the pattern '{pattern}' is invalid or unsupported: {cause}");
        let Translation { pattern, groups } = java::translate(pattern).map_err(invalid)?;
        let compile = |pattern: &str| {
            RegexBuilder::new(pattern)
                .backtrack_limit(BACKTRACKS_MAX)
                .build()
                .map_err(|error| invalid(error.to_string()))
        };
        let (whole, pattern) = (compile(&format!(r"\A(?:{pattern})\z"))?, compile(&pattern)?);
        let replacement = parse_replacement(replacement, &groups)?;
        Ok(Self { whole, pattern, replacement, case })
    }

    /// Whether the pattern matches the whole text.
    pub(super) fn matches(&self, text: &str) -> Result<bool, fancy_regex::Error> {
        self.whole.is_match(text)
    }

    /// Java's `replaceAll`, for the first `count` matches. It searches again without anchors, so a lazy pattern can match a part of
    /// the subject, and `(.*)` matches a second time at its end.
    pub(super) fn replace(&self, subject: &str, mut count: usize) -> Result<String, fancy_regex::Error> {
        let mut name = String::new();
        let (mut copied, mut from) = (0, 0);
        while 0 < count
            && from <= subject.len()
            && let Some(found) = self.pattern.captures_from_pos(subject, from)?
            && let Some(all) = found.get(0)
        {
            name.push_str(&subject[copied..all.start()]);
            for piece in &self.replacement {
                match piece {
                    Piece::Char(char) => name.push(*char),
                    Piece::Group(group) => name.extend(found.get(*group).map(|group| group.as_str())),
                }
            }
            copied = all.end();
            count -= 1;
            let next_char_bytes = subject[copied..].chars().next().map_or(1, char::len_utf8);
            from = if all.start() == copied { copied + next_char_bytes } else { copied };
        }
        name.push_str(&subject[copied..]);
        Ok(self.case.apply(name))
    }
}

impl FromStr for PrincipalRules {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        let is_separator = |char: char| char == ',' || char.is_whitespace();
        let mut rest = text.trim_start_matches(is_separator);
        while !rest.is_empty() {
            let (rule, after) = match rest.strip_prefix("RULE:") {
                Some(rule) => parse_rule(rule)?,
                None => (Rule::Default, rest.strip_prefix("DEFAULT").ok_or_else(|| form(rest))?),
            };
            rules.push(rule);
            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start_matches(is_separator),
                None if after.is_empty() => after,
                None => return Err(form(after)),
            };
        }
        match rules.is_empty() {
            false => Ok(Self(rules)),
            true if text.trim().is_empty() => Ok(Self::default()),
            true => Err(form(text)),
        }
    }
}

fn form(found: &str) -> String {
    format!(
        "'{found}' is neither DEFAULT nor of the form RULE:pattern/replacement/, optionally followed by L \
         (lowercase) or U (uppercase)"
    )
}

/// Parses `pattern/replacement/[LU]`, and returns the rule and the remaining text.
fn parse_rule(text: &str) -> Result<(Rule, &str), String> {
    let (pattern, rest) = until_slash(text).ok_or_else(|| form(text))?;
    let (replacement, rest) = until_slash(rest).ok_or_else(|| form(text))?;
    let (case, rest) = match (rest.strip_prefix('L'), rest.strip_prefix('U')) {
        (Some(rest), _) => (Case::Lower, rest),
        (_, Some(rest)) => (Case::Upper, rest),
        (None, None) => (Case::Kept, rest),
    };
    Ok((Rule::Pattern(Box::new(PatternRule::new(pattern, replacement, case)?)), rest))
}

/// Splits the text at the first unescaped slash.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    let end = text.find(|char| {
        let ends = char == '/' && !is_escaped;
        is_escaped = char == '\\' && !is_escaped;
        ends
    })?;
    Some((text.get(..end)?, text.get(end + 1..)?))
}

/// Parses a Java replacement string. `$1a` is group 1 followed by `a`, and with only one group `$12` is group 1 followed
/// by `2`. A backslash escapes the next character. Kafka keeps a reference to a number above the last group as text.
fn parse_replacement(java: &str, groups: &[Option<String>]) -> Result<Vec<Piece>, String> {
    let unknown = || {
        format!(
            "the replacement '{java}' refers to a group that the pattern does not have; write $1 or ${{name}} for a \
             group, and \\$ for a dollar sign"
        )
    };
    let mut pieces = Vec::new();
    let mut chars = java.chars();
    while let Some(char) = chars.next() {
        let mut rest = chars.as_str();
        if char == '\\' {
            pieces.extend(chars.next().map(Piece::Char));
        } else if char != '$' {
            pieces.push(Piece::Char(char));
        } else if let Some((name, rest)) = rest.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
            let index = groups.iter().position(|known| known.as_deref() == Some(name)).ok_or_else(unknown)?;
            pieces.push(Piece::Group(index + 1));
            chars = rest.chars();
        } else {
            match java::group_number(&mut rest, groups.len()) {
                Some(group) if group <= groups.len() => {
                    pieces.push(Piece::Group(group));
                    chars = rest.chars();
                }
                // As text, these would give every client the same name. Kafka rejects the clients.
                Some(_) if groups.is_empty() => return Err(unknown()),
                None if rest.starts_with(|next: char| next == '{' || next.is_alphabetic()) => {
                    return Err(unknown());
                }
                Some(_) | None => pieces.push(Piece::Char('$')),
            }
        }
    }
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn user(rules: &str, subject: &str) -> String {
        let Ok(rules) = rules.parse::<PrincipalRules>() else { return "INVALID".to_owned() };
        rules.principal(subject).unwrap().map_or("NO MATCH".to_owned(), |principal| principal.to_string())
    }

    /// `tests/tls/test_principal_rules.py` checks the same table against Kafka's `SslPrincipalMapper`.
    #[test]
    fn subjects_are_mapped_as_in_kafka() {
        let rows =
            include_str!("../../tests/data/principal_rules.tsv").lines().filter(|row| !row.starts_with('#'));
        let wrong = rows.filter_map(|row| {
            let [rules, subject, expected] = row.split('\t').collect::<Vec<_>>()[..] else { panic!("{row}") };
            let actual = user(rules, subject);
            (actual != expected).then(|| format!("{row}, but is {actual}"))
        });
        assert_eq!(wrong.collect::<Vec<_>>(), [""; 0]);
    }

    #[test]
    fn rules_that_only_chronik_accepts_keep_their_meaning() {
        assert_eq!(user("", "CN=a"), "User:CN=a");
        assert_eq!(user("RULE:CN=(?P<n>.*)/$1$/", "CN=a"), "User:a$");
    }

    #[test]
    fn unsupported_constructs_are_named() {
        for (rules, part) in
            [(r"RULE:\Ga/b/", r"'\G'"), (r"RULE:\p{InGreek}/b/", "InGreek"), ("RULE:(a)/${b}/", "${b}")]
        {
            let error = rules.parse::<PrincipalRules>().unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn excessive_backtracking_does_not_fall_through_to_the_next_rule() {
        let rules: PrincipalRules = r"RULE:^CN=(a|aa)+\1(?=b)/x/,DEFAULT".parse().unwrap();
        assert!(rules.principal(&format!("CN={}", "a".repeat(64))).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_rules_do_not_panic(rule in r"[a\\()\[\]{}?*+|^$.<>=!&ikpQEux0-2é,-]{0,10}/[$1{}é]{0,3}") {
            if let Ok(rules) = format!("RULE:{rule}/").parse::<PrincipalRules>() {
                drop((rules.principal("aé"), rules.principal("")));
            }
        }
    }
}
