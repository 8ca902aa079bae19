//! `AddOffsetsToTxn` (key 25, versions 0–4): adds a group's offsets partition to a transaction.

use std::sync::Arc;

use chronik_controller::OFFSETS_TOPIC;
use chronik_coordinator::partition_for;
use chronik_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct AddOffsetsToTxn;

impl Api for AddOffsetsToTxn {
    type Request = AddOffsetsToTxnRequest;
    type Response = AddOffsetsToTxnResponse;

    const VERSIONS: (i16, i16) = (0, 4);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Write, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: AddOffsetsToTxnRequest) {
        let permissions = broker.access_control.permissions(&context);
        let rejection = if !permissions
            .authorize(Operation::Write, AclResource::transactional_id(&request.transactional_id))
        {
            Some(ErrorCode::TransactionalIdAuthorizationFailed)
        } else if !permissions.authorize(Operation::Read, AclResource::group(&request.group_id)) {
            Some(ErrorCode::GroupAuthorizationFailed)
        } else {
            None
        };
        if let Some(error) = rejection {
            context.reply(&AddOffsetsToTxnResponse { error_code: error.code(), ..Default::default() });
            return;
        }
        let broker_then = Arc::clone(broker);
        // The offsets topic does not exist yet if no group has used this cluster.
        broker.controller.with_internal_topic(OFFSETS_TOPIC, move || {
            let image = broker_then.cluster.metadata.image();
            let partition_count = image.topic(OFFSETS_TOPIC).map_or(0, |topic| topic.partition_count());
            let partition_count = i32::try_from(partition_count).unwrap_or(i32::MAX);
            let Some(partition) = partition_for(&request.group_id, partition_count) else {
                let error_code = ErrorCode::CoordinatorNotAvailable.code();
                context.reply(&AddOffsetsToTxnResponse { error_code, ..Default::default() });
                return;
            };
            broker_then.transactions.run(context, &request.transactional_id, |coordinator, now, caller| {
                coordinator.add_offsets_to_txn(now, caller, &request, partition)
            });
        });
    }
}
