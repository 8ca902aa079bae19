//! `ListConfigResources` (key 74, versions 0–1): lists the resources that can have configs (KIP-1142).
//!
//! Version 0 lists only client metrics subscriptions (KIP-714). Topics and brokers are always listed; groups and
//! subscriptions only if they have a config.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::is_listed_topic;
use chronik_protocol::messages::list_config_resources_response::ConfigResource as Listed;
use chronik_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::config::resource_type;
use crate::context::RequestContext;

/// The first version that selects resource types.
const KINDS_FROM: i16 = 1;

/// The handler of this API.
pub(super) struct ListConfigResources;

impl Api for ListConfigResources {
    type Request = ListConfigResourcesRequest;
    type Response = ListConfigResourcesResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::DescribeConfigs, resource: Resource::Cluster });

    fn rejected(
        _request: ListConfigResourcesRequest,
        error: ErrorCode,
        _text: &str,
    ) -> Option<ListConfigResourcesResponse> {
        Some(ListConfigResourcesResponse { error_code: error.code(), ..Default::default() })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ListConfigResourcesRequest) {
        let kinds: BTreeSet<i8> = if context.version() < KINDS_FROM {
            BTreeSet::from([resource_type::CLIENT_METRICS])
        } else if request.resource_types.is_empty() {
            BTreeSet::from(resource_type::ALL)
        } else {
            request.resource_types.into_iter().collect()
        };
        if !kinds.iter().all(|kind| resource_type::ALL.contains(kind)) {
            let error_code = ErrorCode::UnsupportedVersion.code();
            context.reply(&ListConfigResourcesResponse { error_code, ..Default::default() });
            return;
        }
        let image = broker.cluster.metadata.image();
        let mut config_resources = Vec::new();
        for kind in kinds {
            let names: Vec<String> = match kind {
                resource_type::TOPIC => {
                    let names = image.topics().map(|topic| topic.name.to_string());
                    names.filter(|name| is_listed_topic(name)).collect()
                }
                resource_type::BROKER | resource_type::BROKER_LOGGER => {
                    image.live_brokers().map(|broker| broker.id.to_string()).collect()
                }
                _ => image
                    .config_resources()
                    .map(|(resource, _)| resource.to_kafka())
                    .filter(|(found, _)| *found == kind)
                    .map(|(_, name)| name)
                    .collect(),
            };
            config_resources
                .extend(names.into_iter().map(|resource_name| Listed { resource_name, resource_type: kind }));
        }
        context.reply(&ListConfigResourcesResponse { config_resources, ..Default::default() });
    }
}
