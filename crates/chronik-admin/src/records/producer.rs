//! An idempotent, batching producer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{Client, Deadline};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::produce_response::PartitionProduceResponse;
use chronik_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use chronik_protocol::records::{BatchBuilder, BatchOptions, BuildError, Compression, Header};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId, TimestampMs};

use super::{Partitioner, RecordHeader};
use crate::error::{AdminError, reason, to_error};
use crate::layout::Layout;
use crate::text::{counted, shell_quote};

/// The number of bytes buffered before a send: half of a topic's default `max.message.bytes`.
pub const BATCH_BYTES_MAX: usize = 512 * 1024;
/// The maximum encoding overhead of a record, excluding headers.
const RECORD_EXTRA_BYTES: usize = 32;
/// The retry backoff while a partition has no leader or too few in-sync replicas.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// A record to be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRecord {
    /// The partition. If `None`, it is chosen by key.
    pub partition: Option<i32>,
    /// The timestamp. If `None`, the send time is used.
    pub timestamp: Option<TimestampMs>,
    /// The key.
    pub key: Option<Bytes>,
    /// The value. `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Vec<RecordHeader>,
}

impl NewRecord {
    /// Returns an upper limit of the record's size in an uncompressed batch.
    pub(super) fn size_bytes(&self) -> usize {
        let headers = self.headers.iter();
        let header_bytes: usize =
            headers.map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len) + 10).sum();
        let payload_bytes = [&self.key, &self.value].into_iter().flatten().map(Bytes::len).sum::<usize>();
        payload_bytes + header_bytes + RECORD_EXTRA_BYTES
    }
}

/// The location of a batch that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition.
    pub partition: i32,
    /// The offset of the first record.
    pub first_offset: i64,
    /// The number of records.
    pub count: usize,
}

/// Writes to one topic. Batches that are retried after a connection failure are not duplicated.
#[derive(Debug)]
pub struct Producer {
    client: Client,
    layout: Layout,
    topic: Arc<str>,
    /// The producer id and epoch.
    identity: (ProducerId, ProducerEpoch),
    /// Sequence number of the next record, by partition.
    sequences: BTreeMap<i32, i32>,
    /// The buffered records, by partition.
    waiting: BTreeMap<i32, Vec<NewRecord>>,
    waiting_bytes: usize,
    /// The batches that the latest send has written.
    sent: Vec<RecordMetadata>,
    /// Selects the partition for records without a key. It advances with each send.
    round_robin: usize,
    compression: Compression,
    partitioner: Partitioner,
}

impl Producer {
    /// Creates a producer for a topic. `seed` selects the first partition for records without a key.
    pub fn new(client: Client, topic: &str, seed: u64, deadline: Deadline) -> Result<Self, AdminError> {
        let layout = target_layout(&client, topic, deadline)?;
        let identity = init_producer(&client, topic, deadline)?;
        Ok(Self {
            client,
            layout,
            topic: topic.into(),
            identity,
            sequences: BTreeMap::new(),
            waiting: BTreeMap::new(),
            waiting_bytes: 0,
            sent: Vec::new(),
            round_robin: usize::try_from(seed % 65_536).unwrap_or(0),
            compression: Compression::None,
            partitioner: Partitioner::default(),
        })
    }

    /// Returns its client, its topic, and the layout of that.
    pub(super) fn target(&self) -> (&Client, &str, &Layout) {
        (&self.client, &self.topic, &self.layout)
    }

