//! What a connection takes up: one of the clients' places, or one of those that are kept for the other nodes of the
//! cluster. However many clients there are, replication goes on.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::live::LiveLimits;

/// The right to be connected; it is given back when it is dropped.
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
    /// A client's, once one is free.
    pub(crate) async fn wait(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.acquire().await?;
        Some(Self { limits: Arc::clone(limits), permit: Some(Permit::Client(permit)) })
    }

    /// A client's, if one is free.
    pub(crate) fn of_client(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.try_acquire()?;
        Some(Self { limits: Arc::clone(limits), permit: Some(Permit::Client(permit)) })
    }

    /// A node's, if one is free.
    pub(crate) fn of_node(limits: &Arc<LiveLimits>) -> Option<Self> {
        let permit = limits.try_acquire_for_node()?;
        Some(Self { limits: Arc::clone(limits), permit: Some(Permit::Node(permit)) })
    }

    /// The connection has turned out to be a node's: a client may have the place that it came in by.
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
    fn a_node_that_came_as_a_client_leaves_its_place_to_one() {
        let limits =
            LiveLimits::new(&Limits { connections_max: 1, node_connections_max: 1, ..Limits::default() });
        let mut first = Seat::of_client(&limits).expect("free");
        assert!(Seat::of_client(&limits).is_none());
        first.pass_to_node();
        let mut second = Seat::of_client(&limits).expect("free again");
        assert!(Seat::of_node(&limits).is_none());
        second.pass_to_node();
        assert!(Seat::of_client(&limits).is_none(), "there is no more room for nodes, and it stays");
        drop((first, second));
        assert!(Seat::of_client(&limits).is_some() && Seat::of_node(&limits).is_some());
    }
}
