//! `sasl.kerberos.principal.to.local.rules`: maps a Kerberos principal to a user name, as Kafka does.

use std::str::FromStr;

use chronik_config::{Invalid, Value};

use super::principal_rules::{Case, PatternRule};

/// An ordered list of rules. The first one that gives a name applies.
#[derive(Clone, Debug)]
pub struct KerberosRules(Vec<Option<Rule>>);

impl Value for KerberosRules {
    fn parse(text: &str) -> Result<Self, Invalid> {
        text.parse().map_err(Some)
    }
}

/// `RULE:[COUNT:FORMAT](FILTER)s/PATTERN/REPLACEMENT/g/L`. The rule `DEFAULT` is `None`.
#[derive(Clone, Debug)]
struct Rule {
    /// The number of components, without the realm.
    count: usize,
    /// Texts, each followed by the component with this number, if any. The realm is 0.
    format: Vec<(String, Option<usize>)>,
    filter: Option<PatternRule>,
    /// The substitution, and how many matches it replaces.
    substitution: Option<(PatternRule, usize)>,
    case: Case,
}

impl Default for KerberosRules {
    fn default() -> Self {
        Self(vec![None])
    }
}

impl KerberosRules {
    /// The user name of a principal such as `app/host@REALM`, or why it has none. `DEFAULT` gives the first component
    /// of a principal in the default realm.
    pub fn user(&self, principal: &str, default_realm: &str) -> Result<String, String> {
        let (name, realm) = principal.split_once('@').unwrap_or((principal, ""));
        let parts: Vec<&str> = [realm].into_iter().chain(name.split('/')).collect();
        if realm.is_empty() || realm.contains(['/', '@']) || 3 < parts.len() {
            return Err(format!("the Kerberos principal {principal} is malformed"));
        }
        for rule in &self.0 {
            let user = match rule {
                None => parts.get(1).filter(|_| realm == default_realm).map(|user| (*user).to_owned()),
                Some(rule) => {
                    rule.apply(&parts).map_err(|error| format!("a rule failed for {principal}: {error}"))?
                }
            };
            match user {
                Some(user) if user.is_empty() || user.contains(['/', '@']) => {
                    return Err(format!("the rules map {principal} to '{user}', which is not a simple name"));
                }
                Some(user) => return Ok(user),
                None => {}
            }
        }
        Err(format!("no rule in sasl.kerberos.principal.to.local.rules applies to {principal}"))
    }
}

impl Rule {
    fn apply(&self, parts: &[&str]) -> Result<Option<String>, fancy_regex::Error> {
        if parts.len() - 1 != self.count {
            return Ok(None);
        }
        let part =
            |number: &Option<usize>| number.and_then(|number| parts.get(number).copied()).unwrap_or_default();
        let name: String =
            self.format.iter().flat_map(|(text, number)| [text.as_str(), part(number)]).collect();
        if let Some(filter) = &self.filter
            && !filter.matches(&name)?
        {
            return Ok(None);
        }
        Ok(Some(self.case.apply(match &self.substitution {
            Some((rule, count)) => rule.replace(&name, *count)?,
            None => name,
        })))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let form =
            || format!("'{text}' is neither DEFAULT nor of the form RULE:[1:$1@$0](pattern)s/from/to/");
        let (head, mut rest) =
            text.strip_prefix("RULE:[").and_then(|it| it.split_once(']')).ok_or_else(form)?;
        let (count, format) = head.split_once(':').ok_or_else(form)?;
        let count: usize = count.parse().map_err(|_| form())?;
        let mut filter = None;
        if let Some(opened) = rest.strip_prefix('(') {
            let (pattern, after) = opened.split_once(')').ok_or_else(form)?;
            (filter, rest) = (Some(PatternRule::new(pattern, "", Case::Kept)?), after);
        }
        let mut substitution = None;
        if let Some(opened) = rest.strip_prefix("s/") {
            let (pattern, after) = opened.split_once('/').ok_or_else(form)?;
            let (replacement, after) = after.split_once('/').ok_or_else(form)?;
            let count = if after.starts_with('g') { usize::MAX } else { 1 };
            substitution = Some((PatternRule::new(pattern, replacement, Case::Kept)?, count));
            rest = after.strip_prefix('g').unwrap_or(after);
        }
        let case = match rest.strip_prefix('/').unwrap_or(rest) {
            "" => Case::Kept,
            "L" => Case::Lower,
            "U" => Case::Upper,
            _ => return Err(form()),
        };
        Ok(Self { count, format: parse_format(format, count).ok_or_else(form)?, filter, substitution, case })
    }
}

fn parse_format(mut rest: &str, count: usize) -> Option<Vec<(String, Option<usize>)>> {
    let mut pieces = Vec::new();
    while let Some((text, after)) = rest.split_once('$') {
        rest = after.trim_start_matches(|it: char| it.is_ascii_digit());
        let number = after.strip_suffix(rest)?.parse().ok().filter(|number| *number <= count)?;
        pieces.push((text.to_owned(), Some(number)));
    }
    pieces.push((rest.to_owned(), None));
    Some(pieces)
}

impl FromStr for KerberosRules {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rules = text.split(',').map(str::trim).filter(|rule| !rule.is_empty());
        let parse = |rule| (rule != "DEFAULT").then(|| Rule::parse(rule)).transpose();
        rules.map(parse).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_map_principals_as_in_kafka() {
        let rules = "RULE:[1:$1](App\\..*)s/App\\.(.*)/$1/g/L, RULE:[2:$1@$0](.*@OTHER)s/@.*//U,RULE:[2:$2](a+)s/a/b/,DEFAULT";
        let rules: KerberosRules = rules.parse().expect("valid");
        for (principal, user) in [
            ("App.Service@ANY", Some("service")),
            ("svc/host@OTHER", Some("SVC")),
            ("svc/aa@ANY", Some("ba")),
            ("alice@HOME", Some("alice")),
            ("kafka/host@HOME", Some("kafka")),
            ("alice@OTHER", None),
            ("a/b/c@HOME", None),
            ("a@b@HOME", None),
        ] {
            assert_eq!(rules.user(principal, "HOME").ok().as_deref(), user, "{principal}");
        }
    }

    #[test]
    fn name_with_a_realm_is_rejected_instead_of_passed_to_the_next_rule() {
        let rules: KerberosRules = "RULE:[1:$1@$0],DEFAULT".parse().expect("valid");
        assert!(rules.user("alice@HOME", "HOME").is_err_and(|cause| cause.contains("not a simple name")));
    }

    #[test]
    fn malformed_rules_are_rejected() {
        for rule in [
            "default",
            "RULE:[1:$2]",
            "RULE:[x:$1]",
            "RULE:[1:$1](a",
            "RULE:[1:$1]s/a/b",
            "RULE:[1:$1]/X",
            "RULE:[1:$]",
        ] {
            assert!(rule.parse::<KerberosRules>().is_err(), "{rule}");
        }
    }
}
