//! Writes records, for users who have the console key or have logged in.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::schemas::Part;
use chronik_admin::{AdminError, NewRecord, Producer, TimestampCheck};
use chronik_client::{Client, Deadline};
use serde::Deserialize;
use serde_json::json;

use crate::changes::parse_body;
use crate::collector::Collector;
use crate::decoding::TopicDecoder;
use crate::response::ConsoleResponse;

/// The timeout for one request.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// A record whose key or value is JSON, to be encoded with the latest schema of the topic's subject.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord {
    record: NewRecord,
    #[serde(default)]
    encode_key: bool,
    #[serde(default)]
    encode_value: bool,
}

/// Handles a change below `topics/TOPIC/records`.
pub(crate) fn handle(collector: &Arc<Collector>, topic: &str, rest: &[&str], body: &[u8]) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let wanted = match rest {
        [] => parse_body(body).map(|record| JsonRecord { record, encode_key: false, encode_value: false }),
        ["encoded"] => parse_body(body),
        _ => return ConsoleResponse::error(404, "Unknown operation."),
    };
    match wanted.and_then(|wanted| write(collector, &client, topic, wanted)) {
        Ok(done) => ConsoleResponse::json(&json!({ "done": done })),
        Err(error) => ConsoleResponse::failure(&error, 409),
    }
}

fn write(
    collector: &Arc<Collector>,
    client: &Client,
    topic: &str,
    wanted: JsonRecord,
) -> Result<String, AdminError> {
    let JsonRecord { mut record, encode_key, encode_value } = wanted;
    let (now, deadline) = (collector.host().now(), Deadline::after(WRITE_TIMEOUT));
    let mut producer = Producer::new(client.clone(), topic, now.get().unsigned_abs(), deadline)?;
    // The producer has described the topic, so the user may see its subjects, also in an external registry.
    for part in encode_key.then_some(Part::Key).into_iter().chain(encode_value.then_some(Part::Value)) {
        TopicDecoder::with(collector, client, topic, |decoder| decoder.encode(&mut record, part, deadline))?;
    }
    let remedy = "to use the current time, omit the record's time";
    let warning = TimestampCheck::new(client.clone(), topic).warning(record.timestamp, now, remedy, deadline);
    producer.add(record)?;
    producer.send(now, deadline)?;
    let position = producer
        .sent()
        .first()
        .map(|sent| format!("offset {} of partition {}", sent.first_offset, sent.partition));
    let warning = warning.map(|warning| format!(" Warning: {warning}.")).unwrap_or_default();
    Ok(format!("Wrote the record to {}.{warning}", position.unwrap_or_default()))
}
