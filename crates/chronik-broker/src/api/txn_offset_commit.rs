//! `TxnOffsetCommit` (key 28, versions 0–6): commits a group's offsets in a producer's transaction (KIP-447). They take
//! effect when the transaction commits.

use std::sync::Arc;

use chronik_log::AppendOrigin;
use chronik_protocol::messages::txn_offset_commit_request_v6::TxnOffsetCommitRequestTopic;
use chronik_protocol::messages::txn_offset_commit_response_v6::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use chronik_protocol::messages::{TxnOffsetCommitRequestV6, TxnOffsetCommitResponseV6};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::admission::{Batch, RequestKind, Sender, Transaction, Unverified, header_of_offsets};
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::api::offset_commit::record_key_bytes;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::AllowedTopics;

/// The handler of this API.
pub(super) struct TxnOffsetCommit;

impl Api for TxnOffsetCommit {
    type Request = TxnOffsetCommitRequestV6;
    type Response = TxnOffsetCommitResponseV6;

    const VERSIONS: (i16, i16) = (0, 6);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: TxnOffsetCommitRequestV6) {
        let topics = request.topics.iter().map(|topic| (topic.name.as_str(), topic.partitions.len()));
        let Some(context) = context.within_memory(record_key_bytes(&request.group_id, topics)) else {
            return;
        };
        let permissions = broker.access_control.permissions(&context);
        let rejection = if !permissions
            .authorize(Operation::Write, AclResource::transactional_id(&request.transactional_id))
        {
            Some(ErrorCode::TransactionalIdAuthorizationFailed)
        } else if !permissions.authorize(Operation::Read, AclResource::group(&request.group_id)) {
            Some(ErrorCode::GroupAuthorizationFailed)
        } else if request.group_id.is_empty() {
            // Checked before the transaction coordinator is involved, as on Kafka. Only non-transactional commits may
            // have an empty group id.
            Some(ErrorCode::InvalidGroupId)
        } else {
            None
        };
        if let Some(error) = rejection {
            context.reply(&rejected(&request, error));
            return;
        }
        let (now, version) = (context.now, context.version());
        let shard = broker.groups.leased_shard_of(now, &request.group_id);
        let Some(partition) = shard.partition(now) else {
            // The shard is not loaded, and builds the error response for this request.
            commit(broker, context, AppendOrigin::Client, &request);
            return;
        };
        let header =
            header_of_offsets(now, ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
        let (id, kind) = (request.transactional_id.as_str().into(), RequestKind::TxnOffsetCommit(version));
        let batch = Batch {
            partition,
            sender: Sender::Producer(header.producer_id),
            transaction: Some(Transaction { id, kind, header }),
            rules: None,
            records: None,
            origin: Ok(AppendOrigin::Client),
        };
        let (broker_then, mut unverified) = (Arc::clone(broker), Unverified::default());
        broker.admissions.admit(now, batch, &mut unverified, move |_, batch| match batch.origin {
            Ok(origin) => commit(&broker_then, context, origin, &request),
            Err(error) => context.reply(&rejected(&request, error.code)),
        });
        broker.admissions.verify(now, unverified);
    }
}

fn commit(
    broker: &Broker,
    context: RequestContext,
    origin: AppendOrigin,
    request: &TxnOffsetCommitRequestV6,
) {
    let permissions = broker.access_control.permissions(&context);
    broker.groups.run_as(context, origin.for_producer(), &request.group_id, |coordinator, now, caller| {
        let topics = broker.groups.topics();
        let topics = AllowedTopics { topics, permissions, operation: Operation::Read, are_named: true };
        coordinator.txn_offset_commit(now, caller, request, &topics)
    });
}

fn rejected(request: &TxnOffsetCommitRequestV6, error: ErrorCode) -> TxnOffsetCommitResponseV6 {
    let topic = |topic: &TxnOffsetCommitRequestTopic| TxnOffsetCommitResponseTopic {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: error.code(),
            })
            .collect(),
    };
    TxnOffsetCommitResponseV6 { topics: request.topics.iter().map(topic).collect(), ..Default::default() }
}
