//! Writes the rejected and undeliverable records of a share partition to its group's dead-letter queue (KIP-1191).
//!
//! The broker writes as itself, so the topic's name and its opt-in are the only access control. Retriable errors are
//! retried without limit. If the queue is unusable, the records are archived, counted and logged.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_log::{AppendOrigin, PendingBatch, ReadData, ReadRequest};
use chronik_metadata::{ConfigResource, MetadataImage, TopicImage};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{ProduceRequest, ProduceResponse};
use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchIter, BatchOptions, Header, RecordIter,
};
use chronik_share::DeadLetters;
use chronik_types::{ErrorCode, Now, Offset, PartitionIndex, validate_topic_name};

use super::{ShareLeader, Shares, add};
use crate::coordination::read_region;
use crate::partition::Partition;
use crate::remote::{EvictedRead, Remote};

/// The topic config with which a topic opts in.
const OPT_IN: &str = "errors.deadletterqueue.group.enable";
/// The maximum number of records in one write.
pub(super) const DEAD_LETTERS_MAX: usize = 500;
/// The size from which a write gets no further records.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a decompressed batch from which records are copied.
const INFLATED_BYTES_MAX: usize = 64 << 20;
/// The overhead of a record and of its six headers in a batch, at most.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The first version that names topics by id, so that a recreated topic is not written to.
const PRODUCE_VERSION: i16 = 13;
const PRODUCE_TIMEOUT_MS: i32 = 5_000;

/// The records that are finished, or the retriable error.
pub(super) type Outcome = Result<Vec<DeadLetters>, ErrorCode>;
type Done = Box<dyn FnOnce(Now, Outcome) + Send>;

