//! Finds a claim by its name, or by a path through nested objects.

use std::fmt;

use serde_json::Value;

use super::Claims;

/// The location of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClaimPath {
    text: String,
    /// The top-level claim.
    pub(super) first: String,
    nested: Vec<String>,
}

impl ClaimPath {
    /// Parses a claim's name, which may contain dots, or a path such as `$.realm_access.roles` or `$['a.b'].roles`.
    pub(super) fn parse(text: &str) -> Option<Self> {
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
        let is_valid = !path.contains(&"") && !text.starts_with(['[', '.']);
        let mut names = path.into_iter().map(str::to_owned);
        let first = names.next().filter(|_| is_valid)?;
        Some(Self { text: text.to_owned(), first, nested: names.collect() })
    }

    /// Returns the value, which is null if it is absent, or `None` if the path leads through something other than an
    /// object.
    pub(super) fn find<'a>(&self, claims: &'a Claims) -> Option<&'a Value> {
        let first = claims.get(&self.first).unwrap_or(&Value::Null);
        self.nested
            .iter()
            .try_fold(first, |value, name| (value.is_null() || value.is_object()).then(|| &value[name]))
    }
}

impl fmt::Display for ClaimPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The items of a list, or else the value itself.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}
