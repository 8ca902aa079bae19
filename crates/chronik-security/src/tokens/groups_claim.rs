//! Reads a user's groups from a token. A claim that cannot be read completely is an error, because a missing group
//! could hide a DENY.

use std::fmt;

use serde_json::Value;

use super::Claims;
use super::claim_path::{ClaimPath, items};
use crate::Groups;

/// The maximum size of the groups as JSON strings. They must fit into the client id of a forwarded request.
const CLAIM_BYTES_MAX: usize = 16 * 1_024;
const TOO_LONG: &str = "is longer than 16 KiB; filter the groups at the identity provider";
const WRONG_TYPE: &str =
    "is neither a string nor a list of strings; check sasl.oauthbearer.groups.claim.name";

/// `sasl.oauthbearer.groups.claim.name`: the claim that holds the groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupsClaim(ClaimPath);

impl GroupsClaim {
    /// Parses a claim's name, which may contain dots, or a path such as `$.realm_access.roles` or `$['a.b'].roles`.
    pub fn parse(text: &str) -> Option<Self> {
        ClaimPath::parse(text).map(Self)
    }

    /// Returns the groups of all sources, or `None` if the claim is absent or null in each. An error names the claim, and
    /// has nothing from a token.
    pub(super) fn read(&self, sources: &[&Claims]) -> Result<Option<Groups>, String> {
        let error = |problem: &str| format!("the groups claim '{self}' {problem}");
        let mut lists = Vec::new();
        for claims in sources {
            lists.extend(self.names(claims).map_err(error)?);
        }
        let groups = Groups::new(lists.iter().flatten().copied());
        if CLAIM_BYTES_MAX < groups.names().map(|name| name.len() + 2).sum::<usize>() {
            return Err(error(TOO_LONG));
        }
        Ok((!lists.is_empty()).then_some(groups))
    }

    fn names<'a>(&self, claims: &'a Claims) -> Result<Option<Vec<&'a str>>, &'static str> {
        let first = &self.0.first;
        // Entra ID marks omitted groups in either way, depending on the flow.
        if claims.get("_claim_names").is_some_and(|links| links.get(first).is_some())
            || first == "groups" && claims.contains_key("hasgroups") && !claims.contains_key(first)
        {
            return Err(
                "is replaced by a link, because the user has too many groups; filter the groups at the identity provider",
            );
        }
        let value = self.0.find(claims).ok_or(WRONG_TYPE)?;
        if value.is_null() {
            Ok(None)
        } else if CLAIM_BYTES_MAX < value.to_string().len() {
            Err(TOO_LONG)
        } else if value.is_array() && items(value).iter().any(Value::is_object) {
            Err(
                "is neither a string nor a list of strings, but has objects; make the identity provider send a list of \
                 the groups' names",
            )
        } else {
            items(value).iter().map(Value::as_str).collect::<Option<_>>().map(Some).ok_or(WRONG_TYPE)
        }
    }
}

impl fmt::Display for GroupsClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(claim: &str, claims: &Value) -> Result<Option<String>, String> {
        let groups = GroupsClaim::parse(claim).unwrap().read(&[claims.as_object().unwrap()])?;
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
            ("groups", json!({ "groups": [{ "name": "a" }] }), "has objects"),
            ("$.a.b", json!({ "a": [{ "b": "c" }] }), "neither"),
            ("groups", json!({ "groups": "a".repeat(CLAIM_BYTES_MAX) }), "16 KiB"),
            ("$.groups", json!({ "_claim_names": { "groups": "src1" } }), "filter"),
            ("groups", json!({ "hasgroups": true }), "filter"),
        ] {
            let error = read(claim, &claims).unwrap_err();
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
