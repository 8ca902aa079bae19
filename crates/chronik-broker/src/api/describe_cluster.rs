//! `DescribeCluster` (key 60, versions 0–2): returns the brokers, the controller and the cluster id (KIP-700).
//!
//! From version 1 the client requests either broker or controller endpoints (KIP-919); each listener serves its own
//! type. From version 2 it can request fenced brokers too (KIP-1073). As in Kafka, a controller listener
//! requires `ALTER` on the cluster.

use std::sync::Arc;

use chronik_metadata::{MetadataImage, Roles};
use chronik_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use chronik_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use chronik_security::{Resource, ResourceType};
use chronik_types::{ErrorCode, NodeId};

use crate::api::entry::{Api, Operation};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::connection::Connection;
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
        let is_controller = context.connection.access.is_controller_listener;
        let mismatch = |own: &str, wanted: &str| {
            let message = format!(
                "The request was sent to an endpoint of type {own}, but we wanted an endpoint of type {wanted}"
            );
            // Version 0 has no endpoint type, and its clients do not know the error.
            Some((
                if context.version() == 0 {
                    ErrorCode::InvalidRequest
                } else {
                    ErrorCode::MismatchedEndpointType
                },
                message,
            ))
        };
        let may_alter =
            || broker.access_control.permissions(&context).authorize(Operation::Alter, Resource::CLUSTER);
        let refusal = match (request.endpoint_type, is_controller) {
            (_, true) if !may_alter() => {
                let (code, text) = rejection(ResourceType::Cluster);
                Some((code, text.to_owned()))
            }
            (ENDPOINT_BROKER, false) | (ENDPOINT_CONTROLLER, true) => None,
            (ENDPOINT_CONTROLLER, false) => mismatch("BROKER", "CONTROLLER"),
            (ENDPOINT_BROKER, true) => mismatch("CONTROLLER", "BROKER"),
            (other, _) => {
                Some((ErrorCode::UnsupportedEndpointType, format!("Unsupported endpoint type {other}")))
            }
        };
        if let Some((code, message)) = refusal {
            let response = DescribeClusterResponse {
                error_code: code.code(),
                error_message: Some(message),
                ..Default::default()
            };
            context.reply(&response);
            return;
        }
        let image = broker.cluster.metadata.image();
        let (controller_id, brokers) = if is_controller {
            (broker.cluster.metadata.quorum().leader.map_or(-1, NodeId::get), controllers(broker, &image))
        } else {
            let brokers = brokers(broker, &image, &context.connection, request.include_fenced_brokers);
            (broker.cluster.controller_id(&image, &context.connection), brokers)
        };
        let response = DescribeClusterResponse {
            cluster_id: image.cluster_id().unwrap_or_default().to_owned(),
            endpoint_type: request.endpoint_type,
            controller_id,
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

fn brokers(
    broker: &Broker,
    image: &MetadataImage,
    connection: &Connection,
    includes_fenced: bool,
) -> Vec<DescribeClusterBroker> {
    image
        .brokers()
        .filter(|registered| includes_fenced || !registered.fenced)
        .filter_map(|registered| {
            let (host, port) = broker.cluster.endpoint_for(registered, connection)?;
            Some(DescribeClusterBroker {
                broker_id: registered.id.get(),
                host,
                port,
                rack: registered.rack.clone(),
                is_fenced: registered.fenced,
            })
        })
        .collect()
}

/// The nodes with the controller role, at their controller listeners.
fn controllers(broker: &Broker, image: &MetadataImage) -> Vec<DescribeClusterBroker> {
    let mut nodes = super::describe_quorum::nodes(broker);
    nodes.retain(|node| image.roles(NodeId(node.node_id)) != Some(Roles::Broker));
    let listeners = nodes.into_iter().filter_map(|mut node| Some((node.node_id, node.listeners.pop()?)));
    listeners
        .map(|(broker_id, listener)| DescribeClusterBroker {
            broker_id,
            host: listener.host,
            port: listener.port.into(),
            rack: None,
            is_fenced: false,
        })
        .collect()
}
