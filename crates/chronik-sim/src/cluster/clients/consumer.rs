//! A consumer that reads every partition of its topics from the beginning, tracking its own positions (`assign`). One
//! consumer runs during the faults. A second starts after them.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_history::{Operation, Outcome};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse};
use chronik_protocol::records::{BatchIter, RecordIter};
use chronik_types::{ErrorCode, LeaderEpoch, PartitionIndex};

use super::Context;
use super::routing::Routing;
use crate::cluster::checkers::{PartitionKey, Rule, Value};
use crate::cluster::network::Response;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;

const VERSION: i16 = 16;
const LIST_VERSION: i16 = 7;
const ROUTING: u64 = 0;
const FIRST_FETCH: u64 = 2;
/// The `ListOffsets` timestamp that requests the log start offset.
const EARLIEST: i64 = -2;
/// The maximum decompressed size of a batch.
const INFLATED_BYTES_MAX: usize = 1 << 20;

/// A request in flight to one node.
enum RequestKind {
    Fetch(Vec<(PartitionKey, i64)>),
    Earliest(PartitionKey),
}

pub(in crate::cluster) struct Consumer {
    /// Whether it starts reading only after the faults end.
    is_late: bool,
    is_waiting: bool,
    /// Whether compaction may have removed records.
    is_compacted: bool,
    wait_ms: i32,
    routing: Routing,
    /// The next offset of each partition.
    pub(in crate::cluster) positions: BTreeMap<PartitionKey, i64>,
    /// The requests in flight and their nodes, by token.
    in_flight: BTreeMap<u64, (usize, RequestKind)>,
    /// The end of each partition's backoff.
    not_before_ms: BTreeMap<PartitionKey, u64>,
    /// The partitions whose position was out of range, with that position and the start of its fetch.
    out_of_range: BTreeMap<PartitionKey, (i64, u64)>,
    next_token: u64,
}

impl Consumer {
    pub(super) fn new(plan: &Plan, is_late: bool) -> Self {
        let names = (0..plan.topic_count).map(|topic| format!("t{topic}")).collect();
        Self {
            is_late,
            is_waiting: is_late,
            is_compacted: plan.is_compacted,
            wait_ms: plan.replica_wait_ms,
            routing: Routing::new(names),
            positions: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            not_before_ms: BTreeMap::new(),
            out_of_range: BTreeMap::new(),
            next_token: FIRST_FETCH,
        }
    }

    /// Starts the late consumer.
    pub(super) fn finish(&mut self) {
        self.is_waiting = false;
        // Few records follow.
        self.wait_ms = 500;
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if self.is_waiting {
            context.wake_in(40);
            return;
        }
        self.routing.refresh(context, ROUTING);
        self.pump(context);
        context.wake_in(40);
    }

    /// Sends each idle leader a request for its partitions that have none in flight.
    fn pump(&mut self, context: &mut Context<'_>) {
        let mut by_leader: BTreeMap<usize, Vec<(PartitionKey, i64)>> = BTreeMap::new();
        for topic in self.routing.topics.values() {
            for (index, leader) in topic.leaders.iter().map(|leader| leader.node).enumerate() {
                let key = PartitionKey { topic: topic.id, partition: i32::try_from(index).unwrap_or(0) };
                let is_early = self.not_before_ms.get(&key).is_some_and(|at_ms| context.now_ms < *at_ms);
                let is_requested = self.in_flight.values().any(|(_, kind)| match kind {
                    RequestKind::Fetch(parts) => parts.iter().any(|(other, _)| *other == key),
                    RequestKind::Earliest(other) => *other == key,
                });
                if let (Some(leader), false, false) = (leader, is_early, is_requested) {
                    let position = *self.positions.entry(key).or_insert(0);
                    by_leader.entry(leader).or_default().push((key, position));
                }
            }
        }
        for (leader, parts) in by_leader {
            let is_busy = self.in_flight.values().any(|(node, _)| *node == leader);
            if is_busy {
                continue;
            }
            let token = self.next_token;
            self.next_token += 1;
            if let Some((key, _)) = parts.iter().find(|(key, _)| self.out_of_range.contains_key(key)) {
                self.request_earliest(context, leader, *key, token);
            } else {
                context.call(leader, VERSION, &self.request(&parts), token);
                self.in_flight.insert(token, (leader, RequestKind::Fetch(parts)));
            }
        }
    }

