//! Connection permits. Clients and other nodes draw from separate pools, so that replication continues however many
//! clients connect.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::listener_security::ListenerSecurity;
use crate::live::LiveLimits;

/// The permit for one connection, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limits: Arc<LiveLimits>,
    permit: Option<PermitKind>,
    /// The permit of a listener with its own limit.
    listener: Option<Box<Self>>,
}

#[derive(Debug)]
enum PermitKind {
    Client(OwnedSemaphorePermit),
    Node(OwnedSemaphorePermit),
}

impl ConnectionPermit {
    /// Waits until both the listener and the node allow another client.
    pub(crate) async fn wait_on(limits: &Arc<LiveLimits>, listener: &ListenerSecurity) -> Option<Self> {
        let own = match &listener.connections {
            Some(own) => Some(Box::new(Self::wait(own).await?)),
            None => None,
        };
        let mut permit = Self::wait(limits).await?;
        permit.listener = own;
        Some(permit)
    }

    /// Like [`wait_on`](Self::wait_on), but returns `None` instead of waiting.
    pub(crate) fn try_on(limits: &Arc<LiveLimits>, listener: &ListenerSecurity) -> Option<Self> {
        let own = match &listener.connections {
            Some(own) => Some(Box::new(Self::of_client(own)?)),
            None => None,
        };
        let mut permit = Self::of_client(limits)?;
        permit.listener = own;
        Some(permit)
    }

    /// Waits for a client permit.
    async fn wait(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.acquire().await?;
        Some(Self { limits: Arc::clone(limits), permit: Some(PermitKind::Client(permit)), listener: None })
    }

    /// Takes a client permit if one is free.
    pub(crate) fn of_client(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.try_acquire()?;
        Some(Self { limits: Arc::clone(limits), permit: Some(PermitKind::Client(permit)), listener: None })
    }

    /// Takes a node permit if one is free.
    pub(crate) fn of_node(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.try_acquire_for_node()?;
        Some(Self { limits: Arc::clone(limits), permit: Some(PermitKind::Node(permit)), listener: None })
    }

    /// Whether the node or the listener allows no further client.
    pub(crate) fn is_pool_empty(&self) -> bool {
        let (taken, max) = self.limits.connection_usage();
        max <= taken || self.listener.as_ref().is_some_and(|own| own.is_pool_empty())
    }

    /// Exchanges a client permit for a node permit, if one is free, after the peer has turned out to be a node.
    pub(crate) fn convert_to_node(&mut self) {
        if let Some(permit) = Self::of_node(&self.limits) {
            *self = permit;
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        match self.permit.take() {
            Some(PermitKind::Client(permit)) => self.limits.release(permit),
            Some(PermitKind::Node(permit)) => drop(permit),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn a_connection_identified_as_a_node_releases_its_client_permit() {
        let limits =
            LiveLimits::new(&Limits { connections_max: 1, node_connections_max: 1, ..Limits::default() });
        let mut first = ConnectionPermit::of_client(&limits).expect("free");
        assert!(ConnectionPermit::of_client(&limits).is_none());
        first.convert_to_node();
        let mut second = ConnectionPermit::of_client(&limits).expect("free again");
        assert!(ConnectionPermit::of_node(&limits).is_none());
        second.convert_to_node();
        assert!(
            ConnectionPermit::of_client(&limits).is_none(),
            "no node permit is free, so it keeps the client permit"
        );
        drop((first, second));
        assert!(
            ConnectionPermit::of_client(&limits).is_some() && ConnectionPermit::of_node(&limits).is_some()
        );
    }
}
