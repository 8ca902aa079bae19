//! How a transaction ends in a partition.

use std::sync::Arc;

use bytes::BytesMut;
use chronik_coordinator::Producer;
use chronik_log::{AppendError, AppendOrigin, PendingBatch};
use chronik_protocol::records::{BatchBuilder, BatchOptions, BuildError, ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, LeaderEpoch, Now, ProducerId};

use super::{Confirmation, Partition};

/// Called once with what became of a marker.
pub(crate) type MarkerDone = Box<dyn FnOnce(Now, ErrorCode) + Send>;

/// The end of a producer's transaction, as its coordinator tells every partition of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionEnd {
    /// Whose it is. Where the epoch rises with each transaction, it has risen.
    pub(crate) producer: Producer,
    /// How it ends.
    pub(crate) marker: EndTxnMarker,
    /// Who ends it: its coordinator, which says which transaction it means, or the leader itself.
    pub(crate) origin: AppendOrigin,
}

impl Partition {
    /// What aborts an open transaction that no coordinator knows, as long as the log has doubts about it.
    pub(crate) fn abort_of_hanging(&self, producer_id: ProducerId) -> Option<TransactionEnd> {
        let mut open = self.log.open_transactions().into_iter();
        let open = open.find(|open| open.producer_id == producer_id)?;
        Some(TransactionEnd {
            producer: Producer { id: producer_id, epoch: open.producer_epoch },
            marker: EndTxnMarker {
                control_type: ControlType::Abort,
                coordinator_epoch: open.coordinator_epoch.max(0),
            },
            origin: AppendOrigin::EndOfDoubted,
        })
    }

    /// Ends a transaction here; `done` hears `NONE` once the marker is committed, and so it does where there was nothing to end. With
    /// `only_in` the marker is meant for the leader of that epoch, and no other.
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
        let pending = PendingBatch { batch, origin };
        self.enqueue(now, pending, Confirmation::Committed, only_in, Box::new(appended));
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
