//! The writes of one coordinator on their way through the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use chronik_coordinator::{Batch, Producer, WriteId};
use chronik_log::{AppendError, LogError};
use chronik_protocol::records::{BatchBuilder, BatchOptions, BuildError};
use chronik_types::{Now, Offset, ProducerEpoch, ProducerId};

use crate::partition::marker_batch;

/// The writes that are under way. The coordinator is told of commits in the order of the log, while two threads may report
/// two writes in any order. Say that writes 7 and 8 are under way, and 8 is reported as committed first: it waits here until
/// 7 is committed or has failed. Bounded by the coordinator's own bound on pending writes.
#[derive(Default)]
pub(super) struct Writes {
    /// Neither committed nor failed.
    undecided: BTreeSet<WriteId>,
    /// Committed, while an earlier write is undecided; with the first offset of each.
    committed: BTreeMap<WriteId, Offset>,
}

impl Writes {
    pub(super) fn begin(&mut self, write: WriteId) {
        self.undecided.insert(write);
    }

    /// Notes that a write is committed at an offset, or has failed. Gives the commits that the coordinator can be told of
    /// now, in their order.
    pub(super) fn decide(
        &mut self,
        write: WriteId,
        committed_at: Option<Offset>,
    ) -> BTreeMap<WriteId, Offset> {
        self.undecided.remove(&write);
        if let Some(first_offset) = committed_at {
            self.committed.insert(write, first_offset);
        }
        let rest = self.undecided.first().map(|first| self.committed.split_off(first)).unwrap_or_default();
        std::mem::replace(&mut self.committed, rest)
    }

    /// The undecided write at this position.
    #[cfg(test)]
    pub(super) fn undecided(&self, position: usize) -> Option<WriteId> {
        self.undecided.iter().nth(position).copied()
    }
}

/// Whether a write that failed so is certainly not in the log. After an error of the disk a part of it may be there, and a
/// write that was in the log when this broker seemed to be deposed may be committed yet.
pub(super) fn is_certain(error: &AppendError) -> bool {
    !matches!(
        error,
        AppendError::Undecided { .. } | AppendError::Log(LogError::Io { .. } | LogError::Offline { .. })
    )
}

/// The bytes of a batch. All its records get the time of `now`.
pub(super) fn encode(now: Now, batch: &Batch) -> Result<BytesMut, BuildError> {
    let options = |producer: Option<Producer>| BatchOptions {
        producer_id: producer.map_or(ProducerId::NONE, |producer| producer.id),
        producer_epoch: producer.map_or(ProducerEpoch::NONE, |producer| producer.epoch),
        is_transactional: producer.is_some(),
        ..BatchOptions::default()
    };
    match batch {
        Batch::Records { producer, records } => {
            let mut builder = BatchBuilder::new(options(*producer));
            for record in records {
                builder.append(now.wall, Some(&record.key), record.value.as_deref(), &[])?;
            }
            builder.finish()
        }
        Batch::Marker { producer, marker } => marker_batch(now, *producer, *marker),
    }
}
