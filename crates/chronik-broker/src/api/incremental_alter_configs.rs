//! `IncrementalAlterConfigs` (key 44, versions 0–1): changes individual configs of topics, groups, brokers and loggers
//! (KIP-339, KIP-412). List configs support append and subtract.

use std::sync::Arc;

use chronik_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use chronik_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::config::{ConfigChange, ConfigRequest};
use crate::context::RequestContext;

use super::config_changes::{self, ALTER_CONFIGS, RequiredOperation, ResourceChange};

/// The handler of this API.
pub(super) struct IncrementalAlterConfigs;

impl Api for IncrementalAlterConfigs {
    type Request = IncrementalAlterConfigsRequest;
    type Response = IncrementalAlterConfigsResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::AlterConfigs, resource: Resource::Resource });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: IncrementalAlterConfigsRequest) {
        alter(broker, context, request, ALTER_CONFIGS);
    }
}

/// Changes the resources on which the client has the required operation.
pub(super) fn alter(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: IncrementalAlterConfigsRequest,
    required: RequiredOperation,
) {
    let resources = request
        .resources
        .into_iter()
        .map(|resource| {
            let changes = resource.configs.into_iter().map(|config| ConfigChange {
                name: config.name,
                operation: config.config_operation,
                value: config.value,
            });
            ResourceChange {
                kind: resource.resource_type,
                name: resource.resource_name,
                wanted: ConfigRequest::Change(changes.collect()),
            }
        })
        .collect();
    config_changes::run(broker, context, request.validate_only, resources, required, |context, results| {
        let responses = results
            .into_iter()
            .map(|result| AlterConfigsResourceResponse {
                error_code: result.code.code(),
                error_message: result.message,
                resource_type: result.kind,
                resource_name: result.name,
            })
            .collect();
        context.reply(&IncrementalAlterConfigsResponse { responses, ..Default::default() });
    });
}
