//! `InitProducerId` (key 22, versions 0–5): assigns a producer id and epoch (KIP-98).
//!
//! A producer without a transactional id gets a new id with epoch 0 on each request. A request with a transactional id
//! goes to that id's coordinator, which fences the previous producer.

use std::sync::Arc;

use chronik_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::api::audited;
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The epoch of a new producer id.
const FIRST_EPOCH: ProducerEpoch = ProducerEpoch(0);

/// The handler of this API.
pub(super) struct InitProducerId;

impl Api for InitProducerId {
    type Request = InitProducerIdRequest;
    type Response = InitProducerIdResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Write, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, mut context: RequestContext, request: InitProducerIdRequest) {
        let permissions = broker.access_control.permissions(&context);
        if let Some(id) = request.transactional_id.as_deref() {
            if !permissions.authorize(Operation::Write, AclResource::transactional_id(id)) {
                respond(context, Err(ErrorCode::TransactionalIdAuthorizationFailed));
                return;
            }
            let ongoing = audited::begin_abort(broker, &mut context, id);
            broker.transactions.run(context, id, |coordinator, now, caller| {
                if let Some(ongoing) = ongoing {
                    let found = coordinator.describe_transaction(id);
                    if found.transaction_state == "Ongoing" {
                        ongoing.get_or_init(|| found.producer_id);
                    }
                }
                coordinator.init_producer_id(now, caller, &request)
            });
            return;
        }
        // Producers are idempotent by default, so `WRITE` on any one topic must suffice (KIP-679).
        let may_write = permissions.allows(Operation::IdempotentWrite, AclResource::CLUSTER)
            || permissions.allows_any(Operation::Write, ResourceType::Topic)
            || permissions.deny(Operation::IdempotentWrite, AclResource::CLUSTER);
        if !may_write {
            respond(context, Err(ErrorCode::ClusterAuthorizationFailed));
            return;
        }
        // From version 3 a producer sends its previous id and epoch (KIP-360). One without the other is invalid.
        let has_id = request.producer_id != ProducerId::NONE.get();
        let has_epoch = request.producer_epoch != ProducerEpoch::NONE.get();
        if has_id != has_epoch {
            respond(context, Err(ErrorCode::InvalidRequest));
            return;
        }
        broker.producer_ids.allocate(Box::new(move |allocated| respond(context, allocated)));
    }
}

fn respond(context: RequestContext, allocated: Result<ProducerId, ErrorCode>) {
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
