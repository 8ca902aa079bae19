//! Lists the read-only mirrors, as a `DescribeConfigs` resource of Chronik's own.
//!
//! Unlike `DescribeLinks`, it waits for no source, and needs only `DESCRIBE` on each topic.

use chronik_protocol::messages::DescribeConfigsResponse;
use chronik_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use chronik_security::{Operation, Resource};

use crate::broker::Broker;
use crate::context::RequestContext;
use crate::link::mirrors;

/// The resource type. Its configs map the name of each mirror to that of its link.
pub(super) const RESOURCE_TYPE: i8 = 120;

pub(super) fn list(broker: &Broker, context: RequestContext) {
    let image = broker.cluster.metadata.image();
    let permissions = broker.access_control.permissions(&context);
    let configs = image
        .links()
        .flat_map(|link| mirrors(&image, &link.name))
        .filter(|(_, topic)| {
            image.read_only_mirror(topic).is_some()
                && permissions.is_visible(Operation::Describe, Resource::topic(&topic.name))
        })
        .map(|(mirror, topic)| DescribeConfigsResourceResult {
            name: topic.name.to_string(),
            value: Some(mirror.link.clone()),
            read_only: true,
            ..Default::default()
        })
        .collect();
    let results = vec![DescribeConfigsResult { resource_type: RESOURCE_TYPE, configs, ..Default::default() }];
    context.reply(&DescribeConfigsResponse { results, ..Default::default() });
}
