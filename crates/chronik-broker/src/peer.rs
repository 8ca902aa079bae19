//! The client interface for requests from this broker to other brokers.

pub(crate) mod requests;

use bytes::Bytes;
use chronik_metadata::MetadataImage;
use chronik_types::NodeId;

use crate::cluster::REPLICATION;

/// The client id of all inter-broker requests.
pub(crate) const CLIENT_ID: &str = "chronik-replica-fetcher";

/// One of the connections to another broker. Responses on a connection arrive in order, and a fetch may be parked, so
/// each kind of traffic has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerChannel {
    /// Fetches for partitions that are caught up. The leader parks each request until it has new data. Each
    /// fetcher has one.
    Main(u8),
    /// Fetches for newly followed or lagging partitions. They neither wait for the main channel nor starve it. Each
    /// fetcher has one.
    CatchUp(u8),
    /// Fetches for replicas being added to this broker, until they first catch up. Throttled, and a few at a time.
    InitialSync,
    /// Fetches of single batches from any replica, to repair corruption.
    Repairs,
    /// Requests to partition leaders for their start and end offsets.
    Bounds,
    /// Requests for how far the other broker has compacted its replicas.
    Compaction,
    /// The controller's requests for the other broker's disk usage.
    Disks,
    /// Preferred elections of partitions that the other broker leads.
    Elections,
    /// Transaction markers for partitions that the other broker leads.
    Markers,
    /// Transaction markers for partitions that are slow to commit them.
    SlowMarkers,
    /// Verification requests from partition leaders to a transaction coordinator. There are `VERIFICATION_CHANNELS`
    /// of these.
    Verification(u8),
    /// Requests to a share coordinator. There are `SHARE_STATE_CHANNELS` of these.
    ShareState(u8),
    /// Requests for end offsets, for the lag of share groups and for uploads that wait for schemas.
    EndOffsets,
    /// Writes to dead-letter queues.
    DeadLetters,
    /// Requests for the state of the mirrors that the other broker leads.
    LinkReports,
    /// Requests that make the other broker copy the offsets of its groups from the source of a link.
    LinkRefresh,
    /// Fetches of the schema registry's topic.
    SchemaFetches,
    /// Changes for the schema registry's writer.
    SchemaChanges,
    /// Probes that measure the round trip.
    Probes,
    /// Probes for a health report.
    HealthProbes,
    /// Requests of a leader without a quorum lease that its replicas confirm the leader epoch.
    Confirmations,
}

impl PeerChannel {
    /// The number of channels to one broker with this many fetchers. A new channel must be counted here, so that a
    /// connection is reserved for it.
    pub const fn count(fetcher_count: u8) -> usize {
        const UNNUMBERED_COUNT: usize = 17;
        // Mirrors have a fetcher of their own.
        2 * (fetcher_count as usize + 1) + VERIFICATION_CHANNELS + SHARE_STATE_CHANNELS + UNNUMBERED_COUNT
    }
}

/// The number of requests that one broker may have in flight to the share coordinators of another.
pub(crate) const SHARE_STATE_CHANNELS: usize = 4;

/// The number of verification requests that one broker may have in flight to another.
pub(crate) const VERIFICATION_CHANNELS: usize = 2;

/// The most fetchers per leader. A larger `num.replica.fetchers` is lowered to this.
pub const REPLICA_FETCHERS_MAX: u8 = 16;

/// Why a request got no response. The connection is no longer usable.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct PeerError(pub String);

/// Called once with the response frame, without its length prefix, or with an error. It may block, because it appends
/// fetched records.
pub type PeerCallback = Box<dyn FnOnce(Result<Bytes, PeerError>) + Send>;

/// Sends requests to other brokers.
pub trait PeerClient: Send + Sync {
    /// Sends a complete frame, including its length prefix, to the broker at `address`. Requests on one channel arrive
    /// in order, and the caller keeps at most one in flight. Never blocks, and never calls `done` before it returns.
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    );

    /// Returns the milliseconds between the first and the last byte of a channel's latest response.
    fn transfer_ms(&self, _to: NodeId, _channel: PeerChannel) -> u64 {
        0
    }
}

/// Returns a broker's replication address, or its client address if an older build registered it without one.
pub(crate) fn endpoint_of(image: &MetadataImage, node: NodeId) -> Option<(String, u16)> {
    let endpoints = &image.broker(node)?.endpoints;
    let endpoint = endpoints.iter().find(|endpoint| endpoint.listener == REPLICATION).or(endpoints.first())?;
    Some((endpoint.host.clone(), u16::try_from(endpoint.port).ok()?))
}

/// The peer client of a standalone broker.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeerClient;

impl PeerClient for NoPeerClient {
    fn call(
        &self,
        to: NodeId,
        _channel: PeerChannel,
        _address: (String, u16),
        _frame: Bytes,
        _done: PeerCallback,
    ) {
        tracing::error!("cannot reach broker {to}: this node was started without a cluster");
    }
}