    fn request(&self, parts: &[(PartitionKey, i64)]) -> FetchRequest {
        let mut topics: Vec<FetchTopic> = Vec::new();
        for (key, position) in parts {
            let partition = FetchPartition {
                partition: key.partition,
                current_leader_epoch: self.leader_epoch(*key),
                fetch_offset: *position,
                partition_max_bytes: 8 << 10,
                ..FetchPartition::default()
            };
            match topics.last_mut().filter(|topic| topic.topic_id == key.topic) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(FetchTopic {
                    topic_id: key.topic,
                    partitions: vec![partition],
                    ..FetchTopic::default()
                }),
            }
        }
        FetchRequest {
            max_wait_ms: self.wait_ms,
            min_bytes: 1,
            max_bytes: 32 << 10,
            topics,
            ..FetchRequest::default()
        }
    }

    /// The leader epoch to send in requests. A node that does not know this epoch yet returns an epoch error, instead
    /// of reporting the position as out of range (KIP-320).
    fn leader_epoch(&self, key: PartitionKey) -> i32 {
        let topic = self.routing.by_id(key.topic);
        topic.map_or(LeaderEpoch::NONE, |topic| topic.leader(key.partition).epoch).get()
    }

    fn request_earliest(&mut self, context: &mut Context<'_>, leader: usize, key: PartitionKey, token: u64) {
        let name = self.routing.topics.iter().find(|(_, topic)| topic.id == key.topic);
        let Some((name, _)) = name else { return };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: name.clone(),
                partitions: vec![ListOffsetsPartition {
                    partition_index: key.partition,
                    current_leader_epoch: self.leader_epoch(key),
                    timestamp: EARLIEST,
                }],
            }],
            ..ListOffsetsRequest::default()
        };
        context.call(leader, LIST_VERSION, &request, token);
        self.in_flight.insert(token, (leader, RequestKind::Earliest(key)));
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if token == ROUTING {
            self.routing.on_response(context, received);
        } else if let Some((_, kind)) = self.in_flight.remove(&token) {
            match kind {
                RequestKind::Fetch(parts) => self.on_fetch(context, &parts, received),
                RequestKind::Earliest(key) => self.on_earliest(context, key, received),
            }
        }
        self.routing.refresh(context, ROUTING);
        self.pump(context);
    }

    fn back_off(&mut self, context: &mut Context<'_>, key: PartitionKey) {
        self.routing.invalidate();
        let pause_ms = 10 + context.rng.below(50);
        self.not_before_ms.insert(key, context.now_ms + pause_ms);
    }

    fn on_fetch(
        &mut self,
        context: &mut Context<'_>,
        parts: &[(PartitionKey, i64)],
        received: Option<&Response>,
    ) {
        let response = context.read::<FetchResponse>(received, VERSION);
        let (Some(response), Some(received)) = (response, received) else {
            for (key, _) in parts {
                self.back_off(context, *key);
            }
            return;
        };
        if response.error_code != 0 {
            let text = format!("a fetch failed with error {}", response.error_code);
            context.checkers.report(Rule::Errors, text);
            for (key, _) in parts {
                self.back_off(context, *key);
            }
            return;
        }
        for topic in response.responses {
            for mut data in topic.partitions {
                if context.bug == Some(PlantedBug::UnrequestedPartitions) && context.rng.chance(2) {
                    data.partition_index += 1_000;
                }
                let key = PartitionKey { topic: topic.topic_id, partition: data.partition_index };
                let Some((_, position)) = parts.iter().find(|(other, _)| *other == key) else {
                    let text = format!("a fetch response contains {key}, which was not requested");
                    context.checkers.report(Rule::Errors, text);
                    continue;
                };
                self.on_partition(context, key, *position, data, received);
            }
        }
    }

    fn on_partition(
        &mut self,
        context: &mut Context<'_>,
        key: PartitionKey,
        position: i64,
        mut data: PartitionData,
        received: &Response,
    ) {
        data.error_code = context.reported_error(data.error_code);
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => {
                context.trace.record(format_args!("{} {key}: {position} is out of range", context.now_ms));
                self.out_of_range.insert(key, (position, context.request.sent_ms));
                self.back_off(context, key);
                return;
            }
            // The broker detected the corruption.
            Some(ErrorCode::CorruptMessage) if context.checkers.attribute_to_disk(context.now_ms) => {
                self.back_off(context, key);
                return;
            }
            // Retriable errors.
            Some(
                ErrorCode::NotLeaderOrFollower
                | ErrorCode::LeaderNotAvailable
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId
                | ErrorCode::OffsetNotAvailable
                | ErrorCode::KafkaStorageError,
            ) => {
                self.back_off(context, key);
                return;
            }
            // A real client would report any other error to the application.
            _ => {
                let text = format!("a fetch of {key} at {position} failed with error {}", data.error_code);
                context.checkers.report(Rule::Errors, text);
                self.back_off(context, key);
                return;
            }
        }
        if context.bug == Some(PlantedBug::StaleWatermarks) && context.rng.chance(20) {
            data.high_watermark = data.high_watermark.saturating_sub(2).max(0);
        }
        if context.bug == Some(PlantedBug::StaleLogStarts) && context.rng.chance(20) {
            data.log_start_offset = data.log_start_offset.saturating_sub(2).max(0);
        }
        let epoch = received
            .image
            .topic_by_id(key.topic)
            .and_then(|topic| topic.partition(PartitionIndex(key.partition)))
            .filter(|state| state.leader == Some(super::super::effects::node_id(received.node)))
            .map(|state| state.leader_epoch);
        if let Some(epoch) = epoch {
            let reader = u64::from(self.is_late);
            context.checkers.watermark(reader, key, epoch, data.high_watermark, data.log_start_offset);
        }
        let mut records = data.records.unwrap_or_default();
        if context.bug == Some(PlantedBug::CorruptReads) && context.rng.chance(20) {
            records = corrupted(&records);
        }
        match read(&records, position) {
            Ok(Some(Read { mut values, mut next_offset })) => {
                if context.bug == Some(PlantedBug::SkipRecords) && values.len() > 2 {
                    values.remove(0);
                }
                if context.bug == Some(PlantedBug::HideLastRecords) {
                    values.retain(|(offset, _)| offset + 1 < data.high_watermark);
                    next_offset = next_offset.min(data.high_watermark - 1).max(position);
                }
                if context.bug == Some(PlantedBug::AlterLateReads) && self.is_late && values.len() > 1 {
                    values[0].1 = values[1].1;
                }
                self.on_values(context, key, position, &Read { values, next_offset }, data.high_watermark);
            }
            Ok(None) => {}
            // A disk fault may have corrupted the bytes. A later read will be intact.
            Err(text) => {
                context.trace.record(format_args!("{} {key} at {position}: {text}", context.now_ms));
                context.checkers.corrupt_read(context.now_ms, key, position, &text);
                self.back_off(context, key);
            }
        }
    }

    fn on_values(
        &mut self,
        context: &mut Context<'_>,
        key: PartitionKey,
        position: i64,
        read: &Read,
        high_watermark: i64,
    ) {
        // An old partition has no records before its first offset, which an early checkpoint does not know yet.
        let first = position.max(context.checkers.first_offset(key));
        let (mut expected, mut count) = (first, 0);
        for (offset, _) in &read.values {
            // The leader leaves out the empty batch of lost offsets. Otherwise a bit has flipped in a base offset, which the
            // checksum does not cover.
            let follows_gap = expected < *offset && context.checkers.is_in_gap(key, expected..*offset);
            if *offset != expected
                && !self.is_compacted
                && !follows_gap
                && context.checkers.attribute_to_disk(context.now_ms)
            {
                let text = format!("expected offset {expected}, but read {offset}");
                context.trace.record(format_args!("{} {key}: {text}", context.now_ms));
                break;
            }
            if high_watermark <= *offset {
                let text =
                    format!("{key}: offset {offset} was read, but the high watermark is {high_watermark}");
                context.checkers.report(Rule::Watermarks, text);
                break;
            }
            (expected, count) = (expected.max(offset + 1), count + 1);
        }
        context.counts.read += count as u64;
        if count < read.values.len() {
            context.fetched(key, first..expected, &read.values[..count], false);
            self.back_off(context, key);
            return;
        }
        // An empty batch stands for offsets that compaction has removed, or that all replicas have lost.
        if expected < read.next_offset
            && (self.is_compacted || context.checkers.is_in_gap(key, expected..read.next_offset))
        {
            expected = read.next_offset;
        }
        context.fetched(key, first..expected, &read.values, false);
        context.trace.record(format_args!("{} read {key} from {position} to {expected}", context.now_ms));
        self.positions.insert(key, expected);
    }

    fn on_earliest(&mut self, context: &mut Context<'_>, key: PartitionKey, received: Option<&Response>) {
        let response = context.read::<ListOffsetsResponse>(received, LIST_VERSION);
        let part = response.as_ref().and_then(|response| response.topics.first()?.partitions.first());
        let Some(part) = part.filter(|part| part.error_code == 0) else {
            self.back_off(context, key);
            return;
        };
        // The request used the topic's name, which may now belong to a recreated topic.
        if context.checkers.is_deleted(key.topic) {
            self.back_off(context, key);
            return;
        }
        let Some((position, sent_ms)) = self.out_of_range.remove(&key) else { return };
        if position < part.offset {
            context.observe(Operation::StartOffset(key.into(), part.offset));
        } else {
            context.checkers.record(sent_ms, Outcome::Success, Operation::OutOfRange(key.into(), position));
            // As in Kafka, the log start offset is persisted only with the next checkpoint, so a power loss can bring
            // deleted records back. The consumer starts over only if the log may have become shorter.
            if context.checkers.is_guaranteed(key) {
                return;
            }
        }
        self.positions.insert(key, part.offset);
    }

    /// The first partition that is not consumed up to its end, with that end and the consumer's position.
    pub(in crate::cluster) fn behind<'a>(
        &self,
        ends: impl Iterator<Item = (PartitionKey, i64)> + 'a,
    ) -> Option<(PartitionKey, i64, i64)> {
        ends.map(|(key, end)| (key, end, self.positions.get(&key).copied().unwrap_or(0)))
            .find(|(_, end, position)| position < end)
    }
}

