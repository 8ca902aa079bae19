//! `StreamsGroupDescribe` (key 89, versions 0–1): the topology, members and tasks of streams groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::GroupType;
use chronik_protocol::messages::streams_group_describe_response_v1::DescribedGroup;
use chronik_protocol::messages::{StreamsGroupDescribeRequestV1, StreamsGroupDescribeResponseV1};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::authorized_operations::GROUP_OPERATIONS;

/// The `TopologyDescriptionStatus` of a group without a stored description (KIP-1331).
const NOT_STORED: i8 = 1;

/// The handler of this API.
pub(super) struct StreamsGroupDescribe;

impl Api for StreamsGroupDescribe {
    type Request = StreamsGroupDescribeRequestV1;
    type Response = StreamsGroupDescribeResponseV1;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: StreamsGroupDescribeRequestV1) {
        let permissions = broker.access_control.permissions(&context);
        let describe = |group_id: &str| {
            broker.groups.check_protocol(GroupType::Streams)?;
            let resource = AclResource::group(group_id);
            if !permissions.authorize(Operation::Describe, resource) {
                return Err(rejection(ResourceType::Group));
            }
            if group_id.is_empty() {
                return Err((ErrorCode::InvalidGroupId, "The group id must not be empty."));
            }
            let shard = broker.groups.shard_of(context.now, group_id);
            let mut group =
                shard.read(context.now, |coordinator| coordinator.describe_streams_group(group_id));
            if !topics(&group)
                .all(|name| permissions.authorize(Operation::Describe, AclResource::topic(name)))
            {
                return Err(rejection(ResourceType::Topic));
            }
            if group.error_code == ErrorCode::None.code() {
                if request.include_authorized_operations {
                    group.authorized_operations = permissions.operations(resource, GROUP_OPERATIONS);
                }
                if request.include_topology_description {
                    group.topology_description_status = NOT_STORED;
                }
            }
            Ok(group)
        };
        let mut named = BTreeSet::new();
        // Skip duplicates: a group id is cheap to repeat, but its description can be large.
        let groups =
            request.group_ids.iter().filter(|group_id| named.insert(group_id.as_str())).map(|group_id| {
                describe(group_id).unwrap_or_else(|(error, message): (ErrorCode, &str)| DescribedGroup {
                    error_code: error.code(),
                    error_message: Some(message.to_owned()),
                    group_id: group_id.clone(),
                    ..Default::default()
                })
            });
        let groups = groups.collect();
        context.reply(&StreamsGroupDescribeResponseV1 { groups, ..Default::default() });
    }
}

/// All topics that a description names.
fn topics(group: &DescribedGroup) -> impl Iterator<Item = &String> {
    let subtopologies = group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten());
    subtopologies.flat_map(|it| {
        let internal = it.state_changelog_topics.iter().chain(&it.repartition_source_topics);
        it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal.map(|topic| &topic.name))
    })
}
