//! The broker's state for a client connection.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use chronik_security::{Mechanism, Principal, TokenError};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::{Mutex, RwLock};

mod authorized_topics;
mod client_info;
mod client_quotas;
mod lookups;
mod sasl;
mod task;

pub(crate) use authorized_topics::AuthorizedTopics;
pub use client_info::ClientInfo;
pub(crate) use client_quotas::{ClientQuotas, SpentQuota};
use lookups::Lookups;
pub(crate) use lookups::Referral;
pub use sasl::{KerberosExchange, KerberosStep};
pub(crate) use sasl::{SaslState, Session, Step};
pub use task::{ConnectionTask, DeferredJob};

/// The expiry time of a session that never expires.
const NEVER_EXPIRES: u64 = u64::MAX;

/// Identifies a connection within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// The id of connections that carry requests forwarded by other nodes. No client connection has it.
    pub const FORWARDED: Self = Self(u64::MAX);
    /// The id of connections on which the HTTP ports check credentials.
    pub const HTTP: Self = Self(u64::MAX - 1);
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The network layer's registry of client connections.
pub trait Connections: Send + Sync {
    /// Closes a connection once all its requests have a response. Does not block, and ignores a closed connection.
    fn end(&self, connection: ConnectionId);

    /// Wakes a connection whose mute has been shortened, or that is marked as closed. Does not wait.
    fn resume(&self, connection: ConnectionId);
}

/// The listener's requirements and the peer's identity, as known before the first request.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Access {
    /// The listener's SASL mechanisms. If empty, SASL is not required.
    pub mechanisms: Arc<[Mechanism]>,
    /// Whether clients may skip SASL, for use while they migrate to authentication.
    pub is_sasl_optional: bool,
    /// The principal of the client's TLS certificate.
    pub certificate_principal: Option<Principal>,
    /// The authenticated cluster node, if the peer is one. It may use only the inter-node APIs.
    pub node: Option<NodeId>,
    /// The browser's address, if the peer is a node's console. It replaces the peer address.
    pub console_user_address: Option<std::net::IpAddr>,
    /// Whether the connection is encrypted.
    pub is_encrypted: bool,
    /// Whether the client has connected without TLS to a listener that will require it.
    pub skips_tls: bool,
    /// Whether the client has connected to the controller listener, which serves only admin APIs.
    pub is_controller_listener: bool,
}

/// The state of one client connection. The server creates one for each accepted socket and shares it with the broker.
pub struct Connection {
    /// The connection's id.
    pub id: ConnectionId,
    /// The local address, which the client connected to.
    pub local: SocketAddr,
    /// The client's address.
    pub peer: SocketAddr,
    /// The listener's name, or `None` for the default listener that every broker has.
    pub listener: Option<Arc<str>>,
    /// The listener's requirements and the identity from the handshake.
    pub access: Access,
    principal: RwLock<Arc<Principal>>,
    sasl: Mutex<SaslState>,
    /// When the session expires, on the monotonic clock. 0 until the client has authenticated.
    authenticated_until: AtomicU64,
    /// Whether the next frame is a raw SASL token.
    expects_token: AtomicBool,
    /// Set only if authorization is enabled.
    authorized_topics: ArcSwapOption<AuthorizedTopics>,
    /// Set only if any quota exists.
    quotas: ArcSwapOption<ClientQuotas>,
    /// When the connection is unmuted, in milliseconds on the monotonic clock.
    muted_until: AtomicU64,
    client_info: OnceLock<ClientInfo>,
    /// The latest lookups while the broker had no quorum lease.
    stale_lookups: Mutex<Option<Lookups>>,
    is_frame_released: AtomicBool,
    task: OnceLock<Arc<dyn ConnectionTask>>,
    closed: AtomicBool,
    parked: Mutex<BTreeMap<u64, Arc<dyn Parked>>>,
}

/// A type-erased `Waiting`. The connection holds it, so that a disconnect can cancel it.
pub(crate) trait Parked: Send + Sync {
    /// Drops the request and its resources after the client has disconnected.
    fn cancel(&self);
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({} from {})", self.id, self.peer)
    }
}

