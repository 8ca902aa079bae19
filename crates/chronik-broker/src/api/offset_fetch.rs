//! `OffsetFetch` (key 9, versions 1–10): returns committed offsets. From version 8 a request has several groups, which
//! may belong to different shards.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::{offset_fetch_error, offset_fetch_groups, offset_fetch_response};
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::AllowedTopics;
use crate::replication::ConfirmedEpochs;

/// The first version with an error code for a whole group.
const GROUP_ERROR_FROM: i16 = 2;

/// The handler of this API.
pub(super) struct OffsetFetch;

impl Api for OffsetFetch {
    type Request = OffsetFetchRequest;
    type Response = OffsetFetchResponse;

    const VERSIONS: (i16, i16) = (1, 10);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn too_large(request: OffsetFetchRequest, version: i16, error: ErrorCode) -> Option<OffsetFetchResponse> {
        let groups = offset_fetch_groups(request, version);
        (GROUP_ERROR_FROM <= version && !groups.is_empty()).then(|| {
            let rejected = groups.iter().map(|group| offset_fetch_error(group, version, error));
            offset_fetch_response(rejected.collect(), version)
        })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: OffsetFetchRequest) {
        let require_stable = request.require_stable;
        let groups = Arc::new(offset_fetch_groups(request, context.version()));
        let (responding, named) = (Arc::clone(broker), Arc::clone(&groups));
        broker.confirmations.confirm(
            || named.iter().filter_map(|group| broker.groups.partition_of(&group.group_id)).collect(),
            move |confirmed| respond(&responding, context, &groups, require_stable, &confirmed),
        );
    }
}

fn respond(
    broker: &Broker,
    context: RequestContext,
    groups: &[OffsetFetchRequestGroup],
    require_stable: bool,
    confirmed: &ConfirmedEpochs,
) {
    let version = context.version();
    let mut named = BTreeSet::new();
    let groups = groups
        .iter()
        // Skip duplicates: a group id is cheap to repeat, but its offsets can be large.
        .filter(|group| named.insert(group.group_id.clone()))
        .map(|group| {
            let permissions = broker.access_control.permissions(&context);
            if !permissions.authorize(Operation::Describe, AclResource::group(&group.group_id)) {
                return offset_fetch_error(group, version, ErrorCode::GroupAuthorizationFailed);
            }
            let partition = broker.groups.partition_of(&group.group_id);
            if partition.is_some_and(|it| it.may_be_deposed() && !confirmed.includes(&it)) {
                return offset_fetch_error(group, version, ErrorCode::NotCoordinator);
            }
            let topics = AllowedTopics {
                topics: broker.groups.topics(),
                permissions,
                operation: Operation::Describe,
                are_named: group.topics.is_some(),
            };
            let shard = broker.groups.shard_of(context.now, &group.group_id);
            shard.read(context.now, |coordinator| {
                coordinator.offset_fetch(version, group, require_stable, &topics)
            })
        })
        .collect();
    context.reply(&offset_fetch_response(groups, version));
}
