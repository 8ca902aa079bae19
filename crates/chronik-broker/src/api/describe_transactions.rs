//! `DescribeTransactions` (key 65, version 0): the state of transactional ids (KIP-664).

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::describe_transactions_response::TransactionState;
use chronik_protocol::messages::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct DescribeTransactions;

impl Api for DescribeTransactions {
    type Request = DescribeTransactionsRequest;
    type Response = DescribeTransactionsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeTransactionsRequest) {
        let permissions = broker.access_control.permissions(&context);
        let describe = |id: &String| {
            if !permissions.authorize(Operation::Describe, AclResource::transactional_id(id)) {
                return TransactionState {
                    error_code: ErrorCode::TransactionalIdAuthorizationFailed.code(),
                    transactional_id: id.clone(),
                    ..Default::default()
                };
            }
            let shard = broker.transactions.shard_of(context.now, id);
            let mut state = shard.read(context.now, |coordinator| coordinator.describe_transaction(id));
            state.topics.retain(|topic| {
                permissions.is_visible(Operation::Describe, AclResource::topic(&topic.topic))
            });
            state
        };
        // Skip duplicate ids, because a transaction can have many partitions.
        let mut named = BTreeSet::new();
        let transaction_states =
            request.transactional_ids.iter().filter(|id| named.insert(*id)).map(describe).collect();
        context.reply(&DescribeTransactionsResponse { transaction_states, ..Default::default() });
    }
}
