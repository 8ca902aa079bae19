//! `OffsetForLeaderEpoch` (key 23, versions 2–4): returns the end offset of a leader epoch (KIP-101, KIP-320).
//!
//! A client that read beyond that offset in that epoch has read records that were since truncated.

use std::sync::Arc;

use chronik_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use chronik_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use chronik_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, LeaderEpoch};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::replication::ConfirmedEpochs;

/// The handler of this API.
pub(super) struct OffsetForLeaderEpoch;

impl Api for OffsetForLeaderEpoch {
    type Request = OffsetForLeaderEpochRequest;
    type Response = OffsetForLeaderEpochResponse;

    const VERSIONS: (i16, i16) = (2, 4);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: OffsetForLeaderEpochRequest) {
        let request = Arc::new(request);
        let (responding, named) = (Arc::clone(broker), Arc::clone(&request));
        let partitions = || {
            let all = named
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.topic, it.partition)));
            all.filter_map(|(name, index)| broker.partitions.open_partition(name, index)).collect()
        };
        broker
            .confirmations
            .confirm(partitions, move |confirmed| respond(&responding, context, &request, &confirmed));
    }
}

fn respond(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: &OffsetForLeaderEpochRequest,
    confirmed: &ConfirmedEpochs,
) {
    let permissions = broker.access_control.permissions(&context);
    let may_see_all = permissions.allows(Operation::ClusterAction, AclResource::CLUSTER);
    let topics = request
        .topics
        .iter()
        .map(|topic| {
            // The topic of a node's probe has no partitions.
            let is_allowed = may_see_all
                || topic.partitions.is_empty()
                || permissions.authorize(Operation::Describe, AclResource::topic(&topic.topic));
            let partitions = topic.partitions.iter().map(|partition| {
                let response = EpochEndOffset { partition: partition.partition, ..Default::default() };
                let found = if is_allowed {
                    find(broker, &topic.topic, partition, confirmed)
                } else {
                    Err(ErrorCode::TopicAuthorizationFailed)
                };
                match found {
                    // An unknown epoch has no end offset.
                    Ok(None) => response,
                    Ok(Some(end)) => EpochEndOffset {
                        leader_epoch: end.leader_epoch.get(),
                        end_offset: end.end_offset.get(),
                        ..response
                    },
                    Err(error) => EpochEndOffset { error_code: error.code(), ..response },
                }
            });
            OffsetForLeaderTopicResult { partitions: partitions.collect(), topic: topic.topic.clone() }
        })
        .collect();
    context.reply(&OffsetForLeaderEpochResponse { topics, ..Default::default() });
}

fn find(
    broker: &Broker,
    topic: &str,
    wanted: &OffsetForLeaderPartition,
    confirmed: &ConfirmedEpochs,
) -> Result<Option<chronik_log::EpochEndOffset>, ErrorCode> {
    let partition = broker.partitions.partition_by_name(topic, wanted.partition)?;
    partition.check_leader_epoch(wanted.current_leader_epoch)?;
    confirmed.check_leader(&partition)?;
    Ok(partition.client_epoch_end(LeaderEpoch(wanted.leader_epoch), |epoch| {
        let uploaded = broker.remote.uploaded_epoch_end(&partition, epoch);
        uploaded.or_else(|| partition.log().end_offset_for_consumers(epoch))
    }))
}
