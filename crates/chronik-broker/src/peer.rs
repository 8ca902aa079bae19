//! How a broker reaches another one.

use bytes::Bytes;
use chronik_metadata::MetadataImage;
use chronik_types::NodeId;

use crate::cluster::REPLICATION;

/// What a broker calls itself when it asks another one.
pub(crate) const CLIENT_ID: &str = "chronik-replica-fetcher";

/// The connections to one leader. Requests on one are answered in order, and one waits for what is new.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Partitions that keep up. The leader holds the request until there is something to say.
    Main,
    /// Partitions that have just been taken up, however far they are behind. They neither wait for the others nor starve
    /// them.
    Newcomers,
    /// Partitions that this broker is given, until it has everything of them once: a few at a time, and no faster than is allowed.
    Moves,
    /// Single batches in the place of damaged ones, of any replica. Nothing is followed over it.
    Repairs,
    /// Questions where partitions begin and end, of whoever leads them. Nothing is followed over it.
    Bounds,
    /// Requests for how far the other broker has compacted its replicas.
    Compaction,
    /// The question how full the other broker's disk is, of the controller.
    Disks,
    /// The ends of transactions, for the partitions that the other broker leads.
    Markers,
    /// The same for partitions in which that takes long.
    LateMarkers,
    /// Questions of partition leaders about transactions that the other broker coordinates; there are [`VERIFICATION_CHANNELS`].
    Questions(u8),
}

/// How many questions about transactions one broker may ask another at a time.
pub(crate) const VERIFICATION_CHANNELS: usize = 2;

impl Lane {
    /// Those over which partitions are followed.
    pub(crate) const ALL: [Self; 3] = [Self::Main, Self::Newcomers, Self::Moves];
}

/// Why there is no answer. The connection is of no more use.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct PeerError(pub String);

/// Called once with the answer, without its length, or with why there is none. It may take its time: records are
/// written from within.
pub type PeerAnswer = Box<dyn FnOnce(Result<Bytes, PeerError>) + Send>;

/// Sends requests to other brokers.
pub trait PeerClient: Send + Sync {
    /// Sends a whole frame, its length included, to the broker at this address. Requests of one lane arrive in order;
    /// the caller has one under way on each. Never waits, and never calls `done` before it returns.
    fn call(&self, to: NodeId, channel: Lane, address: (String, u16), frame: Bytes, done: PeerAnswer);
}

/// Where a broker is reached by the others: at the address that it has registered for them, or, where an older build has
/// registered none, at the one that clients are told.
pub(crate) fn endpoint_of(image: &MetadataImage, node: NodeId) -> Option<(String, u16)> {
    let endpoints = &image.broker(node)?.endpoints;
    let endpoint = endpoints.iter().find(|endpoint| endpoint.listener == REPLICATION).or(endpoints.first())?;
    Some((endpoint.host.clone(), u16::try_from(endpoint.port).ok()?))
}

/// For a broker without others.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeerClient;

impl PeerClient for NoPeerClient {
    fn call(&self, to: NodeId, _channel: Lane, _address: (String, u16), _frame: Bytes, _done: PeerAnswer) {
        tracing::error!("cannot reach broker {to}: this node was started without a cluster");
    }
}
