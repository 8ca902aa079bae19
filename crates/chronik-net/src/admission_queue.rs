//! Queues connections that arrive while the client connection limit is reached.
//!
//! In a cluster, such a connection may come from another node, which must not wait. So every connection is accepted and
//! its first bytes are inspected: a node is admitted at once, and a client waits for a permit. If the queue is full,
//! its oldest entry is evicted, so that the new connection can be inspected too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::connection::{self, Accepted, Origin, Shared};
use crate::listener_security::FIRST_WORDS_MS_MAX;
use crate::live::LiveLimits;
use crate::permit::Seat;
use crate::registry::{Place, Registry};
use crate::service::Service;

/// The capacity of the admission queue. Each entry holds a file descriptor but no request memory.
pub const LOBBY_MAX: usize = 64;
/// The pause before peeking again at an incomplete request header, in milliseconds.
const LOOK_MS: u64 = 10;
/// How much of the first request is inspected: its length and its header, including the client id.
const FIRST_WORDS_BYTES: usize = 64;
/// The size of a request's length prefix.
const LENGTH_BYTES: usize = 4;

/// A bounded queue of waiting connections, oldest first.
#[derive(Debug)]
pub(crate) struct Lobby {
    guests_max: usize,
    guests: Mutex<VecDeque<Arc<Notify>>>,
    /// Written before `guests` is emptied, and read under its lock.
    is_closed: AtomicBool,
}

impl Lobby {
    /// Creates a queue with this capacity.
    pub(crate) fn new(guests_max: usize) -> Arc<Self> {
        Arc::new(Self { guests_max, guests: Mutex::default(), is_closed: AtomicBool::new(false) })
    }

    /// Adds a connection, evicting the oldest one if the queue is full.
    pub(crate) fn enter(self: &Arc<Self>) -> Guest {
        let sent_away = Arc::new(Notify::new());
        let mut guests = self.guests.lock();
        if self.guests_max <= guests.len()
            && let Some(first) = guests.pop_front()
        {
            first.notify_one();
        }
        if self.is_closed.load(Ordering::Relaxed) {
            sent_away.notify_one();
        }
        guests.push_back(Arc::clone(&sent_away));
        Guest { lobby: Arc::clone(self), sent_away }
    }

    /// Evicts all queued connections, and any that are added later.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        for guest in std::mem::take(&mut *self.guests.lock()) {
            guest.notify_one();
        }
    }
}

/// A connection's entry in the queue. Dropping it removes the entry.
pub(crate) struct Guest {
    lobby: Arc<Lobby>,
    sent_away: Arc<Notify>,
}

impl Guest {
    /// Completes when the connection is evicted.
    pub(crate) fn sent_away(&self) -> impl Future<Output = ()> + Send + use<> {
        let sent_away = Arc::clone(&self.sent_away);
        async move { sent_away.notified().await }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.lobby.guests.lock().retain(|other| !Arc::ptr_eq(other, &self.sent_away));
    }
}

/// A newly accepted connection that has no permit yet.
pub(crate) struct Newcomer {
    pub(crate) accepted: Accepted,
    /// The node has a free client permit, but this address has reached `max.connections.per.ip`.
    pub(crate) is_over_share: bool,
}

/// Determines whether the peer is a node or a client, and runs the connection once it has a permit.
pub(crate) async fn receive(
    lobby: Arc<Lobby>,
    registry: Arc<Registry>,
    shared: Arc<Shared>,
    limits: Arc<LiveLimits>,
    newcomer: Newcomer,
) {
    let guest = lobby.enter();
    let newcomer = match newcomer.accepted.origin.entrance.is_node_there(&newcomer.accepted.stream).await {
        Some(true) => return prove(guest, registry, shared, limits, newcomer).await,
        Some(false) => newcomer,
        None => return refuse(&shared, &newcomer),
    };
    let entering = enter(&registry, &*shared.service, &limits, &newcomer);
    let entered = tokio::select! {
        biased;
        entered = entering => entered,
        () = guest.sent_away() => None,
    };
    drop(guest);
    let Some((seat, place)) = entered else {
        refuse(&shared, &newcomer);
        return;
    };
    shared.stats.accepted();
    connection::run(shared, place, seat, newcomer.accepted).await;
}

/// Authenticates a peer that opened with the node handshake, and runs its connection with a node permit.
async fn prove(
    guest: Guest,
    registry: Arc<Registry>,
    shared: Arc<Shared>,
    limits: Arc<LiveLimits>,
    newcomer: Newcomer,
) {
    let Accepted { stream, origin } = newcomer.accepted;
    let ip = origin.peer.ip();
    let admitted = tokio::select! {
        biased;
        admitted = origin.entrance.admit(stream, FIRST_WORDS_MS_MAX) => admitted.ok(),
        () = guest.sent_away() => None,
    };
    drop(guest);
    if let Some(admitted) = admitted
        && admitted.1.node.is_some()
        && let Some(seat) = Seat::of_node(&limits)
    {
        shared.stats.accepted();
        return connection::run_admitted(shared, registry.admit_node(), seat, origin, admitted, None).await;
    }
    shared.refuse(|| {
        tracing::warn!("Refused a connection from {ip}: it did not authenticate as a node of the cluster");
    });
}

/// Counts and logs a rejected connection.
pub(crate) fn refuse(shared: &Shared, newcomer: &Newcomer) {
    let ip = newcomer.accepted.origin.peer.ip();
    shared.refuse(|| {
        if newcomer.is_over_share {
            tracing::warn!(
                "Refused a connection from {ip}: the address has reached its connection limit \
                 (max.connections.per.ip)"
            );
        } else {
            tracing::warn!(
                "Refused a connection from {ip}: the connection limit is reached (max.connections, or the \
                 limit on open files), and {LOBBY_MAX} more clients are waiting"
            );
        }
    });
}

async fn enter(
    registry: &Arc<Registry>,
    service: &dyn Service,
    limits: &Arc<LiveLimits>,
    newcomer: &Newcomer,
) -> Option<(Seat, Place)> {
    let patience = Duration::from_millis(FIRST_WORDS_MS_MAX);
    let Accepted { stream, origin: Origin { peer, entrance, .. } } = &newcomer.accepted;
    // On a secured listener, the first bytes may be a TLS handshake instead of a request.
    let is_node = async { if entrance.is_open() { is_node(stream, service).await } else { Some(false) } };
    let is_node = tokio::time::timeout(patience, is_node).await;
    if is_node == Ok(None) {
        // The peer has already disconnected, as a load balancer's probe does.
        return None;
    }
    if is_node == Ok(Some(true))
        && let Some(seat) = Seat::of_node(limits)
    {
        return Some((seat, registry.admit_node()));
    }
    if newcomer.is_over_share {
        return None;
    }
    let seat = Seat::wait(limits).await?;
    Some((seat, registry.admit(peer.ip())?))
}

/// Peeks at the first request and returns whether another node sent it, or `None` if the connection closes first.
pub(super) async fn is_node(stream: &TcpStream, service: &dyn Service) -> Option<bool> {
    let mut words = [0; FIRST_WORDS_BYTES];
    let mut seen = 0;
    loop {
        let len = stream.peek(&mut words).await.ok().filter(|len| *len != 0)?;
        let is_node = service.is_from_node(words.get(LENGTH_BYTES..len).unwrap_or_default());
        if is_node.is_some() {
            return is_node;
        }
        // `peek` returns at once while any data is buffered, so waiting for more needs a timer.
        if len == seen {
            tokio::time::sleep(Duration::from_millis(LOOK_MS)).await;
        }
        seen = len;
    }
}
