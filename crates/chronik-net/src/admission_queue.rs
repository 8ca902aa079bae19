//! Connections that come while all places for clients are taken.
//!
//! In a cluster one of them may be another node's, which must not wait. So each is accepted and may say its first words:
//! a node comes in at once, and a client waits here for a place. Where too many wait, whoever has waited longest is sent
//! away, so that the next one is heard too.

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

/// How many wait. Each holds a file descriptor and no memory for requests.
pub const LOBBY_MAX: usize = 64;
/// The pause between two looks at words that are not complete, in milliseconds.
const LOOK_MS: u64 = 10;
/// How much of the first request is looked at: its length and its header, with the client's name.
const FIRST_WORDS_BYTES: usize = 64;
/// The length before each request.
const LENGTH_BYTES: usize = 4;

/// Those who wait, the first of them first.
#[derive(Debug)]
pub(crate) struct Lobby {
    guests_max: usize,
    guests: Mutex<VecDeque<Arc<Notify>>>,
    /// Written before `guests` is emptied, and read under its lock.
    is_closed: AtomicBool,
}

impl Lobby {
    /// One with room for so many.
    pub(crate) fn new(guests_max: usize) -> Arc<Self> {
        Arc::new(Self { guests_max, guests: Mutex::default(), is_closed: AtomicBool::new(false) })
    }

    /// Lets one more in, and sends away the first where there are too many.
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

    /// Sends all guests away, and those that come later.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        for guest in std::mem::take(&mut *self.guests.lock()) {
            guest.notify_one();
        }
    }
}

/// One who waits.
pub(crate) struct Guest {
    lobby: Arc<Lobby>,
    sent_away: Arc<Notify>,
}

impl Guest {
    /// Waits until he has to give way to others.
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

/// Somebody who has just connected.
pub(crate) struct Newcomer {
    pub(crate) accepted: Accepted,
    /// There is room for clients, but not for more from this address.
    pub(crate) is_over_share: bool,
}

/// Hears who has come, and runs the connection once there is a place for it.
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

/// Has somebody prove that he is a node, for whom there is room then.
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
        tracing::warn!("Refused a connection from {ip}: it did not prove to be a node of the cluster");
    });
}

/// Sends somebody away.
pub(crate) fn refuse(shared: &Shared, newcomer: &Newcomer) {
    let ip = newcomer.accepted.origin.peer.ip();
    shared.refuse(|| {
        if newcomer.is_over_share {
            tracing::warn!(
                "Refused a connection from {ip}: it has as many as one address may have (max.connections.per.ip)"
            );
        } else {
            tracing::warn!(
                "Refused a connection from {ip}: all clients that there is room for are connected \
                 (max.connections, or the limit on open files), and {LOBBY_MAX} more wait"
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
    // What clients of TLS say first is no request.
    let is_node = async { if entrance.is_open() { is_node(stream, service).await } else { Some(false) } };
    let is_node = tokio::time::timeout(patience, is_node).await;
    if is_node == Ok(None) {
        // It has left again, as a load balancer's probe does.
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

/// Whether the first request on a connection is another node's; `None` where the connection ends without one. It stays to be read.
pub(super) async fn is_node(stream: &TcpStream, service: &dyn Service) -> Option<bool> {
    let mut words = [0; FIRST_WORDS_BYTES];
    let mut seen = 0;
    loop {
        let len = stream.peek(&mut words).await.ok().filter(|len| *len != 0)?;
        let is_node = service.is_from_node(words.get(LENGTH_BYTES..len).unwrap_or_default());
        if is_node.is_some() {
            return is_node;
        }
        // More may come: what is there is told again at once, and must be waited for by the clock.
        if len == seen {
            tokio::time::sleep(Duration::from_millis(LOOK_MS)).await;
        }
        seen = len;
    }
}
