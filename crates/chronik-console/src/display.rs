//! Records in display form: truncated but otherwise exact, with null, empty and binary values distinguishable.

use bytes::Bytes;
use chronik_admin::schemas::Decoded;
use chronik_admin::{Record, dead_letter_origin, iso_time};
use chronik_schema::SchemaId;
use chronik_types::TimestampMs;
use serde::Serialize;
use serde::ser::{SerializeMap as _, Serializer};

/// The bytes of a key or value shown in a list.
pub(crate) const LIST_BYTES_MAX: usize = 4 * 1024;
/// The bytes of a key or value shown in the detail view. Downloads are not truncated.
pub(crate) const DETAIL_BYTES_MAX: usize = 1024 * 1024;

/// The first bytes of a key, a value, or a header's name or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Excerpt {
    /// The displayed bytes, or `None` for null.
    shown: Option<Bytes>,
    /// The full length.
    byte_count: usize,
    is_text: bool,
}

impl Excerpt {
    /// Copies up to `max` bytes, so that the original can be freed.
    pub(crate) fn of(bytes: Option<&Bytes>, max: usize) -> Self {
        bytes.map_or(Self { shown: None, byte_count: 0, is_text: false }, |bytes| Self::of_bytes(bytes, max))
    }

    fn of_bytes(bytes: &[u8], max: usize) -> Self {
        let text = std::str::from_utf8(bytes).ok();
        let end = text.map_or(max.min(bytes.len()), |text| text.floor_char_boundary(max));
        let shown = bytes.get(..end).map(Bytes::copy_from_slice);
        Self { shown, byte_count: bytes.len(), is_text: text.is_some() }
    }
}

/// Serializes null as null and complete text as a string. Truncated or binary data becomes an object with `text` or
/// `hex` and the full `size_bytes`.
impl Serialize for Excerpt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(shown) = &self.shown else { return serializer.serialize_none() };
        let text = std::str::from_utf8(shown).ok().filter(|_| self.is_text);
        if let Some(text) = text
            && shown.len() == self.byte_count
        {
            return serializer.serialize_str(text);
        }
        let mut map = serializer.serialize_map(None)?;
        match text {
            Some(text) => map.serialize_entry("text", text)?,
            None => map.serialize_entry("hex", &hex(shown))?,
        }
        map.serialize_entry("size_bytes", &self.byte_count)?;
        map.serialize_entry("is_cut", &(shown.len() < self.byte_count))?;
        map.end()
    }
}

fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digit = |value: u8| char::from(DIGITS.get(usize::from(value)).copied().unwrap_or(b'?'));
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// The schema that a key or value names, and the result of decoding it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SchemaUse {
    #[serde(flatten)]
    name: SchemaName,
    /// The topic's subject, which selects the context of the id.
    subject: String,
    #[serde(flatten)]
    result: Decoding,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum SchemaName {
    Id(i32),
    Guid(String),
}

#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum Decoding {
    /// The JSON stays text, so that a browser does not round its numbers.
    Done {
        format: &'static str,
        decoded: Excerpt,
        /// The Protobuf message, if the schema has several.
        #[serde(skip_serializing_if = "Option::is_none")]
        message: Option<String>,
    },
    Failed {
        error: String,
    },
}

impl SchemaUse {
    /// Returns `None` if the key or value names no schema.
    pub(crate) fn of(decoded: &Decoded, subject: impl FnOnce() -> String, max: usize) -> Option<Box<Self>> {
        let (id, result) = match decoded {
            Decoded::Absent | Decoded::Plain(_) => return None,
            Decoded::Json { id, format, text, .. } => (
                id,
                Decoding::Done {
                    format: format.name(),
                    decoded: Excerpt::of_bytes(text.as_bytes(), max),
                    message: decoded.message_name().map(str::to_owned),
                },
            ),
            Decoded::Failed { id, reason, .. } => (id, Decoding::Failed { error: reason.clone() }),
        };
        let name = match id {
            SchemaId::Id(id) => SchemaName::Id(*id),
            SchemaId::Guid(guid) => SchemaName::Guid(guid.to_string()),
        };
        Some(Box::new(Self { name, subject: subject(), result }))
    }
}

/// A record in a list or in the detail view.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DisplayRecord {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    time: Option<String>,
    key: Excerpt,
    value: Excerpt,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_schema: Option<Box<SchemaUse>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value_schema: Option<Box<SchemaUse>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(Excerpt, Excerpt)>,
    /// The topic that the headers of a dead letter name.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_of: Option<String>,
    /// The record of a dead letter, or why it is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) original: Option<Box<OriginalRecord>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) original_error: Option<String>,
    /// The total size of key, value and headers.
    size_bytes: usize,
    #[serde(skip)]
    pub(crate) timestamp: TimestampMs,
    /// The full record, if it is needed for a download.
    #[serde(skip)]
    pub(crate) full: Option<Box<Record>>,
}

/// The record of a dead letter, with the position of its bytes: that of the original, or of the letter's copy.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct OriginalRecord {
    pub(crate) topic: String,
    #[serde(flatten)]
    pub(crate) record: DisplayRecord,
}

impl DisplayRecord {
    pub(crate) fn of(record: &Record, max: usize) -> Self {
        let excerpt = |bytes: Option<&Bytes>| Excerpt::of(bytes, max);
        Self {
            partition: record.partition,
            offset: record.offset,
            time: iso_time(record.timestamp),
            key: excerpt(record.key.as_ref()),
            value: excerpt(record.value.as_ref()),
            key_schema: None,
            value_schema: None,
            headers: record
                .headers
                .iter()
                .map(|(name, value)| (excerpt(Some(name)), excerpt(value.as_ref())))
                .collect(),
            dead_letter_of: dead_letter_origin(record)
                .filter(|topic| topic.len() <= max)
                .map(ToOwned::to_owned),
            original: None,
            original_error: None,
            size_bytes: size_of(record),
            timestamp: record.timestamp,
            full: None,
        }
    }
}

/// Returns the total size of key, value and headers.
pub(crate) fn size_of(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + length(value));
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_empty_text_and_binary_are_distinguishable() {
        let check = |bytes: Option<&'static [u8]>, expected: &str| {
            let excerpt = Excerpt::of(bytes.map(Bytes::from_static).as_ref(), 8);
            assert_eq!(serde_json::to_string(&excerpt).unwrap(), expected);
        };
        check(None, "null");
        check(Some(b""), r#""""#);
        check(Some(b"null"), r#""null""#);
        check(Some(b"1234567890"), r#"{"text":"12345678","size_bytes":10,"is_cut":true}"#);
        check(Some("1234567ö".as_bytes()), r#"{"text":"1234567","size_bytes":9,"is_cut":true}"#);
        check(Some(b"\xff\x01"), r#"{"hex":"ff01","size_bytes":2,"is_cut":false}"#);
    }
}
