//! `SchemaRegistry` (key 32002) and `SchemaRegistryFetch` (key 32003), Chronik's own APIs for the schema registry.
//! `ApiVersions` announces the first as the feature `chronik.schema.version`.

use std::sync::Arc;

use chronik_protocol::messages::{
    SchemaRegistryFetchRequest, SchemaRegistryFetchResponse, SchemaRegistryRequest, SchemaRegistryResponse,
};
use chronik_registry::{Request, Response};
use chronik_types::ErrorCode;
use serde_json::Value;

use crate::api::audited::is_between_nodes;
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::decode_caller;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::registry::RegistryCaller;

/// The handler of `SchemaRegistry`. The registry authorizes each request.
pub(super) struct SchemaRegistry;

impl Api for SchemaRegistry {
    type Request = SchemaRegistryRequest;
    type Response = SchemaRegistryResponse;

    const VERSIONS: (i16, i16) = (0, 0);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: SchemaRegistryRequest) {
        let SchemaRegistryRequest { method, target, body, caller, topic } = request;
        let request = Request { method, target, body };
        let connection = &context.connection;
        let client =
            RegistryCaller { principal: (*connection.principal()).clone(), address: connection.peer.ip() };
        let Some(caller) = caller else {
            let respond = move |Response { status, body }| {
                context.reply(&SchemaRegistryResponse {
                    status: status.cast_signed(),
                    body,
                    ..Default::default()
                });
            };
            return broker.registry.handle(request, client, Box::new(respond));
        };
        // Only a node may speak for another principal.
        let permissions = broker.access_control.permissions(&context);
        let is_node = permissions.authorize(Operation::ClusterAction, chronik_security::Resource::CLUSTER);
        let Some(original) = decode_caller(&caller).filter(|_| is_node) else {
            let error_code = ErrorCode::ClusterAuthorizationFailed.code();
            let body = "its leader does not accept this node's identity".into();
            return context.reply(&SchemaRegistryResponse { error_code, body, ..Default::default() });
        };
        let caller = RegistryCaller { principal: original.principal().clone(), address: original.host() };
        // The forwarding node logs a change. A client that acts as a node must not avoid that.
        let is_audited = broker.cluster.audit.is_on() && !is_between_nodes(broker, &context);
        let audited = is_audited
            .then(|| chronik_registry::Operation::parse(&request).ok())
            .flatten()
            .map(|it| (Arc::clone(broker), it, request.target.clone()));
        let respond = move |response: SchemaRegistryResponse| {
            if let Some((broker, operation, target)) = audited.filter(|_| response.status != 0) {
                let outcome =
                    Response { status: response.status.unsigned_abs(), body: response.body.clone() };
                broker.registry.audit(&client, &operation, &outcome, true);
                let (actor, route) = ((&client.principal, client.address), operation.route());
                let path = target.split('?').next().unwrap_or_default();
                // The event of the denial names only the claimed caller.
                if outcome.status == 403 {
                    broker.cluster.report_route(actor, route, 403, vec![("path", path, Value::Null)]);
                } else if outcome.status < 400 && operation.changed_resource().is_none() {
                    broker.cluster.report_read(actor, route, &[("path", path)]);
                }
            }
            context.reply(&response);
        };
        broker.registry.handle_forwarded((request, caller), &topic.unwrap_or_default(), respond);
    }
}

/// The handler of `SchemaRegistryFetch`.
pub(super) struct SchemaRegistryFetch;

impl Api for SchemaRegistryFetch {
    type Request = SchemaRegistryFetchRequest;
    type Response = SchemaRegistryFetchResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::ClusterAction, resource: Resource::Cluster });

    fn rejected(_request: Self::Request, error: ErrorCode, _text: &str) -> Option<Self::Response> {
        Some(SchemaRegistryFetchResponse { error_code: error.code(), ..Default::default() })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: SchemaRegistryFetchRequest) {
        if !is_between_nodes(broker, &context)
            && let Some(topic) = broker.cluster.metadata.image().topic_by_id(request.topic_id)
        {
            broker.access_control.topics(&context, Operation::Read).audit(topic);
        }
        context.reply(&broker.registry.serve_fetch(&request));
    }
}
