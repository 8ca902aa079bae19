//! `InitProducerId` (22) with a transactional id, versions 0–5: the producer takes over the id and fences all earlier
//! producers.

use chronik_protocol::messages::InitProducerIdRequest;
use chronik_types::{ErrorCode, Now, ProducerEpoch, ProducerId};

use crate::runtime::{Effects, Producer, RequestContext};
use crate::transactions::coordinator::TransactionCoordinator;
use crate::transactions::response::{ResponseKind, TransactionResponse};
use crate::transactions::transitions::Event;

impl TransactionCoordinator {
    /// Handles an `InitProducerId` with a transactional id.
    pub fn init_producer_id(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &InitProducerIdRequest,
    ) -> Effects<TransactionResponse> {
        let id = request.transactional_id.as_deref().unwrap_or_default();
        let timeout_ms = request.transaction_timeout_ms;
        let named =
            Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let has_id = named.id != ProducerId::NONE;
        let rejection = if has_id != (named.epoch != ProducerEpoch::NONE) || id.is_empty() {
            Some(ErrorCode::InvalidRequest)
        } else if !(1..=self.config.transaction_max_timeout_ms).contains(&timeout_ms) {
            Some(ErrorCode::InvalidTransactionTimeout)
        } else {
            None
        };
        if let Some(error) = rejection {
            let mut fx = Effects::default();
            fx.complete(
                context.waiter(),
                ResponseKind::InitProducerId.respond(id, context.waiter(), Err(error)),
            );
            return fx;
        }
        let event = Event::Init { expected: has_id.then_some(named), timeout_ms };
        self.handle(now, context, id, ResponseKind::InitProducerId, event)
    }
}
