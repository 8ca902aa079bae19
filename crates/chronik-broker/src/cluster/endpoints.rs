//! Where clients find brokers.

use chronik_metadata::{BrokerImage, MetadataImage};
use chronik_types::NodeId;

use super::Cluster;
use crate::connection::Connection;

impl Cluster {
    /// Where the client behind `connection` finds a broker. This broker, unless it advertises something else, is
    /// found where that client has found it already: it works for every name and address that leads here. A client
    /// that came by a listener with a name of its own is told what brokers advertise for that name, and nothing of
    /// brokers that have no such listener.
    pub(crate) fn endpoint_for(
        &self,
        registered: &BrokerImage,
        connection: &Connection,
    ) -> Option<(String, i32)> {
        let is_own = registered.id == self.node_id();
        if let Some(listener) = &connection.listener {
            let external = self.config.external_endpoints.iter().find(|one| *one.listener == **listener);
            if is_own && external.is_some_and(|external| external.host.is_none()) {
                return Some(local_endpoint(connection));
            }
            let endpoint = registered.endpoints.iter().find(|endpoint| *endpoint.listener == **listener)?;
            return Some((endpoint.host.clone(), i32::try_from(endpoint.port).ok()?));
        }
        if is_own && self.config.advertised.is_none() {
            return Some(local_endpoint(connection));
        }
        let endpoint = registered.endpoints.first()?;
        Some((endpoint.host.clone(), i32::try_from(endpoint.port).ok()?))
    }

    /// The node that the client behind `connection` is to take for the controller: the one that leads the metadata log.
    /// While there is none in service that has the client's listener it is this one, which finds it when there is; −1
    /// where this one is not in service either.
    pub(crate) fn controller_id(&self, image: &MetadataImage, connection: &Connection) -> i32 {
        let leader = self.metadata.quorum().leader;
        let is_usable = |node: &NodeId| {
            image.broker(*node).is_some_and(|broker| !broker.fenced && is_reachable(broker, connection))
        };
        leader.filter(is_usable).or(Some(self.node_id()).filter(is_usable)).map_or(-1, NodeId::get)
    }
}

/// The address under which a client has found this broker.
fn local_endpoint(connection: &Connection) -> (String, i32) {
    // A socket that listens on IPv6 shows IPv4 clients in a form for IPv6; they want to hear their own.
    (connection.local.ip().to_canonical().to_string(), i32::from(connection.local.port()))
}

/// Whether a broker has the listener by which the client behind `connection` came, so that [`Cluster::endpoint_for`] knows
/// where that client finds it.
pub(crate) fn is_reachable(registered: &BrokerImage, connection: &Connection) -> bool {
    let has = |listener: &str| registered.endpoints.iter().any(|endpoint| *endpoint.listener == *listener);
    connection.listener.as_deref().is_none_or(has)
}
