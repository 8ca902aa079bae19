//! A consumer that keeps seeking to the start of a partition or to a timestamp, and reads on from there across both
//! tiers, with either isolation level. After the faults, it reads the output of the transactions once more.

use std::collections::BTreeSet;

use chronik_metadata::MetadataImage;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse};
use chronik_protocol::records::{BatchIter, ControlType, EndTxnMarker, RecordIter};
use chronik_types::{ErrorCode, TopicId};

use super::Context;
use super::routing::Routing;
use super::transactor::{OUTPUT_PARTITIONS, OUTPUT_TOPIC};
use crate::cluster::checkers::{PartitionKey, Rule, Value};
use crate::cluster::network::Response;
use crate::cluster::node::START_MS;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::remote::contents::records_of;

const VERSION: i16 = 16;
const LIST_VERSION: i16 = 7;
const ROUTING: u64 = 0;
const SCAN: u64 = 1;
/// The `ListOffsets` timestamp that requests the log start offset.
const EARLIEST: i64 = -2;
/// The maximum number of requests of a scan during the faults.
const REQUESTS_MAX: u64 = 60;
/// The maximum decompressed size of a marker.
const MARKER_BYTES_MAX: usize = 1 << 10;

/// One pass over a partition.
struct Scan {
    name: String,
    key: PartitionKey,
    timestamp: i64,
    /// The next offset, once the timestamp is looked up.
    position: Option<i64>,
    is_read_committed: bool,
    max_bytes: i32,
    requests_left: u64,
}

pub(in crate::cluster) struct Scanner {
    names: Vec<String>,
    routing: Routing,
    is_compacted: bool,
    /// No record is older than this monotonic time.
    age_ms: u64,
    scan: Option<Scan>,
    is_in_flight: bool,
    /// After the faults, the number of partitions that it has not read to their end.
    final_count: Option<i32>,
}

