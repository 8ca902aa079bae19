//! The broker's channels to the controller and to its client connections, and the metadata read barrier.

use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{MetadataImage, ProposeError};
use chronik_types::NodeId;

use super::Cluster;
use crate::connection::{ConnectionId, Connections};

/// Receives the complete response frame of a forwarded request, or `None` if no response arrived.
pub type ForwardCallback = Box<dyn FnOnce(Option<Bytes>) + Send>;

/// Forwards requests to the controller, and reports the state of the connections to other nodes.
pub trait ControllerChannel: Send + Sync {
    /// Forwards `frame`, a request without its length prefix, to `to`, which responds only while it is the Raft leader.
    /// Does not block. Calls `done` once, within a few seconds.
    fn forward(&self, to: NodeId, frame: Bytes, done: ForwardCallback);

    /// Returns whether this node is connected to `node`.
    fn is_connected(&self, node: NodeId) -> bool {
        let _: NodeId = node;
        true
    }

    /// Returns whether the connection to `node` was lost within the last half second and has not been reestablished.
    fn has_just_lost(&self, node: NodeId) -> bool {
        let _: NodeId = node;
        false
    }
}

impl Cluster {
    /// Sets the controller channel. Later calls are ignored. A standalone broker has no channel.
    pub fn set_controller_channel(&self, channel: Arc<dyn ControllerChannel>) {
        if self.controller_channel.set(channel).is_err() {
            tracing::debug!("the controller channel is already set");
        }
    }

    /// Sets the registry through which the broker closes client connections. Later calls are ignored. Without a
    /// registry, `end_connection` and `resume_connection` do nothing.
    pub fn set_connections(&self, connections: Arc<dyn Connections>) {
        if self.connections.set(connections).is_err() {
            tracing::debug!("the connection registry is already set");
        }
    }

    /// Closes a client connection once it has no request in flight.
    pub(crate) fn end_connection(&self, connection: ConnectionId) {
        if let Some(connections) = self.connections.get() {
            connections.end(connection);
        }
    }

    /// Wakes a client connection after a quota change has shortened its throttle time, or after it was marked as closed.
    pub(crate) fn resume_connection(&self, connection: ConnectionId) {
        if let Some(connections) = self.connections.get() {
            connections.resume(connection);
        }
    }

    /// Calls `then` with an image that includes every change that any node has acknowledged so far. This gives
    /// read-your-writes consistency to a client that sends consecutive requests to different nodes.
    pub(crate) fn with_fresh_image(
        &self,
        then: impl FnOnce(Result<Arc<MetadataImage>, ProposeError>) + Send + 'static,
    ) {
        self.metadata.barrier(Box::new(then));
    }
}
