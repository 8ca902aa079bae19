//! Queues connections that arrive while the client connection limit is reached.
//!
//! In a cluster, such a connection may come from another node, which must not wait. So every connection is accepted and
//! its first bytes are inspected: a node is admitted at once, and a client waits for a permit. If the queue is full,
//! its oldest entry is evicted, so that the new connection can be inspected too.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::connection::{self, Accepted, Origin, Shared};
use crate::listener_security::FIRST_BYTES_MS_MAX;
use crate::live::LiveLimits;
use crate::permit::ConnectionPermit;
use crate::registry::{Registration, Registry};
use crate::service::Service;

/// The capacity of the admission queue. Each entry holds a file descriptor but no request memory.
pub const ADMISSION_QUEUE_MAX: usize = 64;
/// The pause before peeking again at an incomplete request header, in milliseconds.
const POLL_MS: u64 = 10;
/// How much of the first request is inspected: its length and its header, including the client id.
const PEEK_BYTES: usize = 64;
/// The size of a request's length prefix.
const LENGTH_BYTES: usize = 4;

/// A bounded queue of waiting connections.
#[derive(Debug)]
pub(crate) struct AdmissionQueue {
    capacity: usize,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    /// Each address's connections, by their order of arrival. No map is empty.
    by_address: BTreeMap<Option<IpAddr>, BTreeMap<u64, Arc<Notify>>>,
    count: usize,
    last_id: u64,
    is_closed: bool,
}

impl Entries {
    fn remove(&mut self, address: Option<IpAddr>, id: u64) -> Option<Arc<Notify>> {
        let own = self.by_address.get_mut(&address)?;
        let evicted = own.remove(&id)?;
        if own.is_empty() {
            self.by_address.remove(&address);
        }
        self.count -= 1;
        Some(evicted)
    }

    /// Evicts the oldest connection of the address with the most, so that one client's flood spares the others.
    fn evict(&mut self) -> Option<()> {
        let oldest = self
            .by_address
            .iter()
            .filter_map(|(address, own)| Some((own.len(), Reverse(*own.first_key_value()?.0), *address)));
        let (_, Reverse(id), address) = oldest.max()?;
        self.remove(address, id).map(|evicted| evicted.notify_one())
    }
}

impl AdmissionQueue {
    /// Creates a queue with this capacity.
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, entries: Mutex::default() })
    }

    /// Adds a connection, evicting another if the queue is full.
    pub(crate) fn enter(self: &Arc<Self>, address: Option<IpAddr>) -> QueuedConnection {
        let evicted = Arc::new(Notify::new());
        let mut entries = self.entries.lock();
        if self.capacity <= entries.count {
            entries.evict();
        }
        if entries.is_closed {
            evicted.notify_one();
        }
        entries.count += 1;
        entries.last_id += 1;
        let id = entries.last_id;
        entries.by_address.entry(address).or_default().insert(id, Arc::clone(&evicted));
        QueuedConnection { queue: Arc::clone(self), address, id, evicted }
    }

    /// Whether more than half of the capacity is in use.
    pub(crate) fn is_half_full(&self) -> bool {
        self.capacity / 2 < self.entries.lock().count
    }

    /// Evicts all queued connections, and any that are added later.
    pub(crate) fn close(&self) {
        let mut entries = self.entries.lock();
        entries.is_closed = true;
        for queued in entries.by_address.values().flat_map(BTreeMap::values) {
            queued.notify_one();
        }
    }
}

/// A connection's entry in the queue. Dropping it removes the entry.
pub(crate) struct QueuedConnection {
    queue: Arc<AdmissionQueue>,
    address: Option<IpAddr>,
    id: u64,
    evicted: Arc<Notify>,
}

impl QueuedConnection {
    /// Completes when the connection is evicted.
    pub(crate) fn evicted(&self) -> impl Future<Output = ()> + Send + use<> {
        let evicted = Arc::clone(&self.evicted);
        async move { evicted.notified().await }
    }
}

impl Drop for QueuedConnection {
    fn drop(&mut self) {
        self.queue.entries.lock().remove(self.address, self.id);
    }
}

/// A newly accepted connection that has no permit yet.
pub(crate) struct PendingConnection {
    pub(crate) accepted: Accepted,
    /// The node has a free client permit, but this address has reached `max.connections.per.ip`.
    pub(crate) is_over_ip_limit: bool,
}

