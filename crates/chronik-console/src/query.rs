//! Parses query strings, and percent-encodes and decodes text.

use std::collections::BTreeMap;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The parameters of a query string.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(BTreeMap<String, String>);

impl Query {
    pub(crate) fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    /// Returns a parameter's value, unless it is empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the name of a parameter that is not one of these.
    pub(crate) fn unknown(&self, known: &[&str]) -> Option<&str> {
        self.0.keys().map(String::as_str).find(|name| !known.contains(name))
    }

    /// Parses a numeric parameter.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let parse = |text: &str| text.parse().map_err(|_| format!("Invalid {name} '{text}'."));
        self.get(name).map(parse).transpose()
    }
}

/// Percent-encodes text for a query string.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Decodes percent-encoded text. Unlike in a query string, `+` stays as it is.
pub(crate) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded() {
        let query = Query::parse("filter=%24.state+%3D+%22paid%22&partition=3&empty=&x=%zz%2&&flag");
        assert_eq!(query.get("filter"), Some("$.state = \"paid\""));
        assert_eq!(query.number::<i32>("partition"), Ok(Some(3)));
        assert_eq!(query.get("empty"), None);
        assert_eq!(query.get("x"), Some("%zz%2"), "invalid escapes are kept");
        assert_eq!(query.number::<i32>("x"), Err("Invalid x '%zz%2'.".to_owned()));
        assert_eq!(decode("gr%C3%B6%C3%9Fe%2Fa+b"), "größe/a+b");
        assert_eq!(encode("a&ö\r\n"), "a%26%C3%B6%0D%0A");
        assert_eq!(decode("%+1"), "%+1");
    }
}
