//! The simulated network: reachability, latency and connections.
//!
//! A connection delivers messages in order. During a network partition, messages in flight wait, as TCP would
//! retransmit them. A request can therefore arrive long after its client has given up and retried on another
//! connection. A client closes the connection when a request times out.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use chronik_broker::{Connection, ConnectionId, ForwardCallback, PeerCallback, PeerChannel, SourceChannel};
use chronik_metadata::MetadataImage;

use super::effects::Incarnation;
use super::plan::NetworkPlan;
use crate::rng::Rng;

/// A node or client on the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Endpoint {
    Node(usize),
    Client(usize),
}

/// The port that a connection leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    /// The port for clients and followers.
    Kafka,
    /// The port for requests forwarded by other nodes.
    Raft,
}

/// The sender of a request, which receives the response.
pub(super) enum Requester {
    Client { client: usize, token: u64 },
    Follower { incarnation: Incarnation, to: usize, channel: PeerChannel, done: PeerCallback },
    Node { incarnation: Incarnation, done: ForwardCallback },
    Link(Box<dyn FnOnce(Option<Bytes>)>),
}

/// A request whose sender is waiting for the response.
pub(super) struct Pending {
    pub(super) stream: u64,
    pub(super) requester: Requester,
}

/// A response, and the metadata image of the responding node at that time.
#[derive(Clone)]
pub(super) struct Response {
    /// The frame, with its length prefix. Empty if the request has no response.
    pub(super) frame: Bytes,
    pub(super) image: Arc<MetadataImage>,
    pub(super) node: usize,
    /// Whether the node closes the connection after it.
    pub(super) is_last: bool,
}

/// A connection.
pub(super) struct Stream {
    pub(super) from: Endpoint,
    pub(super) to: usize,
    pub(super) port: Port,
    /// The server process, or `None` if the connection never opened.
    pub(super) incarnation: Option<Incarnation>,
    pub(super) server: Arc<Connection>,
    /// The latest arrival time in each direction. No message may arrive earlier, which preserves the order.
    pub(super) up_at_ms: u64,
    pub(super) down_at_ms: u64,
    /// The requests at the server, in order, with their responses if these are ready.
    pub(super) waiting: VecDeque<(u64, Option<Option<Response>>)>,
}

/// The state of the network.
pub(super) struct Network {
    pub(super) plan: NetworkPlan,
    /// Whether faults are being injected.
    pub(super) is_faulty: bool,
    node_count: usize,
    /// The time until which traffic is blocked, by source and destination.
    blocked_until_ms: Vec<Vec<u64>>,
    /// The time until which a node cannot reach a port of another one.
    closed_until_ms: BTreeMap<(Endpoint, usize, Port), u64>,
    /// The time until which large responses from a node's Kafka port do not reach another node.
    small_until_ms: BTreeMap<(usize, Endpoint), u64>,
    /// The extra delay from one node to another, and when it ends.
    delays: BTreeMap<(Endpoint, Endpoint), (u64, u64)>,
    /// How long a node's name lookups take, and until when.
    pub(super) slow_lookups: (u64, u64),
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) pending: BTreeMap<u64, Pending>,
    /// The connection of each request that a server is still processing.
    pub(super) served: BTreeMap<u64, u64>,
    pub(super) client_streams: BTreeMap<(usize, usize), u64>,
    pub(super) follower_streams: BTreeMap<(usize, usize, PeerChannel), u64>,
    /// By process of the destination, channel and node.
    pub(super) link_streams: BTreeMap<(Incarnation, SourceChannel, usize), u64>,
    next_id: u64,
}

/// The end time of a network partition that only [`Network::heal`] ends.
pub(super) const FOREVER_MS: u64 = u64::MAX / 2;

/// The largest response that passes a path with a wrong MTU. It is scaled down, as the records are.
const SMALL_BYTES_MAX: usize = 100;

impl Network {
    pub(super) fn new(plan: NetworkPlan, node_count: usize, client_count: usize) -> Self {
        let end_count = node_count + client_count;
        Self {
            plan,
            is_faulty: false,
            node_count,
            blocked_until_ms: vec![vec![0; end_count]; end_count],
            closed_until_ms: BTreeMap::new(),
            small_until_ms: BTreeMap::new(),
            delays: BTreeMap::new(),
            slow_lookups: (0, 0),
            streams: BTreeMap::new(),
            pending: BTreeMap::new(),
            served: BTreeMap::new(),
            client_streams: BTreeMap::new(),
            follower_streams: BTreeMap::new(),
            link_streams: BTreeMap::new(),
            next_id: 1,
        }
    }

