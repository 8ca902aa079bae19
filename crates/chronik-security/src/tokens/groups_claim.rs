//! Reads a user's groups from a token. A claim that cannot be read completely is an error, because a missing group
//! could hide a DENY.

use std::fmt;

use serde_json::Value;

use super::{Claims, TokenError};
use crate::Groups;

/// The maximum size of the claim as JSON. The groups must fit into the client id of a forwarded request.
const CLAIM_BYTES_MAX: usize = 16 * 1_024;

/// `sasl.oauthbearer.groups.claim.name`: the claim that holds the groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupsClaim {
    text: String,
    /// The names that lead to the claim through nested objects.
    path: Vec<String>,
}

impl GroupsClaim {
    /// Parses a claim's name, which may contain dots, or a path such as `$.realm_access.roles` or `$['a.b'].roles`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let (mut rest, mut path) = text.strip_prefix('$').map_or(("", vec![text]), |rest| (rest, Vec::new()));
        while !rest.is_empty() {
            let (name, after) =
                if let Some(quoted) = rest.strip_prefix('.').unwrap_or(rest).strip_prefix("['") {
                    quoted.split_once("']")?
                } else {
                    let plain = rest.strip_prefix('.')?;
                    plain.split_at(plain.find(['.', '[', ']', '*', ' ', '\'', '"']).unwrap_or(plain.len()))
                };
            path.push(name);
            rest = after;
        }
        let is_valid = !path.is_empty() && !path.contains(&"") && !text.starts_with(['[', '.']);
        is_valid.then(|| Self { text: text.to_owned(), path: path.into_iter().map(str::to_owned).collect() })
    }

    /// Returns the groups, or `None` if the claim is absent or null.
    pub fn read(&self, claims: &Claims) -> Result<Option<Groups>, TokenError> {
        let error = |problem: &str| TokenError::Groups(format!("the groups claim '{self}' {problem}"));
        let wrong_type =
            || error("is neither a string nor a list of strings; check sasl.oauthbearer.groups.claim.name");
        let Some((first, nested)) = self.path.split_first() else { return Ok(None) };
        // Entra ID marks omitted groups in either way, depending on the flow.
        if claims.get("_claim_names").is_some_and(|links| links.get(first).is_some())
            || first == "groups" && claims.contains_key("hasgroups") && !claims.contains_key(first)
        {
            return Err(error(
                "is replaced by a link, because the user has too many groups; filter the groups at the identity provider",
            ));
        }
        let mut value = claims.get(first).unwrap_or(&Value::Null);
        for name in nested {
            if !value.is_null() {
                value = value.as_object().ok_or_else(wrong_type)?.get(name).unwrap_or(&Value::Null);
            }
        }
        if value.is_null() {
            return Ok(None);
        }
        if CLAIM_BYTES_MAX < value.to_string().len() {
            return Err(error("is longer than 16 KiB; filter the groups at the identity provider"));
        }
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let names: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
        Ok(Some(Groups::new(names.ok_or_else(wrong_type)?)))
    }
}

impl fmt::Display for GroupsClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(claim: &str, claims: &Value) -> Result<Option<String>, TokenError> {
        let groups = GroupsClaim::parse(claim).unwrap().read(claims.as_object().unwrap())?;
        Ok(groups.map(|groups| groups.names().collect::<Vec<_>>().join("|")))
    }

    #[test]
    fn lists_and_single_strings_are_read_exactly() {
        let claims = json!({ "g": ["/b/c", "A ", "A ", "", "*"], "x.y": "a,b", "x": { "y": [], "z.z": "c" }, "n": null });
        for (claim, expected) in [
            ("g", Some("/b/c|A ")),
            ("x.y", Some("a,b")),
            ("$.x.y", Some("")),
            ("$['x'].['z.z']", Some("c")),
            ("$.x['z.z']", Some("c")),
            ("n", None),
            ("$.n.y", None),
            ("$.x.absent", None),
        ] {
            assert_eq!(read(claim, &claims).unwrap().as_deref(), expected, "{claim}");
        }
    }

    #[test]
    fn claim_that_may_hide_a_group_is_an_error_that_names_it() {
        for (claim, claims, cause) in [
            ("groups", json!({ "groups": 7 }), "neither"),
            ("groups", json!({ "groups": ["a", null] }), "neither"),
            ("groups", json!({ "groups": { "a": "b" } }), "neither"),
            ("$.a.b", json!({ "a": [{ "b": "c" }] }), "neither"),
            ("groups", json!({ "groups": "a".repeat(CLAIM_BYTES_MAX) }), "16 KiB"),
            ("$.groups", json!({ "_claim_names": { "groups": "src1" } }), "filter"),
            ("groups", json!({ "hasgroups": true }), "filter"),
        ] {
            let error = read(claim, &claims).unwrap_err().to_string();
            assert!(error.contains(&format!("'{claim}'")) && error.contains(cause), "{error}");
        }
        assert_eq!(read("roles", &json!({ "_claim_names": { "groups": "src1" } })), Ok(None));
    }

    #[test]
    fn malformed_paths_are_rejected() {
        for path in ["", "$", "$.", "$a", "$..a", "$.a.", "$.a[0]", "$.*", "$['a", "$['']", "['a']", ".a"] {
            assert_eq!(GroupsClaim::parse(path), None, "{path}");
        }
    }
}
