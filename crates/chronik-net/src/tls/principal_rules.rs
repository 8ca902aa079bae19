//! `ssl.principal.mapping.rules`: maps a certificate's subject to a principal.

use std::str::FromStr;

use chronik_security::Principal;
use regex::Regex;

/// An ordered list of rules. The first match wins.
#[derive(Clone, Debug)]
pub struct PrincipalRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    /// The subject is the name.
    Default,
    /// The whole subject has to match.
    Pattern { pattern: Regex, replacement: String, case: Case },
}

#[derive(Clone, Copy, Debug)]
enum Case {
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
    /// Maps a subject to its principal. Returns `None` if no rule matches.
    pub(crate) fn principal(&self, subject: &str) -> Option<Principal> {
        self.0.iter().find_map(|rule| rule.apply(subject)).map(Principal::user)
    }
}

impl Rule {
    fn apply(&self, subject: &str) -> Option<String> {
        let Self::Pattern { pattern, replacement, case } = self else { return Some(subject.to_owned()) };
        let found = pattern.captures(subject)?;
        let mut name = String::new();
        found.expand(replacement, &mut name);
        Some(match case {
            Case::Kept => name,
            Case::Lower => name.to_lowercase(),
            Case::Upper => name.to_uppercase(),
        })
    }
}

impl FromStr for PrincipalRules {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let (rule, after) = match rest.strip_prefix("RULE:") {
                Some(rule) => parse_rule(rule)?,
                None => (Rule::Default, rest.strip_prefix("DEFAULT").ok_or_else(|| form(rest))?),
            };
            rules.push(rule);
            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => return Err(form(after)),
            };
        }
        if rules.is_empty() { Ok(Self::default()) } else { Ok(Self(rules)) }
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
    let whole = Regex::new(&format!(r"\A(?:{pattern})\z"));
    let whole = whole.map_err(|_| format!("'{pattern}' is not a supported regular expression"))?;
    let replacement = references(replacement, whole.captures_len() - 1);
    Ok((Rule::Pattern { pattern: whole, replacement, case }, rest))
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

/// Converts a Java replacement string to the `regex` crate's syntax. In Java, `$1a` is group 1 followed by `a`, and
/// with only one group `$12` is group 1 followed by `2`. A backslash escapes the next character.
fn references(java: &str, group_count: usize) -> String {
    let mut text = String::new();
    let mut chars = java.chars().peekable();
    while let Some(char) = chars.next() {
        match char {
            '\\' => match chars.next() {
                Some('$') => text.push_str("$$"),
                Some(other) => text.push(other),
                None => {}
            },
            '$' => {
                let mut group = None;
                while let Some(digit) = chars.peek().and_then(|char| char.to_digit(10)) {
                    let next = group.unwrap_or(0) * 10 + digit as usize;
                    if group_count < next {
                        break;
                    }
                    group = Some(next);
                    chars.next();
                }
                match group {
                    Some(group) => text.extend(["${", &group.to_string(), "}"]),
                    None => text.push_str("$$"),
                }
            }
            other => text.push(other),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(rules: &str, subject: &str) -> Option<String> {
        let rules: PrincipalRules = rules.parse().expect("rules");
        rules.principal(subject).map(|principal| principal.to_string())
    }

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_names_the_user() {
        let subject = "CN=Alice,OU=eng,O=Acme";
        assert_eq!(user("", subject).as_deref(), Some("User:CN=Alice,OU=eng,O=Acme"));
        let rules = "RULE:^CN=(.*?),OU=ops,.*$/ops-$1/, RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/L,DEFAULT";
        assert_eq!(user(rules, subject).as_deref(), Some("User:alice@eng"));
        assert_eq!(user(rules, "CN=Bob").as_deref(), Some("User:CN=Bob"));
        assert_eq!(user("RULE:CN=(.*?),.*/$1/U", subject).as_deref(), Some("User:ALICE"));
        // Only a part of the subject matches: an attacker may have written the rest.
        assert_eq!(user("RULE:CN=Alice/admin/", subject), None);
        assert_eq!(user("RULE:CN=Alice|CN=Bob/admin/", "CN=Bob,O=x"), None);
    }

    #[test]
    fn groups_are_named_as_in_java() {
        let subject = "CN=a/b";
        assert_eq!(user(r"RULE:CN=(.)\/(.)/$2$1x/", subject).as_deref(), Some("User:bax"));
        assert_eq!(user("RULE:CN=(.).*/$12-$3-\\$1/", subject).as_deref(), Some("User:a2-$3-$1"));
    }

    #[test]
    fn malformed_rules_are_rejected() {
        for text in ["CN=x", "RULE:a/b", "DEFAULT x", "RULE:(/x/", "RULE:(?=a)/x/", "RULE:a/b/X"] {
            assert!(text.parse::<PrincipalRules>().is_err(), "{text}");
        }
    }
}
