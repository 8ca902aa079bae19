//! The headers that brokers and frameworks add to a dead letter.

use chronik_types::TopicPartition;

use super::{NewRecord, Record, RecordHeader};

/// The prefix of a share group's headers, in Chronik and in Kafka.
const SHARE_PREFIX: &str = "__dlq.errors.";

/// The headers that name the topic of the failed record.
const ORIGIN_HEADERS: [&str; 6] = [
    "__dlq.errors.topic",
    "__connect.errors.topic",
    "__streams.errors.topic",
    // Spring for Apache Kafka, its retry topics, and Spring Cloud Stream.
    "kafka_dlt-original-topic",
    "kafka_original-topic",
    "x-original-topic",
];

/// The prefixes of all headers that describe a failure.
const ERROR_PREFIXES: [&str; 13] = [
    SHARE_PREFIX,
    "__connect.errors.",
    "__streams.errors.",
    "kafka_dlt-",
    "kafka_original-",
    "kafka_exception-",
    "kafka_key-exception-",
    "retry_topic-",
    "x-original-topic",
    "x-original-partition",
    "x-original-offset",
    "x-original-timestamp",
    "x-exception-",
];

/// Returns the topic that a dead letter's record came from. Each failure appends its headers, so the last one counts.
pub fn dead_letter_origin(letter: &Record) -> Option<&str> {
    let (_, topic) = origin_header(letter)?;
    str::from_utf8(topic.as_deref()?).ok().filter(|topic| !topic.is_empty())
}

/// Returns whether a record is a share group's dead letter, which lacks a part of the record that it refers to.
pub fn is_share_letter(letter: &Record) -> bool {
    ShareLetter::of(letter).is_some()
}

/// Adds the headers that describe a letter's failure to its record. That is what a filter sees.
pub fn with_error_headers(mut record: Record, letter: &Record) -> Record {
    record.headers.extend(letter.headers.iter().filter(|it| is_error_header(it)).cloned());
    record
}

fn origin_header(letter: &Record) -> Option<&RecordHeader> {
    letter.headers.iter().rfind(|(name, _)| ORIGIN_HEADERS.iter().any(|known| **name == *known.as_bytes()))
}

/// Returns the partition that a dead letter's record came from, if it came from `topic`.
pub fn dead_letter_partition(letter: &Record, topic: &str) -> Option<i32> {
    dead_letter_origin(letter).filter(|origin| *origin == topic)?;
    let prefix = origin_header(letter)?.0.strip_suffix(b"topic")?;
    let is_partition = |name: &[u8]| name.strip_prefix(prefix).is_some_and(|rest| rest == b"partition");
    let value = letter.headers.iter().rfind(|(name, _)| is_partition(name))?.1.as_deref()?;
    let decimal = str::from_utf8(value).ok().and_then(|text| text.parse::<i32>().ok());
    // Spring writes four big-endian bytes.
    decimal.or_else(|| value.try_into().ok().map(i32::from_be_bytes)).filter(|partition| *partition >= 0)
}

pub(super) fn is_error_header((name, _): &RecordHeader) -> bool {
    ERROR_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// A share group's dead letter. It never has the headers of its record, and the key and value only if the group copies
/// them.
pub(super) struct ShareLetter {
    /// The position of the record.
    pub(super) id: TopicPartition,
    pub(super) offset: i64,
    /// The copied key and value.
    pub(super) copy: Option<NewRecord>,
}

impl ShareLetter {
    pub(super) fn of(letter: &Record) -> Option<Self> {
        origin_header(letter).filter(|(name, _)| name.starts_with(SHARE_PREFIX.as_bytes()))?;
        let text = |suffix: &str| {
            let is_named =
                |name: &[u8]| name.strip_prefix(SHARE_PREFIX.as_bytes()) == Some(suffix.as_bytes());
            let (_, value) = letter.headers.iter().rfind(|(name, _)| is_named(name))?;
            str::from_utf8(value.as_deref()?).ok()
        };
        let (partition, offset): (i32, i64) =
            (text("partition")?.parse().ok()?, text("offset")?.parse().ok()?);
        // A compacted queue gets GROUP:TOPIC_ID:PARTITION:OFFSET for a missing key, and an empty value for a missing one.
        let (start, end) =
            (format!("{}:", text("group").unwrap_or_default()), format!(":{partition}:{offset}"));
        let has_added_key = letter
            .key
            .as_ref()
            .is_some_and(|key| key.starts_with(start.as_bytes()) && key.ends_with(end.as_bytes()));
        let key = letter.key.clone().filter(|_| !has_added_key);
        let value = letter.value.clone().filter(|value| !(has_added_key && value.is_empty()));
        let copy =
            (key.is_some() || value.is_some()).then(|| NewRecord { key, value, ..NewRecord::default() });
        Some(Self { id: TopicPartition::new(dead_letter_origin(letter)?, partition), offset, copy })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_types::TimestampMs;

    use super::*;

    fn letter(headers: &[(&'static str, &'static str)]) -> Record {
        let headers =
            headers.iter().map(|(name, value)| (Bytes::from(*name), Some(Bytes::from(*value)))).collect();
        Record {
            topic: "dlq".into(),
            partition: 0,
            offset: 0,
            timestamp: TimestampMs(0),
            key: None,
            value: None,
            headers,
        }
    }

    #[test]
    fn last_origin_header_names_the_topic_and_only_error_headers_are_recognized() {
        for name in ORIGIN_HEADERS {
            let letter =
                letter(&[("__connect.errors.topic", "earlier"), (name, "orders"), ("x-original-url", "/")]);
            assert_eq!(dead_letter_origin(&letter), Some("orders"));
            assert_eq!(letter.headers.iter().map(is_error_header).collect::<Vec<_>>(), [true, true, false]);
        }
        assert_eq!(dead_letter_origin(&letter(&[("topic", "orders")])), None);
        assert_eq!(dead_letter_origin(&letter(&[("__streams.errors.topic", "")])), None);
    }

    #[test]
    fn key_and_value_that_a_compacted_queue_adds_are_no_copy() {
        let bare = letter(&[
            ("__dlq.errors.topic", "jobs"),
            ("__dlq.errors.partition", "2"),
            ("__dlq.errors.offset", "7"),
            ("__dlq.errors.group", "g"),
        ]);
        let copy = |key: Option<&'static str>, value: Option<&'static str>| {
            let letter = Record { key: key.map(Bytes::from), value: value.map(Bytes::from), ..bare.clone() };
            let share = ShareLetter::of(&letter).unwrap();
            assert_eq!((share.id, share.offset), (TopicPartition::new("jobs", 2), 7));
            share.copy.map(|copy| (copy.key, copy.value))
        };
        assert_eq!([copy(None, None), copy(Some("g:id:2:7"), Some(""))], [None, None]);
        assert_eq!(copy(Some("g:id:2:7"), Some("v")), Some((None, Some(Bytes::from("v")))));
        assert_eq!(copy(Some("k"), None), Some((Some(Bytes::from("k")), None)));
        assert!(ShareLetter::of(&letter(&[("__connect.errors.topic", "jobs")])).is_none());
    }
}
