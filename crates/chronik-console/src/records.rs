//! The record endpoints: pages of records, single records and downloads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_admin::schemas::{Decoded, Part};
use chronik_admin::{
    AdminError, Filter, HeldBack, Isolation, Layout, OffsetSpec, Range, Reader, Record, offsets_at,
    parse_timestamp,
};
use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};
use serde_json::json;

use crate::browse::{Browser, Order, ScanResult};
use crate::collector::Collector;
use crate::cursor::{self, Cursor};
use crate::decoding::TopicDecoder;
use crate::denials::denial;
use crate::display::{DETAIL_BYTES_MAX, DisplayRecord};
use crate::letters::Letters;
use crate::query::Query;
use crate::response::ConsoleResponse;
use crate::route::{Page, RouteMatch};
use crate::schedule::Interest;

/// The timeout for looking up a topic's start and end offsets.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a leader after the others have responded.
const STRAGGLER_MAX: Duration = Duration::from_millis(700);
/// The timeout for fetching a single record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// The default and maximum number of records per page.
const LIMIT: usize = 50;
const LIMIT_MAX: usize = 500;
/// The parameters of a page.
const PARAMETERS: [&str; 9] =
    ["after", "cursor", "filter", "from", "isolation", "key", "limit", "partition", "save"];

fn isolation(topic: &str, query: &Query) -> Result<Isolation, ConsoleResponse> {
    let isolation = query.get("isolation").map(str::parse::<Isolation>).transpose();
    Ok(isolation
        .map_err(|reason| bad_request(format!("Cannot read {topic}: {reason}.")))?
        .unwrap_or_default())
}

/// Builds the response to an invalid request.
fn bad_request(reason: impl Into<String>) -> ConsoleResponse {
    ConsoleResponse::error(400, &reason.into())
}

fn unavailable(reason: &str) -> ConsoleResponse {
    ConsoleResponse::error(503, reason)
}

fn failed(error: &AdminError) -> ConsoleResponse {
    ConsoleResponse::failure(error, if matches!(error, AdminError::Invalid(_)) { 404 } else { 409 })
}

