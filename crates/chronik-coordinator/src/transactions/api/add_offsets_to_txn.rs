//! `AddOffsetsToTxn` (25), versions 0–4: adds a group's partition of `__consumer_offsets` to a transaction that is
//! about to commit offsets.

use chronik_protocol::messages::AddOffsetsToTxnRequest;
use chronik_types::{Now, ProducerEpoch, ProducerId};

use crate::GroupCoordinator;
use crate::runtime::{Coordinator, Effects, Producer, RequestContext};
use crate::transactions::coordinator::TransactionCoordinator;
use crate::transactions::response::{ResponseKind, TransactionResponse};
use crate::transactions::transaction::Partitions;
use crate::transactions::transitions::Event;

impl TransactionCoordinator {
    /// Handles an `AddOffsetsToTxn` for a group whose offsets are in `group_partition`.
    pub fn add_offsets_to_txn(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &AddOffsetsToTxnRequest,
        group_partition: i32,
    ) -> Effects<TransactionResponse> {
        let producer =
            Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let mut partitions = Partitions::default();
        partitions.insert(GroupCoordinator::TOPIC, group_partition);
        let event = Event::Add { producer, partitions, client_version: 0 };
        self.handle(now, context, &request.transactional_id, ResponseKind::AddOffsetsToTxn, event)
    }
}
