//! Encodes a `ShareFetch` response around its record data, without copying the records.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_protocol::frame::FRAME_LENGTH_BYTES;
use chronik_protocol::wire::{EncodeError, Writer};
use chronik_types::ErrorCode;

use crate::api::leader_hints::LeaderHints;
use crate::api::share_acknowledge::{Acknowledged, leader_hint};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::share_settings::ShareSettings;
use crate::reply::{Response, ResponsePart};
use crate::share_state::messages::{TopicPartition, by_topic};
use crate::shares::read::Fetched;

type Results = BTreeMap<TopicPartition, Result<Fetched, ErrorCode>>;

/// Responds for the partitions that have a result or acknowledgements.
pub(super) fn send(
    broker: &Broker,
    context: RequestContext,
    settings: &ShareSettings,
    acknowledged: Acknowledged,
    results: Results,
) {
    let errors = results.values().map(|result| result.as_ref().err().copied().unwrap_or(ErrorCode::None));
    context.count_errors(errors.chain([ErrorCode::None]));
    match encode(broker, &context, settings, acknowledged, results) {
        Ok(response) => context.send(response),
        Err(error) => context.close(&error),
    }
}

/// Both versions have the same fields, and are flexible.
fn encode(
    broker: &Broker,
    context: &RequestContext,
    settings: &ShareSettings,
    mut acknowledged: Acknowledged,
    mut results: Results,
) -> Result<Response, EncodeError> {
    let partitions: BTreeSet<_> = acknowledged.keys().chain(results.keys()).copied().collect();
    let topics = by_topic(partitions.into_iter().map(|partition| (partition.0, partition)));
    let (mut response, mut hints, mut writer) = (Response::default(), LeaderHints::default(), Writer::new());
    // The frame's length is known last.
    response.parts.push(ResponsePart::Bytes(Bytes::new()));
    writer.i32(context.header.correlation_id);
    writer.no_tags();
    writer.i32(context.throttle_ms());
    writer.i16(ErrorCode::None.code());
    writer.string_opt(None, true, true, "error_message")?;
    writer.i32(i32::try_from(settings.partition.lock_duration_ms).unwrap_or(i32::MAX));
    writer.array_count(topics.len(), true, "responses")?;
    for (topic_id, partitions) in topics {
        writer.uuid(topic_id);
        writer.array_count(partitions.len(), true, "partitions")?;
        for partition in partitions {
            let result = results.remove(&partition).unwrap_or_else(|| Ok(Fetched::default()));
            let error = result.as_ref().err().copied().unwrap_or(ErrorCode::None);
            let Fetched { acquired, records, .. } = result.unwrap_or_default();
            let (acknowledge_error, message) =
                acknowledged.remove(&partition).and_then(Result::err).unwrap_or((ErrorCode::None, None));
            writer.i32(partition.1);
            writer.i16(error.code());
            writer.string_opt(None, true, true, "error_message")?;
            writer.i16(acknowledge_error.code());
            writer.string_opt(message.as_deref(), true, true, "acknowledge_error_message")?;
            let (leader_id, leader_epoch) = leader_hint(broker, context, &mut hints, partition, error);
            writer.i32(leader_id);
            writer.i32(leader_epoch);
            writer.no_tags();
            let len_bytes: u64 = records.iter().map(ResponsePart::len_bytes).sum();
            writer.array_count(usize::try_from(len_bytes).unwrap_or(usize::MAX), true, "records")?;
            if !records.is_empty() {
                response.parts.push(ResponsePart::Bytes(std::mem::take(&mut writer).into_bytes()));
                response.parts.extend(records);
            }
            writer.array_count(acquired.len(), true, "acquired_records")?;
            for range in acquired {
                writer.i64(range.first);
                writer.i64(range.last);
                writer.i16(range.delivery_count);
                writer.no_tags();
            }
            writer.no_tags();
        }
        writer.no_tags();
    }
    let endpoints = hints.endpoints();
    writer.array_count(endpoints.len(), true, "node_endpoints")?;
    for endpoint in endpoints {
        writer.i32(endpoint.node_id.get());
        writer.string(&endpoint.host, true, "host")?;
        writer.i32(endpoint.port);
        writer.string_opt(endpoint.rack.as_deref(), true, true, "rack")?;
        writer.no_tags();
    }
    writer.no_tags();
    response.parts.push(ResponsePart::Bytes(writer.into_bytes()));
    // `fetch.max.bytes` and the size of one batch keep the frame far below 2 GiB.
    let length: [u8; FRAME_LENGTH_BYTES] =
        i32::try_from(response.len_bytes()).unwrap_or(i32::MAX).to_be_bytes();
    response.parts[0] = ResponsePart::Bytes(Bytes::copy_from_slice(&length));
    Ok(response)
}
