//! `AlterConfigs` (key 33, versions 0–2): replaces all configs of a topic, group or broker. Omitted configs revert to
//! their defaults.

use std::sync::Arc;

use chronik_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use chronik_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::config::ConfigRequest;
use crate::context::RequestContext;

use super::config_changes::{self, ALTER_CONFIGS, ResourceChange};

/// The handler of this API.
pub(super) struct AlterConfigs;

impl Api for AlterConfigs {
    type Request = AlterConfigsRequest;
    type Response = AlterConfigsResponse;

    const VERSIONS: (i16, i16) = (0, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::AlterConfigs, resource: Resource::Resource });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: AlterConfigsRequest) {
        let resources = request
            .resources
            .into_iter()
            .map(|resource| ResourceChange {
                kind: resource.resource_type,
                name: resource.resource_name,
                wanted: ConfigRequest::Replace(
                    resource.configs.into_iter().map(|config| (config.name, config.value)).collect(),
                ),
            })
            .collect();
        config_changes::run(
            broker,
            context,
            request.validate_only,
            resources,
            ALTER_CONFIGS,
            |context, results| {
                let responses = results
                    .into_iter()
                    .map(|result| AlterConfigsResourceResponse {
                        error_code: result.code.code(),
                        error_message: result.message,
                        resource_type: result.kind,
                        resource_name: result.name,
                    })
                    .collect();
                context.reply(&AlterConfigsResponse { responses, ..Default::default() });
            },
        );
    }
}