    /// Sets the compression codec of the batches.
    #[must_use]
    pub fn with_compression(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// Sets the partitioner for the records that have a key and no partition.
    #[must_use]
    pub fn with_partitioner(self, partitioner: Partitioner) -> Self {
        Self { partitioner, ..self }
    }

    /// Buffers a record. Returns true if the buffer is full and the caller should [send](Self::send).
    pub fn add(&mut self, record: NewRecord) -> Result<bool, AdminError> {
        let partition = self.partition_of(&record)?;
        self.waiting_bytes += record.size_bytes();
        self.waiting.entry(partition).or_default().push(record);
        Ok(self.waiting_bytes >= BATCH_BYTES_MAX)
    }

    /// Returns the partition that a record gets if it is added now.
    pub(super) fn partition_of(&self, record: &NewRecord) -> Result<i32, AdminError> {
        let count = self.layout.topics.get(&self.topic).map_or(0, |topic| topic.partitions.len());
        match record.partition.or_else(|| self.partitioner.partition(record.key.as_deref(), count)) {
            Some(partition) if usize::try_from(partition).is_ok_and(|partition| partition < count) => {
                Ok(partition)
            }
            Some(partition) => Err(AdminError::Invalid(format!(
                "partition {partition} does not exist: {} has {}; choose one that exists, or partition by key \
                 (--by-key)",
                self.topic,
                counted(count, "partition")
            ))),
            None => Ok(i32::try_from(self.round_robin % count.max(1)).unwrap_or(0)),
        }
    }

    /// Returns the batches that the latest send has written, also if it has failed.
    pub fn sent(&self) -> &[RecordMetadata] {
        &self.sent
    }

    /// Sends the buffered records and waits until all in-sync replicas have them. `now` is used for records without a
    /// timestamp.
    pub fn send(&mut self, now: TimestampMs, deadline: Deadline) -> Result<(), AdminError> {
        self.waiting_bytes = 0;
        self.sent.clear();
        self.round_robin = self.round_robin.wrapping_add(1);
        let mut parts: Vec<(i32, Vec<NewRecord>)> = std::mem::take(&mut self.waiting).into_iter().collect();
        while !parts.is_empty() {
            // Send one batch per partition at a time, to preserve their order.
            let mut round = BTreeMap::new();
            let mut later = Vec::new();
            for (partition, records) in parts {
                match round.entry(partition) {
                    std::collections::btree_map::Entry::Vacant(entry) => {
                        entry.insert(records);
                    }
                    std::collections::btree_map::Entry::Occupied(_) => later.push((partition, records)),
                }
            }
            parts = self.send_round(round, now, deadline)?;
            parts.extend(later);
        }
        Ok(())
    }

    /// Sends one batch to each partition. Returns the batches to retry, split in half if they were too large.
    fn send_round(
        &mut self,
        round: BTreeMap<i32, Vec<NewRecord>>,
        now: TimestampMs,
        deadline: Deadline,
    ) -> Result<Vec<(i32, Vec<NewRecord>)>, AdminError> {
        let requests = self.requests(&round, now, deadline)?;
        let mut outcomes: BTreeMap<i32, PartitionProduceResponse> = BTreeMap::new();
        // After a failure, the other partitions' batches must still be counted.
        let (mut retriable_error, mut failure) = (None, None);
        for response in self.client.each(requests, deadline).into_values() {
            match response {
                Ok(response) => {
                    let topics = response.responses.into_iter().flat_map(|topic| topic.partition_responses);
                    outcomes.extend(topics.map(|partition| (partition.index, partition)));
                }
                Err(error) if error.is_silence() => retriable_error = Some(AdminError::Client(error)),
                Err(error) => failure = Some(AdminError::Client(error)),
            }
        }
        let mut retries = Vec::new();
        for (partition, mut records) in round {
            let topic = &self.topic;
            let operation = || format!("cannot write to {topic}-{partition}");
            let Some(outcome) = outcomes.get(&partition) else {
                retries.push((partition, records));
                continue;
            };
            match to_error(outcome.error_code) {
                None | Some(ErrorCode::DuplicateSequenceNumber) => {
                    let sequence = self.sequences.entry(partition).or_default();
                    *sequence = next_sequence(*sequence, records.len());
                    self.sent.push(RecordMetadata {
                        partition,
                        first_offset: outcome.base_offset,
                        count: records.len(),
                    });
                }
                Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) if records.len() > 1 => {
                    let second = records.split_off(records.len() / 2);
                    retries.push((partition, records));
                    retries.push((partition, second));
                }
                Some(ErrorCode::MessageTooLarge) => {
                    let advice = "the record exceeds the topic's max.message.bytes";
                    failure = Some(AdminError::rejected(operation(), outcome.error_code, Some(advice)));
                }
                Some(error) if error.is_retriable() => {
                    let reason = reason(outcome.error_code, outcome.error_message.as_deref());
                    retriable_error = Some(AdminError::Unavailable { operation: operation(), reason });
                    retries.push((partition, records));
                }
                Some(_) => {
                    let faults = outcome
                        .record_errors
                        .iter()
                        .filter_map(|fault| fault.batch_index_error_message.as_deref());
                    let message = faults.chain(outcome.error_message.as_deref()).next();
                    failure = Some(AdminError::rejected(operation(), outcome.error_code, message));
                }
            }
        }
        if let Some(failure) = failure {
            return Err(failure);
        }
        if retriable_error.is_some() || outcomes.is_empty() {
            if !deadline.pause(RETRY_BACKOFF) {
                return Err(retriable_error.unwrap_or_else(|| AdminError::Unavailable {
                    operation: format!("cannot write to {}", self.topic),
                    reason: "its partitions have no leader; run 'chronik status' for details".to_owned(),
                }));
            }
            self.layout = Layout::fetch(&self.client, [&*self.topic], deadline)?;
        }
        Ok(retries)
    }

