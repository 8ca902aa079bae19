//! Binds sockets, accepts connections and shuts down gracefully.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chronik_broker::{Connections, RecentLines};
use chronik_config::{DEFAULTS, Settings};
use rustix::io::Errno;
use thiserror::Error;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;

use crate::admission_queue::{self, ADMISSION_QUEUE_MAX, AdmissionQueue, PendingConnection};
use crate::budgets::Budgets;
use crate::clock::Clock;
use crate::connection::{self, Accepted, Origin, Shared};
use crate::limits::{LARGE_UNAUTHENTICATED_BYTES_MAX, Limits, THROTTLED_MAX};
use crate::listener_security::ListenerSecurity;
use crate::live::LiveLimits;
use crate::log_rate_limiter::LogRateLimiter;
use crate::permit::ConnectionPermit;
use crate::registry::{Phase, Registry};
use crate::service::Service;
use crate::stats::RequestStats;

/// The first pause after a failed accept; it doubles up to [`ACCEPT_PAUSE_MS_MAX`].
const ACCEPT_PAUSE_MS_MIN: u64 = 10;
/// The longest pause after a failed accept.
const ACCEPT_PAUSE_MS_MAX: u64 = 1_000;

/// The idle time after which the kernel sends TCP keepalive probes.
const KEEPALIVE_IDLE_S: u64 = 60;
/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL_S: u64 = 10;
/// The number of failed probes after which the kernel drops the connection.
const KEEPALIVE_COUNT: u32 = 6;

/// The variable that sets the Kafka port.
const KAFKA_PORT: &str = "CHRONIK_KAFKA_PORT";

/// How sockets are set up.
#[derive(Clone, Copy, Debug)]
pub struct SocketOptions {
    /// `socket.listen.backlog.size`.
    pub backlog: u32,
    /// `socket.send.buffer.bytes`; `None` leaves it to the operating system, which adapts it.
    pub send_buffer_bytes: Option<u32>,
    /// `socket.receive.buffer.bytes`; `None` leaves it to the operating system, which adapts it.
    pub receive_buffer_bytes: Option<u32>,
    /// The variable that sets the port, for error messages.
    pub port_variable: &'static str,
}

impl From<&Settings> for SocketOptions {
    fn from(settings: &Settings) -> Self {
        Self {
            backlog: settings.socket_listen_backlog_size,
            send_buffer_bytes: u32::try_from(settings.socket_send_buffer_bytes).ok(),
            receive_buffer_bytes: u32::try_from(settings.socket_receive_buffer_bytes).ok(),
            port_variable: KAFKA_PORT,
        }
    }
}

impl Default for SocketOptions {
    fn default() -> Self {
        Self::from(&*DEFAULTS)
    }
}

/// The reason a port cannot be bound.
#[derive(Debug, Error)]
pub enum BindError {
    /// Another process uses the port.
    #[error(
        "cannot listen on {address}: another process uses that port. Stop it, or choose another port with \
         {variable}"
    )]
    InUse {
        /// The variable that sets the port.
        variable: &'static str,
        /// The requested address.
        address: SocketAddr,
    },
    /// A port below 1024.
    #[error(
        "cannot listen on {address}: this user may not use ports below 1024. Choose another port with \
         {variable}"
    )]
    NotAllowed {
        /// The variable that sets the port.
        variable: &'static str,
        /// The requested address.
        address: SocketAddr,
    },
    /// An address of another machine.
    #[error(
        "cannot listen on {address}: this machine has no such address; set CHRONIK_BIND to one of its \
         addresses, or unset it to listen on all of them"
    )]
    NotLocal {
        /// The requested address.
        address: SocketAddr,
    },
    /// The host name does not resolve.
    #[error("cannot listen on '{host}' (CHRONIK_BIND): the name does not resolve to an address")]
    UnknownHost {
        /// The requested name.
        host: String,
    },
    /// Any other error.
    #[error("cannot listen on {address}: {source}")]
    Other {
        /// The requested address.
        address: SocketAddr,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
}

impl BindError {
    fn of(address: SocketAddr, variable: &'static str, source: io::Error) -> Self {
        let kind = source.kind();
        if kind == io::ErrorKind::AddrInUse {
            Self::InUse { variable, address }
        } else if kind == io::ErrorKind::PermissionDenied {
            Self::NotAllowed { variable, address }
        } else if kind == io::ErrorKind::AddrNotAvailable {
            Self::NotLocal { address }
        } else {
            Self::Other { address, source }
        }
    }
}

