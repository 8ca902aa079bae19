//! `AlterRemoteOperation` (key 32008) and `DescribeRemoteOperation` (key 32009), Chronik's own APIs to flush remote
//! storage and to reclaim the bucket. Their state is in the metadata, so a client can poll any node for the result.

use std::sync::Arc;

use chronik_metadata::ConfigResource;
use chronik_protocol::messages::{
    AlterRemoteOperationRequest, AlterRemoteOperationResponse, DescribeRemoteOperationRequest,
    DescribeRemoteOperationResponse,
};
use chronik_remote::flush;
use chronik_security::Operation;
use chronik_types::ErrorCode;

use super::config_changes::{self, ResourceChange, ResourceResult};
use super::entry::{self, Api, RequiredAcl, error_response};
use crate::broker::Broker;
use crate::config::{ConfigChange, ConfigRequest, resource_type};
use crate::context::RequestContext;

/// The handler of `AlterRemoteOperation`.
pub(super) struct AlterRemoteOperation;

impl Api for AlterRemoteOperation {
    type Request = AlterRemoteOperationRequest;
    type Response = AlterRemoteOperationResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: entry::Resource::Cluster });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let reply = |context: RequestContext, error: ErrorCode, error_message| {
            context.reply(&Self::Response { error_code: error.code(), error_message, ..Default::default() });
        };
        let store =
            broker.remote.store().ok_or("This node has no bucket. Set remote.storage.url on all nodes.");
        let (name, value) = match store.and_then(|_| flush::config_change(&request)) {
            Ok(change) => change,
            Err(message) => return reply(context, ErrorCode::InvalidRequest, Some(message.to_owned())),
        };
        // Kafka's codes are 0 for SET and 1 for DELETE.
        let operation = i8::from(value.is_none());
        let wanted = ConfigRequest::Change(vec![ConfigChange { name, operation, value }]);
        let changes = vec![ResourceChange { kind: resource_type::BROKER, name: String::new(), wanted }];
        let finish = move |context, mut results: Vec<ResourceResult>| {
            let Some(result) = results.pop() else { return };
            reply(context, result.code, result.message);
        };
        config_changes::run(broker, context, request.validate_only, changes, |_, _| None, finish);
    }
}

/// The handler of `DescribeRemoteOperation`.
pub(super) struct DescribeRemoteOperation;

impl Api for DescribeRemoteOperation {
    type Request = DescribeRemoteOperationRequest;
    type Response = DescribeRemoteOperationResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: entry::Resource::Cluster });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let image = broker.cluster.metadata.image();
        let names = [flush::pending_config(request.is_reclaim), flush::RESULT_CONFIG];
        let values = names.map(|name| image.config(&ConfigResource::BrokerDefault, name));
        context.reply(&flush::describe(broker.remote.store().is_some(), values));
    }
}
