//! `DescribeAcls` (key 29, versions 1–3): returns the ACLs that match a filter, grouped by resource.
//!
//! If authorization is disabled, the broker returns Kafka's error (KIP-140), which tools such as `MirrorMaker` 2 treat
//! as "no ACLs to copy".

use std::sync::Arc;

use chronik_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use chronik_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use chronik_security::{Acl, Pattern};
use chronik_types::ErrorCode;

use super::acl_codes::FilterCodes;
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct DescribeAcls;

impl Api for DescribeAcls {
    type Request = DescribeAclsRequest;
    type Response = DescribeAclsResponse;

    const VERSIONS: (i16, i16) = (1, 3);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    fn rejected(_request: DescribeAclsRequest, error: ErrorCode, text: &str) -> Option<DescribeAclsResponse> {
        Some(rejection(error, text.to_owned()))
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeAclsRequest) {
        if broker.access_control.is_off() {
            let text = "No Authorizer is configured on the broker";
            context.reply(&rejection(ErrorCode::SecurityDisabled, text.to_owned()));
            return;
        }
        let codes = FilterCodes {
            resource_type: request.resource_type_filter,
            name: request.resource_name_filter,
            pattern_type: request.pattern_type_filter,
            principal: request.principal_filter,
            host: request.host_filter,
            operation: request.operation,
            permission: request.permission_type,
        };
        let filter = match codes.filter() {
            Ok(filter) => filter,
            Err(error) => {
                context.reply(&rejection(error.code, error.message));
                return;
            }
        };
        let known = broker.cluster.metadata.image();
        // A tool may list ACLs that it just created through another node. Without a quorum, use the local image.
        broker.cluster.with_fresh_image(move |image| {
            let image = image.unwrap_or(known);
            let resources = by_resource(image.acls().select(&filter));
            context.reply(&DescribeAclsResponse { resources, error_message: None, ..Default::default() });
        });
    }
}

/// Groups ACLs by resource. `acls` is sorted by pattern.
fn by_resource(acls: Vec<Acl>) -> Vec<DescribeAclsResource> {
    let mut resources: Vec<DescribeAclsResource> = Vec::new();
    let mut last: Option<Pattern> = None;
    for Acl { pattern, entry } in acls {
        let acl = AclDescription {
            principal: entry.principal.to_string(),
            host: entry.host.to_string(),
            operation: entry.operation.code(),
            permission_type: entry.permission.code(),
        };
        match resources.last_mut().filter(|_| last.as_ref() == Some(&pattern)) {
            Some(resource) => resource.acls.push(acl),
            None => resources.push(DescribeAclsResource {
                resource_type: pattern.resource_type.code(),
                resource_name: pattern.name.to_string(),
                pattern_type: pattern.pattern_type.code(),
                acls: vec![acl],
            }),
        }
        last = Some(pattern);
    }
    resources
}

fn rejection(error: ErrorCode, text: String) -> DescribeAclsResponse {
    DescribeAclsResponse { error_code: error.code(), error_message: Some(text), ..Default::default() }
}
