//! A member's share session with one broker, and the records that it holds there. One request is in flight at a time.

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use chronik_protocol::messages::share_fetch_request::{self, FetchPartition, FetchTopic, ForgottenTopic};
use chronik_protocol::messages::share_fetch_response::PartitionData;
use chronik_protocol::messages::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
use chronik_protocol::records::{BatchIter, RecordIter};
use chronik_types::ErrorCode;

use crate::cluster::checkers::{PartitionKey, Rule, Value};
use crate::cluster::clients::Context;
use crate::cluster::network::Response;
use crate::cluster::shares::acknowledge_type::{ACCEPT, GAP, REJECT, RELEASE, RENEW};
use crate::cluster::shares::{FINAL_EPOCH, SHARE_GROUP, SHARE_VERSION};

const OPEN_EPOCH: i32 = 0;
const RETRY_MS: u64 = 30;
const INFLATED_BYTES_MAX: usize = 1 << 20;
/// One offset in this many is released by every consumer, so that it reaches the delivery limit.
const POISON_INTERVAL: i64 = 97;

/// How a consumer treats its records.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) lock_ms: u64,
    /// Whether an acquired offset may have no record.
    pub(super) is_compacted: bool,
    /// Whether disk faults may alter the records, including the offsets that no checksum covers.
    pub(super) may_be_corrupt: bool,
    /// Whether it acknowledges every record at once.
    pub(super) is_finishing: bool,
}

/// A record that is being processed.
struct Held {
    /// The acknowledgement type, and when it is due.
    kind: i8,
    due_ms: u64,
    /// When to renew the lock.
    renewal_ms: Option<u64>,
}

type Acknowledgements = BTreeMap<PartitionKey, Vec<AcknowledgementBatch>>;

#[derive(Default)]
pub(super) struct Session {
    /// The epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<PartitionKey>,
    /// They are kept when the session is lost, so that brokers also receive acknowledgements without a lock.
    held: BTreeMap<(PartitionKey, i64), Held>,
    /// The token of the request in flight, and whether it is a fetch.
    in_flight: Option<(u64, bool)>,
    not_before_ms: u64,
    /// Whether the faults have ended, and the last fetch has acquired nothing.
    is_idle: bool,
}