/// Opens a listening socket on every address that `host` resolves to. With port 0, the system chooses one port for all
/// of them. `::` means all addresses of both families, and falls back to IPv4 on a machine without IPv6. Errors name
/// `options.port_variable`.
pub async fn bind(host: &str, port: u16, options: SocketOptions) -> Result<Vec<TcpListener>, BindError> {
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let mut addresses: Vec<SocketAddr> = match host.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::new(ip, port)],
        Err(_) => match tokio::net::lookup_host((host, port)).await {
            Ok(addresses) => addresses.collect(),
            Err(_) => Vec::new(),
        },
    };
    if addresses.is_empty() {
        return Err(BindError::UnknownHost { host: host.to_owned() });
    }
    // IPv4 comes first, and a hosts file may list an address twice.
    addresses.sort();
    addresses.dedup();
    let mut listeners: Vec<TcpListener> = Vec::new();
    let mut skipped: Option<BindError> = None;
    let mut port = port;
    for mut address in addresses {
        address.set_port(port);
        let bound = match listen(address, options) {
            Err(error)
                if address.ip() == Ipv6Addr::UNSPECIFIED
                    && !matches!(
                        error.kind(),
                        io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied
                    ) =>
            {
                address = SocketAddr::new([0, 0, 0, 0].into(), port);
                listen(address, options)
            }
            bound => bound,
        };
        match bound {
            Ok(listener) => {
                port = listener.local_addr().map_or(port, |address| address.port());
                listeners.push(listener);
            }
            // A name such as localhost may resolve to an IPv6 address on a machine without IPv6.
            Err(error) if is_unavailable(&error) => {
                tracing::debug!("Not listening on {address}: {error}");
                skipped.get_or_insert(BindError::of(address, options.port_variable, error));
            }
            Err(source) => {
                return Err(BindError::of(address, options.port_variable, source));
            }
        }
    }
    match skipped {
        Some(error) if listeners.is_empty() => Err(error),
        _ => Ok(listeners),
    }
}

/// Whether this machine lacks an address, or its whole family.
fn is_unavailable(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT))
}

fn listen(address: SocketAddr, options: SocketOptions) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() {
        let socket = TcpSocket::new_v6()?;
        rustix::net::sockopt::set_ipv6_v6only(&socket, address.ip() != Ipv6Addr::UNSPECIFIED)?;
        socket
    } else {
        TcpSocket::new_v4()?
    };
    socket.set_reuseaddr(true)?;
    // Accepted sockets inherit the buffers' sizes, and the receive window's scale is fixed at the handshake.
    if let Some(bytes) = options.send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = options.receive_buffer_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.bind(address)?;
    socket.listen(options.backlog)
}

/// A listening socket and the listener that it belongs to.
#[derive(Debug)]
pub struct Socket {
    /// The listener's name; `None` for the main listener.
    pub name: Option<Arc<str>>,
    /// The listener's security settings.
    pub security: Arc<ListenerSecurity>,
    /// The socket.
    pub socket: TcpListener,
    /// The connections that were accepted during the startup, oldest first.
    pub waiting: VecDeque<(std::net::TcpStream, SocketAddr)>,
}

impl From<TcpListener> for Socket {
    fn from(socket: TcpListener) -> Self {
        Self { name: None, security: Arc::default(), socket, waiting: VecDeque::new() }
    }
}

/// A handle for reading the listener's current metrics.
#[derive(Clone, Debug)]
pub struct Gauges {
    registry: Arc<Registry>,
    budgets: Arc<Budgets>,
    limits: Arc<LiveLimits>,
    unsecured_count: Arc<AtomicU64>,
}

impl Gauges {
    /// The connections that count toward `max.connections`, and that limit, which the open file limit may have lowered.
    pub fn connection_usage(&self) -> (usize, usize) {
        let (taken, max) = self.limits.connection_usage();
        // A listener may take a permit before its next client connects.
        (taken.min(self.connection_count()), max)
    }

    /// How many clients are connected.
    pub fn connection_count(&self) -> usize {
        self.registry.connection_count()
    }

    /// How many clients have sent requests without authentication or TLS, on listeners where these are still optional.
    pub fn unsecured_count(&self) -> u64 {
        self.unsecured_count.load(Ordering::Relaxed)
    }

    /// Bytes of the requests of all clients.
    pub fn bytes_in_flight(&self) -> u64 {
        self.budgets.requests.used_bytes()
    }

    /// The budget for those bytes.
    pub fn bytes_in_flight_max(&self) -> u64 {
        self.budgets.requests.capacity_bytes()
    }

    /// The memory of unsent responses to clients, and of the buffers for file regions.
    pub fn response_bytes(&self) -> u64 {
        self.budgets.responses.used_bytes() + self.budgets.file_chunks.used_bytes()
    }

