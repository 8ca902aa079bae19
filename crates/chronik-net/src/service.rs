//! What the sockets ask of the broker.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use chronik_broker::{Connection, Connections, Responder};
use chronik_types::{MonotonicMs, Now};

/// Answers requests. The listener calls it from many threads at once.
pub trait Service: Send + Sync + 'static {
    /// Runs one request, or parks it with its responder. `frame` is the request without its 4-byte length. The
    /// requests of one connection come one after the other, in the order in which the client sent them.
    fn handle(&self, now: Now, connection: &Arc<Connection>, frame: BytesMut, responder: Responder);

    /// Whether a request is run only when all earlier ones of its connection have been answered. The others are run as they
    /// come.
    fn waits_for_earlier(&self, connection: &Connection, frame: &[u8]) -> bool {
        let _: (&Connection, &[u8]) = (connection, frame);
        false
    }

    /// Whether the first request of a connection, of which this is the beginning, is another node's; `None` where more must be
    /// seen. Nodes come in however many clients there are, so that no ordinary client may be taken for one.
    fn is_from_node(&self, beginning: &[u8]) -> Option<bool> {
        let _: &[u8] = beginning;
        Some(false)
    }

    /// How long the connection of a client that has just come from an address is held before it is closed, in milliseconds; `None` where it
    /// is welcome. Nobody asks for nodes.
    fn connection_delay_ms(&self, now: MonotonicMs, from: IpAddr) -> Option<u64> {
        let _: (MonotonicMs, IpAddr) = (now, from);
        None
    }

    /// Called before the buffer for a request of `frame_bytes` is allocated, so that the process can tune its allocator.
    fn expect_frame(&self, _frame_bytes: usize) {}

    /// Whether any quota is set. Without one, neither new connections nor the time of requests are counted.
    fn has_quotas(&self) -> bool {
        false
    }

    /// A request has kept a thread busy for so long.
    fn spent(&self, now: Now, connection: &Connection, time: Duration) {
        let _: (Now, &Connection, Duration) = (now, connection, time);
    }

    /// Says that a connection is gone, so that what is parked for it can go too. Called once per connection,
    /// after [`Connection::mark_closed`].
    fn connection_closed(&self, now: Now, connection: &Arc<Connection>);

    /// Says who ends connections. Called once, before the first request.
    fn connections(&self, connections: Arc<dyn Connections>) {
        drop(connections);
    }

    /// Says that the process is about to end: what is parked is to be answered now, and nothing parked any more.
    fn stopping(&self, _now: Now) {}
}
