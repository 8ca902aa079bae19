//! The record filter language. It has a few fixed operators and deliberately no scripting.
//!
//! | Term | Matches records |
//! |---|---|
//! | `paid`, `"not paid"` | whose key or value contains the text, ignoring ASCII case |
//! | `key:c-41`, `value:paid` | whose key, or whose value, contains the text |
//! | `header:trace`, `header:trace=7f` | that have the header, or whose header value contains the text |
//! | `key = c-7`, `value = null`, `header:trace == 7f` | whose key, value or header is exactly that; also `!=` |
//! | `$.state = paid`, `$.amount > 100` | whose value is JSON with a matching field; also `!=`, `<`, `<=` and `>=` |
//!
//! Terms are combined with `and`, `or`, `not` and parentheses. A space means `and`.

mod parse;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Record, is_binary};

/// A parsed filter. The default matches all records.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    /// A record must match all of them.
    conditions: Vec<Condition>,
    hint: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    Not(Box<Condition>),
    Anywhere(String),
    Key(String),
    Value(String),
    Header(String, String),
    /// `None` stands for null.
    Equals(Subject, Option<String>),
    Field {
        path: Vec<String>,
        operator: Operator,
        value: String,
    },
}

#[derive(Clone, Debug, PartialEq)]
enum Subject {
    Key,
    Value,
    Header(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Is,
    IsNot,
    Less,
    AtMost,
    More,
    AtLeast,
}

impl Filter {
    /// Parses a filter. The error is a sentence for the user.
    pub fn parse(text: &str) -> Result<Self, String> {
        parse::filter(text)
    }

    /// Also requires exactly this key.
    #[must_use]
    pub fn with_key(mut self, key: &str) -> Self {
        self.conditions.push(Condition::Equals(Subject::Key, Some(key.to_owned())));
        self
    }

    /// Whether the filter has no conditions.
    pub const fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// A sentence to show if nothing matches, because some search text may have been meant as a condition.
    pub fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Whether a record matches. To search decoded text, pass [`crate::schemas::DecodedRecord::readable`].
    pub fn matches(&self, record: &Record) -> bool {
        self.conditions.iter().all(|condition| condition.matches(record))
    }
}

impl Condition {
    fn matches(&self, record: &Record) -> bool {
        let has_header = |name: &str, passes: &dyn Fn(Option<&Bytes>) -> bool| {
            record
                .headers
                .iter()
                .any(|(header, value)| **header == *name.as_bytes() && passes(value.as_ref()))
        };
        match self {
            Self::All(conditions) => conditions.iter().all(|condition| condition.matches(record)),
            Self::Any(conditions) => conditions.iter().any(|condition| condition.matches(record)),
            Self::Not(condition) => !condition.matches(record),
            Self::Anywhere(text) => {
                contains(record.value.as_ref(), text) || contains(record.key.as_ref(), text)
            }
            Self::Key(text) => contains(record.key.as_ref(), text),
            Self::Value(text) => contains(record.value.as_ref(), text),
            Self::Header(name, text) => has_header(name, &|value| text.is_empty() || contains(value, text)),
            Self::Equals(Subject::Key, text) => equals(record.key.as_ref(), text.as_deref()),
            Self::Equals(Subject::Value, text) => equals(record.value.as_ref(), text.as_deref()),
            Self::Equals(Subject::Header(name), text) => {
                has_header(name, &|value| equals(value, text.as_deref()))
            }
            Self::Field { path, operator, value } => {
                let found = record.value.as_ref().and_then(|json| find(json, path));
                found.is_some_and(|found| compare(found, *operator, value))
            }
        }
    }
}

/// Whether bytes are exactly a text: in UTF-8, as the JSON string that a schema decodes to, or as a binary integer.
fn equals(bytes: Option<&Bytes>, text: Option<&str>) -> bool {
    let (Some(bytes), Some(text)) = (bytes, text) else { return bytes.is_none() && text.is_none() };
    let bytes: &[u8] = bytes;
    let integer = || {
        let short = <[u8; 4]>::try_from(bytes).map(|it| i64::from(i32::from_be_bytes(it)));
        short
            .or_else(|_| <[u8; 8]>::try_from(bytes).map(i64::from_be_bytes))
            .ok()
            .filter(|_| is_binary(bytes))
    };
    bytes == text.as_bytes()
        || (bytes.starts_with(b"\"") && serde_json::from_slice::<String>(bytes).is_ok_and(|it| it == text))
        || integer().is_some_and(|number| number.to_string() == text)
}

/// Returns the text of a field, so that a number keeps its digits.
fn find<'a>(json: &'a [u8], path: &[String]) -> Option<&'a str> {
    let root = serde_json::from_slice::<&RawValue>(json).ok()?;
    path.iter().try_fold(root.get(), |json, step| {
        let found: &RawValue = if json.starts_with('[') {
            serde_json::from_str::<Vec<&RawValue>>(json).ok()?.get(step.parse::<usize>().ok()?)?
        } else {
            serde_json::from_str::<BTreeMap<String, &RawValue>>(json).ok()?.remove(step)?
        };
        Some(found.get())
    })
}

