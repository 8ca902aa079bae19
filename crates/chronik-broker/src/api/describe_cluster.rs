//! `DescribeCluster` (key 60, versions 0–2): returns the brokers, the controller and the cluster id (KIP-700).
//!
//! From version 1 the client requests either broker or controller endpoints (KIP-919); only broker endpoints are
//! served. From version 2 it can request fenced brokers too (KIP-1073).

use std::sync::Arc;

use chronik_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use chronik_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use chronik_types::ErrorCode;

use crate::api::entry::Api;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::authorized_operations::{OPERATIONS_UNKNOWN, cluster_operations};

/// The endpoint type for brokers.
const ENDPOINT_BROKER: i8 = 1;
/// The endpoint type for controllers.
const ENDPOINT_CONTROLLER: i8 = 2;

/// The handler of this API.
pub(super) struct DescribeCluster;

impl Api for DescribeCluster {
    type Request = DescribeClusterRequest;
    type Response = DescribeClusterResponse;

    const VERSIONS: (i16, i16) = (0, 2);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeClusterRequest) {
        let rejection = match request.endpoint_type {
        ENDPOINT_BROKER => None,
        ENDPOINT_CONTROLLER => Some((
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER"
                .to_owned(),
        )),
        other => Some((ErrorCode::UnsupportedEndpointType, format!("Unsupported endpoint type {other}"))),
    };
        if let Some((code, message)) = rejection {
            let response = DescribeClusterResponse {
                error_code: code.code(),
                error_message: Some(message),
                ..Default::default()
            };
            context.reply(&response);
            return;
        }
        let image = broker.cluster.metadata.image();
        let brokers: Vec<DescribeClusterBroker> = image
            .brokers()
            .filter(|registered| request.include_fenced_brokers || !registered.fenced)
            .filter_map(|registered| {
                let (host, port) = broker.cluster.endpoint_for(registered, &context.connection)?;
                Some(DescribeClusterBroker {
                    broker_id: registered.id.get(),
                    host,
                    port,
                    rack: registered.rack.clone(),
                    is_fenced: registered.fenced,
                })
            })
            .collect();
        let response = DescribeClusterResponse {
            cluster_id: image.cluster_id().unwrap_or_default().to_owned(),
            controller_id: broker.cluster.controller_id(&image, &context.connection),
            brokers,
            cluster_authorized_operations: if request.include_cluster_authorized_operations {
                cluster_operations(&broker.access_control.permissions(&context))
            } else {
                OPERATIONS_UNKNOWN
            },
            ..Default::default()
        };
        context.reply(&response);
    }
}