impl Connection {
    /// Creates the state for a newly accepted connection.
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
            stale_lookups: Mutex::default(),
            is_frame_released: AtomicBool::new(false),
            task: OnceLock::new(),
            closed: AtomicBool::new(false),
            parked: Mutex::default(),
        }
    }

    /// Sets the listener's requirements and the identity from the handshake.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        if let Some(principal) = &access.certificate_principal {
            *self.principal.write() = Arc::new(principal.clone());
        }
        let is_open = access.mechanisms.is_empty()
            || access.is_sasl_optional
            || access.certificate_principal.is_some()
            || access.node.is_some();
        let authenticated_until = AtomicU64::new(if is_open { NEVER_EXPIRES } else { 0 });
        let peer = SocketAddr::new(access.console_user_address.unwrap_or(self.peer.ip()), self.peer.port());
        Self { peer, access, authenticated_until, ..self }
    }

    /// Returns the authenticated principal, or `User:ANONYMOUS`.
    pub fn principal(&self) -> Arc<Principal> {
        Arc::clone(&self.principal.read())
    }

    /// Returns until when the connection is not read because the client exceeded a quota (KIP-219). 0 if it never did.
    pub fn muted_until(&self) -> MonotonicMs {
        MonotonicMs(self.muted_until.load(Ordering::Relaxed))
    }

    /// Stops reading requests until `until`. The longest of several throttles applies.
    pub fn mute(&self, until: MonotonicMs) {
        self.muted_until.fetch_max(until.0, Ordering::Relaxed);
    }

    /// Ends the mute at `until` if it would last longer. Returns whether it changed.
    pub(crate) fn shorten_mute(&self, until: MonotonicMs) -> bool {
        until.0 < self.muted_until.fetch_min(until.0, Ordering::Relaxed)
    }

    /// Returns the client's cached quotas.
    pub(crate) fn quotas(&self) -> Option<Arc<ClientQuotas>> {
        self.quotas.load_full()
    }

    /// Caches the client's quotas.
    pub(crate) fn cache_quotas(&self, quotas: Arc<ClientQuotas>) {
        self.quotas.store(Some(quotas));
    }

    /// Returns the cached topic authorizations.
    pub(crate) fn authorized_topics(&self) -> Option<Arc<AuthorizedTopics>> {
        self.authorized_topics.load_full()
    }

    /// Caches topic authorizations.
    pub(crate) fn cache_authorized_topics(&self, known: AuthorizedTopics) {
        self.authorized_topics.store(Some(Arc::new(known)));
    }

    /// Returns whether the client has a valid session, or needs none.
    pub fn is_authenticated(&self, now: MonotonicMs) -> bool {
        now.0 < self.authenticated_until.load(Ordering::Acquire)
    }

    /// Limits the deadline of a fetch, so that it returns no records that arrive after its groups expire (ACCESS-3).
    pub(crate) fn fetch_deadline(&self, wanted: MonotonicMs) -> MonotonicMs {
        let ends_at = MonotonicMs(self.authenticated_until.load(Ordering::Acquire));
        if ends_at < wanted && !self.principal.read().groups().is_empty() { ends_at } else { wanted }
    }

    /// Returns whether the client must authenticate and never has. Its requests run sequentially until then.
    pub(crate) fn awaits_authentication(&self) -> bool {
        self.authenticated_until.load(Ordering::Acquire) == 0
    }

    /// Returns whether the next frame is a raw SASL token without a header, as old clients send (KIP-43).
    pub fn expects_token(&self) -> bool {
        self.expects_token.load(Ordering::Acquire)
    }

    /// Sets whether the next frame is a raw SASL token.
    pub(crate) fn expect_token(&self, is_bare: bool) {
        self.expects_token.store(is_bare, Ordering::Release);
    }

    /// Why the client's last token was rejected.
    pub fn token_error(&self) -> Option<TokenError> {
        self.sasl.lock().token_error.clone()
    }

    /// Calls `access` with the SASL state locked.
    pub(crate) fn with_sasl_state<R>(&self, access: impl FnOnce(&mut SaslState) -> R) -> R {
        access(&mut self.sasl.lock())
    }

    /// Starts the session of a client that has authenticated.
    pub(crate) fn start_session(&self, session: Session) {
        *self.principal.write() = Arc::clone(&session.principal);
        let authenticated_until = session.ends_at.map_or(NEVER_EXPIRES, |end| end.0);
        self.with_sasl_state(|sasl| *sasl = SaslState { session: Some(session), ..SaslState::default() });
        self.authenticated_until.store(authenticated_until, Ordering::Release);
    }

    /// Sets the listener's name.
    #[must_use]
    pub fn by_listener(self, listener: Option<Arc<str>>) -> Self {
        Self { listener, ..self }
    }

    /// Reports that the request being handled no longer holds its frame, although it may still wait for replicas.
    pub fn mark_frame_released(&self) {
        self.is_frame_released.store(true, Ordering::Relaxed);
    }

    /// Whether that was reported since the last call.
    pub fn take_frame_released(&self) -> bool {
        self.is_frame_released.swap(false, Ordering::Relaxed)
    }

    /// Marks the connection as closed, so that no more requests are parked on it. Once woken, its task closes the
    /// socket.
    pub fn mark_closed(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Marks the connection as closed, and drops its parked requests.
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

    /// Returns whether the client has disconnected.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }
}
