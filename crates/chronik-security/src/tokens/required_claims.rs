//! Admits only the tokens whose claims have certain values.

use std::fmt;

use serde_json::Value;

use super::Claims;
use super::claim_path::{ClaimPath, items};

/// `sasl.oauthbearer.required.claims`: a token needs each of these claims, with one of its values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequiredClaims(Vec<(ClaimPath, Vec<String>)>);

impl RequiredClaims {
    /// Parses a list such as `hd=example.com;groups=ops;groups=dev`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut claims: Vec<(ClaimPath, Vec<String>)> = Vec::new();
        for entry in text.split(';').filter(|it| !it.trim().is_empty()) {
            let (path, value) = entry.split_once('=').filter(|(_, value)| !value.trim().is_empty())?;
            let (path, value) = (ClaimPath::parse(path)?, value.trim().to_owned());
            match claims.iter_mut().find(|(known, _)| *known == path) {
                Some((_, values)) => values.push(value),
                None => claims.push((path, vec![value])),
            }
        }
        Some(Self(claims))
    }

    /// Whether every token is admitted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Requires both these claims and `others`.
    #[must_use]
    pub fn and(mut self, others: Self) -> Self {
        self.0.extend(others.0);
        self
    }

    /// The first claim that has no accepted value in any source.
    pub(super) fn unmet(&self, sources: &[&Claims]) -> Option<&ClaimPath> {
        let is_met = |path: &ClaimPath, accepted: &[String]| {
            let values = sources.iter().filter_map(|claims| path.find(claims)).flat_map(items);
            values.filter_map(text).any(|value| accepted.contains(&value))
        };
        self.0.iter().find(|(path, accepted)| !is_met(path, accepted)).map(|(path, _)| path)
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

impl fmt::Display for RequiredClaims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(path, values)| write!(f, "{path}={values:?};"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_claim_needs_one_of_its_values() {
        let claims = json!({ "hd": "a.com", "g": ["x", "cn=y,ou=z"], "n": { "ok": true }, "none": null });
        for (required, unmet) in [
            ("hd=a.com; g=w; g=cn=y,ou=z; $.n.ok=true;", None),
            ("hd=A.com", Some("hd")),
            ("hd=a.com;g=w", Some("g")),
            ("none=null", Some("none")),
            ("$.hd.x=a.com", Some("$.hd.x")),
        ] {
            let required = RequiredClaims::parse(required).unwrap();
            let found = required.unmet(&[claims.as_object().unwrap()]).map(ToString::to_string);
            assert_eq!(found.as_deref(), unmet, "{required}");
        }
    }

    #[test]
    fn entry_without_a_claim_or_a_value_is_rejected() {
        for text in ["hd", "hd=", "=a", "$.a[0]=b", "a=b;c"] {
            assert_eq!(RequiredClaims::parse(text), None, "{text}");
        }
    }
}
