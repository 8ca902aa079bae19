//! The memory of all connections, in separate budgets, so that one kind of traffic never waits for another (ADR 30).

use std::sync::Arc;

use chronik_protocol::api::ApiKey;
use tokio::sync::Semaphore;

use crate::budget::{Admission, Budget, Lease, SMALL_FRAME_BYTES_MAX};
use crate::limits::Limits;

/// A frame up to this length never waits if it is its connection's only request. Heartbeats, offset commits and
/// metadata requests fit. The number of connections bounds this memory.
const ALWAYS_ADMITTED_BYTES_MAX: u64 = 1024;

/// One connection is charged at most this fraction of the response budget, so that a single client cannot spend it.
const CONNECTION_DIVISOR: u64 = 4;

/// Small requests run until unsent responses take this multiple of their budget.
const SMALL_REQUEST_FACTOR: u64 = 2;

/// Requests that run even if unread responses have filled their budget. Their responses are small, and clients fail if
/// they are late.
const SMALL_RESPONSE_APIS: [ApiKey; 10] = [
    ApiKey::Produce,
    ApiKey::Heartbeat,
    ApiKey::OffsetCommit,
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::EndTxn,
    ApiKey::TxnOffsetCommit,
];

/// The kind of peer at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    /// Not known until the first request begins.
    Unknown,
    Client,
    /// Another node of the cluster.
    Node,
}

/// The budgets of one listener.
#[derive(Debug)]
pub(crate) struct Budgets {
    /// Requests of clients, from their first byte until their records are appended or they get their response.
    pub(crate) requests: Arc<Budget>,
    /// Requests of other nodes while they arrive. Client requests may be waiting for them, so they cannot share a
    /// queue.
    pub(crate) node_requests: Arc<Budget>,
    /// Requests that wait for replication and no longer hold their frame. If it is spent, each connection has one
    /// request in flight, as in Kafka, which bounds how far followers fall behind.
    pub(crate) uncommitted: Arc<Budget>,
    /// Unsent responses to clients. Records alone never fill it, because the broker then responds with file regions.
    pub(crate) responses: Arc<Budget>,
    /// Buffers for file regions. They get smaller as it fills; no connection waits.
    pub(crate) file_chunks: Arc<Budget>,
    /// One permit for each chunk that is being read from the disk.
    pub(crate) cold_reads: Arc<Semaphore>,
}

impl Budgets {
    pub(crate) fn new(limits: &Limits) -> Arc<Self> {
        Arc::new(Self {
            requests: Budget::new(limits.bytes_in_flight_max),
            node_requests: Budget::new(limits.node_request_bytes_max),
            uncommitted: Budget::new(limits.bytes_in_flight_max),
            responses: Budget::new(limits.response_bytes_max),
            file_chunks: Budget::new(limits.file_chunk_bytes_max),
            cold_reads: Arc::new(Semaphore::new(limits.cold_reads_max)),
        })
    }

    /// The budget that pays for a peer's frames.
    pub(crate) fn requests_of(&self, peer: Peer) -> &Arc<Budget> {
        if peer == Peer::Node { &self.node_requests } else { &self.requests }
    }

    /// Requests the memory of a frame. `is_only_request` is whether its connection has no other request in flight.
    pub(crate) fn admit_frame(&self, peer: Peer, frame_bytes: u64, is_only_request: bool) -> Admission {
        let budget = self.requests_of(peer);
        if is_only_request && frame_bytes <= ALWAYS_ADMITTED_BYTES_MAX {
            return Admission::Granted(budget.count(frame_bytes));
        }
        budget.acquire(frame_bytes)
    }

    /// Whether a request may have to wait until clients have read their responses.
    ///
    /// Fetches that name many partitions wait first, since their responses fill the budget. That keeps it below the
    /// limit for small requests.
    pub(crate) fn may_delay(&self, peer: Peer, api_key: i16, frame_bytes: u64) -> bool {
        let factor = if frame_bytes <= SMALL_FRAME_BYTES_MAX { SMALL_REQUEST_FACTOR } else { 1 };
        self.responses.capacity_bytes().saturating_mul(factor) < self.responses.used_bytes()
            && peer != Peer::Node
            && !SMALL_RESPONSE_APIS.iter().any(|api| *api as i16 == api_key)
    }

    /// An empty lease for a response. Responses to nodes are not counted: the number of nodes bounds them.
    pub(crate) fn response_lease(&self, peer: Peer) -> Lease {
        let bytes_max =
            if peer == Peer::Node { 0 } else { self.responses.capacity_bytes() / CONNECTION_DIVISOR };
        self.responses.count(0).capped(bytes_max)
    }

    /// How many connections wait for memory.
    pub(crate) fn waiting_count(&self) -> usize {
        self.requests.waiting_count() + self.node_requests.waiting_count() + self.responses.waiting_count()
    }
}
