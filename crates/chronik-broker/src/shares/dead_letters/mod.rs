//! Writes the rejected and undeliverable records of a share partition to its group's dead-letter queue (KIP-1191).
//!
//! The broker writes as itself, so the topic's name and its opt-in are the only access control. A dead letter is adapted
//! to its topic if possible, and otherwise retried for as long as the group names a queue (SHARE-4, ADR 60). Between
//! attempts only its offset is kept, in the share partition's bounded window.

mod batch;

use std::sync::Arc;

use bytes::BytesMut;
use chronik_controller::{TopicOperation, check};
use chronik_log::{AppendOrigin, PendingBatch};
use chronik_metadata::{ConfigResource, MetadataImage, TopicImage};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{ProduceRequest, ProduceResponse};
use chronik_share::DeadLetters;
use chronik_types::{ErrorCode, Now, PartitionIndex, validate_topic_name};
use parking_lot::Mutex;

use super::{ShareLeader, Shares, add};
use crate::partition::Partition;
pub(crate) use batch::restamp_dead_letters;
use batch::{Adaptation, Built, Source};

/// The topic config with which a topic opts in.
const OPT_IN: &str = "errors.deadletterqueue.group.enable";
/// The maximum number of records in one write.
pub(super) const DEAD_LETTERS_MAX: usize = 500;
/// The first version that names topics by id, so that a recreated topic is not written to.
const PRODUCE_VERSION: i16 = 13;
const PRODUCE_TIMEOUT_MS: u16 = 5_000;

/// Why dead letters must wait.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DeadLetterError {
    #[error("the name is invalid; correct the group config errors.deadletterqueue.topic.name")]
    InvalidName,
    #[error("the name lacks the prefix in errors.deadletterqueue.topic.name.prefix; name another topic")]
    WrongPrefix,
    #[error("the topic does not exist; create it with {OPT_IN}=true")]
    MissingTopic,
    #[error("the creation of the topic has failed with {0}; create it with {OPT_IN}=true")]
    Creation(ErrorCode),
    #[error("the topic has not opted in; set {OPT_IN}=true")]
    NoOptIn,
    /// A role of the topic refuses them.
    #[error("{0}")]
    Refused(String),
    #[error(
        "the topic requires schemas, which dead letters may lack; disable its validation, or name another topic"
    )]
    Validated,
    #[error("the headers of one record exceed the topic's size limit; raise max.message.bytes")]
    TooLarge,
    #[error("the write has failed with {0}; check the topic's leaders and in-sync replicas")]
    Write(ErrorCode),
    #[error(
        "reading the records has failed with {0}; if they are lost, unset errors.deadletterqueue.copy.record.enable"
    )]
    Read(ErrorCode),
    #[error("the records are not readable yet")]
    Pending,
}

/// The records that are finished.
pub(super) type Outcome = Result<Vec<DeadLetters>, DeadLetterError>;

