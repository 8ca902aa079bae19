//! A node's roles, as Kafka's `process.roles` defines them (ADR 40).
//!
//! Every node registers, so that it has an epoch, sends heartbeats and reports its metadata format. A node with a
//! single role marks its registration with an endpoint whose name no listener can have.

use std::fmt;

use super::broker::{BrokerImage, Endpoint};
use crate::image::MetadataImage;
use chronik_types::NodeId;

/// The name of the only endpoint of a controller-only node.
const CONTROLLER_ONLY: &str = "@controller";
/// The name of the last endpoint of a broker-only node.
const BROKER_ONLY: &str = "@observer";

/// What a node does in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Roles {
    /// It holds partitions, and may vote.
    #[default]
    Combined,
    /// It may vote. It holds no partitions, and clients never see it as a broker.
    Controller,
    /// It holds partitions, and is never promoted to a voter.
    Broker,
}

impl Roles {
    /// Adds the roles to the endpoints of a registration. `host` and `port` are the node's Raft address.
    pub fn mark(self, endpoints: &mut Vec<Endpoint>, host: &str, port: u16) {
        let listener = match self {
            Self::Combined => return,
            Self::Controller => {
                endpoints.clear();
                CONTROLLER_ONLY
            }
            Self::Broker => BROKER_ONLY,
        };
        let (listener, host) = (listener.to_owned(), host.to_owned());
        endpoints.push(Endpoint { listener, host, port: port.into(), security_protocol: 0 });
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Combined => "broker,controller",
            Self::Controller => "controller",
            Self::Broker => "broker",
        })
    }
}

impl BrokerImage {
    /// The roles with which the node registered.
    pub fn roles(&self) -> Roles {
        match self.endpoints.last().map(|endpoint| endpoint.listener.as_str()) {
            Some(CONTROLLER_ONLY) => Roles::Controller,
            Some(BROKER_ONLY) => Roles::Broker,
            Some(_) | None => Roles::Combined,
        }
    }
}

impl MetadataImage {
    /// The roles of a node, once it has registered.
    pub fn roles(&self, node: NodeId) -> Option<Roles> {
        self.registration(node).map(|registration| registration.roles())
    }

    /// Whether the node has registered as a controller-only node.
    pub fn is_controller_only(&self, node: NodeId) -> bool {
        self.roles(node) == Some(Roles::Controller)
    }
}