impl Session {
    /// Sends the acknowledgements that are due, and fetches the `wanted` partitions.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        (node, token): (usize, u64),
        member: &str,
        wanted: &BTreeSet<PartitionKey>,
    ) {
        if self.in_flight.is_some() || context.now_ms < self.not_before_ms {
            return;
        }
        let due =
            if self.epoch == OPEN_EPOCH { Acknowledgements::new() } else { self.take_due(context.now_ms) };
        let is_fetch = if due.is_empty() { true } else { !wanted.is_empty() && context.rng.chance(50) };
        if !is_fetch {
            context.call(node, SHARE_VERSION, &acknowledge_request(member, self.epoch, due), token);
        } else if wanted.is_empty() && self.partitions.is_empty() {
            return;
        } else {
            let request = self.fetch_request(context, member, wanted, due);
            context.call(node, SHARE_VERSION, &request, token);
        }
        self.in_flight = Some((token, is_fetch));
        self.epoch += 1;
    }

    /// Acknowledges the records that are done, and closes the session, which releases the others.
    pub(super) fn close(&mut self, context: &mut Context<'_>, (node, token): (usize, u64), member: &str) {
        if self.epoch != OPEN_EPOCH {
            let request = acknowledge_request(member, FINAL_EPOCH, self.take_due(context.now_ms));
            context.call(node, SHARE_VERSION, &request, token);
        }
    }

    fn take_due(&mut self, now_ms: u64) -> Acknowledgements {
        let mut due = Acknowledgements::new();
        self.held.retain(|&(key, offset), held| {
            let is_done = held.due_ms <= now_ms;
            if !is_done && held.renewal_ms.take_if(|at_ms| *at_ms <= now_ms).is_none() {
                return true;
            }
            let (batches, kind) = (due.entry(key).or_default(), if is_done { held.kind } else { RENEW });
            if let Some(batch) = batches.last_mut().filter(|batch| batch.last_offset + 1 == offset) {
                batch.last_offset = offset;
                batch.acknowledge_types.push(kind);
            } else {
                let acknowledge_types = vec![kind];
                batches.push(AcknowledgementBatch {
                    first_offset: offset,
                    last_offset: offset,
                    acknowledge_types,
                });
            }
            !is_done
        });
        due
    }

    /// Like Kafka's client, it names only the partitions that are new or have acknowledgements.
    fn fetch_request(
        &mut self,
        context: &mut Context<'_>,
        member: &str,
        wanted: &BTreeSet<PartitionKey>,
        mut due: Acknowledgements,
    ) -> ShareFetchRequest {
        let is_renew_ack = has_renewal(&due);
        let named: BTreeSet<_> = wanted.difference(&self.partitions).chain(due.keys()).copied().collect();
        let forgotten = self.partitions.union(&named).filter(|key| !wanted.contains(key));
        let forgotten_topics_data = forgotten
            .map(|key| ForgottenTopic { topic_id: key.topic, partitions: vec![key.partition] })
            .collect();
        self.partitions.clone_from(wanted);
        let topics = named.into_iter().map(|key| {
            let batches =
                due.remove(&key).into_iter().flatten().map(|it| share_fetch_request::AcknowledgementBatch {
                    first_offset: it.first_offset,
                    last_offset: it.last_offset,
                    acknowledge_types: it.acknowledge_types,
                });
            let partition = FetchPartition {
                partition_max_bytes: 0,
                partition_index: key.partition,
                acknowledgement_batches: batches.collect(),
            };
            FetchTopic { topic_id: key.topic, partitions: vec![partition] }
        });
        let mut choose = |values: [i32; 3]| if is_renew_ack { 0 } else { values[context.rng.index(3)] };
        ShareFetchRequest {
            group_id: Some(SHARE_GROUP.to_owned()),
            member_id: Some(member.to_owned()),
            share_session_epoch: self.epoch,
            max_wait_ms: choose(if self.is_idle { [400; 3] } else { [0, 30, 80] }),
            min_bytes: choose(if self.is_idle { [1; 3] } else { [1, 1, 600] }),
            max_bytes: choose([1 << 10, 16 << 10, 1 << 20]),
            max_records: choose([3, 20, 500]),
            batch_size: 500,
            share_acquire_mode: context.rng.chance(50).into(),
            is_renew_ack,
            topics: topics.collect(),
            forgotten_topics_data,
        }
    }

    /// Handles the response, if it belongs to this session. Returns whether the client's metadata may be stale.
    pub(super) fn on_response(
        &mut self,
        context: &mut Context<'_>,
        token: u64,
        received: Option<&Response>,
        workload: Workload,
    ) -> bool {
        let Some((_, is_fetch)) = self.in_flight.take_if(|(in_flight, _)| *in_flight == token) else {
            return false;
        };
        let (mut error_code, mut is_stale) = (None, false);
        if !is_fetch {
            if let Some(response) = context.read::<ShareAcknowledgeResponse>(received, SHARE_VERSION) {
                error_code = Some(response.error_code);
                for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                    check_acknowledge_error(context, partition.error_code);
                }
            }
        } else if let Some(response) = context.read::<ShareFetchResponse>(received, SHARE_VERSION) {
            error_code = Some(response.error_code);
            for topic in response.responses {
                for data in topic.partitions {
                    check_acknowledge_error(context, data.acknowledge_error_code);
                    check_fetch_error(context, data.error_code);
                    is_stale |= data.error_code != 0;
                    let key = PartitionKey { topic: topic.topic_id, partition: data.partition_index };
                    self.on_records(context, key, &data, workload);
                }
            }
        }
        self.is_idle = is_fetch && workload.is_finishing && self.held.is_empty();
        if error_code != Some(0) {
            let expected = [ErrorCode::ShareSessionNotFound, ErrorCode::InvalidShareSessionEpoch];
            check_error(context, "a share request", error_code.unwrap_or(0), &expected);
            (self.epoch, is_stale) = (OPEN_EPOCH, true);
            self.partitions.clear();
        }
        if is_stale {
            self.not_before_ms = context.now_ms + RETRY_MS;
        }
        is_stale
    }

    /// Checks the acquired records, and decides what to do with each.
    fn on_records(
        &mut self,
        context: &mut Context<'_>,
        key: PartitionKey,
        data: &PartitionData,
        workload: Workload,
    ) {
        let values = values(data.records.as_deref().unwrap_or_default());
        let (now_ms, lock_ms) = (context.now_ms, workload.lock_ms);
        let (due_ms, renewal_ms) = match context.rng.below(100) {
            _ if workload.is_finishing => (now_ms, None),
            // The locks may expire first.
            0..5 => (now_ms + context.rng.below(lock_ms * 2), None),
            5..12 => (now_ms + lock_ms + context.rng.below(lock_ms / 2), Some(now_ms + lock_ms / 2)),
            _ => (now_ms + context.rng.below(20), None),
        };
        for offset in data.acquired_records.iter().flat_map(|range| range.first_offset..=range.last_offset) {
            let value = values.get(&offset);
            match value {
                _ if workload.may_be_corrupt => {}
                Some(Some(value)) => context.fetched(key, 0..0, &[(offset, *value)], false),
                Some(None) => {}
                None if workload.is_compacted => {}
                None => {
                    let text =
                        format!("{key} offset {offset} was acquired, but the response has no such record");
                    context.checkers.report(Rule::ShareProgress, text);
                }
            }
            let kind = match context.rng.below(100) {
                _ if value == Some(&None) || value.is_none() && workload.is_compacted => GAP,
                _ if value.is_none() || offset % POISON_INTERVAL == 7 => RELEASE,
                0..8 => RELEASE,
                8..13 => REJECT,
                _ => ACCEPT,
            };
            self.held.insert((key, offset), Held { kind, due_ms, renewal_ms });
        }
    }
}