    fn index(&self, end: Endpoint) -> usize {
        match end {
            Endpoint::Node(node) => node,
            Endpoint::Client(client) => self.node_count + client,
        }
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Blocks traffic in one direction until the given time.
    pub(super) fn block(&mut self, from: Endpoint, to: Endpoint, until_ms: u64) {
        let (from, to) = (self.index(from), self.index(to));
        let wait_until = &mut self.blocked_until_ms[from][to];
        *wait_until = until_ms.max(*wait_until);
    }

    /// Drops the traffic of the connections from one node to a port of another, until the given time.
    pub(super) fn close_port(&mut self, from: usize, to: usize, port: Port, until_ms: u64) {
        self.closed_until_ms.insert((Endpoint::Node(from), to, port), until_ms);
    }

    pub(super) fn closed_until_ms(&self, from: Endpoint, to: usize, port: Port) -> u64 {
        self.closed_until_ms.get(&(from, to, port)).copied().unwrap_or(0)
    }

    /// Drops the large packets from one node's Kafka port to another node, until the given time.
    pub(super) fn drop_large(&mut self, from: usize, to: usize, until_ms: u64) {
        self.small_until_ms.insert((from, Endpoint::Node(to)), until_ms);
    }

    /// The time until which a response of this size cannot pass.
    pub(super) fn dropped_until_ms(&self, from: usize, to: Endpoint, port: Port, len_bytes: usize) -> u64 {
        let is_large = port == Port::Kafka && SMALL_BYTES_MAX < len_bytes;
        self.small_until_ms.get(&(from, to)).copied().filter(|_| is_large).unwrap_or(0)
    }

    /// Delays the traffic between two nodes in both directions, until the given time.
    pub(super) fn delay(&mut self, one: usize, other: usize, delay_ms: u64, until_ms: u64) {
        for (from, to) in [(one, other), (other, one)] {
            self.delays.insert((Endpoint::Node(from), Endpoint::Node(to)), (delay_ms, until_ms));
        }
    }

    pub(super) fn end_delays(&mut self) {
        self.delays.clear();
    }

    pub(super) fn lookup_ms(&self, now_ms: u64) -> u64 {
        if now_ms < self.slow_lookups.1 { self.slow_lookups.0 } else { 0 }
    }

    /// Ends all network partitions, and stops injecting faults.
    pub(super) fn heal(&mut self) {
        self.blocked_until_ms.iter_mut().for_each(|row| row.fill(0));
        self.closed_until_ms.clear();
        self.small_until_ms.clear();
        self.end_delays();
        (self.slow_lookups, self.is_faulty) = ((0, 0), false);
    }

    pub(super) fn blocked_until_ms(&self, from: Endpoint, to: Endpoint) -> u64 {
        self.blocked_until_ms[self.index(from)][self.index(to)]
    }

    pub(super) fn is_blocked(&self, now_ms: u64, from: Endpoint, to: Endpoint) -> bool {
        now_ms < self.blocked_until_ms(from, to)
    }

    /// The arrival time of a message sent now. A blocked message waits until the network partition ends.
    pub(super) fn arrival_ms(&self, rng: &mut Rng, now_ms: u64, from: Endpoint, to: Endpoint) -> u64 {
        let delay_ms = if rng.chance(90) {
            rng.below(self.plan.delay_ms_max)
        } else {
            rng.below(self.plan.straggler_ms_max)
        };
        let extra_ms =
            self.delays.get(&(from, to)).filter(|(_, until_ms)| now_ms < *until_ms).map_or(0, |it| it.0);
        now_ms.max(self.blocked_until_ms(from, to).min(FOREVER_MS)) + delay_ms + extra_ms
    }

    /// Draws how long a request stalls its connection, which is usually 0.
    pub(super) fn stall_ms(&self, rng: &mut Rng) -> u64 {
        let stalls = self.is_faulty && rng.below(1_000) < self.plan.stalled_per_mille;
        if stalls { 300 + rng.below(4_000) } else { 0 }
    }

    /// Opens a connection to a process. If `incarnation` is `None`, the connection never completes.
    pub(super) fn open(
        &mut self,
        now_ms: u64,
        from: Endpoint,
        to: usize,
        port: Port,
        incarnation: Option<Incarnation>,
    ) -> u64 {
        let id = self.next_id();
        let address = |last: usize, port| {
            let last = u8::try_from(last).unwrap_or(u8::MAX);
            SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, last)), port)
        };
        let peer = address(self.index(from).saturating_add(1), 40_000);
        let server = Arc::new(Connection::new(ConnectionId(id), address(to.saturating_add(1), 9_092), peer));
        let stream = Stream {
            from,
            to,
            port,
            incarnation,
            server,
            up_at_ms: now_ms + if matches!(from, Endpoint::Node(_)) { self.lookup_ms(now_ms) } else { 0 },
            down_at_ms: now_ms,
            waiting: VecDeque::new(),
        };
        self.streams.insert(id, stream);
        id
    }

    /// Removes the pending requests of a connection, and returns their senders.
    pub(super) fn give_up(&mut self, stream: u64) -> Vec<Requester> {
        let ids: Vec<u64> =
            self.pending.iter().filter(|(_, pending)| pending.stream == stream).map(|(id, _)| *id).collect();
        self.client_streams.retain(|_, known| *known != stream);
        self.follower_streams.retain(|_, known| *known != stream);
        self.link_streams.retain(|_, known| *known != stream);
        ids.into_iter().filter_map(|id| Some(self.pending.remove(&id)?.requester)).collect()
    }

    /// The connections to a process.
    pub(super) fn streams_to(&self, incarnation: Incarnation) -> Vec<u64> {
        self.streams
            .iter()
            .filter(|(_, stream)| stream.incarnation == Some(incarnation))
            .map(|(id, _)| *id)
            .collect()
    }

    /// The connections that an endpoint has opened.
    pub(super) fn streams_of(&self, from: Endpoint) -> Vec<u64> {
        self.streams.iter().filter(|(_, stream)| stream.from == from).map(|(id, _)| *id).collect()
    }
}
