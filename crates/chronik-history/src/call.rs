//! The calls of a history. A history file has one call per line, as JSON.

use std::fmt;
use std::ops::Range;

use serde::Deserialize;

/// One request of a client. A retry is another call, unless a client library hides it.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Call {
    /// When the client sent it. All clients of a history share a clock.
    pub start_ms: u64,
    /// When the client received the response, or stopped waiting.
    pub end_ms: u64,
    /// Whether it took effect. Reads are recorded only if they succeed.
    pub outcome: Outcome,
    /// What the client sent and received.
    pub operation: Operation,
}

/// What a client knows about the effect of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Outcome {
    /// It has taken effect. A produce request needs `acks=all` for that.
    Success,
    /// It will never take effect.
    Refusal,
    /// It may take effect at any time after its start, or never.
    Unknown,
}

/// A partition. Its topic is identified by id, because names are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Partition {
    /// The topic id.
    pub topic: u128,
    /// The partition's index.
    pub index: i32,
}

/// The content of a record, which is unique in its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Value {
    /// The producer.
    pub producer: u32,
    /// Increases in the order in which that producer sends its records.
    pub number: u64,
}

impl Value {
    /// This value and the following ones of its producer.
    pub(crate) fn sequence(self, count: u32) -> impl Iterator<Item = Self> {
        (self.number..self.number.saturating_add(count.into())).map(move |number| Self { number, ..self })
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {} of producer {}", self.number, self.producer)
    }
}

/// Consecutive values at consecutive offsets.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Run {
    /// The first offset.
    pub offset: i64,
    /// The first value.
    pub first: Value,
    /// The number of records.
    pub count: u32,
}

impl Run {
    pub(crate) fn records(self) -> impl Iterator<Item = (i64, Value)> {
        (self.offset..i64::MAX).zip(self.first.sequence(self.count))
    }
}

/// The kind of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Delivery {
    /// Each call may store its values.
    Plain,
    /// Values are stored at most once, and in order.
    Idempotent,
    /// The same, within the transaction that has this unique number.
    Transactional(u64),
}

/// A produce request. Two calls have either the same values or none in common.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Produce {
    /// The partition.
    pub partition: Partition,
    /// The kind of the producer.
    pub delivery: Delivery,
    /// The first value.
    pub first: Value,
    /// The number of consecutive values.
    pub count: u32,
    /// The key of the records, unless no other record has it.
    pub key: Option<u64>,
    /// Their size in the request. Only `retention.bytes` needs it.
    #[serde(default)]
    pub size_bytes: u64,
    /// The first offset, if the response has one.
    pub offset: Option<i64>,
    /// Whether it was refused for its sequence number, although no earlier batch was outstanding.
    #[serde(default)]
    pub is_out_of_sequence: bool,
}

/// The records that a consumer has received.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Read {
    /// The partition.
    pub partition: Partition,
    /// Whether the isolation level is `read_committed`.
    pub is_read_committed: bool,
    /// The offsets that the consumer has passed. Empty if it expects only some records, as in a share group.
    pub offsets: Range<i64>,
    /// The records, in the order of their arrival.
    pub runs: Vec<Run>,
}

impl Read {
    pub(crate) fn records(&self) -> impl Iterator<Item = (i64, Value)> {
        self.runs.iter().flat_map(|run| run.records())
    }
}

/// A group's offset in a partition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupOffset {
    /// The group.
    pub group: String,
    /// The index of the partition. A group consumes one topic, which is never deleted.
    pub index: i32,
    /// The generation of the member, in which earlier generations can no longer commit. Otherwise 0.
    pub generation: i32,
    /// The offset, or -1 if the group has none.
    pub offset: i64,
}

/// The configs that let a topic remove records. Each applies from the start of its call.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TopicConfig {
    /// `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
    /// `remote.storage.enable`.
    pub is_tiered: bool,
    /// `retention.ms`.
    pub retention_ms: Option<u64>,
    /// `retention.bytes`.
    pub retention_bytes: Option<u64>,
}

/// A producer id and its epoch. A greater one fences a smaller one.
pub type ProducerEpoch = (i64, i16);

/// What a client has sent and received.
#[derive(Clone, Debug, Deserialize)]
pub enum Operation {
    /// A produce request.
    Produce(Produce),
    /// A fetch request.
    Fetch(Read),
    /// The fetch requests that read a whole partition, from its start offset to its high watermark.
    Scan(Read),
    /// A consumer has moved to this start offset of a partition.
    StartOffset(Partition, i64),
    /// A fetch at this offset has failed with `OFFSET_OUT_OF_RANGE`.
    OutOfRange(Partition, i64),
    /// InitProducerId has returned this producer for a transactional id.
    InitTransactions(String, ProducerEpoch),
    /// A request to commit a transaction. A transaction without one is open or aborted.
    CommitTransaction {
        /// The transactional id.
        id: String,
        /// The producer id and epoch that the client has received.
        producer: ProducerEpoch,
        /// The number of the transaction.
        transaction: u64,
    },
    /// An offset commit. If it has the number of a transaction, it shares the outcome of that.
    CommitOffset(GroupOffset, Option<u64>),
    /// An offset fetch that waits for open transactions.
    FetchOffset(GroupOffset),
    /// A response has named a partition's leader.
    Leader {
        /// The partition.
        partition: Partition,
        /// The leader epoch.
        epoch: i32,
        /// The leader.
        node: i32,
    },
    /// A response has named a topic.
    Topic {
        /// Its name.
        name: String,
        /// Its id.
        id: u128,
    },
    /// An up-to-date node has listed the ids of all topics.
    ListTopics(Vec<u128>),
    /// A request that creates the topic with this name, or changes its configs.
    Configure(String, TopicConfig),
    /// A request to delete records. If it is delayed, it may reach a later topic with that name.
    DeleteRecords {
        /// The name of the topic.
        name: String,
        /// The index of the partition.
        index: i32,
        /// The first offset to keep.
        before: i64,
    },
    /// A request to delete the topic with this name.
    DeleteTopic(String),
    /// From the start of this call on, writes and commits must succeed within this many milliseconds, with their retries.
    Deadline(u64),
}

impl Operation {
    /// The partition whose records or leader it concerns.
    pub(crate) fn partition(&self) -> Option<Partition> {
        match self {
            Self::Produce(Produce { partition, .. })
            | Self::Fetch(Read { partition, .. })
            | Self::Scan(Read { partition, .. })
            | Self::StartOffset(partition, _)
            | Self::OutOfRange(partition, _)
            | Self::Leader { partition, .. } => Some(*partition),
            Self::InitTransactions(..)
            | Self::CommitTransaction { .. }
            | Self::CommitOffset(..)
            | Self::FetchOffset(_)
            | Self::Topic { .. }
            | Self::ListTopics(_)
            | Self::Configure(..)
            | Self::DeleteRecords { .. }
            | Self::DeleteTopic(_)
            | Self::Deadline(_) => None,
        }
    }
}

impl Call {
    pub(crate) fn produce(&self) -> Option<&Produce> {
        if let Operation::Produce(produce) = &self.operation { Some(produce) } else { None }
    }

    pub(crate) fn read(&self) -> Option<&Read> {
        if let Operation::Fetch(read) | Operation::Scan(read) = &self.operation { Some(read) } else { None }
    }

    pub(crate) fn scan(&self) -> Option<&Read> {
        if let Operation::Scan(read) = &self.operation { Some(read) } else { None }
    }
}