/// Returns a page of records. `from` is `newest`, `start`, an offset, a time or `group:NAME`. `cursor` continues from a
/// previous page, and `after` requests the records written since one.
pub(crate) fn page(
    collector: &Arc<Collector>,
    topic: &str,
    query: &Query,
) -> Result<ConsoleResponse, ConsoleResponse> {
    let isolation = isolation(topic, query)?;
    let filter = Filter::parse(query.get("filter").unwrap_or_default()).map_err(bad_request)?;
    let filter = query.get("key").into_iter().fold(filter, Filter::with_key);
    let partition: Option<i32> = query.number("partition").map_err(bad_request)?;
    let wanted_count = query.number::<usize>("limit").map_err(bad_request)?.unwrap_or(LIMIT);
    let limit = wanted_count.clamp(1, LIMIT_MAX);
    let from = query.get("from").unwrap_or("newest");
    let is_download = query.get("save").is_some();
    let warning = ignored_parameter(query, from);
    // A file could not show the warning.
    if let Some(warning) = warning.as_ref().filter(|_| is_download) {
        return Err(bad_request(warning));
    }
    let client = collector.client().map_err(|reason| unavailable(&reason))?;
    let deadline = Deadline::after(OFFSETS_TIMEOUT).with_stragglers(STRAGGLER_MAX);
    let layout = Layout::fetch(&client, [topic], deadline).map_err(|error| failed(&error))?;
    let wanted = |id: &TopicPartition| partition.is_none_or(|wanted| id.partition.0 == wanted);
    let ids: Vec<TopicPartition> = layout.ids().filter(wanted).collect();
    if ids.is_empty() {
        return Err(bad_request(format!("{topic} has no partition {}.", partition.unwrap_or(0))));
    }
    let find = |position: OffsetSpec| -> Result<Cursor, ConsoleResponse> {
        let found = offsets_at(&client, &layout, ids.iter().cloned(), position, deadline);
        let found = found.map_err(|error| failed(&error))?;
        Ok(found.into_iter().map(|(id, found)| (id.partition.0, found.offset)).collect())
    };
    let starts = find(OffsetSpec::Start)?;
    let mut ends = find(OffsetSpec::End)?;
    ends.retain(|partition, _| starts.contains_key(partition));

    let after = query.get("after").map(cursor::read).transpose().map_err(bad_request)?;
    // A page that follows the topic shows the newest of the new records.
    let order = if from == "newest" || after.is_some() { Order::Backward } else { Order::Forward };
    let begin = match (query.get("cursor"), order) {
        (Some(cursor), _) => cursor::read(cursor).map_err(bad_request)?,
        (None, Order::Backward) => ends.clone(),
        (None, Order::Forward) => begin(collector, topic, from, &starts, &ends, find)?,
    };
    let after = after.unwrap_or_default();
    let ranges = ends.iter().filter_map(|(partition, end)| {
        let (start, begin) = (*starts.get(partition)?, begin.get(partition).copied());
        let start = after.get(partition).copied().unwrap_or(start).max(start);
        // A partition that is missing from the cursor was added later, so its position is its start offset.
        let range = match order {
            Order::Backward => Range { from: start, until: begin.unwrap_or(start).min(*end) },
            Order::Forward => Range { from: begin.unwrap_or(start).max(start), until: *end },
        };
        Some((*partition, range))
    });
    let wanted: Vec<_> =
        ranges.map(|(partition, range)| (TopicPartition::new(topic, partition), range)).collect();
    let wait = if is_download { HeldBack::WAIT } else { Duration::ZERO };
    let held = HeldBack::find(&client, &layout, &wanted, isolation, wait, OFFSETS_TIMEOUT)
        .map_err(|error| failed(&error))?;
    let mut ranges = BTreeMap::new();
    for (id, range) in wanted {
        let readable = held.readable(&id, range);
        if readable != range {
            // A page that follows the topic continues here, and gets the records once they are released.
            ends.insert(id.partition.0, readable.until);
        }
        ranges.insert(id.partition.0, readable);
    }
    let before: i64 = ranges.values().map(|range| range.until.saturating_sub(range.from).max(0)).sum();
    let missing: Vec<i32> =
        ids.iter().map(|id| id.partition.0).filter(|partition| !ends.contains_key(partition)).collect();
    let mut browser = Browser::new(client.clone(), layout, topic, &filter, limit, is_download, isolation);
    let (found, outage) = TopicDecoder::with(collector, &client, topic, |decoder| match order {
        Order::Backward => (browser.newest(&ranges, decoder), decoder.outage()),
        Order::Forward => (browser.oldest(&ranges, decoder), decoder.outage()),
    });
    let found = found.map_err(|error| failed(&error))?;
    if is_download {
        let unfiltered = outage.filter(|_| !filter.is_empty());
        let unfiltered =
            unfiltered.map(|cause| format!("the filter needs the records' schemas, but {cause}"));
        let unread = browser.letters.outage.filter(|_| !filter.is_empty());
        let unfiltered = unfiltered.or_else(|| {
            unread.map(|cause| format!("the filter needs the records of the dead letters, but {cause}"))
        });
        let capped = (wanted_count > limit && found.records.len() == limit && !found.is_end)
            .then(|| format!("it is limited to {LIMIT_MAX} records. Use 'chronik consume'"));
        if let Some(reason) =
            unfiltered.or(capped).or_else(|| omission(&found, order, limit, &missing, &held))
        {
            return Err(ConsoleResponse::error(409, &format!("The download would be incomplete: {reason}.")));
        }
        return Ok(download(topic, found.records, order));
    }
    let left = ranges.iter().filter_map(|(partition, range)| {
        let next = *found.cursor.get(partition)?;
        Some(
            if order == Order::Backward {
                next.saturating_sub(range.from)
            } else {
                range.until.saturating_sub(next)
            }
            .max(0),
        )
    });
    let left: i64 = left.sum();
    Ok(ConsoleResponse::json(&json!({
        "records": found.records,
        // True if the scan has reached the end of the range.
        "is_end": found.is_end,
        "cursor": cursor::write(&found.cursor),
        "end": cursor::write(&ends),
        "looked_through": found.scanned_count,
        "offsets_before": before,
        "offsets_after": left,
        "limit": limit,
        "warning": warning,
        "filter_hint": filter.hint(),
        "missing_partitions": missing,
        "held_back": (!held.is_empty()).then(|| held.to_string()),
        "undecoded": outage,
        "unread_originals": browser.letters.outage,
    })))
}

/// Describes a parameter of a page that has no effect.
fn ignored_parameter(query: &Query, from: &str) -> Option<String> {
    if let Some(name) = query.unknown(&PARAMETERS) {
        return Some(format!(
            "The parameter '{name}' is unknown. The parameters are {}.",
            PARAMETERS.join(", ")
        ));
    }
    (from != "newest" && query.get("after").is_some())
        .then(|| "'from' has no effect together with 'after'.".to_owned())
}

