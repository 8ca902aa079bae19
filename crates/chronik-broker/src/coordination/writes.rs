//! Encodes a coordinator's writes, and orders their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use chronik_coordinator::{Batch, Producer, WriteId};
use chronik_log::{AppendError, LogError};
use chronik_protocol::records::{BatchBuilder, BatchOptions, BuildError};
use chronik_types::{Now, Offset, ProducerEpoch, ProducerId};

use crate::partition::marker_batch;

/// The writes in flight. The coordinator must see commits in log order, but threads may report them in any order. If
/// write 8 is reported as committed before write 7, it waits here until 7 commits or fails. Bounded by the
/// coordinator's limit on pending writes.
#[derive(Default)]
pub(super) struct Writes {
    /// Neither committed nor failed.
    undecided: BTreeSet<WriteId>,
    /// Committed writes that wait for an earlier one, with their first offsets.
    committed: BTreeMap<WriteId, Offset>,
}

impl Writes {
    pub(super) fn begin(&mut self, write: WriteId) {
        self.undecided.insert(write);
    }

    /// Records that a write committed at an offset, or failed. Returns the commits that can now be delivered, in order.
    pub(super) fn decide(
        &mut self,
        write: WriteId,
        committed_at: Option<Offset>,
    ) -> BTreeMap<WriteId, Offset> {
        self.undecided.remove(&write);
        if let Some(first_offset) = committed_at {
            self.committed.insert(write, first_offset);
        }
        let rest = self.undecided.first().map_or_default(|first| self.committed.split_off(first));
        std::mem::replace(&mut self.committed, rest)
    }

    /// The undecided write at this position.
    #[cfg(test)]
    pub(super) fn undecided(&self, position: usize) -> Option<WriteId> {
        self.undecided.iter().nth(position).copied()
    }
}

/// Returns whether a write that failed with `error` is certainly not in the log. After a disk error part of it may be
/// there, and a write that was appended before this broker appeared to be deposed may still commit.
pub(super) fn is_certain(error: &AppendError) -> bool {
    !matches!(
        error,
        AppendError::CommitUnknown { .. } | AppendError::Log(LogError::Io { .. } | LogError::Offline { .. })
    )
}

/// Encodes a batch. All its records get the timestamp `now`.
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