    fn requests(
        &self,
        round: &BTreeMap<i32, Vec<NewRecord>>,
        now: TimestampMs,
        deadline: Deadline,
    ) -> Result<BTreeMap<i32, ProduceRequest>, AdminError> {
        const ALL: i16 = -1;
        let timeout = deadline.remaining().unwrap_or_default();
        let partitions =
            self.layout.topics.get(&self.topic).map_or_default(|topic| topic.partitions.as_slice());
        let mut requests: BTreeMap<i32, ProduceRequest> = BTreeMap::new();
        for (index, records) in round {
            let leader =
                partitions.iter().find(|partition| partition.index == *index).and_then(|it| it.leader);
            let Some(leader) = leader else { continue };
            let request = requests.entry(leader).or_insert_with(|| ProduceRequest {
                acks: ALL,
                timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
                topic_data: vec![TopicProduceData {
                    name: self.topic.to_string(),
                    ..TopicProduceData::default()
                }],
                ..ProduceRequest::default()
            });
            let records = Some(self.batch(*index, records, now)?);
            if let Some(topic) = request.topic_data.first_mut() {
                topic.partition_data.push(PartitionProduceData { index: *index, records });
            }
        }
        Ok(requests)
    }

    fn batch(&self, partition: i32, records: &[NewRecord], now: TimestampMs) -> Result<Bytes, AdminError> {
        let options = BatchOptions {
            producer_id: self.identity.0,
            producer_epoch: self.identity.1,
            base_sequence: self.sequences.get(&partition).copied().unwrap_or(0),
            compression: self.compression,
            ..BatchOptions::default()
        };
        encode(options, records, now).map_err(|error| {
            AdminError::Invalid(format!("cannot encode a record for {}-{partition}: {error}", self.topic))
        })
    }
}

/// Gets the id and epoch of a new idempotent producer. `topic` is named if the user lacks a permission.
pub fn init_producer(
    client: &Client,
    topic: &str,
    deadline: Deadline,
) -> Result<(ProducerId, ProducerEpoch), AdminError> {
    let request = InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
        ..InitProducerIdRequest::default()
    };
    let response = loop {
        let response = client.any(&request, deadline)?;
        match to_error(response.error_code) {
            None => break response,
            Some(error) if error.is_retriable() && deadline.pause(RETRY_BACKOFF) => {}
            Some(error) => {
                // The error code names the cluster, but WRITE on any topic is enough.
                let need = error.is_denial().then(|| format!("it requires WRITE on topic {topic}"));
                return Err(AdminError::rejected(
                    "cannot initialize the producer",
                    response.error_code,
                    need.as_deref(),
                ));
            }
        }
    };
    Ok((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch)))
}

pub(super) fn encode(
    options: BatchOptions,
    records: &[NewRecord],
    now: TimestampMs,
) -> Result<Bytes, BuildError> {
    let mut batch = BatchBuilder::new(options);
    for record in records {
        let headers = record.headers.iter();
        let headers: Vec<Header<'_>> =
            headers.map(|(name, value)| Header { key: name, value: value.as_deref() }).collect();
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        batch.append(record.timestamp.unwrap_or(now), key, value, &headers)?;
    }
    Ok(batch.finish()?.freeze())
}

/// Fetches the metadata of a topic to write to. A misspelled name must not create a topic.
pub(super) fn target_layout(client: &Client, topic: &str, deadline: Deadline) -> Result<Layout, AdminError> {
    match Layout::fetch(client, [topic], deadline) {
        Err(AdminError::Invalid(_)) => Err(AdminError::Invalid(format!(
            "topic {topic} does not exist; create it with 'chronik topic create {} --if-not-exists', or run \
             'chronik topic list' to see all topics",
            shell_quote(topic)
        ))),
        result => result,
    }
}

/// Advances a sequence number, wrapping to zero after `i32::MAX`.
fn next_sequence(sequence: i32, count: usize) -> i32 {
    let next = i64::from(sequence) + i64::try_from(count).unwrap_or(0);
    i32::try_from(next % (i64::from(i32::MAX) + 1)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_wrap_to_zero_within_a_batch() {
        assert_eq!([1, 2, 5].map(|count| next_sequence(i32::MAX - 1, count)), [i32::MAX, 0, 3]);
    }
}
