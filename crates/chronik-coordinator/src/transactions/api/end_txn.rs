//! `EndTxn` (26), versions 0–5: a transaction is committed or aborted. The answer comes when that is decided, before any
//! partition has its marker. From version 5 on it carries the producer's next epoch (KIP-890).

use chronik_protocol::messages::EndTxnRequest;
use chronik_types::{Now, ProducerEpoch, ProducerId};

use crate::runtime::{Effects, Producer, RequestContext};
use crate::transactions::coordinator::TransactionCoordinator;
use crate::transactions::response::{Form, TransactionResponse};
use crate::transactions::transitions::{Event, RAISES_EPOCH_FROM};

/// The first version whose clients take another epoch from the answer.
const RAISING: i16 = 5;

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
        let client_version = if context.api_version < RAISING { 0 } else { RAISES_EPOCH_FROM };
        let event = Event::End { producer, commits: request.committed, client_version };
        self.ask(now, context, &request.transactional_id, Form::EndTxn, event)
    }
}
