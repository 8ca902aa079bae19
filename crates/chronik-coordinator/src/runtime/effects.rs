//! The writes and responses that a call to a coordinator returns.

use bytes::Bytes;
use chronik_protocol::records::EndTxnMarker;
use chronik_types::{ProducerEpoch, ProducerId};

use super::{RECORD_OVERHEAD_BYTES, RequestId, Waiter};

/// Identifies a write of one coordinator. Writes must be appended in the order of their ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// One record of an internal topic, in Kafka's format. The broker sets its timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The compaction key.
    pub key: Bytes,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

impl Record {
    /// An upper bound on its size in a batch.
    pub(crate) fn size_bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// The producer whose transaction a batch belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

/// The contents of one batch of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Batch {
    /// One or more records, appended atomically.
    Records {
        /// The producer, if the records take effect only when its transaction commits.
        producer: Option<Producer>,
        /// The records.
        records: Vec<Record>,
    },
    /// A marker that ends a transaction in this partition.
    Marker {
        /// The producer of the transaction.
        producer: Producer,
        /// Commit or abort.
        marker: EndTxnMarker,
    },
}

impl From<Vec<Record>> for Batch {
    fn from(records: Vec<Record>) -> Self {
        Self::Records { producer: None, records }
    }
}

/// A batch for the broker to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The id with which the broker reports its commit or failure.
    pub id: WriteId,
    /// The batch.
    pub batch: Batch,
}

impl Write {
    /// The records; a marker has none.
    pub fn records(&self) -> &[Record] {
        match &self.batch {
            Batch::Records { records, .. } => records,
            Batch::Marker { .. } => &[],
        }
    }
}

/// The response to one request.
#[derive(Clone, Debug, PartialEq)]
pub struct Completion<R> {
    /// The request.
    pub request_id: RequestId,
    /// The response, in the format of the request's version.
    pub response: R,
}

/// The result of a call to a coordinator. The broker appends the writes in order, then sends the completions. For every
/// write it calls [`committed`](crate::Coordinator::committed) or [`failed`](crate::Coordinator::failed), which return
/// further effects.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "writes must be appended and completions sent"]
pub struct Effects<R> {
    /// Batches to append, in the order of their ids.
    pub writes: Vec<Write>,
    /// Responses to send.
    pub completions: Vec<Completion<R>>,
}

impl<R> Default for Effects<R> {
    fn default() -> Self {
        Self { writes: Vec::new(), completions: Vec::new() }
    }
}

impl<R> Effects<R> {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.completions.is_empty()
    }

    pub(crate) fn complete(&mut self, waiter: Waiter, response: R) {
        self.completions.push(Completion { request_id: waiter.request_id, response });
    }
}