/// The values in the intact batches, by offset. A marker has none.
fn values(records: &[u8]) -> BTreeMap<i64, Option<Value>> {
    let mut values = BTreeMap::new();
    let intact =
        BatchIter::new(records).map_while(Result::ok).filter(|it| it.header.check_crc(it.bytes).is_ok());
    for mut records in intact.filter_map(|batch| RecordIter::new(batch.bytes, INFLATED_BYTES_MAX).ok()) {
        while let Ok(Some(record)) = records.next_record() {
            values.insert(record.offset.get(), record.value.and_then(Value::decode));
        }
    }
    values
}

fn has_renewal(due: &Acknowledgements) -> bool {
    due.values().flatten().any(|batch| batch.acknowledge_types.contains(&RENEW))
}

fn acknowledge_request(member: &str, epoch: i32, due: Acknowledgements) -> ShareAcknowledgeRequest {
    let topic = |(key, acknowledgement_batches): (PartitionKey, _)| AcknowledgeTopic {
        topic_id: key.topic,
        partitions: vec![AcknowledgePartition { partition_index: key.partition, acknowledgement_batches }],
    };
    ShareAcknowledgeRequest {
        group_id: Some(SHARE_GROUP.to_owned()),
        member_id: Some(member.to_owned()),
        share_session_epoch: epoch,
        is_renew_ack: has_renewal(&due),
        topics: due.into_iter().map(topic).collect(),
    }
}

/// The errors of a partition after which Kafka's client fetches again.
const FETCH_ERRORS: [ErrorCode; 6] = [
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::FencedLeaderEpoch,
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::UnknownTopicId,
    ErrorCode::OffsetNotAvailable,
    ErrorCode::KafkaStorageError,
];

fn check_fetch_error(context: &mut Context<'_>, code: i16) {
    check_error(context, "a share fetch", code, &FETCH_ERRORS);
}

/// `INVALID_REQUEST` means that the acknowledgements end after the records that a new leader has delivered.
fn check_acknowledge_error(context: &mut Context<'_>, code: i16) {
    let others = [
        ErrorCode::InvalidRecordState,
        ErrorCode::InvalidRequest,
        ErrorCode::CoordinatorNotAvailable,
        ErrorCode::RequestTimedOut,
    ];
    check_error(context, "an acknowledgement", code, &[&FETCH_ERRORS[..], &others].concat());
}

fn check_error(context: &mut Context<'_>, subject: &str, code: i16, expected: &[ErrorCode]) {
    if code != 0 && !expected.iter().any(|error| error.code() == code) {
        context.checkers.report(Rule::Errors, format!("{subject} failed with error {code}"));
    }
}
