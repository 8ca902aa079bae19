//! `DeleteGroups` (key 42, versions 0–3): deletes empty groups and their offsets.
//!
//! Each shard (the coordinator of one `__consumer_offsets` partition) deletes its groups with one write. The broker
//! responds once all shards have finished.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_coordinator::Response;
use chronik_protocol::messages::delete_groups_response_v3::DeletableGroupResult;
use chronik_protocol::messages::{DeleteGroupsRequestV3, DeleteGroupsResponseV3};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::coordination::coordinator_context;
use crate::groups::GroupShard;

use super::outcomes::Outcomes;

/// The longest wait for the shards, in milliseconds. Their own writes time out earlier.
const WAIT_MS_MAX: i32 = 30_000;

struct ShardRequest {
    shard: Arc<GroupShard>,
    group_ids: Vec<String>,
}

/// The handler of this API.
pub(super) struct DeleteGroups;

impl Api for DeleteGroups {
    type Request = DeleteGroupsRequestV3;
    type Response = DeleteGroupsResponseV3;

    const VERSIONS: (i16, i16) = (0, 3);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Delete, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DeleteGroupsRequestV3) {
        // In the order of the request. Each group that another broker coordinates has a placeholder shard of its own.
        let mut requests: Vec<ShardRequest> = Vec::new();
        let mut positions = BTreeMap::new();
        let permissions = broker.access_control.permissions(&context);
        let (allowed, denied): (Vec<String>, Vec<String>) = request
            .groups_names
            .into_iter()
            .partition(|group_id| permissions.authorize(Operation::Delete, AclResource::group(group_id)));
        let denied = rejected(denied, ErrorCode::GroupAuthorizationFailed);
        for group_id in allowed {
            let shard = broker.groups.leased_shard_of(context.now, &group_id);
            let position = *positions.entry(Arc::as_ptr(&shard).addr()).or_insert(requests.len());
            match requests.get_mut(position) {
                Some(known) => known.group_ids.push(group_id),
                None => requests.push(ShardRequest { shard, group_ids: vec![group_id] }),
            }
        }
        if requests.is_empty() {
            context.reply(&DeleteGroupsResponseV3 { results: denied, ..Default::default() });
            return;
        }
        let connection = context.cancelled_by();
        let contexts: Vec<_> =
            requests.iter().map(|_| coordinator_context(&broker.cluster, &context)).collect();
        let requested: Vec<Vec<String>> =
            requests.iter().map(|shard_request| shard_request.group_ids.clone()).collect();
        let outcomes = Outcomes::new(
            broker,
            context,
            requests.len(),
            Box::new(move |context, outcomes: Vec<Option<Vec<DeletableGroupResult>>>| {
                let results = outcomes
                    .into_iter()
                    .zip(requested)
                    .flat_map(|(outcome, group_ids)| outcome.unwrap_or_else(|| timed_out(group_ids)))
                    .chain(denied)
                    .collect();
                context.reply(&DeleteGroupsResponseV3 { results, ..Default::default() });
            }),
        );
        for (position, (shard_request, caller)) in requests.into_iter().zip(contexts).enumerate() {
            let ShardRequest { shard, group_ids } = shard_request;
            let outcomes = outcomes.clone();
            let respond = Box::new(move |response| {
                if let Response::DeleteGroups(results) = response {
                    outcomes.set(position, results);
                }
            });
            shard.submit(caller.request_id, connection.as_ref(), respond, |coordinator, now| {
                coordinator.delete_groups(now, &caller, &group_ids)
            });
        }
        outcomes.wait(WAIT_MS_MAX);
    }
}

/// Returns the results for groups whose shard did not finish in time.
fn timed_out(group_ids: Vec<String>) -> Vec<DeletableGroupResult> {
    rejected(group_ids, ErrorCode::CoordinatorNotAvailable)
}

fn rejected(group_ids: Vec<String>, error: ErrorCode) -> Vec<DeletableGroupResult> {
    let error_code = error.code();
    group_ids
        .into_iter()
        .map(|group_id| DeletableGroupResult { group_id, error_code, error_message: None })
        .collect()
}
