//! Scheduled events. Events with the same time run in the order in which they were scheduled.

use bytes::Bytes;
use chronik_broker::SourceCallback;

use super::effects::{Incarnation, Task};
use super::jobs::JobKind;
use super::network::{Endpoint, Network, Response};
use super::remote::BucketEvent;

/// An event in virtual time.
pub(super) enum Event {
    /// A background task of a process runs.
    Task { incarnation: Incarnation, task: Task },
    /// A job of a disk thread or a pool runs, if it is still queued.
    Job { incarnation: Incarnation, kind: JobKind, serial: u64 },
    /// A Raft message arrives.
    Raft { from: usize, to: usize, bytes: Bytes, is_snapshot: bool },
    /// A node loses its Raft connection to a peer.
    PeerLost { at: usize, peer: usize },
    /// A node tries to connect to a peer's Raft port.
    PeerTried { at: usize, peer: usize },
    /// A node connects to a peer's Raft port after a slow lookup.
    PeerResolved { at: usize, peer: usize },
    /// A follower starts an election because its Raft leader is gone.
    Campaign { at: usize, peer: usize },
    /// A machine, or a process on it, starts.
    Start { node: usize },
    /// A process is killed, if it is still running.
    Kill { incarnation: Incarnation },
    /// A paused process resumes.
    Resume { node: usize },
    /// A request arrives at its server.
    Request { stream: u64, request: u64, frame: Bytes },
    /// A response arrives at the sender of the request.
    Response { stream: u64, request: u64, response: Response },
    /// The server learns that the client side of a connection has closed.
    Closed { stream: u64 },
    /// The client side learns that the server side of a connection is gone.
    Broken { stream: u64 },
    /// A request fails because its connection was refused.
    Refused { request: u64 },
    /// A request times out.
    Timeout { request: u64 },
    /// A client wakes up.
    Wake { client: usize },
    /// A fault is injected.
    Fault,
    /// The periodic checks of the nodes' internal state run.
    Check,
    /// A full disk has free space again.
    DiskEmptied { node: usize },
    /// Something happens at the bucket.
    Bucket(BucketEvent),
    /// The destination of the link advances.
    Link,
    /// A process receives a response from the source of its link, or learns that the request has failed.
    SourceResponse { incarnation: Incarnation, response: Option<Bytes>, done: SourceCallback },
}

impl Event {
    /// The node that handles the event. The event is deferred while that node is paused.
    pub(super) fn node(&self, network: &Network) -> Option<usize> {
        match self {
            Self::Task { incarnation, .. }
            | Self::Job { incarnation, .. }
            | Self::SourceResponse { incarnation, .. }
            | Self::Bucket(BucketEvent::Response { incarnation, .. }) => Some(incarnation.node),
            Self::Raft { to, .. } => Some(*to),
            Self::PeerLost { at, .. }
            | Self::PeerTried { at, .. }
            | Self::PeerResolved { at, .. }
            | Self::Campaign { at, .. } => Some(*at),
            Self::Request { stream, .. } | Self::Closed { stream } => {
                network.streams.get(stream).map(|stream| stream.to)
            }
            Self::Response { stream, .. } | Self::Broken { stream } => {
                let from = network.streams.get(stream)?.from;
                if let Endpoint::Node(node) = from { Some(node) } else { None }
            }
            Self::Start { .. }
            | Self::Kill { .. }
            | Self::Resume { .. }
            | Self::Refused { .. }
            | Self::Timeout { .. }
            | Self::Wake { .. }
            | Self::Fault
            | Self::Check
            | Self::Link
            | Self::Bucket(_)
            | Self::DiskEmptied { .. } => None,
        }
    }

    pub(super) fn number(&self) -> u64 {
        match self {
            Self::Task { incarnation, task } => {
                100 + incarnation.number * 1_000 + (incarnation.node * 10) as u64 + task.number() as u64
            }
            Self::Job { incarnation, kind, serial } => {
                13_000 + serial * 1_000 + (incarnation.node * 20) as u64 + *kind as u64
            }
            Self::Raft { from, to, bytes, .. } => {
                u64::from(chronik_types::crc32c(bytes)) + (from * 10 + to) as u64
            }
            Self::PeerLost { at, peer } => 1_000 + (at * 10 + peer) as u64,
            Self::PeerTried { at, peer } => 2_000 + (at * 10 + peer) as u64,
            Self::PeerResolved { at, peer } => 2_500 + (at * 10 + peer) as u64,
            Self::Campaign { at, peer } => 3_000 + (at * 10 + peer) as u64,
            Self::Start { node } => 4_000 + *node as u64,
            Self::Kill { incarnation } => 30 + incarnation.node as u64,
            Self::Resume { node } => 5_000 + *node as u64,
            Self::Request { request, frame, .. } => u64::from(chronik_types::crc32c(frame)) + request,
            Self::Response { request, response, .. } => {
                u64::from(chronik_types::crc32c(&response.frame)) + request
            }
            Self::Closed { stream } => 6_000 + stream,
            Self::Broken { stream } => 7_000 + stream,
            Self::Refused { request } => 8_000 + request,
            Self::Timeout { request } => 9_000 + request,
            Self::Wake { client } => 10_000 + *client as u64,
            Self::Fault => 1,
            Self::Check => 2,
            Self::Bucket(BucketEvent::Outage) => 3,
            Self::Link => 4,
            Self::SourceResponse { response, .. } => {
                response.as_deref().map_or(5, chronik_types::crc32c).into()
            }
            Self::Bucket(BucketEvent::Arrival { id }) => 11_000 + id,
            Self::Bucket(BucketEvent::Response { id, .. }) => 12_000 + id,
            Self::DiskEmptied { node } => 20 + *node as u64,
        }
    }
}

pub(super) struct Scheduled {
    pub(super) at_ms: u64,
    pub(super) serial: u64,
    pub(super) event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.serial == other.serial
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at_ms, self.serial).cmp(&(other.at_ms, other.serial))
    }
}
