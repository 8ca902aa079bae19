//! Removes credentials and quoted records from text.
//!
//! Nodes never report their secret settings. Credentials can still be inside other text: in a setting that is a URL, or
//! in a name that a client has chosen.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

/// Each pattern's first group is kept, and the rest of its match is replaced.
const RULES: [(&str, &str); 7] = [
    // A key in PEM format. Its end may have been truncated.
    (
        r"()-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[A-Za-z0-9+/=\s\\:,]|-[A-Za-z0-9])*(?:-----END [A-Z ]*-----)?",
        "***",
    ),
    // The user and the password of a URL. A password may contain any character.
    (r#"(://)(?:[^\s"/@]*:[^\s"]*|[^\s"/]*)@"#, "***@"),
    // The query or the fragment of a URL.
    (r#"(://[^\s"?#]*[?#])[^\s"]+"#, "***"),
    // An assignment, as in a JAAS line, a connection string or a JSON document. Its quotes may be escaped.
    (
        concat!(
            r#"(?i)((?:pass(?:word|wd|phrase)|secret|token|credentials?|user_\w+|user\.info|sig(?:nature)?"#,
            r#"|(?:api|access|account|private|secret)[._-]?key)(?:\s*=\s*|\\?"\s*:\s*))"#,
            r#"(?:\\"(?:[^\\\n]|\\\\\\"|\\[^"\n])*(?:\\")?|"(?:[^"\\\n]|\\.)*"?|\\?'[^'\n]*'?|[^\s"]+)"#
        ),
        "***",
    ),
    // The value of an `Authorization` header.
    (r"((?:Bearer|Basic) )[A-Za-z0-9._~+/=-]{12,}", "***"),
    // A JSON Web Token.
    (r"()eyJ[A-Za-z0-9_-]+\.[A-Za-z0-9._-]+", "***"),
    // The parser's error quotes the record.
    (r"(skips the record at offset [0-9]+ of [^:\n]*: ).*", "***"),
];

static PATTERNS: LazyLock<[(Regex, String); RULES.len()]> = LazyLock::new(|| {
    RULES.map(|(pattern, mask)| {
        (Regex::new(pattern).expect("the patterns are valid"), format!("${{1}}{mask}"))
    })
});

/// Replaces each credential with `***`.
pub(super) fn text(text: &str) -> Cow<'_, str> {
    PATTERNS.iter().fold(Cow::Borrowed(text), |text, (pattern, replacement)| {
        match pattern.replace_all(&text, replacement) {
            Cow::Borrowed(_) => text,
            Cow::Owned(changed) => Cow::Owned(changed),
        }
    })
}

/// Applies [`text`] to each string and key of a document.
pub(super) fn json(document: &mut Value) {
    match document {
        Value::String(string) => *string = text(string).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(json),
        Value::Object(fields) => {
            fields.values_mut().for_each(json);
            *fields =
                std::mem::take(fields).into_iter().map(|(key, it)| (text(&key).into_owned(), it)).collect();
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn credentials_are_replaced_and_their_context_is_kept() {
        for (given, expected) in [
            ("at https://me:hunter2@host/a failed", "at https://***@host/a failed"),
            ("https://me:a/b@c#d?e@host/a", "https://***@host/a"),
            ("https://hunter2@host", "https://***@host"),
            ("https://host/a?sv=1&x=hunter2 failed", "https://host/a?*** failed"),
            (
                r#"M required username="a" password="hunter \" 2";"#,
                r#"M required username="a" password=***;"#,
            ),
            ("M required user_bob = 'hunter 2';", "M required user_bob = ***;"),
            (r#"m{id="M password=\"hunter \\\" 2\";",a="b"} 1"#, r#"m{id="M password=***;",a="b"} 1"#),
            (r#"truncated: clientSecret="hunter 2"#, "truncated: clientSecret=***"),
            (r#"{"access_token": "hunter2", "a": 1}"#, r#"{"access_token": ***, "a": 1}"#),
            ("AWS_SECRET_ACCESS_KEY=hunter/2 AccountKey=hunter2", "AWS_SECRET_ACCESS_KEY=*** AccountKey=***"),
            ("Authorization: Bearer hunter2hunter2", "Authorization: Bearer ***"),
            ("sent eyJhbGciOiJub25lIn0.e30.hunter2, twice", "sent ***, twice"),
            ("a -----BEGIN EC PRIVATE KEY-----\nhunter2\n-----END EC PRIVATE KEY----- b", "a *** b"),
            ("'-----BEGIN PRIVATE KEY-----\\nhunter2'", "'***'"),
            (
                "skips the record at offset 3 of _s: \"hunter2\"\nnext",
                "skips the record at offset 3 of _s: ***\nnext",
            ),
        ] {
            assert_eq!(text(given), expected);
        }
    }

    #[test]
    fn diagnostic_text_is_unchanged() {
        for given in [
            "node 1 requires a token: set CHRONIK_METRICS_TOKEN",
            "chronik_metrics_require_token 1",
            r#"chronik_quota{user="alice",client_id="a"} 1"#,
            "PLAINTEXT://a:9092,CONTROLLER://a:9093 1@a:9093",
            "cannot fetch https://host/a/b: connection refused",
        ] {
            assert_eq!(text(given), given);
        }
    }

    #[test]
    fn keys_and_nested_strings_of_a_document_are_redacted() {
        let mut document = json!({ "password=a": [{ "b": "token=\"c\nd", "e": 1 }] });
        json(&mut document);
        assert_eq!(document, json!({ "password=***": [{ "b": "token=***\nd", "e": 1 }] }));
    }
}
