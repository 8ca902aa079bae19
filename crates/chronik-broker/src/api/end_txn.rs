//! `EndTxn` (key 26, versions 0–5): a producer commits or aborts its transaction.

use std::sync::Arc;

use chronik_protocol::messages::{EndTxnRequest, EndTxnResponse};
use chronik_security::Resource as Secured;
use chronik_types::ErrorCode;

use crate::api::row::{Api, Needs, Operation, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The row of this API.
pub(super) struct EndTxn;

impl Api for EndTxn {
    type Request = EndTxnRequest;
    type Response = EndTxnResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const NEEDS: Option<Needs> =
        Some(Needs { operation: Operation::Write, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: EndTxnRequest) {
        let id = Secured::transactional_id(&request.transactional_id);
        if !broker.guard.rights(&context).may(Operation::Write, id) {
            let error_code = ErrorCode::TransactionalIdAuthorizationFailed.code();
            context.reply(&EndTxnResponse { error_code, ..Default::default() });
            return;
        }
        broker.transactions.run(context, &request.transactional_id, |coordinator, now, asked| {
            coordinator.end_txn(now, asked, &request)
        });
    }
}