    /// The budget for that memory.
    pub fn response_bytes_max(&self) -> u64 {
        self.budgets.responses.capacity_bytes() + self.budgets.file_chunks.capacity_bytes()
    }

    /// Bytes of requests that are appended and wait for replication.
    pub fn uncommitted_bytes(&self) -> u64 {
        self.budgets.uncommitted.used_bytes()
    }

    /// How many connections wait for memory.
    pub fn waiting_count(&self) -> usize {
        self.budgets.waiting_count()
    }
}

/// Accepts clients on some sockets and runs their connections.
pub struct Listener {
    addresses: Vec<SocketAddr>,
    registry: Arc<Registry>,
    budgets: Arc<Budgets>,
    unsecured_count: Arc<AtomicU64>,
    live: Arc<LiveLimits>,
    /// All queues in which connections wait before they are served.
    queues: [Arc<AdmissionQueue>; 3],
    accepting: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

impl Listener {
    /// Starts accepting. Must be called within a tokio runtime, which then runs the connections.
    pub fn start(
        sockets: impl IntoIterator<Item = impl Into<Socket>>,
        limits: Limits,
        service: Arc<dyn Service>,
        stats: Arc<RequestStats>,
        clock: Clock,
    ) -> Self {
        let live = LiveLimits::new(&limits);
        let registry = Registry::new(Arc::clone(&live));
        service.connections(Arc::clone(&registry) as Arc<dyn Connections>);
        let budgets = Budgets::new(&limits);
        let unauthenticated = AdmissionQueue::new(limits.unauthenticated_max);
        let unsecured_count = Arc::default();
        let shared = Arc::new(Shared {
            service,
            limits,
            budgets: Arc::clone(&budgets),
            clock,
            stats,
            unauthenticated,
            throttled: AdmissionQueue::new(THROTTLED_MAX),
            live: Arc::clone(&live),
            unsecured_count: Arc::clone(&unsecured_count),
            client_faults: LogRateLimiter::default(),
            recent_faults: RecentLines::default(),
            large_logins: Arc::new(Semaphore::new(LARGE_UNAUTHENTICATED_BYTES_MAX)),
        });
        let sockets: Vec<Socket> = sockets.into_iter().map(Into::into).collect();
        let addresses = sockets.iter().filter_map(|socket| socket.socket.local_addr().ok()).collect();
        let queue = AdmissionQueue::new(ADMISSION_QUEUE_MAX);
        let accepting = sockets
            .into_iter()
            .map(|socket| {
                let (registry, shared) = (Arc::clone(&registry), Arc::clone(&shared));
                tokio::spawn(accept(socket, registry, shared, Arc::clone(&live), Arc::clone(&queue)))
            })
            .collect();
        let queues = [queue, Arc::clone(&shared.throttled), Arc::clone(&shared.unauthenticated)];
        Self { addresses, registry, budgets, unsecured_count, live, queues, accepting, shared }
    }

    /// Also serves the clients that another part of the process accepts on the controller listener. Must be called within
    /// the same runtime as [`start`](Self::start).
    pub fn serve_controller(
        &mut self,
        name: Arc<str>,
        security: Arc<ListenerSecurity>,
        mut streams: mpsc::Receiver<std::net::TcpStream>,
    ) {
        let (shared, registry) = (Arc::clone(&self.shared), Arc::clone(&self.registry));
        self.accepting.push(tokio::spawn(async move {
            while let Some(stream) = streams.recv().await {
                let Ok(stream) = TcpStream::from_std(stream) else { continue };
                let (Ok(local), Ok(peer)) = (stream.local_addr().map(canonical), stream.peer_addr().map(canonical)) else {
                    continue;
                };
                let permit = security.connections.as_ref().and_then(ConnectionPermit::of_client);
                let Some((permit, registration)) = permit.and_then(|permit| Some((permit, registry.admit(peer.ip())?))) else {
                    shared.refuse(|| {
                        tracing::warn!("Refused a connection from {}: the listener {name} or that address has reached its connection limit", peer.ip());
                    });
                    continue;
                };
                shared.stats.accepted();
                let origin = Origin { local, peer, listener: Some(Arc::clone(&name)), security: Arc::clone(&security) };
                tokio::spawn(connection::run(Arc::clone(&shared), registration, permit, Accepted { stream, origin }));
            }
        }));
    }

    /// The limits that can be changed at run time.
    pub fn live_limits(&self) -> &Arc<LiveLimits> {
        &self.live
    }

    /// The bound addresses.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns a metrics handle, which stays valid after shutdown.
    pub fn gauges(&self) -> Gauges {
        Gauges {
            registry: Arc::clone(&self.registry),
            budgets: Arc::clone(&self.budgets),
            limits: Arc::clone(self.live_limits()),
            unsecured_count: Arc::clone(&self.unsecured_count),
        }
    }

