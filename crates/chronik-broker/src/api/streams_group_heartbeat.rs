//! `StreamsGroupHeartbeat` (key 88, versions 0–1): joins, continues or ends a membership in a streams group (KIP-1071).
//!
//! If the response reports missing internal topics, the broker starts creating them.

use std::sync::Arc;

use chronik_controller::{TopicOperation, allows};
use chronik_coordinator::GroupType;
use chronik_coordinator::StreamsStatus;
use chronik_protocol::messages::{StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::{ErrorCode, validate_topic_name};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::streams_internal_topics::create_missing;

/// The maximum number of characters of an invalid topic name in an error message.
const QUOTED_CHARS_MAX: usize = 300;

/// The handler of this API.
pub(super) struct StreamsGroupHeartbeat;

impl Api for StreamsGroupHeartbeat {
    type Request = StreamsGroupHeartbeatRequestV1;
    type Response = StreamsGroupHeartbeatResponseV1;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: StreamsGroupHeartbeatRequestV1) {
        if let Err((error, message)) = check(broker, &context, &request) {
            let (error_code, error_message) = (error.code(), Some(message));
            return context.reply(&StreamsGroupHeartbeatResponseV1 {
                error_code,
                error_message,
                ..Default::default()
            });
        }
        let (creating, group_id) = (Arc::downgrade(broker), request.group_id.clone());
        broker.groups.streams_heartbeat(context, &request, move |context, mut response| {
            let mut statuses = response.status.iter_mut().flatten();
            if let Some(status) =
                statuses.find(|it| it.status_code == StreamsStatus::MissingInternalTopics as i8)
                && let Some(broker) = creating.upgrade()
                && let Err(denial) = create_missing(&broker, &context, group_id)
            {
                status.status_detail = format!("{} {denial}", status.status_detail);
            }
            context.reply(&response);
        });
    }
}

/// The member needs to read the group, and to describe each topic of its topology.
fn check(
    broker: &Broker,
    context: &RequestContext,
    request: &StreamsGroupHeartbeatRequestV1,
) -> Result<(), (ErrorCode, String)> {
    let owned = |(error, message): (ErrorCode, &str)| (error, message.to_owned());
    broker.groups.check_protocol(GroupType::Streams).map_err(owned)?;
    let permissions = broker.access_control.permissions(context);
    if !permissions.authorize(Operation::Read, AclResource::group(&request.group_id)) {
        return Err(owned(rejection(ResourceType::Group)));
    }
    let subtopologies = request.topology.iter().flat_map(|topology| &topology.subtopologies);
    let mut names = subtopologies.flat_map(|it| {
        let internal = it.state_changelog_topics.iter().chain(&it.repartition_source_topics);
        it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal.map(|topic| &topic.name))
    });
    let image = broker.cluster.metadata.image();
    let is_reserved = |name: &str| !allows(&image, name, TopicOperation::UseInTopology);
    if let Some(name) = names.clone().find(|name| is_reserved(name) || validate_topic_name(name).is_err()) {
        let message = format!(
            "The topology uses the topic '{name:.QUOTED_CHARS_MAX$}', whose name is invalid or reserved."
        );
        Err((ErrorCode::StreamsInvalidTopology, message))
    } else if names.all(|name| permissions.authorize(Operation::Describe, AclResource::topic(name))) {
        Ok(())
    } else {
        Err(owned(rejection(ResourceType::Topic)))
    }
}