/// Returns why a scan lacks records that were requested. A file, unlike a page, could not show that.
fn omission(
    found: &ScanResult,
    order: Order,
    limit: usize,
    missing: &[i32],
    held: &HeldBack,
) -> Option<String> {
    let is_short = found.records.len() < limit;
    if let Some(partition) = missing.first() {
        Some(format!("the leader of partition {partition} is not responding"))
    } else if !held.is_empty() && (is_short || order == Order::Backward) {
        Some(format!("{held}. Try again when it has ended, or include uncommitted records"))
    } else {
        (is_short && !found.is_end)
            .then(|| "the scan reached its size or time limit. Use 'chronik consume'".to_owned())
    }
}

/// Builds a JSON Lines download, oldest record first, which `chronik produce --format json` can write back unchanged.
fn download(topic: &str, mut records: Vec<DisplayRecord>, order: Order) -> ConsoleResponse {
    if order == Order::Backward {
        records.reverse();
    }
    let mut lines = Vec::new();
    for record in records.into_iter().filter_map(|record| record.full) {
        // Serialization cannot fail: every field is a string or a number.
        if serde_json::to_writer(&mut lines, &record).is_ok() {
            lines.push(b'\n');
        }
    }
    let mut file = ConsoleResponse::of(200, "application/x-ndjson", lines);
    file.file_name = Some(format!("{topic}.jsonl"));
    file
}

/// Resolves `from` to the start offsets of a forward scan.
fn begin(
    collector: &Arc<Collector>,
    topic: &str,
    from: &str,
    starts: &Cursor,
    ends: &Cursor,
    find: impl Fn(OffsetSpec) -> Result<Cursor, ConsoleResponse>,
) -> Result<Cursor, ConsoleResponse> {
    if from == "start" {
        return Ok(starts.clone());
    }
    if let Some(group) = from.strip_prefix("group:") {
        let view =
            collector.view(Interest::Group(group.to_owned())).map_err(|reason| unavailable(&reason))?;
        let groups = &view.snapshot.groups.groups;
        let commits = groups.iter().find(|other| other.id == group).and_then(|group| group.commits.as_ref());
        let commits = commits.ok_or_else(|| {
            denial(collector, Page::Group, group).unwrap_or_else(|| {
                bad_request(format!("The committed offsets of group {group} are not available."))
            })
        })?;
        let committed = |partition: &i32| commits.get(&TopicPartition::new(topic, *partition)).copied();
        // Without a commit, the position depends on the consumer's `auto.offset.reset`, so show all records.
        return Ok(starts
            .iter()
            .map(|(partition, start)| (*partition, committed(partition).unwrap_or(*start)))
            .collect());
    }
    if let Some(offset) = chronik_admin::parse_integer::<i64>(from) {
        // As in the CLI, -N counts back from the end, and +N forward from the start.
        let bases = if offset < 0 { ends } else { starts };
        let position =
            |base: i64| if from.starts_with(['+', '-']) { base.saturating_add(offset) } else { offset };
        return Ok(bases.iter().map(|(partition, base)| (*partition, position(*base))).collect());
    }
    let time = parse_timestamp(from, collector.host().now());
    let time = time.ok_or_else(|| {
        bad_request(format!("Invalid start position '{from}'. Use start, an offset, or a time such as 21:30, 2026-12-21T21:30 or 2h."))
    })?;
    let found = find(OffsetSpec::UncommittedTime(time))?;
    if let Some(partition) = ends.keys().find(|partition| !found.contains_key(*partition)) {
        return Err(unavailable(&format!(
            "The search for that time in partition {partition} timed out; try again."
        )));
    }
    // The leader returns -1 if no record has that timestamp or a later one.
    let or_end = |(partition, end): (&i32, &i64)| {
        (*partition, found.get(partition).copied().filter(|offset| *offset >= 0).unwrap_or(*end))
    };
    Ok(ends.iter().map(or_end).collect())
}