fn compare(found: &str, operator: Operator, wanted: &str) -> bool {
    let order = match Decimal::parse(found) {
        Some(found) => Decimal::parse(wanted).map(|wanted| found.compare(&wanted)),
        None => serde_json::from_str::<Value>(found).ok().map(|found| match found.as_str() {
            // Amounts are often strings, in which "99" would sort after "100".
            Some(text) => match Decimal::parse(text).zip(Decimal::parse(wanted)) {
                Some((found, wanted)) if !matches!(operator, Operator::Is | Operator::IsNot) => {
                    found.compare(&wanted)
                }
                Some(_) | None => text.cmp(wanted),
            },
            None => found.to_string().as_str().cmp(wanted),
        }),
    };
    match operator {
        Operator::Is => order.is_some_and(Ordering::is_eq),
        Operator::IsNot => order.is_none_or(Ordering::is_ne),
        Operator::Less => order.is_some_and(Ordering::is_lt),
        Operator::AtMost => order.is_some_and(Ordering::is_le),
        Operator::More => order.is_some_and(Ordering::is_gt),
        Operator::AtLeast => order.is_some_and(Ordering::is_ge),
    }
}

/// An exact number. As floats, 1152921504606846976 and …977 would be equal.
struct Decimal {
    /// How it compares with zero.
    sign: Ordering,
    /// The power of ten of the first digit, and the digits without leading and trailing zeros.
    magnitude: (i64, String),
}

impl Decimal {
    fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all = [whole, fraction].concat();
        if all.is_empty() || !all.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let digits = all.trim_start_matches('0');
        let shift = i64::try_from(digits.len()).ok()? - i64::try_from(fraction.len()).ok()?;
        let magnitude =
            (exponent.parse::<i64>().ok()?.saturating_add(shift), digits.trim_end_matches('0').to_owned());
        Some(match digits {
            "" => Self { sign: Ordering::Equal, magnitude: (0, String::new()) },
            _ if text.starts_with('-') => Self { sign: Ordering::Less, magnitude },
            _ => Self { sign: Ordering::Greater, magnitude },
        })
    }

    fn compare(&self, other: &Self) -> Ordering {
        let order = self.magnitude.cmp(&other.magnitude);
        self.sign.cmp(&other.sign).then(if self.sign.is_lt() { order.reverse() } else { order })
    }
}

/// Returns whether the bytes contain the text, ignoring ASCII case.
fn contains(bytes: Option<&Bytes>, text: &str) -> bool {
    let (Some(bytes), text) = (bytes, text.as_bytes()) else { return false };
    let Some(first) = text.first() else { return true };
    let (lower, upper) = (first.to_ascii_lowercase(), first.to_ascii_uppercase());
    memchr::memchr2_iter(lower, upper, bytes)
        .any(|index| bytes.get(index..index + text.len()).is_some_and(|part| part.eq_ignore_ascii_case(text)))
}

#[cfg(test)]
mod tests {
    use chronik_types::TimestampMs;

    use super::*;

    fn record(key: Option<&'static str>, value: Option<&'static str>) -> Record {
        Record {
            topic: "orders".into(),
            partition: 0,
            offset: 0,
            timestamp: TimestampMs(0),
            key: key.map(Bytes::from),
            value: value.map(Bytes::from),
            headers: vec![(Bytes::from_static(b"trace"), Some(Bytes::from_static(b"7f3a91")))],
        }
    }

