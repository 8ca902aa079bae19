//! What a call to a coordinator brings about.

use bytes::Bytes;
use chronik_protocol::records::EndTxnMarker;
use chronik_types::{ProducerEpoch, ProducerId};

use super::{RequestId, Waiter};

/// Numbers the writes of one coordinator in the order in which they must stand in its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// One record of an internal topic, in Kafka's own format. The broker stamps it with the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// What compaction goes by.
    pub key: Bytes,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

/// The producer whose transaction a batch belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The epoch of the id.
    pub epoch: ProducerEpoch,
}

/// What one batch of the log holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Batch {
    /// At least one record. They are in the log together, or none of them is.
    Records {
        /// Given where the records count only once its transaction is committed.
        producer: Option<Producer>,
        /// The records.
        records: Vec<Record>,
    },
    /// The end of a transaction in this partition.
    Marker {
        /// Whose transaction ends.
        producer: Producer,
        /// How it ends.
        marker: EndTxnMarker,
    },
}

impl From<Vec<Record>> for Batch {
    fn from(records: Vec<Record>) -> Self {
        Self::Records { producer: None, records }
    }
}

/// A batch that the broker is to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// What the broker calls it when it is committed or has failed.
    pub id: WriteId,
    /// What it holds.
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

/// The answer to one request.
#[derive(Clone, Debug, PartialEq)]
pub struct Completion<R> {
    /// The request.
    pub request_id: RequestId,
    /// Its answer, in the form that the request's version asks for.
    pub response: R,
}

/// What a call to a coordinator brings about. The broker appends the writes in their order, then sends the
/// completions; it calls [`committed`](crate::Coordinator::committed) or [`failed`](crate::Coordinator::failed) for every
/// write, each of which has effects of its own.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "writes must be appended and completions sent"]
pub struct Effects<R> {
    /// Batches to append, in the order of their ids.
    pub writes: Vec<Write>,
    /// Answers to send.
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
