//! Asking the controller: for images that are as new as everybody's, and for what only the controller knows.

use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{MetadataImage, ProposeError};
use chronik_types::NodeId;

use super::Cluster;
use crate::connection::{ConnectionId, Connections};

/// Hears the answer to a request that another node was asked: a whole response frame, or nothing where there was no
/// answer.
pub type Answered = Box<dyn FnOnce(Option<Bytes>) + Send>;

/// The way to the other brokers of the cluster.
pub trait ControllerLink: Send + Sync {
    /// Has the node `to` answer `frame`, a request without its length, as long as it leads the metadata log. Does not
    /// wait; `done` is called once, at the latest after a few seconds.
    fn ask(&self, to: NodeId, frame: Bytes, done: Answered);

    /// Whether there is a connection to a node.
    fn is_connected(&self, node: NodeId) -> bool {
        let _: NodeId = node;
        true
    }

    /// Whether the connection to a node has ended within the last half second, and there is no other yet.
    fn has_just_lost(&self, node: NodeId) -> bool {
        let _: NodeId = node;
        false
    }
}

impl Cluster {
    /// Sets how other brokers are asked. Only the first call counts; without one, this broker is alone.
    pub fn set_controller_link(&self, link: Arc<dyn ControllerLink>) {
        if self.controller_link.set(link).is_err() {
            tracing::debug!("the controller link is already set");
        }
    }

    /// Sets who ends connections of clients. Only the first call counts; without one, they end by themselves.
    pub fn set_connections(&self, connections: Arc<dyn Connections>) {
        if self.connections.set(connections).is_err() {
            tracing::debug!("the connection registry is already set");
        }
    }

    /// Ends a connection of a client, once nothing is under way on it.
    pub(crate) fn end_connection(&self, connection: ConnectionId) {
        if let Some(connections) = self.connections.get() {
            connections.end(connection);
        }
    }

    /// Wakes a client connection whose mute has been shortened.
    pub(crate) fn resume_connection(&self, connection: ConnectionId) {
        if let Some(connections) = self.connections.get() {
            connections.resume(connection);
        }
    }

    /// Runs `then` with an image that holds all that any node has answered until now. A client may send one request to
    /// one node and the next to another; it must find what it has just been told.
    pub(crate) fn with_fresh_image(
        &self,
        then: impl FnOnce(Result<Arc<MetadataImage>, ProposeError>) + Send + 'static,
    ) {
        self.metadata.barrier(Box::new(then));
    }
}
