//! Writes records, for users who have the console key or have logged in.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::schemas::Part;
use chronik_admin::{
    AdminError, Isolation, NewRecord, Originals, PartitionSource, Partitioner, Producer, TimestampCheck,
    WriteCheck, WriteTool, dead_letter_origin,
};
use chronik_client::{Client, Deadline};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::changes::parse_body;
use crate::collector::Collector;
use crate::decoding::TopicDecoder;
use crate::records::read_one;
use crate::replay;
use crate::resend::{self, Kept};
use crate::response::ConsoleResponse;
use crate::route::Write;

/// The timeout for one request.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// A record, and how to complete it.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Draft {
    record: NewRecord,
    /// The key is JSON, to be encoded with the schema of the original, or else the latest of the topic's subject.
    #[serde(default)]
    encode_key: bool,
    #[serde(default)]
    encode_value: bool,
    original: Option<Original>,
    partitioner: Option<String>,
}

impl Draft {
    /// Parses a record that has the member `partitioner` among its own.
    fn of_record(body: &[u8]) -> Result<Self, AdminError> {
        let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(body).unwrap_or_default();
        let Some(partitioner) = members.remove("partitioner") else {
            return Ok(Self { record: parse_body(body)?, ..Self::default() });
        };
        let record = parse_body(&serde_json::to_vec(&members).unwrap_or_default())?;
        Ok(Self { record, partitioner: parse_body(partitioner.get().as_bytes())?, ..Self::default() })
    }
}

/// Parses the member `partitioner` of a request. A form sends an empty field as empty text.
pub(crate) fn parse_partitioner(name: Option<&str>) -> Result<Option<Partitioner>, String> {
    let parse =
        |name: &str| name.parse().map_err(|expected| format!("invalid partitioner '{name}'; {expected}"));
    name.filter(|name| !name.is_empty()).map(parse).transpose()
}

/// The stored record that a draft is an edited copy of.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Original {
    topic: String,
    partition: i32,
    offset: i64,
    #[serde(default)]
    keep: Vec<Kept>,
}

/// Handles a change below `topics/TOPIC/records`.
pub(crate) fn handle(collector: &Arc<Collector>, route: Write, topic: &str, body: &[u8]) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let write_draft = |draft| write(collector, &client, topic, draft);
    let result = match route {
        Write::Record => Draft::of_record(body).and_then(write_draft),
        Write::Encoded => parse_body(body).and_then(write_draft),
        Write::Replay => replay::handle(collector, &client, topic, body, false),
        Write::ReplayPlan => replay::handle(collector, &client, topic, body, true),
    };
    result.unwrap_or_else(|error| ConsoleResponse::failure(&error, 409))
}

fn write(
    collector: &Arc<Collector>,
    client: &Client,
    topic: &str,
    draft: Draft,
) -> Result<ConsoleResponse, AdminError> {
    let Draft { mut record, encode_key, encode_value, original, partitioner } = draft;
    let partitioner = parse_partitioner(partitioner.as_deref()).map_err(AdminError::Invalid)?;
    let (now, deadline) = (collector.host().now(), Deadline::after(WRITE_TIMEOUT));
    let mut producer = Producer::new(client.clone(), topic, now.get().unsigned_abs(), deadline)?
        .with_partitioner(partitioner.unwrap_or_default());
    let registry = Some(collector.registry(client));
    let mut check = WriteCheck::new(&producer, registry, WriteTool::Console, partitioner, deadline);
    let (mut warnings, mut source) = (Vec::new(), PartitionSource::User);
    let encoded = encode_key.then_some(Part::Key).into_iter().chain(encode_value.then_some(Part::Value));
    let destination = original.as_ref().map_or_default(|_| format!(" in {topic}"));
    // The user has described the topic or read the original, and so may see its subjects, also in an external registry.
    if let Some(Original { topic, partition, offset, keep }) = original {
        let stored =
            read_one(client, &topic, partition, offset, Isolation::ReadUncommitted)?.ok_or_else(|| {
                AdminError::Invalid(format!(
                    "nothing was written: {topic}-{partition}:{offset} no longer exists"
                ))
            })?;
        if record.partition.is_none() && partitioner.is_none() && keep.contains(&Kept::Key) {
            source = PartitionSource::Letter;
            match check.letter_partition(&stored) {
                Ok(returning) => record.partition = returning,
                Err(warning) => warnings.push(warning),
            }
        }
        let failed = dead_letter_origin(&stored)
            .map(|_| Originals::new(client.clone(), WRITE_TIMEOUT).record_of(&stored));
        if let Some(Err(AdminError::Invalid(cause))) = &failed {
            return Err(AdminError::Invalid(format!("cannot resend {topic}-{partition}:{offset}: {cause}")));
        }
        let failed = failed.transpose()?;
        let is_copy = failed.as_ref().is_some_and(|it| WriteCheck::has_lost_headers(&stored, it));
        warnings.extend(WriteCheck::lost_headers_warning(usize::from(is_copy)));
        let stored = failed.unwrap_or(stored);
        resend::keep(&mut record, &stored, &keep);
        for part in encoded {
            let subject =
                TopicDecoder::with(collector, client, &stored.topic, |decoder| decoder.subject(part));
            resend::encode(&mut record, &stored, part, (&collector.registry(client), &subject), deadline)?;
        }
    } else {
        for part in encoded {
            TopicDecoder::with(collector, client, topic, |decoder| {
                decoder.encode(&mut record, part, deadline)
            })?;
        }
    }
    let remedy = "to use the current time, omit the record's time";
    let warning = TimestampCheck::new(client.clone(), topic).warning(record.timestamp, now, remedy, deadline);
    warnings.extend(check.warnings(&record, source));
    warnings.extend(warning.clone());
    producer.add(record)?;
    producer.send(now, Deadline::after(WRITE_TIMEOUT))?;
    let position = producer
        .sent()
        .first()
        .map(|sent| format!("offset {} of partition {}", sent.first_offset, sent.partition));
    let warning = warning.map_or_default(|warning| format!(" Warning: {warning}."));
    let done = format!("Wrote the record to {}{destination}.{warning}", position.unwrap_or_default());
    let written = producer.sent().iter().map(|sent| {
        (
            topic.to_owned(),
            json!({ "partitions": [{ "partition": sent.partition, "offset": sent.first_offset }] }),
        )
    });
    Ok(ConsoleResponse::json(&json!({ "done": done, "warnings": warnings })).with_written(written))
}
