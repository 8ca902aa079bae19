//! Writes transaction markers to a partition.

use std::sync::Arc;

use bytes::BytesMut;
use chronik_coordinator::Producer;
use chronik_log::{AppendError, AppendOrigin, PendingBatch};
use chronik_protocol::records::{BatchBuilder, BatchOptions, BuildError, ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, LeaderEpoch, Now, Offset, ProducerId};

use super::{Partition, Terms};

/// Called once with the result of a marker write.
pub(crate) type MarkerDone = Box<dyn FnOnce(Now, ErrorCode) + Send>;

/// The end of a producer's transaction, as sent to each of its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionEnd {
    /// The producer. If its epoch is bumped with each transaction, this has the bumped epoch.
    pub(crate) producer: Producer,
    /// The commit or abort marker.
    pub(crate) marker: EndTxnMarker,
    /// The marker's origin: the coordinator, with the transaction's number, or the partition leader itself.
    pub(crate) origin: AppendOrigin,
}

impl Partition {
    /// The offset below which all records are from leader epochs before `epoch`.
    pub(crate) fn start_of_epoch(&self, epoch: LeaderEpoch) -> Offset {
        let previous = self.log.end_offset_for_epoch(LeaderEpoch(epoch.get().saturating_sub(1)));
        previous.map_or(Offset::ZERO, |previous| previous.end_offset)
    }

    /// Whether a recovery may have lost the marker of the open transaction that begins at `first_offset`.
    pub(crate) fn may_have_lost_marker(&self, first_offset: Offset) -> bool {
        let image = self.services.metadata.image();
        let recovery_epoch = self.state_in(&image).and_then(|state| state.recovery_epoch);
        recovery_epoch.is_some_and(|epoch| first_offset < self.start_of_epoch(epoch))
    }

    /// Returns the abort for a hanging transaction. The log accepts it only while the transaction is still marked as
    /// suspect.
    pub(crate) fn abort_of_hanging(&self, producer_id: ProducerId) -> Option<TransactionEnd> {
        let mut open = self.log.open_transactions().into_iter();
        let open = open.find(|open| open.producer_id == producer_id)?;
        Some(TransactionEnd {
            producer: Producer { id: producer_id, epoch: open.producer_epoch },
            marker: EndTxnMarker {
                control_type: ControlType::Abort,
                coordinator_epoch: open.coordinator_epoch.max(0),
            },
            origin: AppendOrigin::HangingTransactionAbort,
        })
    }

    /// Writes a marker. `done` gets `NONE` once the marker is committed, or if the transaction has already ended. With
    /// `only_in`, the marker is written only in that leader epoch.
    pub(crate) fn end_transaction(
        self: &Arc<Self>,
        now: Now,
        only_in: Option<LeaderEpoch>,
        end: TransactionEnd,
        done: MarkerDone,
    ) {
        let TransactionEnd { producer, marker, origin } = end;
        let batch = match marker_batch(now, producer, marker) {
            Ok(batch) => batch,
            Err(error) => {
                tracing::error!("cannot build the marker of a transaction: {error}");
                done(now, ErrorCode::UnknownServerError);
                return;
            }
        };
        let appended = move |now: Now, result: Result<_, AppendError>| {
            done(now, result.err().map_or(ErrorCode::None, |error| error.error_code()));
        };
        let validation = self.validate(now, PendingBatch::new(batch, origin));
        self.enqueue(now, validation, Terms::committed(only_in), Box::new(appended));
    }
}

/// The control batch that ends a producer's transaction.
pub(crate) fn marker_batch(
    now: Now,
    producer: Producer,
    marker: EndTxnMarker,
) -> Result<BytesMut, BuildError> {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        is_transactional: true,
        is_control: true,
        ..BatchOptions::default()
    });
    builder.append_marker(now.wall, marker)?;
    builder.finish()
}
