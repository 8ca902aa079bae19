//! `InitProducerId` (key 22, versions 0–5): the id under which a producer's batches are told apart (KIP-98).
//!
//! A producer without a transactional id gets a new id each time it asks, with epoch 0. One with a transactional id is sent
//! to the id's coordinator, and takes the id over from the producer before.

use std::sync::Arc;

use chronik_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use chronik_security::{Resource as Secured, ResourceType};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::api::row::{Api, Needs, Operation, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The epoch of an id that nobody has used.
const FIRST_EPOCH: ProducerEpoch = ProducerEpoch(0);

/// The row of this API.
pub(super) struct InitProducerId;

impl Api for InitProducerId {
    type Request = InitProducerIdRequest;
    type Response = InitProducerIdResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const NEEDS: Option<Needs> =
        Some(Needs { operation: Operation::Write, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: InitProducerIdRequest) {
        let rights = broker.guard.rights(&context);
        if let Some(id) = request.transactional_id.as_deref() {
            if !rights.may(Operation::Write, Secured::transactional_id(id)) {
                answer(context, Err(ErrorCode::TransactionalIdAuthorizationFailed));
                return;
            }
            broker.transactions.run(context, id, |coordinator, now, asked| {
                coordinator.init_producer_id(now, asked, &request)
            });
            return;
        }
        // Producers are idempotent by default: to write to one topic must be enough (KIP-679).
        let may_write = rights.has(Operation::IdempotentWrite, Secured::CLUSTER)
            || rights.has_any(Operation::Write, ResourceType::Topic)
            || rights.deny(Operation::IdempotentWrite, Secured::CLUSTER);
        if !may_write {
            answer(context, Err(ErrorCode::ClusterAuthorizationFailed));
            return;
        }
        // A producer that had an id says so with its epoch (version 3 on, KIP-360); half of that means nothing.
        let has_id = request.producer_id != ProducerId::NONE.get();
        let has_epoch = request.producer_epoch != ProducerEpoch::NONE.get();
        if has_id != has_epoch {
            answer(context, Err(ErrorCode::InvalidRequest));
            return;
        }
        broker.producer_ids.allocate(Box::new(move |allocated| answer(context, allocated)));
    }
}

fn answer(context: RequestContext, allocated: Result<ProducerId, ErrorCode>) {
    let response = match allocated {
        Ok(producer_id) => InitProducerIdResponse {
            producer_id: producer_id.get(),
            producer_epoch: FIRST_EPOCH.get(),
            ..Default::default()
        },
        Err(error) => InitProducerIdResponse {
            error_code: error.code(),
            producer_id: ProducerId::NONE.get(),
            producer_epoch: ProducerEpoch::NONE.get(),
            ..Default::default()
        },
    };
    context.reply(&response);
}
