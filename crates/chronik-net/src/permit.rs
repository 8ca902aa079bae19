//! Connection permits. Clients and other nodes draw from separate pools, so that replication continues however many
//! clients connect.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::live::LiveLimits;

/// The permit for one connection, released on drop.
#[derive(Debug)]
pub(crate) struct Seat {
    limits: Arc<LiveLimits>,
    permit: Option<Permit>,
}

#[derive(Debug)]
enum Permit {
    Client(OwnedSemaphorePermit),
    Node(OwnedSemaphorePermit),
}

impl Seat {
    /// Waits for a client permit.
    pub(crate) async fn wait(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.acquire().await?;
        Some(Self { limits: Arc::clone(limits), permit: Some(Permit::Client(permit)) })
    }

    /// Takes a client permit if one is free.
    pub(crate) fn of_client(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.try_acquire()?;
        Some(Self { limits: Arc::clone(limits), permit: Some(Permit::Client(permit)) })
    }

    /// Takes a node permit if one is free.
    pub(crate) fn of_node(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.try_acquire_for_node()?;
        Some(Self { limits: Arc::clone(limits), permit: Some(Permit::Node(permit)) })
    }

    /// Exchanges a client permit for a node permit, if one is free, after the peer has turned out to be a node.
    pub(crate) fn pass_to_node(&mut self) {
        if let Some(seat) = Self::of_node(&self.limits) {
            *self = seat;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        match self.permit.take() {
            Some(Permit::Client(permit)) => self.limits.release(permit),
            Some(Permit::Node(permit)) => drop(permit),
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
        let mut first = Seat::of_client(&limits).expect("free");
        assert!(Seat::of_client(&limits).is_none());
        first.pass_to_node();
        let mut second = Seat::of_client(&limits).expect("free again");
        assert!(Seat::of_node(&limits).is_none());
        second.pass_to_node();
        assert!(Seat::of_client(&limits).is_none(), "no node permit is free, so it keeps the client permit");
        drop((first, second));
        assert!(Seat::of_client(&limits).is_some() && Seat::of_node(&limits).is_some());
    }
}