/// Whether a topic has opted in as a dead-letter queue. Other nodes may produce only to these.
pub(crate) fn accepts_dead_letters(image: &MetadataImage, topic: &str) -> bool {
    !topic.starts_with("__")
        && image
            .config(&ConfigResource::Topic(topic.into()), OPT_IN)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

impl Shares {
    /// Writes the first of `letters`. Calls `done` once, possibly before this returns.
    pub(super) fn write_dead_letters(
        self: &Arc<Self>,
        now: Now,
        leader: &Arc<ShareLeader>,
        letters: &[DeadLetters],
        done: Done,
    ) {
        let cluster = &self.partitions.cluster;
        let (image, settings) = (cluster.metadata.image(), self.settings(&leader.id().group));
        let Some(name) = settings.dead_letter_topic else {
            // The group no longer has a queue.
            return done(now, Ok(letters.to_vec()));
        };
        let config = &cluster.config.shares;
        let fail = |cause: &str| self.give_up(leader, &name, letters.to_vec(), cause);
        let topic = match image.topic(&name) {
            _ if validate_topic_name(&name).is_err() || name.starts_with("__") => {
                return done(now, fail("its name is invalid"));
            }
            _ if !name.starts_with(&config.dead_letter_topic_prefix) => {
                return done(
                    now,
                    fail("its name lacks the prefix in errors.deadletterqueue.topic.name.prefix"),
                );
            }
            Some(topic) if accepts_dead_letters(&image, &name) => topic,
            Some(_) => return done(now, fail("it does not have errors.deadletterqueue.group.enable=true")),
            None if config.creates_dead_letter_topics => {
                return self.create_queue(leader, name, letters.to_vec(), done);
            }
            None => {
                return done(
                    now,
                    fail("it does not exist; create it with errors.deadletterqueue.group.enable=true"),
                );
            }
        };
        let size_max = cluster.log_config_of(&image, &topic.name).max_message_bytes;
        let source = Source { leader, remote: &self.remote, copies: settings.copies_dead_letters };
        let (batch, letters) = match source.batch(now, letters, size_max) {
            Ok(built) => built,
            Err(error) => return done(now, Err(error)),
        };
        let (shares, leader) = (Arc::clone(self), Arc::clone(leader));
        let index = leader.id().index % i32::try_from(topic.partition_count().max(1)).unwrap_or(i32::MAX);
        self.produce(now, topic, PartitionIndex(index), batch, move |now, error| {
            let outcome = if error.is_none() {
                add(&shares.counters.written_dead_letters, count(&letters));
                Ok(letters)
            } else if error.is_retriable() {
                Err(error)
            } else {
                shares.give_up(&leader, &name, letters, &format!("it has refused them with {error}"))
            };
            done(now, outcome);
        });
    }

    #[expect(clippy::unnecessary_wraps, reason = "it is the outcome of a write")]
    fn give_up(&self, leader: &ShareLeader, queue: &str, letters: Vec<DeadLetters>, cause: &str) -> Outcome {
        add(&self.counters.failed_dead_letters, count(&letters));
        let (id, first_offset) = (leader.id(), letters.first().map(|letters| letters.first));
        tracing::error!(
            group = &*id.group,
            topic = &*leader.partition().topic,
            partition = id.index,
            first_offset,
            records = count(&letters),
            queue,
            "archived records without a dead letter, because the dead-letter queue is unusable: {cause}"
        );
        Ok(letters)
    }

    fn create_queue(
        self: &Arc<Self>,
        leader: &Arc<ShareLeader>,
        name: String,
        letters: Vec<DeadLetters>,
        done: Done,
    ) {
        let (shares, leader) = (Arc::clone(self), Arc::clone(leader));
        // Dead letters may have no key, which a compacted topic refuses.
        let configs =
            [(OPT_IN, "true"), ("cleanup.policy", "delete"), ("message.timestamp.type", "LogAppendTime")];
        self.controller.create_with_configs(name.clone(), &configs, move |error| {
            // A cluster has too few brokers only for a while.
            let outcome = match error
                .filter(|error| !error.is_retriable() && *error != ErrorCode::InvalidReplicationFactor)
            {
                Some(error) => {
                    shares.give_up(&leader, &name, letters, &format!("its creation has failed with {error}"))
                }
                None => error.map_or(Ok(Vec::new()), Err),
            };
            done(shares.partitions.cluster.clock.now(), outcome);
        });
    }

    /// Appends a batch with `acks=all`, here or at the partition's leader.
    fn produce(
        &self,
        now: Now,
        topic: &TopicImage,
        index: PartitionIndex,
        batch: BytesMut,
        done: impl FnOnce(Now, ErrorCode) + Send + 'static,
    ) {
        let cluster = &self.partitions.cluster;
        match topic.partition(index).and_then(|partition| cluster.known_leader(partition)) {
            None => done(now, ErrorCode::LeaderNotAvailable),
            Some(node) if node == cluster.node_id() => match self.partitions.partition_of(topic, index) {
                Ok(partition) => partition.append_in(
                    now,
                    partition.leader_epoch(),
                    PendingBatch::new(batch, AppendOrigin::Client),
                    Box::new(move |now, outcome| {
                        done(now, outcome.map_or_else(|error| error.error_code(), |_| ErrorCode::None));
                    }),
                ),
                Err(error) => done(now, error),
            },
            Some(node) => {
                let partition_data =
                    vec![PartitionProduceData { index: index.get(), records: Some(batch.freeze()) }];
                let topic_data =
                    vec![TopicProduceData { topic_id: topic.id, partition_data, ..Default::default() }];
                let request = ProduceRequest {
                    transactional_id: None,
                    acks: -1,
                    timeout_ms: PRODUCE_TIMEOUT_MS,
                    topic_data,
                };
                self.dead_letter_channel.send(
                    node,
                    request,
                    PRODUCE_VERSION,
                    move |now, response: Option<ProduceResponse>| {
                        let code = response.and_then(|it| {
                            Some(it.responses.first()?.partition_responses.first()?.error_code)
                        });
                        // The other node may not have applied the topic's opt-in yet. If it was withdrawn, the retry finds that.
                        let error = code
                            .and_then(ErrorCode::from_code)
                            .filter(|error| *error != ErrorCode::TopicAuthorizationFailed);
                        done(now, error.unwrap_or(ErrorCode::NetworkException));
                    },
                );
            }
        }
    }
}

fn count(letters: &[DeadLetters]) -> i64 {
    letters.iter().map(|letters| letters.last - letters.first + 1).sum()
}

/// A record's key and value.
type Contents = (Option<Vec<u8>>, Option<Vec<u8>>);

/// The share partition whose records become dead letters.
struct Source<'a> {
    leader: &'a ShareLeader,
    remote: &'a Remote,
    copies: bool,
}

