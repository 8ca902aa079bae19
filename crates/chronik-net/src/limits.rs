//! The limits of the connection layer, which bound the resources that a client can use.

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use chronik_config::FileSend;
use chronik_config::{DEFAULTS, Settings};

/// The requests of one connection that may be in progress or unsent. Producers pipeline five by default, and librdkafka
/// has no limit. Beyond this the socket is not read, so the client only sees a full send buffer.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 128;

/// The unsent response bytes of one connection beyond which its socket is not read. A single response may be larger.
pub const UNSENT_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The maximum size of a connection's first frame, unless it names a Kafka API or comes from a node. This keeps a peer
/// that uses another protocol from allocating whatever length its first bytes happen to encode.
pub const FIRST_FRAME_BYTES_MAX: usize = 512 * 1024;

/// The shortest request: API key, version and correlation id.
pub const FRAME_BYTES_MIN: usize = 8;

/// How long a client may take to authenticate, or stall in sending a request or reading a response, while other clients
/// need what it holds. Otherwise only `connections.max.idle.ms` applies: a Java consumer does no IO between its polls.
pub const STALL_MS_MAX: u64 = 10_000;

/// A request counts as stalled until another of this many equal parts has arrived.
pub const FRAME_PARTS: usize = 64;

/// The requests that one connection may run before it yields the thread.
pub const REQUESTS_PER_TURN_MAX: usize = 64;

/// The bytes that one connection may read before it yields the thread.
pub const BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of unauthenticated connections. A new one evicts the oldest of the address with the most, so
/// that silent connections cannot lock clients out.
pub const UNAUTHENTICATED_MAX: usize = 4_096;

/// The default of `sasl.server.max.receive.size`: the maximum request size before authentication.
pub const UNAUTHENTICATED_FRAME_BYTES_MAX: usize = 512 * 1024;

/// The request size that every unauthenticated connection may send at the same time.
pub const SMALL_UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024;

/// The memory that the larger requests of unauthenticated connections share. Without room, the connection is closed, and
/// the client retries.
pub const LARGE_UNAUTHENTICATED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum number of requests before authentication. SCRAM takes three, after one or two `ApiVersions`. A response
/// is longer than its request, so without this bound a client that never reads could fill the shared memory.
pub const UNAUTHENTICATED_REQUESTS_MAX: usize = 16;

/// The maximum number of connections delayed by a creation rate. A new one evicts another, as above.
pub const THROTTLED_MAX: usize = 4_096;

/// The default of `max.connection.creation.rate`, at which connections are not counted.
pub const CREATION_RATE_UNLIMITED: u32 = 2_147_483_647;

/// The limits of the connection layer; the defaults are those of the named options.
#[derive(Clone, Debug)]
pub struct Limits {
    /// `max.connections`: further connections are not accepted until one closes (KIP-402).
    pub connections_max: usize,
    /// The number of connections that the limit on open files allows.
    pub connections_possible_max: usize,
    /// The connections reserved for other nodes; 0 for a single node.
    pub node_connections_max: usize,
    /// `max.connections.per.ip`: more are closed at once.
    pub connections_per_ip_max: u32,
    /// `max.connections.per.ip.overrides`.
    pub connections_per_ip_overrides: BTreeMap<IpAddr, u32>,
    /// `max.connection.creation.rate`: more in a second wait for their turn (KIP-612).
    pub creation_rate_max: u32,
    /// `socket.request.max.bytes`: a longer frame closes the connection.
    pub frame_bytes_max: usize,
    /// `queued.max.request.bytes`: the memory budget for all client requests. Reading pauses while it is exhausted.
    pub bytes_in_flight_max: u64,
    /// The memory budget for the requests of other nodes.
    pub node_request_bytes_max: u64,
    /// The memory of unsent responses to all clients.
    pub response_bytes_max: u64,
    /// The buffers through which file regions are sent.
    pub file_chunk_bytes_max: u64,
    /// `connections.max.idle.ms`.
    pub idle_ms_max: u64,
    /// [`REQUESTS_IN_FLIGHT_MAX`].
    pub requests_in_flight_max: usize,
    /// [`UNSENT_BYTES_MAX`].
    pub unsent_bytes_max: u64,
    /// [`STALL_MS_MAX`].
    pub stall_ms_max: u64,
    /// [`UNAUTHENTICATED_MAX`].
    pub unauthenticated_max: usize,
    /// The uncached chunks of file regions that are read at once. Each takes a blocking thread.
    pub cold_reads_max: usize,
    /// `socket.sendfile`.
    pub file_send: FileSend,
}

impl Limits {
    /// How long a client may stall while no other needs what it holds.
    pub(crate) fn uncontended_stall_ms_max(&self) -> u64 {
        self.idle_ms_max.max(self.stall_ms_max)
    }
}

impl From<&Settings> for Limits {
    fn from(settings: &Settings) -> Self {
        Self {
            connections_max: settings.max_connections,
            connections_possible_max: usize::MAX,
            node_connections_max: 0,
            connections_per_ip_max: settings.max_connections_per_ip,
            connections_per_ip_overrides: BTreeMap::new(),
            creation_rate_max: settings.max_connection_creation_rate,
            frame_bytes_max: settings.socket_request_max_bytes,
            bytes_in_flight_max: match settings.queued_max_request_bytes {
                bytes @ 1.. => bytes.unsigned_abs(),
                // Unlimited is half of what a u64 holds, so that sums stay far from overflowing.
                _ => u64::MAX / 2,
            },
            node_request_bytes_max: 64 * 1024 * 1024,
            response_bytes_max: 512 * 1024 * 1024,
            file_chunk_bytes_max: 128 * 1024 * 1024,
            // A negative value disables the timeout.
            idle_ms_max: u64::try_from(settings.connections_max_idle_ms).unwrap_or(i64::MAX.unsigned_abs()),
            requests_in_flight_max: REQUESTS_IN_FLIGHT_MAX,
            unsent_bytes_max: UNSENT_BYTES_MAX,
            stall_ms_max: STALL_MS_MAX,
            unauthenticated_max: UNAUTHENTICATED_MAX,
            cold_reads_max: 64,
            file_send: settings.socket_sendfile,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::from(&*DEFAULTS)
    }
}
