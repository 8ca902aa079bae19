//! A client's connection, as the broker knows it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use chronik_security::{Mechanism, Principal};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::{Mutex, RwLock};

mod authorized_topics;
mod client_info;
mod client_quotas;
mod sasl;

pub(crate) use authorized_topics::AuthorizedTopics;
pub use client_info::Introduction;
pub(crate) use client_quotas::{ClientQuotas, SpentQuota};
pub(crate) use sasl::{SaslState, Session, Step};

/// The connection is open to its client for as long as it lasts.
const NEVER_EXPIRES: u64 = u64::MAX;

/// Tells connections apart for as long as the process lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// The connections over which other nodes of the cluster pass on what clients have asked them. No client has this number.
    pub const FORWARDED: Self = Self(u64::MAX);
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The connections of all clients, as whoever runs them ends them.
pub trait Connections: Send + Sync {
    /// Ends a connection as soon as everything that has come over it is answered. Does not wait; one that has ended already is passed
    /// over.
    fn end(&self, connection: ConnectionId);

    /// Wakes a connection whose mute has been shortened. Does not wait.
    fn resume(&self, connection: ConnectionId);
}

/// What is known of whoever has just connected, before the first request.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// How clients log in who come by this listener; where there is no way, nobody has to.
    pub mechanisms: Arc<[Mechanism]>,
    /// Clients may log in, and may leave it: for the time in which they learn to.
    pub is_login_optional: bool,
    /// Who a certificate has proved to be there.
    pub certified: Option<Principal>,
    /// The node of the cluster that has proved to be there. It may ask as a replica, and for nothing else.
    pub node: Option<NodeId>,
    /// The address of the browser for which the console of a node asks. It stands for the client's.
    pub visitor_address: Option<std::net::IpAddr>,
    /// Whether what travels is encrypted.
    pub is_encrypted: bool,
}

/// What is known of one client's connection. The server makes one for each socket that it accepts and shares it
/// with the broker.
pub struct Connection {
    /// This connection's number.
    pub id: ConnectionId,
    /// The address on this side, which is the one that the client dialled.
    pub local: SocketAddr,
    /// The client's address.
    pub peer: SocketAddr,
    /// The name of the listener that the client came by; `None` for the one that every broker has.
    pub listener: Option<Arc<str>>,
    /// What its listener wants, and what was proved when it was opened.
    pub access: Access,
    principal: RwLock<Arc<Principal>>,
    sasl: Mutex<SaslState>,
    /// Until when the client may ask for what it wants, on the monotonic clock; 0 before it has logged in.
    authenticated_until: AtomicU64,
    /// The next frame is a bare message of SASL.
    expects_token: AtomicBool,
    /// Written where ACLs decide.
    authorized_topics: ArcSwapOption<AuthorizedTopics>,
    /// Written where anybody has a quota.
    quotas: ArcSwapOption<ClientQuotas>,
    /// Until when the client is not listened to, on the monotonic clock in milliseconds.
    muted_until: AtomicU64,
    client_info: OnceLock<Introduction>,
    is_frame_released: AtomicBool,
    closed: AtomicBool,
    parked: Mutex<BTreeMap<u64, Arc<dyn Parked>>>,
}

/// A `Waiting` of any type of request. Its connection holds it, so that it goes when the client does.
pub(crate) trait Parked: Send + Sync {
    /// The client is gone: forget the request and all that it holds.
    fn cancel(&self);
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({} from {})", self.id, self.peer)
    }
}

impl Connection {
    /// A connection that has just been accepted.
    pub fn new(id: ConnectionId, local: SocketAddr, peer: SocketAddr) -> Self {
        Self {
            id,
            local,
            peer,
            listener: None,
            access: Access::default(),
            principal: RwLock::new(Arc::new(Principal::anonymous())),
            sasl: Mutex::default(),
            authenticated_until: AtomicU64::new(NEVER_EXPIRES),
            expects_token: AtomicBool::new(false),
            authorized_topics: ArcSwapOption::empty(),
            quotas: ArcSwapOption::empty(),
            muted_until: AtomicU64::new(0),
            client_info: OnceLock::new(),
            is_frame_released: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            parked: Mutex::default(),
        }
    }