impl Source<'_> {
    /// Builds a batch of the first letters that fit in `size_max`, and returns which they are. A record that is too
    /// large, or no longer exists, gets only its headers.
    fn batch(
        &self,
        now: Now,
        letters: &[DeadLetters],
        size_max: usize,
    ) -> Result<(BytesMut, Vec<DeadLetters>), ErrorCode> {
        let each = letters.iter().flat_map(|all| {
            (all.first..=all.last).map(|offset| DeadLetters { first: offset, last: offset, ..*all })
        });
        let mut each: Vec<_> = each.take(DEAD_LETTERS_MAX).collect();
        let mut contents = BTreeMap::new();
        if self.copies {
            let read_end = read_contents(self.remote, self.leader.partition(), &each, &mut contents)?;
            each.retain(|letter| letter.first < read_end);
        }
        let (mut builder, mut size_bytes) = (BatchBuilder::new(BatchOptions::default()), BATCH_HEADER_BYTES);
        let mut written = Vec::new();
        for letter in each {
            let texts = self.headers(&letter);
            let headers = texts
                .each_ref()
                .map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) });
            let header_bytes = RECORD_OVERHEAD_BYTES
                + texts.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            let bytes_of =
                |(key, value): &Contents| header_bytes + key.iter().chain(value).map(Vec::len).sum::<usize>();
            let copy =
                contents.remove(&letter.first).filter(|copy| BATCH_HEADER_BYTES + bytes_of(copy) <= size_max);
            let copy = copy.unwrap_or_default();
            size_bytes += bytes_of(&copy);
            if !written.is_empty() && size_max.min(WRITE_BYTES_MAX) < size_bytes {
                break;
            }
            builder
                .append(now.wall, copy.0.as_deref(), copy.1.as_deref(), &headers)
                .map_err(|_| ErrorCode::UnknownServerError)?;
            written.push(letter);
        }
        Ok((builder.finish().map_err(|_| ErrorCode::UnknownServerError)?, written))
    }

    /// Kafka's headers, with Kafka's messages.
    fn headers(&self, letter: &DeadLetters) -> [(&'static str, String); 6] {
        let id = self.leader.id();
        let message = if letter.is_rejected {
            "Offset rejected by client."
        } else {
            "Offset delivery count exceeded the threshold."
        };
        [
            ("__dlq.errors.topic", self.leader.partition().topic.to_string()),
            ("__dlq.errors.partition", id.index.to_string()),
            ("__dlq.errors.offset", letter.first.to_string()),
            ("__dlq.errors.group", id.group.to_string()),
            ("__dlq.errors.delivery.count", letter.delivery_count.to_string()),
            ("__dlq.errors.message", message.to_owned()),
        ]
    }
}

/// Reads the records of the first letters, which are single offsets, in one read of the log. Returns the offset up to
/// which it has looked for them, which is beyond the first.
fn read_contents(
    remote: &Remote,
    partition: &Partition,
    letters: &[DeadLetters],
    contents: &mut BTreeMap<i64, Contents>,
) -> Result<i64, ErrorCode> {
    let first = letters.first().map_or(0, |letter| letter.first);
    let log_start_offset = partition.log().retained_start_offset().get();
    if first < log_start_offset {
        return Ok(log_start_offset);
    }
    let request = ReadRequest {
        start_offset: Offset(first),
        max_bytes: WRITE_BYTES_MAX,
        at_least_one_batch: true,
        upper_bound_offset: partition.high_watermark(),
    };
    let read = if request.start_offset < partition.log().log_start_offset() {
        match remote.read(partition, request, (None, 0), None)? {
            EvictedRead::Found { read, .. } => read,
            EvictedRead::Pending => return Err(ErrorCode::OffsetNotAvailable),
            EvictedRead::Gap(end) => return Ok(end.get()),
        }
    } else {
        partition.log().read(request).map_err(|_| ErrorCode::KafkaStorageError)?
    };
    let chunks: Vec<Bytes> = match read.data {
        ReadData::Empty if read.is_held_back || request.upper_bound_offset <= request.start_offset => {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        ReadData::Empty => Vec::new(),
        ReadData::Memory(chunks) => chunks,
        ReadData::File(region) => vec![read_region(&region).map_err(|_| ErrorCode::KafkaStorageError)?],
    };
    let is_wanted = |from: i64, to: i64| {
        letters.get(letters.partition_point(|it| it.first < from)).is_some_and(|it| it.first <= to)
    };
    let mut copied_bytes = 0;
    for batch in chunks.iter().flat_map(|chunk| BatchIter::new(chunk).map_while(Result::ok)) {
        let last = batch.header.last_offset().map_or(-1, Offset::get);
        // A batch that cannot be decoded may be why its records were rejected. They get only their headers.
        let is_readable =
            is_wanted(batch.header.base_offset.get(), last) && batch.header.check_crc(batch.bytes).is_ok();
        let Some(Ok(mut records)) = is_readable.then(|| RecordIter::new(batch.bytes, INFLATED_BYTES_MAX))
        else {
            continue;
        };
        while let Ok(Some(record)) = records.next_record() {
            let offset = record.offset.get();
            if is_wanted(offset, offset) {
                copied_bytes +=
                    record.key.iter().chain(&record.value).map(|bytes| bytes.len()).sum::<usize>();
                contents.insert(offset, (record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec)));
                if WRITE_BYTES_MAX <= copied_bytes {
                    return Ok(offset + 1);
                }
            }
        }
    }
    Ok(read.next_offset.get().max(first + 1))
}
