//! The broker addresses that are advertised to clients.

use chronik_metadata::{BrokerImage, MetadataImage};
use chronik_types::NodeId;

use super::Cluster;
use crate::connection::Connection;

impl Cluster {
    /// Returns the address of a broker for the client on `connection`.
    ///
    /// Unless this broker has an advertised address, it returns for itself the address that the client connected to,
    /// which works for every name and address of this host. A client on a named listener gets each broker's endpoint
    /// for that listener, or `None` if the broker lacks it.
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
            if self.config.localhost_clients.contains(&connection.peer.ip().to_canonical()) {
                return Some(("localhost".to_owned(), i32::from(connection.local.port())));
            }
            return Some(local_endpoint(connection));
        }
        // Brokers may list the same listeners in another order.
        let main = self.config.kraft.as_ref().map(|kraft| &kraft.main_listener);
        let named =
            main.and_then(|main| registered.endpoints.iter().find(|endpoint| endpoint.listener == *main));
        let endpoint = named.or(registered.endpoints.first())?;
        Some((endpoint.host.clone(), i32::try_from(endpoint.port).ok()?))
    }

    /// Returns the controller id to report to the client on `connection`: the Raft leader.
    ///
    /// If that node is unknown, fenced or lacks the client's listener, returns this broker, which forwards to the
    /// controller once there is one. Returns −1 if this broker is unavailable too.
    pub(crate) fn controller_id(&self, image: &MetadataImage, connection: &Connection) -> i32 {
        let leader = self.metadata.quorum().leader;
        let is_usable = |node: &NodeId| {
            image.broker(*node).is_some_and(|broker| !broker.fenced && is_reachable(broker, connection))
        };
        leader.filter(is_usable).or(Some(self.node_id()).filter(is_usable)).map_or(-1, NodeId::get)
    }
}

/// Returns the address that the client connected to.
fn local_endpoint(connection: &Connection) -> (String, i32) {
    // An IPv6 socket reports IPv4 connections with mapped addresses, but those clients need the IPv4 form.
    (connection.local.ip().to_canonical().to_string(), i32::from(connection.local.port()))
}

/// Returns whether a broker has the listener of `connection`, so that [`Cluster::endpoint_for`] can return an address
/// for it.
pub(crate) fn is_reachable(registered: &BrokerImage, connection: &Connection) -> bool {
    let has = |listener: &str| registered.endpoints.iter().any(|endpoint| *endpoint.listener == *listener);
    connection.listener.as_deref().is_none_or(has)
}
