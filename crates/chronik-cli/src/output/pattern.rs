//! The kcat-style format string of `consume -f`, such as `%t %p %o %k %s\n`.

use chronik_admin::{Record, RecordHeader};

/// A parsed format string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    parts: Vec<Part>,
    /// The text of a null key or value.
    null: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    Field(char),
}

const LETTERS: &str = "tpokKsSRTh";

impl std::str::FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut literal = Vec::new();
        let mut chars = text.chars();
        while let Some(char) = chars.next() {
            match char {
                '%' => match chars.next() {
                    Some('%') => literal.push(b'%'),
                    Some(letter) if LETTERS.contains(letter) => {
                        parts.push(Part::Text(std::mem::take(&mut literal)));
                        parts.push(Part::Field(letter));
                    }
                    other => {
                        let other = other.map_or_default(String::from);
                        return Err(format!(
                            "unknown field %{other}; use %t topic, %p partition, %o offset, %k key, %K key \
                             length, %s value, %S value length, %R value length as 4 bytes, %T time in ms, %h \
                             headers, or %%"
                        ));
                    }
                },
                '\\' => match chars.next() {
                    Some('n') => literal.push(b'\n'),
                    Some('r') => literal.push(b'\r'),
                    Some('t') => literal.push(b'\t'),
                    Some('e') => literal.push(0x1b),
                    Some('x') => {
                        let digits: String = chars.by_ref().take(2).collect();
                        let byte = u8::from_str_radix(&digits, 16)
                            .map_err(|_| format!("invalid escape \\x{digits}; expected two hex digits"))?;
                        literal.push(byte);
                    }
                    Some('\\') => literal.push(b'\\'),
                    other => {
                        return Err(format!(
                            "unknown escape \\{}; use \\n, \\r, \\t, \\e, \\xNN or \\\\",
                            other.map_or_default(String::from)
                        ));
                    }
                },
                char => literal.extend(char.to_string().into_bytes()),
            }
        }
        parts.push(Part::Text(literal));
        Ok(Self { parts, null: String::new() })
    }
}

impl Pattern {
    /// Returns whether the pattern prints the length of a key or value.
    pub(crate) fn has_lengths(&self) -> bool {
        self.has_field("KSR")
    }

    /// Returns whether the pattern has one of these fields.
    pub(crate) fn has_field(&self, letters: &str) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Field(letter) if letters.contains(*letter)))
    }

    /// Sets the text of a null key or value, which is empty by default.
    pub(crate) fn with_null(self, null: &str) -> Self {
        Self { null: null.to_owned(), ..self }
    }

    /// Formats a record. `clean` is applied to keys, values and headers, to escape them for a terminal.
    pub(crate) fn apply(&self, record: &Record, clean: fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
        let length =
            |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| i64::try_from(bytes.len()).unwrap_or(i64::MAX));
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let mut out = Vec::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => out.extend_from_slice(text),
                Part::Field(letter) => match letter {
                    't' => out.extend_from_slice(record.topic.as_bytes()),
                    'p' => out.extend(record.partition.to_string().into_bytes()),
                    'o' => out.extend(record.offset.to_string().into_bytes()),
                    'k' => out.extend(clean(key.unwrap_or(self.null.as_bytes()))),
                    'K' => out.extend(length(key).to_string().into_bytes()),
                    's' => out.extend(clean(value.unwrap_or(self.null.as_bytes()))),
                    'S' => out.extend(length(value).to_string().into_bytes()),
                    'R' => out.extend(i32::try_from(length(value)).unwrap_or(i32::MAX).to_be_bytes()),
                    'T' => out.extend(record.timestamp.0.to_string().into_bytes()),
                    _ => out.extend(headers(&record.headers, clean)),
                },
            }
        }
        out
    }
}

/// Formats headers as kcat does: `name=value,other=NULL`.
fn headers(headers: &[RecordHeader], clean: fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let shown = headers.iter().map(|(name, value)| {
        [clean(name), b"=".to_vec(), value.as_ref().map_or_else(|| b"NULL".to_vec(), |value| clean(value))]
            .concat()
    });
    shown.collect::<Vec<_>>().join(&b","[..])
}

#[cfg(test)]
mod tests {
    use chronik_types::TimestampMs;

    use super::*;

    #[test]
    fn fields_and_escapes_match_kcat() {
        let record = Record {
            topic: "orders".into(),
            partition: 3,
            offset: 5192,
            timestamp: TimestampMs(7),
            key: None,
            value: Some("a\nb".into()),
            headers: vec![("x".into(), Some("1".into())), ("y".into(), None)],
        };
        let check = |pattern: &str, expected: &str| {
            let shown = pattern.parse::<Pattern>().map(|pattern| pattern.apply(&record, <[u8]>::to_vec));
            assert_eq!(String::from_utf8(shown.unwrap()).unwrap(), expected, "{pattern}");
        };
        check(r"%t-%p@%o %T\n", "orders-3@5192 7\n");
        check(r"[%k] %K %s %S%% %h\x41\t\\", "[] -1 a\nb 3% x=1,y=NULLA\t\\");
        check("%R", "\0\0\0\u{3}");
        for wrong in ["%z", "%", r"\q", r"\xg1"] {
            wrong.parse::<Pattern>().unwrap_err();
        }
    }
}