    /// How many clients are connected.
    pub fn connection_count(&self) -> usize {
        self.registry.connection_count()
    }

    /// Bytes of requests and unsent responses of all connections.
    pub fn bytes_in_flight(&self) -> u64 {
        let gauges = self.gauges();
        gauges.bytes_in_flight() + gauges.response_bytes()
    }

    /// How many connections wait for memory.
    pub fn waiting_count(&self) -> usize {
        self.budgets.waiting_count()
    }

    /// Stops accepting and reading, waits up to `drain` for requests in flight, and closes all connections. Returns the
    /// number of connections that had to be aborted.
    pub async fn shut_down(mut self, drain: Duration) -> usize {
        for task in self.accepting.drain(..) {
            task.abort();
            // Its socket is closed once the task is gone, and new clients are refused from then on.
            drop(task.await);
        }
        self.enter(Phase::Draining);
        if tokio::time::timeout(drain, self.registry.emptied()).await.is_ok() {
            return 0;
        }
        let aborted = self.registry.connection_count();
        self.registry.enter(Phase::Aborting);
        self.registry.emptied().await;
        aborted
    }

    /// Notifies all connections of the shutdown phase, and closes those that are still queued.
    fn enter(&self, phase: Phase) {
        self.registry.enter(phase);
        for queue in &self.queues {
            queue.close();
        }
    }
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Listener({:?})", self.addresses)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        for task in &self.accepting {
            task.abort();
        }
        self.enter(Phase::Aborting);
    }
}

async fn accept(
    socket: Socket,
    registry: Arc<Registry>,
    shared: Arc<Shared>,
    limits: Arc<LiveLimits>,
    queue: Arc<AdmissionQueue>,
) {
    let Socket { name, security, socket, mut waiting } = socket;
    let mut pause_ms = ACCEPT_PAUSE_MS_MIN;
    loop {
        // The permit is taken before accepting, so clients over the limit wait in the backlog, as in Kafka (KIP-402).
        // In a cluster a node may be among them, so they wait in the admission queue instead.
        let permit = if limits.has_peers() {
            None
        } else {
            let Some(permit) = ConnectionPermit::wait_on(&limits, &security).await else { return };
            Some(permit)
        };
        let next = match waiting.pop_front() {
            Some((stream, peer)) => TcpStream::from_std(stream).map(|stream| (stream, peer)),
            None => socket.accept().await,
        };
        let (stream, peer) = match next {
            Ok(accepted) => accepted,
            // The client disconnected before it was accepted.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::ConnectionAborted
                        | io::ErrorKind::ConnectionReset
                        | io::ErrorKind::Interrupted
                ) =>
            {
                continue;
            }
            Err(error) => {
                drop(permit);
                // Out of descriptors or memory. Existing connections continue, and free resources as they close.
                tracing::error!("Accepting a connection failed, retrying in {pause_ms} ms: {error}");
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                pause_ms = (pause_ms * 2).min(ACCEPT_PAUSE_MS_MAX);
                continue;
            }
        };
        pause_ms = ACCEPT_PAUSE_MS_MIN;
        let peer = canonical(peer);
        let Ok(local) = stream.local_addr().map(canonical) else { continue };
        if let Err(error) = configure_socket(&stream) {
            tracing::debug!("Setting up the connection from {peer} failed: {error}");
        }
        let permit = permit.or_else(|| ConnectionPermit::try_on(&limits, &security));
        let registration = permit.as_ref().and_then(|_| registry.admit(peer.ip()));
        let shared = Arc::clone(&shared);
        let origin = Origin { local, peer, listener: name.clone(), security: Arc::clone(&security) };
        let accepted = Accepted { stream, origin };
        match (permit, registration) {
            (Some(permit), Some(registration)) => {
                shared.stats.accepted();
                tokio::spawn(connection::run(shared, registration, permit, accepted));
            }
            (permit, _) => {
                let is_over_ip_limit = permit.is_some();
                let pending = PendingConnection { accepted, is_over_ip_limit };
                if limits.has_peers() {
                    let (queue, registry, limits) =
                        (Arc::clone(&queue), Arc::clone(&registry), Arc::clone(&limits));
                    tokio::spawn(admission_queue::receive(queue, registry, shared, limits, pending));
                } else {
                    admission_queue::refuse(&shared, &pending);
                }
            }
        }
    }
}

/// Converts an IPv4-mapped IPv6 address, as a dual-stack socket reports it, to IPv4.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(KEEPALIVE_IDLE_S))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(KEEPALIVE_INTERVAL_S))?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_COUNT)?;
    Ok(())
}
