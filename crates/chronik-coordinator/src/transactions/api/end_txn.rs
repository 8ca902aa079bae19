//! `EndTxn` (26), versions 0–5: commits or aborts a transaction. The response is sent once the decision is committed,
//! before the markers are written. From version 5 it carries the producer's next epoch (KIP-890).

use chronik_protocol::messages::EndTxnRequest;
use chronik_types::{Now, ProducerEpoch, ProducerId};

use crate::runtime::{Effects, Producer, RequestContext};
use crate::transactions::coordinator::TransactionCoordinator;
use crate::transactions::response::{ResponseKind, TransactionResponse};
use crate::transactions::transitions::{BUMPS_EPOCH_FROM, Event};

/// The first version whose clients take a bumped epoch from the response.
const EPOCH_BUMP_VERSION: i16 = 5;

impl TransactionCoordinator {
    /// Handles an `EndTxn`.
    pub fn end_txn(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &EndTxnRequest,
    ) -> Effects<TransactionResponse> {
        let producer =
            Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let client_version = if context.api_version < EPOCH_BUMP_VERSION { 0 } else { BUMPS_EPOCH_FROM };
        let event = Event::End { producer, commits: request.committed, client_version };
        self.handle(now, context, &request.transactional_id, ResponseKind::EndTxn, event)
    }
}
