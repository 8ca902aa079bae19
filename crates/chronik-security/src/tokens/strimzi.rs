//! The rules that Strimzi's OAuth validator applies to a token beyond those of Kafka's.

use serde_json::{Map, Value};

/// A claim that holds the user name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserClaim {
    /// The names that lead to the claim through nested objects.
    path: Vec<String>,
    /// Whether the claim was given as a path. Strimzi trims only such a value.
    is_path: bool,
    /// The text that precedes the claim's value in the user name.
    prefix: String,
}

impl UserClaim {
    /// Parses a claim's name, or a path such as `['user'].['name']`.
    pub fn parse(text: &str, prefix: &str) -> Option<Self> {
        let mut path = Vec::new();
        let mut rest = text.trim();
        let is_path = rest.starts_with('[');
        if !is_path {
            path.push(std::mem::take(&mut rest).to_owned());
        }
        while !rest.is_empty() {
            let inner = rest.strip_prefix('[')?.trim_start();
            let (name, after) = match inner.strip_prefix('\'') {
                Some(quoted) => {
                    let (name, after) = quoted.split_once('\'')?;
                    (name, after.trim_start().strip_prefix(']')?)
                }
                None => inner.split_once(']')?,
            };
            path.push(name.to_owned());
            rest = after.strip_prefix('.').unwrap_or(after);
        }
        path.iter().all(|name| !name.is_empty()).then(|| Self { path, is_path, prefix: prefix.to_owned() })
    }

    fn user(&self, claims: &Map<String, Value>) -> Option<(&str, String)> {
        let (first, nested) = self.path.split_first()?;
        let value = nested.iter().try_fold(claims.get(first)?, |value, name| value.get(name))?;
        let name = match value {
            Value::String(text) if self.is_path => text.trim().to_owned(),
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return None,
        };
        (!name.is_empty())
            .then(|| (nested.last().unwrap_or(first).as_str(), format!("{}{name}", self.prefix)))
    }
}

/// How Strimzi's validator finds a token's user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrimziRules {
    /// The claims that may hold the user name. The first one that the token has applies.
    pub user_claims: Vec<UserClaim>,
    /// `oauth.check.access.token.type`: whether the token must declare the type `Bearer`.
    pub checks_type: bool,
}

impl StrimziRules {
    /// Whether a token declares the required type, if there is one.
    pub(super) fn accepts_type(&self, claims: &Map<String, Value>) -> bool {
        let declared = claims.get("typ").or_else(|| claims.get("token_type")).and_then(Value::as_str);
        !self.checks_type || declared == Some("Bearer")
    }

    /// The claim that has the user name, and that name.
    pub(super) fn user(&self, claims: &Map<String, Value>) -> Option<(&str, String)> {
        self.user_claims.iter().find_map(|claim| claim.user(claims))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn first_claim_that_the_token_has_names_the_user() {
        let claims = [("['user'].['name.x']", ""), ("client_id", "service-")];
        let user_claims =
            claims.iter().filter_map(|(claim, prefix)| UserClaim::parse(claim, prefix)).collect();
        let rules = StrimziRules { user_claims, checks_type: true };
        let user = |claims: Value| {
            let claims = claims.as_object().expect("an object");
            rules.user(claims).filter(|_| rules.accepts_type(claims)).map(|(_, name)| format!("User:{name}"))
        };
        assert_eq!(
            user(json!({"typ": "Bearer", "user": {"name.x": "al"}, "client_id": "c"})).as_deref(),
            Some("User:al")
        );
        assert_eq!(
            user(json!({"token_type": "Bearer", "client_id": "c"})).as_deref(),
            Some("User:service-c")
        );
        assert_eq!(user(json!({"typ": "Bearer", "client_id": "c "})).as_deref(), Some("User:service-c "));
        assert_eq!(user(json!({"typ": "Bearer", "sub": "s"})), None);
        assert_eq!(user(json!({"typ": "Refresh", "client_id": "c"})), None);
    }

    #[test]
    fn malformed_paths_are_rejected() {
        for path in ["", "[", "['a'", "['a']b", "[]"] {
            assert_eq!(UserClaim::parse(path, ""), None, "{path}");
        }
    }
}