    /// The same connection, with what was proved when it was opened.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        if let Some(principal) = &access.certified {
            *self.principal.write() = Arc::new(principal.clone());
        }
        let is_open = access.mechanisms.is_empty()
            || access.is_login_optional
            || access.certified.is_some()
            || access.node.is_some();
        let authenticated_until = AtomicU64::new(if is_open { NEVER_EXPIRES } else { 0 });
        let peer = SocketAddr::new(access.visitor_address.unwrap_or(self.peer.ip()), self.peer.port());
        Self { peer, access, authenticated_until, ..self }
    }

    /// Who has proved to be there; `User:ANONYMOUS` until somebody has.
    pub fn principal(&self) -> Arc<Principal> {
        Arc::clone(&self.principal.read())
    }

    /// Until when no request of the client is read: it has spent more than its quotas. 0 where it never has (KIP-219).
    pub fn muted_until(&self) -> MonotonicMs {
        MonotonicMs(self.muted_until.load(Ordering::Relaxed))
    }

    /// Reads no request of the client until then. Of several throttles the longest counts.
    pub fn mute(&self, until: MonotonicMs) {
        self.muted_until.fetch_max(until.0, Ordering::Relaxed);
    }

    /// Ends the mute at `until` if it would last longer. Returns whether it changed.
    pub(crate) fn shorten_mute(&self, until: MonotonicMs) -> bool {
        until.0 < self.muted_until.fetch_min(until.0, Ordering::Relaxed)
    }

    /// The client's quotas, as they were last looked up.
    pub(crate) fn quotas(&self) -> Option<Arc<ClientQuotas>> {
        self.quotas.load_full()
    }

    /// Remembers them from now on.
    pub(crate) fn cache_quotas(&self, quotas: Arc<ClientQuotas>) {
        self.quotas.store(Some(quotas));
    }

    /// What is remembered of the client's rights.
    pub(crate) fn authorized_topics(&self) -> Option<Arc<AuthorizedTopics>> {
        self.authorized_topics.load_full()
    }

    /// Remembers it from now on.
    pub(crate) fn cache_authorized_topics(&self, known: AuthorizedTopics) {
        self.authorized_topics.store(Some(Arc::new(known)));
    }

    /// Whether the client has proved who it is, as far as it has to.
    pub fn is_open(&self, now: MonotonicMs) -> bool {
        now.0 < self.authenticated_until.load(Ordering::Acquire)
    }

    /// Whether nobody has logged in yet who has to. Each request waits for those before it then.
    pub(crate) fn awaits_authentication(&self) -> bool {
        self.authenticated_until.load(Ordering::Acquire) == 0
    }

    /// Whether the next frame is a message of SASL without a header: so old clients log in (KIP-43).
    pub fn expects_token(&self) -> bool {
        self.expects_token.load(Ordering::Acquire)
    }

    /// Says whether the next frame is one.
    pub(crate) fn expect_token(&self, is_bare: bool) {
        self.expects_token.store(is_bare, Ordering::Release);
    }

    /// How far the client has come with logging in.
    pub(crate) fn with_sasl_state<R>(&self, access: impl FnOnce(&mut SaslState) -> R) -> R {
        access(&mut self.sasl.lock())
    }

    /// Lets somebody in who has proved who he is.
    pub(crate) fn start_session(&self, session: Session) {
        *self.principal.write() = Arc::clone(&session.principal);
        let authenticated_until = session.ends_at.map_or(NEVER_EXPIRES, |end| end.0);
        self.with_sasl_state(|sasl| *sasl = SaslState { step: Step::Handshake, session: Some(session) });
        self.authenticated_until.store(authenticated_until, Ordering::Release);
    }

    /// The same connection, by the listener of this name.
    #[must_use]
    pub fn by_listener(self, listener: Option<Arc<str>>) -> Self {
        Self { listener, ..self }
    }

    /// Reports that the request being handled no longer holds its frame, although it may still wait for replicas.
    pub fn note_frame_released(&self) {
        self.is_frame_released.store(true, Ordering::Relaxed);
    }

    /// Whether that was reported since the last call.
    pub fn take_frame_released(&self) -> bool {
        self.is_frame_released.swap(false, Ordering::Relaxed)
    }

    /// Says that the client is gone; nothing is parked for it from now on.
    pub fn mark_closed(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// The client is gone: everything that is parked for it is dropped, and nothing is parked from now on.
    pub(crate) fn close(&self) {
        self.mark_closed();
        let parked = std::mem::take(&mut *self.parked.lock());
        for request in parked.into_values() {
            request.cancel();
        }
    }

    pub(crate) fn park(&self, id: u64, request: Arc<dyn Parked>) {
        self.parked.lock().insert(id, request);
    }

    pub(crate) fn unpark(&self, id: u64) {
        let removed = self.parked.lock().remove(&id);
        drop(removed);
    }

    /// Whether the client is gone.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }
}