impl Scanner {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut names: Vec<_> = (0..plan.topic_count).map(|topic| format!("t{topic}")).collect();
        names.extend(plan.has_output_topic().then(|| OUTPUT_TOPIC.to_owned()));
        Self {
            routing: Routing::new(names.clone()),
            names,
            is_compacted: plan.is_compacted,
            age_ms: plan.age_ms,
            scan: None,
            is_in_flight: false,
            final_count: None,
        }
    }

    pub(in crate::cluster) fn add_topic(&mut self, name: &str) {
        self.names.push(name.to_owned());
        self.routing.add_topic(name);
    }

    pub(super) fn finish(&mut self) {
        let has_output = self.names.iter().any(|name| name == OUTPUT_TOPIC);
        (self.scan, self.final_count) = (None, Some(if has_output { OUTPUT_PARTITIONS } else { 0 }));
    }

    pub(in crate::cluster) fn is_idle(&self) -> bool {
        self.final_count == Some(0)
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if self.is_idle() {
            return;
        }
        self.routing.refresh(context, ROUTING);
        if self.scan.is_none() && !self.is_in_flight {
            self.scan = self.next_scan(context);
        }
        self.send(context);
        context.wake_in(50);
    }

    fn next_scan(&self, context: &mut Context<'_>) -> Option<Scan> {
        let rng = &mut *context.rng;
        let name =
            if self.final_count.is_some() { OUTPUT_TOPIC } else { &self.names[rng.index(self.names.len())] };
        let topic = self.routing.topics.get(name)?;
        let (is_final, random) =
            (self.final_count.is_some(), i32::try_from(rng.index(topic.leaders.len())).ok()?);
        let time = START_MS.saturating_add_unsigned(self.age_ms + rng.below(context.now_ms - self.age_ms));
        Some(Scan {
            name: name.to_owned(),
            key: PartitionKey {
                topic: topic.id,
                partition: self.final_count.map_or(random, |count| count - 1),
            },
            timestamp: if is_final || rng.chance(50) { EARLIEST } else { time },
            position: None,
            is_read_committed: is_final || rng.chance(60),
            max_bytes: if is_final { 1 << 20 } else { [1, 1_500, 1 << 20][rng.index(3)] },
            requests_left: if is_final { u64::MAX } else { 2 + rng.below(REQUESTS_MAX) },
        })
    }

    fn send(&mut self, context: &mut Context<'_>) {
        self.scan.take_if(|scan| !self.is_in_flight && scan.requests_left == 0);
        let Some(scan) = self.scan.as_mut().filter(|_| !self.is_in_flight) else { return };
        scan.requests_left -= 1;
        let PartitionKey { topic: topic_id, partition } = scan.key;
        let leader = self.routing.by_id(topic_id).map_or_default(|topic| topic.leader(partition));
        let Some(node) = leader.node else { return self.routing.invalidate() };
        let (isolation_level, current_leader_epoch) = (i8::from(scan.is_read_committed), leader.epoch.get());
        self.is_in_flight = true;
        let Some(fetch_offset) = scan.position else {
            let wanted = ListOffsetsPartition {
                partition_index: partition,
                current_leader_epoch,
                timestamp: scan.timestamp,
            };
            let topics = vec![ListOffsetsTopic { name: scan.name.clone(), partitions: vec![wanted] }];
            let request = ListOffsetsRequest { replica_id: -1, topics, ..ListOffsetsRequest::default() };
            return context.call(node, LIST_VERSION, &request, SCAN);
        };
        let wanted = FetchPartition {
            partition,
            current_leader_epoch,
            fetch_offset,
            partition_max_bytes: scan.max_bytes,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            max_wait_ms: 50,
            min_bytes: 1,
            max_bytes: 1 << 20,
            isolation_level,
            topics: vec![FetchTopic { topic_id, partitions: vec![wanted], ..FetchTopic::default() }],
            ..FetchRequest::default()
        };
        context.call(node, VERSION, &request, SCAN);
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if token == ROUTING {
            return self.routing.on_response(context, received);
        }
        self.is_in_flight = false;
        let Some(mut scan) = self.scan.take() else { return };
        let step = received.and_then(|received| match scan.position {
            None => scan.on_lookup(context, received),
            Some(position) => scan.on_fetch(context, received, position, self.is_compacted),
        });
        match step {
            Some(Step::End) => self.final_count = self.final_count.map(|count| count - 1),
            Some(Step::Abandon) => {}
            Some(Step::Next) => {
                self.scan = Some(scan);
                self.send(context);
            }
            None => {
                self.scan = Some(scan);
                self.routing.invalidate();
            }
        }
    }
}

/// How a scan continues after a response.
enum Step {
    Next,
    End,
    Abandon,
}

impl Scan {
    /// Returns `None` if the request should be repeated later.
    fn on_lookup(&mut self, context: &mut Context<'_>, received: &Response) -> Option<Step> {
        let response = context.read::<ListOffsetsResponse>(Some(received), LIST_VERSION)?;
        let mut offset =
            response.topics.first()?.partitions.first().filter(|part| part.error_code == 0)?.offset;
        // The request used the topic's name, which may now belong to a recreated topic.
        let id = received.image.topic(&self.name).map_or(TopicId::ZERO, |topic| topic.id);
        if offset < 0 || id != self.key.topic || context.checkers.is_deleted(id) {
            return Some(Step::Abandon);
        }
        if context.bug == Some(PlantedBug::ForgetEvictedRecords) {
            let head = received.image.remote_head(self.key.into()).filter(|head| head.is_tiered);
            offset = head.map_or(offset, |head| head.checkpointed_end_offset.max(offset));
        }
        if self.timestamp != EARLIEST {
            offset += i64::from(context.bug == Some(PlantedBug::FindLaterOffsets));
            context.checkers.found_by_time(self.key, self.timestamp, offset);
        } else if !context.checkers.may_start_at(self.key, offset) {
            let text = format!("{} starts at {offset}, which no deletion or retention explains", self.key);
            context.checkers.report(Rule::RemoteReads, text);
        }
        self.position = Some(offset);
        Some(Step::Next)
    }