    #[test]
    fn filters_match_text_keys_headers_and_json_fields() {
        let json =
            r#"{"id":1152921504606846976,"state":"paid","amount":107.04,"items":[{"sku":"a b"}],"ok":true}"#;
        let order = record(Some("c-419"), Some(json));
        for (filter, expected) in [
            ("", true),
            ("PAID", true),
            ("paid c-41", true),
            ("paid unpaid", false),
            ("\"a b\"", true),
            ("key:c-4", true),
            ("key:paid", false),
            ("value:c-419", false),
            ("header:trace", true),
            ("header:trace=7F", true),
            ("header:trace=8", false),
            ("header:span", false),
            ("$.state = \"paid\"", true),
            ("$.state=paid $.amount>100", true),
            ("$.amount < 100", false),
            ("$.amount = 107.040", true),
            ("$.id = 1152921504606846976", true),
            ("$.id = 1152921504606846977", false),
            ("$.items[0].sku = \"a b\"", true),
            ("$.ok = true", true),
            ("$.missing != 1", false),
            ("$.state != open", true),
            ("http://x", false),
        ] {
            assert_eq!(Filter::parse(filter).unwrap().matches(&order), expected, "{filter}");
        }
        assert!(!Filter::parse("x").unwrap().matches(&record(None, None)));
        assert!(!Filter::parse("$.a = 1").unwrap().matches(&record(None, Some("no json"))));
    }

