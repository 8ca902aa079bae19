//! `AddPartitionsToTxn` (key 24, versions 0–5): adds partitions to a transaction.
//!
//! Clients send versions up to 3. Partition leaders send version 4 and later, with many transactions per request.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{TopicOperation, allows};
use chronik_coordinator::TransactionResponse;
use chronik_metadata::MetadataImage;
use chronik_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use chronik_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use chronik_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, PartitionIndex};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::Permissions;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::coordination::coordinator_context;

use super::outcomes::Outcomes;

/// The first version that batches transactions.
const BATCHES_FROM: i16 = 4;
/// The longest wait for the coordinators, in milliseconds. Their own writes time out earlier.
const WAIT_MS_MAX: i32 = 30_000;

/// The handler of this API.
pub(super) struct AddPartitionsToTxn;

impl Api for AddPartitionsToTxn {
    type Request = AddPartitionsToTxnRequest;
    type Response = AddPartitionsToTxnResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Write, resource: Resource::TransactionalId });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: AddPartitionsToTxnRequest) {
        let permissions = broker.access_control.permissions(&context);
        if BATCHES_FROM <= context.version() {
            // Only partition leaders send these versions.
            if !permissions.authorize(Operation::ClusterAction, AclResource::CLUSTER) {
                let error_code = ErrorCode::ClusterAuthorizationFailed.code();
                context.reply(&AddPartitionsToTxnResponse { error_code, ..Default::default() });
                return;
            }
            gather(broker, context, request.transactions);
            return;
        }
        let transaction = AddPartitionsToTxnTransaction {
            transactional_id: request.v3_and_below_transactional_id,
            producer_id: request.v3_and_below_producer_id,
            producer_epoch: request.v3_and_below_producer_epoch,
            verify_only: false,
            topics: request.v3_and_below_topics,
        };
        let image = broker.cluster.metadata.image();
        let rejected = if permissions
            .authorize(Operation::Write, AclResource::transactional_id(&transaction.transactional_id))
        {
            reject_some(&image, &permissions, &transaction)
        } else {
            Some(results(&transaction, |_, _| ErrorCode::TransactionalIdAuthorizationFailed))
        };
        if let Some(rejected) = rejected {
            let results_by_topic_v3_and_below = rejected.topic_results;
            context
                .reply(&AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() });
            return;
        }
        broker.transactions.run(context, &transaction.transactional_id, |coordinator, now, caller| {
            coordinator.add_partitions_to_txn(now, caller, &transaction)
        });
    }
}

fn gather(broker: &Arc<Broker>, context: RequestContext, transactions: Vec<AddPartitionsToTxnTransaction>) {
    let now = context.now;
    let caller: Vec<_> =
        transactions.iter().map(|_| coordinator_context(&broker.cluster, &context)).collect();
    let names: Vec<_> = transactions.clone();
    let outcomes = Outcomes::new(
        broker,
        context,
        transactions.len(),
        Box::new(move |context, outcomes: Vec<Option<AddPartitionsToTxnResult>>| {
            let timed_out = |transaction| results(transaction, |_, _| ErrorCode::CoordinatorNotAvailable);
            let results = outcomes.into_iter().zip(&names);
            let results_by_transaction = results
                .map(|(outcome, transaction)| outcome.unwrap_or_else(|| timed_out(transaction)))
                .collect();
            context.reply(&AddPartitionsToTxnResponse { results_by_transaction, ..Default::default() });
        }),
    );
    for (position, (transaction, caller)) in transactions.into_iter().zip(caller).enumerate() {
        let outcomes = outcomes.clone();
        let respond = Box::new(move |response| {
            if let TransactionResponse::AddPartitionsToTxn(result) = response {
                outcomes.set(position, result);
            }
        });
        let shard = broker.transactions.shard_of(now, &transaction.transactional_id);
        // No connection is passed: `outcomes` already parks the whole request on it.
        shard.submit(caller.request_id, None, respond, |coordinator, now| {
            coordinator.add_partitions_to_txn(now, &caller, &transaction)
        });
    }
    outcomes.wait(WAIT_MS_MAX);
}

/// Returns an error result if any partition is unknown or unauthorized. No partition is added in that case.
fn reject_some(
    image: &MetadataImage,
    permissions: &Permissions<'_>,
    transaction: &AddPartitionsToTxnTransaction,
) -> Option<AddPartitionsToTxnResult> {
    let is_known = |topic: &str, partition: i32| {
        image.topic(topic).is_some_and(|topic| topic.partition(PartitionIndex(partition)).is_some())
    };
    let names = transaction.topics.iter().map(|topic| topic.name.as_str());
    let may_write = |name: &&str| {
        // As in Kafka, a refusal is reported as a missing authorization.
        allows(image, *name, TopicOperation::AddToTransaction)
            && permissions.authorize(Operation::Write, AclResource::topic(name))
    };
    let allowed: BTreeSet<&str> = names.filter(may_write).collect();
    let are_known = |topic: &AddPartitionsToTxnTopic| {
        allowed.contains(topic.name.as_str())
            && topic.partitions.iter().all(|partition| is_known(&topic.name, *partition))
    };
    let code = |topic: &str, partition: i32| {
        if !allowed.contains(topic) {
            ErrorCode::TopicAuthorizationFailed
        } else if is_known(topic, partition) {
            ErrorCode::OperationNotAttempted
        } else {
            ErrorCode::UnknownTopicOrPartition
        }
    };
    (!transaction.topics.iter().all(are_known)).then(|| results(transaction, code))
}

fn results(
    transaction: &AddPartitionsToTxnTransaction,
    code: impl Fn(&str, i32) -> ErrorCode,
) -> AddPartitionsToTxnResult {
    let topic = |topic: &AddPartitionsToTxnTopic| AddPartitionsToTxnTopicResult {
        name: topic.name.clone(),
        results_by_partition: topic
            .partitions
            .iter()
            .map(|partition| AddPartitionsToTxnPartitionResult {
                partition_index: *partition,
                partition_error_code: code(&topic.name, *partition).code(),
            })
            .collect(),
    };
    AddPartitionsToTxnResult {
        transactional_id: transaction.transactional_id.clone(),
        topic_results: transaction.topics.iter().map(topic).collect(),
    }
}
