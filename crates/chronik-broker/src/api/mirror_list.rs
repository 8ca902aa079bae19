//! `ListMirrors` (key 32007), Chronik's own API that lists the read-only mirrors.
//!
//! Unlike `DescribeLinks`, it waits for no source, and needs only `DESCRIBE` on each topic.

use std::sync::Arc;

use chronik_protocol::messages::list_mirrors_response::ListedMirror;
use chronik_protocol::messages::{ListMirrorsRequest, ListMirrorsResponse};
use chronik_security::{Operation, Resource};

use super::entry::{self, Api, RequiredAcl};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::link::mirrors;

/// The handler of `ListMirrors`.
pub(super) struct ListMirrors;

impl Api for ListMirrors {
    type Request = ListMirrorsRequest;
    type Response = ListMirrorsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: entry::Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, _request: Self::Request) {
        let mirrors = list(broker, &context);
        context.reply(&Self::Response { mirrors, ..Default::default() });
    }
}

pub(super) fn list(broker: &Broker, context: &RequestContext) -> Vec<ListedMirror> {
    let image = broker.cluster.metadata.image();
    let permissions = broker.access_control.permissions(context);
    image
        .links()
        .flat_map(|link| mirrors(&image, &link.name))
        .filter(|(_, topic)| {
            image.read_only_mirror(topic).is_some()
                && permissions.is_visible(Operation::Describe, Resource::topic(&topic.name))
        })
        .map(|(mirror, topic)| ListedMirror { topic: topic.name.to_string(), link: mirror.link.clone() })
        .collect()
}