    #[test]
    fn operators_quotes_and_connectives_of_other_languages_select_the_matching_records() {
        let records = [
            record(Some("c-7"), Some(r#"{"state":"PAID","amount":"99","first name":"O'Brien"}"#)),
            record(Some("c-70"), Some(r#"{"state":"OPEN","amount":"150","note":"salt and pepper"}"#)),
            record(Some("\"c-7\""), Some("not found (404) key=c-8 a&&b 'tis")),
            record(Some("\0\0\0\x07"), None),
            record(None, Some("")),
        ];
        for (filter, expected) in [
            ("$.state == PAID", &[0][..]),
            ("$.state==='PAID'", &[0]),
            ("$.state = “PAID”", &[0]),
            ("$.state <> PAID", &[1]),
            ("$['first name'] = 'O'Brien'", &[0]),
            ("$.amount > 100", &[1]),
            ("$.state = PAID and $.amount < 100", &[0]),
            ("$.state = PAID AND $.amount > 100", &[]),
            ("$.state=PAID&&$.amount<100", &[0]),
            ("$.state = 'PAID' || $.state = \"OPEN\"", &[0, 1]),
            ("found or $.state = PAID and $.amount > 100", &[2]),
            ("(found or $.state = PAID) and key:c-7", &[0, 2]),
            ("($.state = PAID)", &[0]),
            ("not $.state = PAID", &[1, 2, 3, 4]),
            ("key:c-7 and not (salt or found)", &[0]),
            ("!key:c-7", &[3, 4]),
            ("key = c-7", &[0, 2]),
            ("key=c-70", &[1]),
            ("key == 'C-7'", &[]),
            ("key = 7", &[3]),
            ("key != null value = null", &[3]),
            ("value = \"\"", &[4]),
            ("key = \"null\"", &[]),
            ("header:trace == 7f3a91 key = null", &[4]),
            ("header:trace==7f", &[]),
            ("header:trace!=7f3a91", &[]),
            ("header:trace='7f' key = null", &[4]),
            // These are text.
            ("\"and\"", &[1]),
            ("and", &[1]),
            ("salt \"or\" found", &[]),
            ("\"salt and pepper\"", &[1]),
            ("$.state = or", &[]),
            ("not found", &[2]),
            ("(404)", &[2]),
            ("(40)", &[]),
            ("key=c-8", &[2]),
            ("a&&b 'tis", &[2]),
            ("\"state\":\"PAID\"", &[0]),
            ("header:\"trace=7f\" salt", &[1]),
        ] {
            let parsed = Filter::parse(filter).unwrap();
            let found: Vec<usize> = (0..records.len()).filter(|at| parsed.matches(&records[*at])).collect();
            assert_eq!(found, expected, "{filter}");
        }
        assert!(Filter::default().with_key("null").matches(&record(Some("null"), None)));
    }

    #[test]
    fn text_that_resembles_a_condition_has_a_hint() {
        for (filter, has_hint) in [
            ("amount>100", true),
            ("key:c-*", true),
            ("not paid", true),
            ("$.name = Ann Lee", true),
            ("$.a = 1 xor $.b = 1", true),
            ("$.state =", true),
            ("$.amount > abc", true),
            ("$.state = PAID;", true),
            ("$.amount > 1e3 $.name > 'abc' $.state = 'PAID;'", false),
            ("$.name = 'Ann Lee' and paid", false),
            ("\"a=b\" header:a=b paid", false),
        ] {
            assert_eq!(Filter::parse(filter).unwrap().hint().is_some(), has_hint, "{filter}");
        }
    }

    #[test]
    fn no_sequence_of_fragments_panics_or_loops() {
        let fragments = [
            "$", ".ö", "[", "]", "(", ")", "\"", "'", "“", " ", "=", "!", "&&", "|", "not ", "key", "header:",
        ];
        let record = record(Some("ö"), Some("{}"));
        for number in 0..fragments.len().pow(4) {
            let text: String =
                (0..4).map(|at| fragments[number / fragments.len().pow(at) % fragments.len()]).collect();
            if let Ok(filter) = Filter::parse(&text) {
                assert!(!filter.is_empty() || filter.matches(&record), "{text}");
            }
        }
    }

    #[test]
    fn numbers_are_compared_with_all_their_digits() {
        let ascending = [
            "-1e400",
            "-10",
            "-9.5",
            "-0.01",
            "0",
            "1e-3",
            "0.09",
            "0.1",
            "2",
            "10",
            "1152921504606846976",
            "1152921504606846977",
            "1234567890123456789012.50",
            "1234567890123456789012.51",
        ];
        for (at, found) in ascending.into_iter().enumerate() {
            let record = record(None, Some(found));
            for (other, wanted) in ascending.iter().enumerate() {
                let results = ["<", "<=", "=", "!=", ">=", ">"].map(|operator| {
                    Filter::parse(&format!("$ {operator} {wanted}")).unwrap().matches(&record)
                });
                let expected = [at < other, at <= other, at == other, at != other, at >= other, at > other];
                assert_eq!(results, expected, "{found} and {wanted}");
            }
        }
        for (found, wanted) in [("-0.0", "0"), ("100", "1e2"), ("0.50", ".5"), (" 7\n", "+007")] {
            assert!(
                Filter::parse(&format!("$ = {wanted}")).unwrap().matches(&record(None, Some(found))),
                "{found}"
            );
        }
    }

    #[test]
    fn invalid_filters_are_rejected() {
        for (filter, expected) in [
            ("$.state", "needs an operator"),
            ("$.a ! 1", "needs an operator"),
            ("\"open", "Missing closing quote"),
            ("key:", "Missing search text"),
            ("header:", "Missing search text"),
            ("$.a = 'open", "Missing closing quote"),
            ("$.a => 1", "needs an operator"),
            ("$.a =~ x", "needs an operator"),
            ("$.a in (1, 2)", "needs an operator"),
            ("$.a = 1 and", "Missing condition"),
            ("or $.a = 1", "Missing condition"),
            ("$.a = 1 and or $.b = 1", "Missing condition"),
            ("($.a = 1 or $.b = 1", "Missing closing parenthesis"),
            ("$.a = 1 and not paid", "needs a condition or parentheses"),
            ("$.a = 1, $.b = 2", "Join conditions"),
            ("$.a=1&$.b=2", "Join conditions"),
            ("$.a = 1 | $.b = 2", "Join conditions"),
            ("state == PAID", "needs a JSON field"),
            (".amount > 100", "needs a JSON field"),
            ("$state = PAID", "Invalid path $state"),
            ("$..sku = a", "Invalid path"),
            ("$.items[*].sku = a", "Invalid path"),
            ("$.items[-1].sku = a", "Invalid path"),
            ("$.items[0 = a", "Invalid path"),
            (format!("{}a or b", "(".repeat(10_000)).as_str(), "levels deep"),
        ] {
            assert!(Filter::parse(filter).is_err_and(|error| error.contains(expected)), "{filter}");
        }
    }
}
