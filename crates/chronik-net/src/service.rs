//! The interface through which the listener calls the broker.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use chronik_broker::{Connection, Connections, LoginOutcome, Responder};
use chronik_types::{MonotonicMs, Now};

/// Handles requests. The listener calls it from many threads at once.
pub trait Service: Send + Sync + 'static {
    /// Runs one request, or parks it with its responder. `frame` is the request without its 4-byte length. The
    /// requests of one connection come one after the other, in the order in which the client sent them.
    fn handle(&self, now: Now, connection: &Arc<Connection>, frame: BytesMut, responder: Responder);

    /// Whether a request must wait until all earlier requests on its connection have their responses. Other requests
    /// run as they arrive.
    fn waits_for_earlier(&self, connection: &Connection, frame: &[u8]) -> bool {
        let _: (&Connection, &[u8]) = (connection, frame);
        false
    }

    /// Whether a connection's first request, which starts with `beginning`, comes from another node; `None` if more
    /// bytes are needed. Nodes bypass the client connection limits, so an ordinary client must never match.
    fn is_from_node(&self, beginning: &[u8]) -> Option<bool> {
        let _: &[u8] = beginning;
        Some(false)
    }

    /// How long to delay a new connection from `from` before closing it, in milliseconds; `None` to accept it. Not
    /// called for nodes.
    fn connection_delay_ms(&self, now: MonotonicMs, from: IpAddr) -> Option<u64> {
        let _: (MonotonicMs, IpAddr) = (now, from);
        None
    }

    /// Called before the buffer for a request of `frame_bytes` is allocated, so that the process can tune its
    /// allocator.
    fn expect_frame(&self, _frame_bytes: usize) {}

    /// Whether any quota is set. Without one, neither new connections nor the time of requests are counted.
    fn has_quotas(&self) -> bool {
        false
    }

    /// Whether requests wait for memory that the service has put into unsent responses.
    fn lacks_response_memory(&self) -> bool {
        false
    }

    /// Reports the thread time that a request has used.
    fn spent(&self, now: Now, connection: &Connection, time: Duration) {
        let _: (Now, &Connection, Duration) = (now, connection, time);
    }

    /// Reports that a client's certificate is accepted or rejected.
    fn certificate_checked(&self, _connection: &Connection, _outcome: LoginOutcome<'_>) {}

    /// Reports that a connection has closed, so that its parked requests can be dropped. Called once per connection,
    /// after [`Connection::mark_closed`].
    fn connection_closed(&self, now: Now, connection: &Arc<Connection>);

    /// Supplies the handle for closing and resuming connections. Called once, before the first request.
    fn connections(&self, connections: Arc<dyn Connections>) {
        drop(connections);
    }

    /// Reports that the process is shutting down: parked requests must complete now, and no more may be parked.
    fn stopping(&self, _now: Now) {}
}