/// Whether a topic has opted in as a dead-letter queue. Other nodes may produce only to these.
pub(crate) fn accepts_dead_letters(image: &MetadataImage, topic: &str) -> bool {
    !topic.starts_with("__")
        && image
            .config(&ConfigResource::Topic(topic.into()), OPT_IN)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Whether a topic validates its records. Dead letters would break that guarantee.
fn requires_schemas(image: &MetadataImage, topic: &str) -> bool {
    let configs = image.configs(&ConfigResource::Topic(topic.into()));
    configs
        .is_some_and(|configs| configs.iter().any(|(name, it)| crate::config::enables_validation(name, it)))
}

impl Shares {
    /// Writes the first of `letters`, and reports the outcome to the leader, possibly before this returns.
    pub(super) fn write_dead_letters(
        self: &Arc<Self>,
        now: Now,
        leader: &Arc<ShareLeader>,
        letters: &[DeadLetters],
    ) {
        let log = leader.partition().log();
        let (shares, leader, letters) = (Arc::clone(self), Arc::clone(leader), letters.to_vec());
        let write = move || {
            if let Err(error) = shares.start_write(now, &leader, &letters, Adaptation::NONE) {
                leader.dead_letters_written(now, Err(error));
            }
        };
        // The records may have to be read from the disk, and this may be the timer thread.
        if !log.offload(write.clone()) {
            write();
        }
    }

    /// Unless this fails, it reports an outcome to the leader.
    fn start_write(
        self: &Arc<Self>,
        now: Now,
        leader: &Arc<ShareLeader>,
        letters: &[DeadLetters],
        adaptation: Adaptation,
    ) -> Result<(), DeadLetterError> {
        let cluster = &self.partitions.cluster;
        let (image, settings) = (cluster.metadata.image(), self.settings(&leader.id().group));
        let Some(name) = settings.dead_letter_topic else {
            self.discard(now, leader, letters);
            return Ok(());
        };
        let Some(topic) = self.find_queue(&image, &name)? else {
            self.create_queue(leader, name);
            return Ok(());
        };
        let source = Source { leader, remote: &self.remote, copies: settings.copies_dead_letters };
        let Built { batch, letters, truncated_count } =
            source.build(now, letters, &cluster.log_config_of(&image, &topic.name), adaptation)?;
        leader.retire_if_deposed(now).map_err(|_| DeadLetterError::Pending)?;
        let (shares, leader) = (Arc::clone(self), Arc::clone(leader));
        let index = leader.id().index % i32::try_from(topic.partition_count().max(1)).unwrap_or(i32::MAX);
        self.produce(now, topic, PartitionIndex(index), batch, move |now, error| {
            if error.is_none() {
                shares.record_written(&leader, &letters, truncated_count);
                return leader.dead_letters_written(now, Ok(letters));
            }
            let adapted = adaptation.after(error, letters.len());
            if let Err(error) = adapted.and_then(|next| shares.start_write(now, &leader, &letters, next)) {
                leader.dead_letters_written(now, Err(error));
            }
        });
        Ok(())
    }

    /// Returns a topic that may receive dead letters, or `None` if this broker must create it.
    fn find_queue<'a>(
        &self,
        image: &'a MetadataImage,
        name: &str,
    ) -> Result<Option<&'a TopicImage>, DeadLetterError> {
        let cluster = &self.partitions.cluster;
        if validate_topic_name(name).is_err() || name.starts_with("__") {
            return Err(DeadLetterError::InvalidName);
        } else if !name.starts_with(&cluster.dead_letter_prefix()) {
            return Err(DeadLetterError::WrongPrefix);
        }
        check(image, name, TopicOperation::WriteDeadLetters)
            .map_err(|error| DeadLetterError::Refused(error.message))?;
        match image.topic(name) {
            Some(_) if requires_schemas(image, name) => Err(DeadLetterError::Validated),
            Some(topic) if accepts_dead_letters(image, name) => Ok(Some(topic)),
            Some(_) => Err(DeadLetterError::NoOptIn),
            None if cluster.creates_dead_letter_queues() => Ok(None),
            None => Err(DeadLetterError::MissingTopic),
        }
    }

    fn record_written(&self, leader: &ShareLeader, letters: &[DeadLetters], truncated_count: i64) {
        add(&self.counters.written_dead_letters, count(letters));
        add(&self.counters.truncated_dead_letters, truncated_count);
        if 0 < truncated_count {
            tracing::warn!(
                group = &*leader.id().group,
                topic = &*leader.partition().topic,
                partition = leader.id().index,
                records = truncated_count,
                "wrote dead letters with only their headers, because the records exceed the queue's max.message.bytes \
                 or segment.bytes, or no longer exist"
            );
        }
    }

    /// Archives the waiting records of a group whose queue an operator has removed.
    fn discard(&self, now: Now, leader: &Arc<ShareLeader>, letters: &[DeadLetters]) {
        add(&self.counters.failed_dead_letters, count(letters));
        tracing::warn!(
            group = &*leader.id().group,
            topic = &*leader.partition().topic,
            partition = leader.id().index,
            first_offset = letters.first().map(|letters| letters.first),
            records = count(letters),
            "archived records without a dead letter, because the group no longer has a dead-letter queue"
        );
        leader.dead_letters_written(now, Ok(letters.to_vec()));
    }

    fn create_queue(&self, leader: &Arc<ShareLeader>, name: String) {
        let (clock, leader) = (Arc::clone(&self.partitions.cluster.clock), Arc::clone(leader));
        // Compaction would remove dead letters with equal keys.
        let configs =
            [(OPT_IN, "true"), ("cleanup.policy", "delete"), ("message.timestamp.type", "LogAppendTime")];
        self.controller.create_with_configs(name, &configs, move |error| {
            leader.dead_letters_written(
                clock.now(),
                error.map(DeadLetterError::Creation).map_or(Ok(Vec::new()), Err),
            );
        });
    }

    /// Appends to a partition of this broker, with the checks and the timeout of a Produce request.
    fn append(
        &self,
        now: Now,
        partition: &Arc<Partition>,
        batch: BytesMut,
        done: impl FnOnce(Now, ErrorCode) + Send + 'static,
    ) {
        if partition.has_enough_in_sync() == Some(false) {
            return done(now, ErrorCode::NotEnoughReplicas);
        }
        let done = Arc::new(Mutex::new(Some(done)));
        let finish = move |now, error| {
            let first = done.lock().take();
            if let Some(done) = first {
                done(now, error);
            }
        };
        let (time_out, queue) = (finish.clone(), Arc::clone(partition));
        let deadline = now.monotonic.plus_ms(PRODUCE_TIMEOUT_MS.into());
        self.partitions.cluster.timers.run_at(deadline, move |now| time_out(now, ErrorCode::RequestTimedOut));
        partition.append_in(
            now,
            partition.leader_epoch(),
            PendingBatch::new(batch, AppendOrigin::Client),
            Box::new(move |now, outcome| match outcome {
                Ok(_) if queue.has_enough_in_sync() == Some(false) => {
                    finish(now, ErrorCode::NotEnoughReplicasAfterAppend);
                }
                Ok(_) => finish(now, ErrorCode::None),
                Err(error) => finish(now, error.error_code()),
            }),
        );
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
                Ok(partition) => self.append(now, &partition, batch, done),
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
                    timeout_ms: PRODUCE_TIMEOUT_MS.into(),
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
                        let error = code.and_then(ErrorCode::from_code);
                        done(now, error.unwrap_or(ErrorCode::NetworkException));
                    },
                );
            }
        }
    }
}

fn count(letters: &[DeadLetters]) -> i64 {
    letters.iter().map(DeadLetters::count).sum()
}