/// Determines whether the peer is a node or a client, and runs the connection once it has a permit.
pub(crate) async fn receive(
    queue: Arc<AdmissionQueue>,
    registry: Arc<Registry>,
    shared: Arc<Shared>,
    limits: Arc<LiveLimits>,
    pending: PendingConnection,
) {
    // A node opens several connections at once, which must not evict each other.
    let queued = queue.enter(None);
    let pending = match pending.accepted.origin.security.peek_is_node(&pending.accepted.stream).await {
        Some(true) => return authenticate_node(queued, registry, shared, limits, pending).await,
        Some(false) => pending,
        None => return refuse(&shared, &pending),
    };
    let entering = enter(&registry, &*shared.service, &limits, &pending);
    let entered = tokio::select! {
        biased;
        entered = entering => entered,
        () = queued.evicted() => None,
    };
    drop(queued);
    let Some((permit, registration)) = entered else {
        refuse(&shared, &pending);
        return;
    };
    shared.stats.accepted();
    connection::run(shared, registration, permit, pending.accepted).await;
}

/// Authenticates a peer that opened with the node handshake, and runs its connection with a node permit.
async fn authenticate_node(
    queued: QueuedConnection,
    registry: Arc<Registry>,
    shared: Arc<Shared>,
    limits: Arc<LiveLimits>,
    pending: PendingConnection,
) {
    let Accepted { stream, origin } = pending.accepted;
    let ip = origin.peer.ip();
    let admitted = tokio::select! {
        biased;
        admitted = origin.security.admit(stream, FIRST_BYTES_MS_MAX) => admitted.ok(),
        () = queued.evicted() => None,
    };
    drop(queued);
    if let Some(admitted) = admitted
        && admitted.1.node.is_some()
        && let Some(permit) = ConnectionPermit::of_node(&limits)
    {
        shared.stats.accepted();
        return connection::run_admitted(shared, registry.admit_node(), permit, origin, admitted, None).await;
    }
    shared.refuse(|| {
        tracing::warn!("Refused a connection from {ip}: it did not authenticate as a node of the cluster");
    });
}

/// Counts and logs a rejected connection.
pub(crate) fn refuse(shared: &Shared, pending: &PendingConnection) {
    let ip = pending.accepted.origin.peer.ip();
    shared.refuse(|| {
        if pending.is_over_ip_limit {
            tracing::warn!(
                "Refused a connection from {ip}: the address has reached its connection limit \
                 (max.connections.per.ip)"
            );
        } else {
            tracing::warn!(
                "Refused a connection from {ip}: the connection limit is reached (max.connections, or the \
                 limit on open files), and {ADMISSION_QUEUE_MAX} more clients are waiting"
            );
        }
    });
}

async fn enter(
    registry: &Arc<Registry>,
    service: &dyn Service,
    limits: &Arc<LiveLimits>,
    pending: &PendingConnection,
) -> Option<(ConnectionPermit, Registration)> {
    let time_limit = Duration::from_millis(FIRST_BYTES_MS_MAX);
    let Accepted { stream, origin: Origin { peer, security, .. } } = &pending.accepted;
    // On a secured listener, the first bytes may be a TLS handshake instead of a request.
    let is_node = async { if security.is_open() { is_node(stream, service).await } else { Some(false) } };
    let is_node = tokio::time::timeout(time_limit, is_node).await;
    if is_node == Ok(None) {
        // The peer has already disconnected, as a load balancer's probe does.
        return None;
    }
    if is_node == Ok(Some(true))
        && let Some(permit) = ConnectionPermit::of_node(limits)
    {
        return Some((permit, registry.admit_node()));
    }
    if pending.is_over_ip_limit {
        return None;
    }
    let permit = ConnectionPermit::wait_on(limits, security).await?;
    Some((permit, registry.admit(peer.ip())?))
}

/// Peeks at the first request and returns whether another node sent it, or `None` if the connection closes first.
pub(super) async fn is_node(stream: &TcpStream, service: &dyn Service) -> Option<bool> {
    let mut header = [0; PEEK_BYTES];
    let mut seen = 0;
    loop {
        let len = stream.peek(&mut header).await.ok().filter(|len| *len != 0)?;
        let is_node = service.is_from_node(header.get(LENGTH_BYTES..len).unwrap_or_default());
        if is_node.is_some() {
            return is_node;
        }
        // `peek` returns at once while any data is buffered, so waiting for more needs a timer.
        if len == seen {
            tokio::time::sleep(Duration::from_millis(POLL_MS)).await;
        }
        seen = len;
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_flood_from_one_address_evicts_only_its_own_connections() {
        let queue = AdmissionQueue::new(4);
        let queued = [1, 2, 2, 3, 2, 2, 4, 5].map(|host| queue.enter(Some([127, 0, 0, host].into())));
        let is_evicted = queued.each_ref().map(|queued| {
            std::pin::pin!(queued.evicted()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
        });
        // The last arrival finds one connection of each address, and evicts the oldest.
        assert_eq!(is_evicted, [true, true, true, false, true, false, false, false]);
        drop(queued);
        assert!(!queue.is_half_full() && queue.entries.lock().by_address.is_empty());
    }
}
