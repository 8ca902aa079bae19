//! `ListTransactions` (key 66, versions 0–2): the transactional ids that this broker coordinates, by state and producer
//! (KIP-664), duration (KIP-994) and pattern (KIP-1152).

use std::sync::Arc;

use chronik_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};
use chronik_security::Resource as AclResource;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct ListTransactions;

impl Api for ListTransactions {
    type Request = ListTransactionsRequest;
    type Response = ListTransactionsResponse;

    const VERSIONS: (i16, i16) = (0, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ListTransactionsRequest) {
        let permissions = broker.access_control.permissions(&context);
        let mut response = broker.transactions.list(context.now, &request);
        response.transaction_states.retain(|state| {
            permissions
                .is_visible(Operation::Describe, AclResource::transactional_id(&state.transactional_id))
        });
        context.reply(&response);
    }
}
