//! `EndTxn` (key 26, versions 0–5): a producer commits or aborts its transaction.

use std::sync::Arc;

use chronik_protocol::messages::{EndTxnRequest, EndTxnResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct EndTxn;

impl Api for EndTxn {
    type Request = EndTxnRequest;
    type Response = EndTxnResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Write, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: EndTxnRequest) {
        let id = AclResource::transactional_id(&request.transactional_id);
        if !broker.access_control.permissions(&context).authorize(Operation::Write, id) {
            let error_code = ErrorCode::TransactionalIdAuthorizationFailed.code();
            context.reply(&EndTxnResponse { error_code, ..Default::default() });
            return;
        }
        broker.transactions.run(context, &request.transactional_id, |coordinator, now, caller| {
            coordinator.end_txn(now, caller, &request)
        });
    }
}