/// The records of one partition in a fetch response.
struct Read {
    values: Vec<(i64, Value)>,
    /// The offset after the last batch, whose last records may have been compacted away.
    next_offset: i64,
}

/// Decodes the records from `position` on. Returns `None` if there are no new batches.
fn read(records: &Bytes, position: i64) -> Result<Option<Read>, String> {
    let mut values = Vec::new();
    let mut next_offset = position;
    for batch in BatchIter::new(records) {
        let batch = batch.map_err(|error| error.to_string())?;
        batch.header.check_crc(batch.bytes).map_err(|error| error.to_string())?;
        let last_offset = batch.header.last_offset().ok_or("the last offset of a batch is invalid")?;
        next_offset = next_offset.max(last_offset.get() + 1);
        let mut records =
            RecordIter::new(batch.bytes, INFLATED_BYTES_MAX).map_err(|error| error.to_string())?;
        while let Some(record) = records.next_record().map_err(|error| error.to_string())? {
            if position <= record.offset.get() {
                let value = record.value.and_then(Value::decode);
                values
                    .push((record.offset.get(), value.ok_or("a record has a value that no producer wrote")?));
            }
        }
    }
    Ok((position < next_offset).then_some(Read { values, next_offset }))
}

/// Returns a copy with the last byte corrupted.
fn corrupted(records: &Bytes) -> Bytes {
    let mut bytes = records.to_vec();
    if let Some(last) = bytes.last_mut() {
        *last ^= 0x55;
    }
    bytes.into()
}
