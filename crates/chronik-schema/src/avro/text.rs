//! JSON as Avro for Java reads and writes it, and the values and paths in messages.

use std::borrow::Cow;
use std::fmt;

use crate::json::Json;
use crate::text::{excerpt, shorten};

/// Replaces comments with spaces, which keeps the positions of errors. An unclosed comment stays.
pub fn without_comments(text: &str) -> Cow<'_, str> {
    let (bytes, mut result) = (text.as_bytes(), String::new());
    let (mut at, mut copied, mut is_quoted) = (0, 0, false);
    while let Some(byte) = bytes.get(at) {
        let length = match (is_quoted, byte, bytes.get(at + 1)) {
            (false, b'/', Some(b'/')) => text[at..].find(['\n', '\r']).unwrap_or(text.len() - at),
            (false, b'/', Some(b'*')) => match text[at + 2..].find("*/") {
                Some(end) => end + 4,
                None => break,
            },
            _ => {
                is_quoted ^= *byte == b'"';
                at += if is_quoted && *byte == b'\\' { 2 } else { 1 };
                continue;
            }
        };
        result.push_str(&text[copied..at]);
        result.extend(bytes[at..at + length].iter().map(|byte| if *byte == b'\n' { '\n' } else { ' ' }));
        at += length;
        copied = at;
    }
    if copied == 0 { text.into() } else { (result + &text[copied..]).into() }
}

/// Appends formatted text.
pub(super) fn push(out: &mut String, value: impl fmt::Display) {
    fmt::write(out, format_args!("{value}")).unwrap_or_default();
}

/// Appends a JSON string. `is_escaped` selects further characters to escape, which must be below U+10000.
pub(super) fn push_quoted(
    out: &mut String,
    text: impl Iterator<Item = char>,
    is_escaped: impl Fn(char) -> bool,
) {
    out.push('"');
    for found in text {
        match found {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            _ if found < ' ' || is_escaped(found) => push(out, format_args!("\\u{:04X}", u32::from(found))),
            _ => out.push(found),
        }
    }
    out.push('"');
}

/// A value for a message. Its length is bounded.
pub(super) fn describe(value: &Json) -> String {
    match value {
        Json::Null | Json::Bool(_) => value.to_string(),
        Json::Number(digits) => format!("the number {}", shorten(digits)),
        Json::String(text) => format!("the string {}", excerpt(text)),
        Json::Array(_) => "an array".to_owned(),
        Json::Object(_) => "an object".to_owned(),
    }
}

pub(super) fn is_integer(digits: &str) -> bool {
    !digits.contains(['.', 'e', 'E'])
}

/// The number that JSON can only have as a string.
pub(super) fn parse_non_finite(text: &str) -> Option<f64> {
    match text {
        "NaN" => Some(f64::NAN),
        "Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        _ => None,
    }
}

/// The string for a number that JSON lacks.
pub(super) fn non_finite_name(number: f64) -> Option<&'static str> {
    let infinity = if number < 0.0 { "-Infinity" } else { "Infinity" };
    (!number.is_finite()).then_some(if number.is_nan() { "NaN" } else { infinity })
}

/// A double as Java prints it.
pub(super) fn java_double(number: f64) -> Json {
    if let Some(name) = non_finite_name(number) {
        return Json::String(name.to_owned());
    }
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return Json::Number(format!("{number:?}"));
    }
    let shortest = format!("{number:E}");
    Json::Number(if shortest.contains('.') { shortest } else { format!("{number:.1E}") })
}

/// A value whose numbers are spelled as Java prints them.
pub(super) fn with_java_numbers(value: &Json) -> Json {
    match value {
        Json::Number(digits) if digits == "-0" => Json::Number("0".to_owned()),
        Json::Number(digits) if !is_integer(digits) => {
            digits.parse().map_or_else(|_| value.clone(), java_double)
        }
        Json::Array(items) => Json::Array(items.iter().map(with_java_numbers).collect()),
        Json::Object(members) => Json::Object(
            members.iter().map(|(name, value)| (name.clone(), with_java_numbers(value))).collect(),
        ),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => value.clone(),
    }
}

/// A value whose objects are sorted by name.
pub(super) fn sorted(value: &Json) -> Json {
    match value {
        Json::Array(items) => Json::Array(items.iter().map(sorted).collect()),
        Json::Object(members) => Json::Object(sorted_members(members)),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => value.clone(),
    }
}

pub(super) fn sorted_members(members: &[(String, Json)]) -> Vec<(String, Json)> {
    let mut members: Vec<_> = members.iter().map(|(name, value)| (name.clone(), sorted(value))).collect();
    members.sort_by(|left, right| left.0.cmp(&right.0));
    members
}

/// The way from a payload's root to a value. It is collected from the inside, and only after an error.
#[derive(Clone, Debug, Default)]
pub(super) struct Path(Vec<String>);

impl Path {
    pub(super) fn prepend_name(&mut self, name: &str) {
        self.0.push(format!(".{}", shorten(name)));
    }

    pub(super) fn prepend_index(&mut self, index: impl fmt::Display) {
        self.0.push(format!("[{index}]"));
    }

    pub(super) fn depth(&self) -> usize {
        self.0.len()
    }

    /// A message about the value.
    pub(super) fn message(&self, cause: impl fmt::Display) -> String {
        let path: String = self.0.iter().rev().map(String::as_str).collect();
        if path.is_empty() {
            return cause.to_string();
        }
        format!("field '{}': {cause}", path.strip_prefix('.').unwrap_or(&path))
    }
}