/// Reads the record whose topic, partition and offset are in the path.
fn single_record(
    collector: &Arc<Collector>,
    found: &RouteMatch,
    query: &Query,
) -> Result<(Client, Record), ConsoleResponse> {
    let [topic, partition, offset] = [0, 1, 2].map(|index| found.parameter(index));
    let isolation = isolation(topic, query)?;
    let invalid_position = || bad_request(format!("Invalid partition and offset: {partition}/{offset}."));
    let position = partition.parse::<i32>().ok().zip(offset.parse::<i64>().ok());
    let (partition, offset) = position.ok_or_else(invalid_position)?;
    let client = collector.client().map_err(|reason| unavailable(&reason))?;
    let record = read_one(&client, topic, partition, offset, isolation).map_err(|error| failed(&error))?;
    let not_found = || {
        let reason = format!(
            "No record at offset {offset} of {topic}-{partition}: it was deleted, is behind an open transaction, or \
             has not been written yet."
        );
        ConsoleResponse::error(404, &reason)
    };
    Ok((client, record.ok_or_else(not_found)?))
}

/// Returns one record in display form.
pub(crate) fn show(
    collector: &Arc<Collector>,
    found: &RouteMatch,
    query: &Query,
) -> Result<ConsoleResponse, ConsoleResponse> {
    let (client, record) = single_record(collector, found, query)?;
    let shown = TopicDecoder::with(collector, &client, found.parameter(0), |decoder| {
        Letters::new(client.clone()).view(record, decoder).display(decoder, DETAIL_BYTES_MAX)
    });
    Ok(ConsoleResponse::json(&shown))
}

/// Returns the bytes of a key or value.
pub(crate) fn download_part(
    collector: &Arc<Collector>,
    found: &RouteMatch,
    query: &Query,
    part: Part,
) -> Result<ConsoleResponse, ConsoleResponse> {
    let (_, record) = single_record(collector, found, query)?;
    let bytes = if part == Part::Key { &record.key } else { &record.value };
    Ok(record_file(&record, part.name(), bytes.clone().unwrap_or_default()))
}

/// Returns a key or value as JSON.
pub(crate) fn download_decoded(
    collector: &Arc<Collector>,
    found: &RouteMatch,
    query: &Query,
    part: Part,
) -> Result<ConsoleResponse, ConsoleResponse> {
    let ((client, record), name) = (single_record(collector, found, query)?, part.name());
    let undecoded = |cause: &str| ConsoleResponse::error(409, &format!("Cannot decode the {name}: {cause}."));
    match TopicDecoder::with(collector, &client, &record.topic, |decoder| decoder.decode_part(&record, part))
    {
        Decoded::Json { text, .. } => Ok(record_file(&record, &format!("{name}.json"), text.into())),
        Decoded::Failed { reason, .. } => Err(undecoded(&reason)),
        Decoded::Plain(cause) => Err(undecoded(&cause.to_string())),
        Decoded::Absent => Err(undecoded("it is null, or there is no schema registry")),
    }
}

fn record_file(
    Record { topic, partition, offset, .. }: &Record,
    extension: &str,
    bytes: Bytes,
) -> ConsoleResponse {
    let mut file = ConsoleResponse::of(200, "application/octet-stream", bytes);
    // The topic exists, so its name contains only characters that are safe in a header.
    file.file_name = Some(format!("{topic}-{partition}-{offset}.{extension}"));
    file
}

pub(crate) fn read_one(
    client: &Client,
    topic: &str,
    partition: i32,
    offset: i64,
    isolation: Isolation,
) -> Result<Option<Record>, AdminError> {
    let layout = Layout::fetch(client, [topic], Deadline::after(OFFSETS_TIMEOUT))?;
    let id = TopicPartition::new(topic, partition);
    if layout.partition(&id).is_none() {
        return Err(AdminError::Invalid(format!("{topic} has no partition {partition}")));
    }
    let deadline = Deadline::after(OFFSETS_TIMEOUT);
    let ends = offsets_at(client, &layout, [id.clone()], isolation.end(), deadline)?;
    let starts = offsets_at(client, &layout, [id.clone()], OffsetSpec::Start, deadline)?;
    let offset_of = |found: &chronik_admin::Offsets| found.get(&id).map(|found| found.offset);
    let (Some(start), Some(end)) = (offset_of(&starts), offset_of(&ends)) else {
        return Err(chronik_admin::missing_offset_error(client, &layout, &id, deadline));
    };
    if offset < start || end <= offset {
        return Ok(None);
    }
    let range = Range { from: offset, until: offset.saturating_add(1) };
    Reader::new(client.clone(), layout, [(id, range)]).with_isolation(isolation).next(RECORD_TIMEOUT)
}

/// A timestamp before all others, for partitions without records.
pub(crate) const NO_TIME: TimestampMs = TimestampMs(i64::MIN);