    /// Returns `None` if the request should be repeated later.
    fn on_fetch(
        &mut self,
        context: &mut Context<'_>,
        received: &Response,
        position: i64,
        is_compacted: bool,
    ) -> Option<Step> {
        let response = context.read::<FetchResponse>(Some(received), VERSION)?;
        let mut data = response.responses.into_iter().next()?.partitions.into_iter().next()?;
        if context.bug == Some(PlantedBug::ResetOnBucketErrors)
            && data.error_code == ErrorCode::KafkaStorageError.code()
        {
            data.error_code = ErrorCode::OffsetOutOfRange.code();
        }
        if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            context.checkers.out_of_range(&received.image, self.key, position);
            return Some(Step::Abandon);
        } else if data.error_code != 0 {
            // The other consumers check error codes.
            return None;
        }
        if let Err(text) = self.on_batches(context, &received.image, &data, is_compacted) {
            context.checkers.corrupt_read(context.now_ms, self.key, position, &text);
            return Some(Step::Abandon);
        }
        context.trace.record(format_args!(
            "{} scanned {} from {position} to {:?}",
            context.now_ms, self.key, self.position
        ));
        let end = if self.is_read_committed { data.last_stable_offset } else { data.high_watermark };
        Some(if self.position < Some(end) { Step::Next } else { Step::End })
    }

    fn on_batches(
        &mut self,
        context: &mut Context<'_>,
        image: &MetadataImage,
        data: &PartitionData,
        is_compacted: bool,
    ) -> Result<(), String> {
        let mut aborts = data.aborted_transactions.clone().unwrap_or_default();
        aborts.retain(|_| context.bug != Some(PlantedBug::HideUploadedAborts));
        let mut aborted = BTreeSet::new();
        let skipped_count = usize::from(context.bug == Some(PlantedBug::SkipUploadedBatches));
        for batch in BatchIter::new(data.records.as_deref().unwrap_or_default()).skip(skipped_count) {
            let batch = batch.map_err(|error| error.to_string())?;
            batch.header.check_crc(batch.bytes).map_err(|error| error.to_string())?;
            let (position, base) = (self.position.unwrap_or(0), batch.header.base_offset.get());
            let end = batch.header.last_offset().ok_or("the last offset of a batch is invalid")?.get() + 1;
            let is_gap = position < base
                && !is_compacted
                && !context.checkers.may_start_at(self.key, base)
                && !context.checkers.is_in_gap(self.key, position..base);
            // The checksum does not cover the base offset, so a flipped bit there may move the batch by any distance.
            let may_follow_compaction = is_compacted && position < base && base < data.high_watermark;
            let is_flipped = base != position && context.checkers.may_have_flips() && !may_follow_compaction;
            if is_flipped && !is_gap || is_gap && context.checkers.attribute_to_disk(context.now_ms) {
                self.requests_left = self.requests_left.min(1);
                self.position = Some(position.max(end.min(data.high_watermark)));
                return Ok(());
            } else if is_gap {
                let text = format!("{}: a fetch from offset {position} skips to {base}", self.key);
                context.checkers.report(Rule::RemoteReads, text);
            }
            aborted.extend(
                aborts.extract_if(.., |abort| abort.first_offset < end).map(|abort| abort.producer_id),
            );
            let producer = batch.header.producer_id.get();
            if batch.header.attributes.is_control() && is_abort_marker(batch.bytes) {
                aborted.remove(&producer);
            }
            let records = records_of(&batch.header, batch.bytes, aborted.contains(&producer))?;
            for record in records.iter().filter(|(offset, _)| position <= *offset) {
                context.checkers.served(image, self.key, record, self.is_read_committed);
                if let Some(value) =
                    record.1.value.as_deref().and_then(Value::decode).filter(|_| self.name.starts_with('t'))
                {
                    context.fetched(self.key, 0..0, &[(record.0, value)], false);
                }
                context.counts.read += 1;
            }
            self.position = Some(position.max(end));
        }
        Ok(())
    }
}

/// Whether a control batch aborts its transaction.
pub(in crate::cluster) fn is_abort_marker(batch: &[u8]) -> bool {
    let marker = RecordIter::new(batch, MARKER_BYTES_MAX)
        .ok()
        .and_then(|mut records| EndTxnMarker::from_record(&records.next_record().ok()??).ok()?);
    marker.is_some_and(|marker| marker.control_type == ControlType::Abort)
}
