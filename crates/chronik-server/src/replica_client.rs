//! The client for replica fetches and other requests to the Kafka ports of other brokers.
//!
//! There is one connection per broker and channel, each with a task that lives as long as the process. A request is
//! sent only after the previous response, so nothing queues here. Any failure closes the connection, and the next
//! request reconnects; the broker paces the retries. A task that panics shuts the process down, as a thread does,
//! because its channel would otherwise stop fetching silently.
//!
//! In a secured cluster, both ends first authenticate as nodes (`tls::replica_handshake`).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use chronik_broker::{PeerCallback, PeerChannel, PeerClient, PeerError};
use chronik_client::CorrelationIds;
use chronik_net::panic_text;
use chronik_net::tls::replica_handshake::{self, HandshakeFailure};
use chronik_net::tls::{NodeAuthentication, Stream};
use chronik_types::NodeId;
use parking_lot::RwLock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::threads::OnPanic;

/// The task's name in panic reports.
const TASK_NAME: &str = "replica-fetcher";
/// The connect timeout. A leader on the same network accepts within milliseconds.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The timeout of the node handshake, which may include a Kerberos login. Keepalives detect a dead host sooner.
const HANDSHAKE_MAX: Duration = Duration::from_secs(15);
/// How long a node may be silent, beyond the fetch wait, after a request other than a replica fetch. Such a request is
/// sent again, to another node if the partition has moved.
const SILENCE_EXTRA: Duration = Duration::from_secs(2);
/// How long a host may leave sent bytes or keepalive probes unacknowledged. This detects a dead host or a network
/// partition long before `replica.socket.timeout.ms`, which is for a leader that is only slow.
const UNACKNOWLEDGED_MS_MAX: u32 = 3_000;
/// The pause before and between keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
/// The most that a response's length alone allocates. A response of the default size gets its buffer in one step,
/// without copies.
const READ_BYTES: usize = 16 << 20;
/// The initial buffer size. It holds a whole response if producers send small batches.
const FIRST_READ_BYTES: usize = 64 << 10;
/// A larger buffer is freed once it is not needed, so that a replica that was once far behind does not keep it.
const IDLE_BUFFER_BYTES_MAX: usize = 256 << 10;
/// A large buffer is kept for this long after the last response that filled a quarter of it.
const BUFFER_KEEP: Duration = Duration::from_secs(1);
/// The requests that may queue for one connection. The broker keeps one in flight; more indicate a bug.
const WAITING_MAX: usize = 2;

struct Call {
    to: NodeId,
    address: (String, u16),
    frame: Bytes,
    done: PeerCallback,
}

/// The limits on a response.
#[derive(Clone, Copy)]
struct Bounds {
    response_bytes_max: usize,
    silence_max: Duration,
}

/// This node's credentials for connecting to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct NodeCredentials {
    pub(crate) own_id: NodeId,
    pub(crate) proof: NodeAuthentication,
}

impl NodeCredentials {
    /// Connects to another node's Kafka port.
    async fn connect(&self, to: NodeId, address: &(String, u16)) -> io::Result<Stream> {
        let dial = || async {
            let socket = crate::resolver::connect(&address.0, address.1, CONNECT_MAX).await?;
            configure_socket(&socket)?;
            Ok::<_, io::Error>(socket)
        };
        let socket = dial().await?;
        let Some(keys) = self.proof.keys() else { return Ok(Stream::Plain(socket)) };
        let opening = async { Ok(replica_handshake::open(socket, &address.0, keys, self.own_id, to).await) };
        match with_timeout(HANDSHAKE_MAX, opening).await? {
            Ok(stream) => Ok(stream),
            Err(HandshakeFailure::NotSecured(_)) if !self.proof.is_required() => {
                Ok(Stream::Plain(dial().await?))
            }
            Err(HandshakeFailure::NotSecured(error)) => {
                let text = format!(
                    "the node did not authenticate as a member of the cluster ({error}); {}",
                    crate::config::node_security_remedy(&self.proof)
                );
                Err(io::Error::other(text))
            }
            Err(HandshakeFailure::Failed(error)) => Err(error),
        }
    }
}

fn configure_socket(socket: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE)?;
    crate::os::platform::set_unacknowledged_timeout(socket, UNACKNOWLEDGED_MS_MAX)
}

/// The settings that bound how long a response may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// `replica.fetch.wait.max.ms`.
    pub(crate) fetch_wait: Duration,
    /// `replica.socket.timeout.ms`.
    pub(crate) socket: Duration,
}

impl Timeouts {
    /// How long a connection of this channel may be silent before it is closed.
    fn silence_max(self, channel: PeerChannel) -> Duration {
        let may_be_slow = matches!(
            channel,
            PeerChannel::Main(_)
                | PeerChannel::CatchUp(_)
                | PeerChannel::InitialSync
                | PeerChannel::Elections
                | PeerChannel::ShareState(_)
                | PeerChannel::DeadLetters
                | PeerChannel::LinkRefresh
                | PeerChannel::SchemaChanges
        );
        let extra = if may_be_slow { self.socket } else { self.socket.min(SILENCE_EXTRA) };
        self.fetch_wait.saturating_add(extra)
    }
}

/// A handle to the task of one connection.
struct ConnectionTask {
    calls: mpsc::Sender<Call>,
    /// The time between the first and the last byte of the latest response.
    transfer_ms: Arc<AtomicU64>,
}

/// The connections to all leaders.
pub(crate) struct ReplicaClient {
    runtime: Handle,
    response_bytes_max: usize,
    timeouts: Timeouts,
    credentials: NodeCredentials,
    connections: RwLock<BTreeMap<(NodeId, PeerChannel), ConnectionTask>>,
    on_panic: OnPanic,
}

impl ReplicaClient {
    /// Creates a client that connects on demand. Responses longer than `response_bytes_max` are rejected.
    pub(crate) fn new(
        runtime: Handle,
        response_bytes_max: usize,
        timeouts: Timeouts,
        credentials: NodeCredentials,
        on_panic: OnPanic,
    ) -> Self {
        Self { runtime, response_bytes_max, timeouts, credentials, connections: RwLock::default(), on_panic }
    }

    fn connection(&self, channel: PeerChannel) -> ConnectionTask {
        let bounds = Bounds {
            response_bytes_max: self.response_bytes_max,
            silence_max: self.timeouts.silence_max(channel),
        };
        let (sender, calls) = mpsc::channel(WAITING_MAX);
        let transfer_ms = Arc::default();
        let serving = serve(calls, self.credentials.clone(), bounds, Arc::clone(&transfer_ms));
        let task = self.runtime.spawn(chronik_net::blocking::watched(serving));
        let on_panic = Arc::clone(&self.on_panic);
        self.runtime.spawn(async move {
            if let Err(error) = task.await
                && let Ok(panic) = error.try_into_panic()
            {
                on_panic(TASK_NAME, &panic_text(panic.as_ref()));
            }
        });
        ConnectionTask { calls: sender, transfer_ms }
    }
}

impl PeerClient for ReplicaClient {
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        let known = self.connections.read().get(&(to, channel)).map(|task| task.calls.clone());
        let sender = known.unwrap_or_else(|| {
            self.connections
                .write()
                .entry((to, channel))
                .or_insert_with(|| self.connection(channel))
                .calls
                .clone()
        });
        if let Err(refused) = sender.try_send(Call { to, address, frame, done }) {
            let (mpsc::error::TrySendError::Full(call) | mpsc::error::TrySendError::Closed(call)) = refused;
            // The callback runs on another thread, as it does for every other result.
            self.runtime.spawn(async move {
                (call.done)(Err(PeerError("too many requests wait for its connection".to_owned())));
            });
        }
    }

    fn transfer_ms(&self, to: NodeId, channel: PeerChannel) -> u64 {
        self.connections.read().get(&(to, channel)).map_or(0, |task| task.transfer_ms.load(Ordering::Relaxed))
    }
}

/// A connection and its receive buffer.
struct Connection {
    address: (String, u16),
    stream: Stream,
    correlation_ids: CorrelationIds,
    /// Empty between responses. A response's memory is reused for the next if no reference to it remains.
    received: BytesMut,
    /// The capacity reserved before each response: enough for the longest so far, so that growing the buffer copies
    /// nothing.
    reserve_bytes: usize,
    /// When a response last needed a buffer of this size.
    needed_at: Instant,
}

/// Waits for the next request, and frees a large buffer that is no longer needed.
async fn next_call(calls: &mut mpsc::Receiver<Call>, connection: Option<&mut Connection>) -> Option<Call> {
    if let Some(open) = connection.filter(|open| IDLE_BUFFER_BYTES_MAX < open.reserve_bytes) {
        if let Some(remaining) = BUFFER_KEEP.checked_sub(open.needed_at.elapsed())
            && let Ok(call) = timeout(remaining, calls.recv()).await
        {
            return call;
        }
        (open.received, open.reserve_bytes) = (BytesMut::new(), FIRST_READ_BYTES);
    }
    calls.recv().await
}

/// Sends requests one at a time.
async fn serve(
    mut calls: mpsc::Receiver<Call>,
    credentials: NodeCredentials,
    bounds: Bounds,
    transfer_ms: Arc<AtomicU64>,
) {
    let mut connection: Option<Connection> = None;
    while let Some(Call { to, address, frame, done }) = next_call(&mut calls, connection.as_mut()).await {
        let open = connection.take().filter(|open| open.address == address);
        let connecting = async {
            if let Some(open) = open {
                return Ok::<_, io::Error>(open);
            }
            let stream = credentials.connect(to, &address).await?;
            Ok(Connection {
                address: address.clone(),
                stream,
                correlation_ids: CorrelationIds::default(),
                received: BytesMut::new(),
                reserve_bytes: FIRST_READ_BYTES,
                needed_at: Instant::now(),
            })
        };
        let exchanging = async { exchange(connecting.await?, &frame, bounds, &transfer_ms).await };
        match exchanging.await {
            Ok((open, response)) => {
                connection = Some(open);
                done(Ok(response));
            }
            Err(error) => {
                let (host, port) = &address;
                done(Err(PeerError(format!("{host}:{port}: {error}"))));
            }
        }
    }
}

async fn exchange(
    mut connection: Connection,
    frame: &Bytes,
    Bounds { response_bytes_max, silence_max }: Bounds,
    transfer_ms: &AtomicU64,
) -> io::Result<(Connection, Bytes)> {
    let Connection { stream, correlation_ids, received, reserve_bytes, needed_at, .. } = &mut connection;
    with_timeout(silence_max, stream.write_all(&correlation_ids.assign(frame))).await?;
    // The length is read together with the body, so most responses take one system call.
    received.reserve(*reserve_bytes);
    while received.len() < LENGTH_BYTES {
        if with_timeout(silence_max, stream.read_buf(received)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let first_byte_at = Instant::now();
    let len_bytes = usize::try_from(received.get_u32()).unwrap_or(usize::MAX);
    if len_bytes > response_bytes_max {
        let text = format!("a response of {len_bytes} bytes is longer than {response_bytes_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    while received.len() < len_bytes {
        let missing = len_bytes - received.len();
        if received.capacity() - received.len() < missing.min(FIRST_READ_BYTES) {
            received.reserve(missing.min(READ_BYTES));
        }
        let mut part = (&mut *stream).take(u64::try_from(missing).unwrap_or(u64::MAX));
        if with_timeout(silence_max, part.read_buf(received)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    if received.len() > len_bytes {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "unexpected bytes follow the response"));
    }
    correlation_ids.check(received)?;
    let response = received.split().freeze();
    let now = Instant::now();
    transfer_ms
        .store(u64::try_from((now - first_byte_at).as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    *reserve_bytes = (*reserve_bytes).max(LENGTH_BYTES + len_bytes);
    if *reserve_bytes / 4 < len_bytes {
        *needed_at = now;
    }
    Ok((connection, response))
}

async fn with_timeout<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await.map_err(|_| {
        io::Error::new(io::ErrorKind::TimedOut, format!("no progress for {} ms", limit.as_millis()))
    })?
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use tokio::net::TcpListener;

    use super::*;

    const NODE: NodeId = NodeId(2);
    const TIMEOUTS: Timeouts = Timeouts { fetch_wait: Duration::ZERO, socket: Duration::from_secs(30) };

    fn with_length(body: &[u8]) -> Vec<u8> {
        [u32::try_from(body.len()).expect("short").to_be_bytes().as_slice(), body].concat()
    }

    /// A request whose API key, version and correlation id are 0.
    fn frame(text: &str) -> Bytes {
        with_length(&[[0; 8].as_slice(), text.as_bytes()].concat()).into()
    }

    /// Echoes each request from its correlation id on, which must be a new one. Closes the connection on "close",
    /// announces an oversized response on "huge", and responds with another id on "other".
    async fn echo(listener: TcpListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut length, mut ids) = ([0; 4], std::collections::BTreeSet::new());
                while stream.read_exact(&mut length).await.is_ok() {
                    let mut body = vec![0; usize::try_from(u32::from_be_bytes(length)).expect("fits")];
                    stream.read_exact(&mut body).await.expect("a whole request");
                    assert!(ids.insert(body[4..8].to_vec()));
                    match &body[8..] {
                        b"close" => return,
                        b"huge" => stream.write_all(&[0x7f, 0xff, 0xff, 0xff]).await.expect("is written"),
                        b"other" => stream.write_all(&with_length(&[9; 4])).await.expect("is written"),
                        _ => stream.write_all(&with_length(&body[4..])).await.expect("is written"),
                    }
                }
            });
        }
    }

    fn credentials() -> NodeCredentials {
        NodeCredentials { own_id: NodeId(1), proof: NodeAuthentication::None }
    }

    fn runtime() -> tokio::runtime::Runtime {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        runtime.expect("a runtime")
    }

    #[test]
    fn responses_and_failures_reach_the_callback() {
        let runtime = runtime();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let port = listener.local_addr().expect("an address").port();
        runtime.spawn(echo(listener));
        let on_panic = Arc::new(|name: &str, text: &str| panic!("{name}: {text}"));
        let client = ReplicaClient::new(runtime.handle().clone(), 2 << 20, TIMEOUTS, credentials(), on_panic);
        let request = |text: &str, port: u16| {
            let (sender, response) = channel();
            let done = Box::new(move |outcome: Result<Bytes, PeerError>| {
                sender
                    .send(outcome.map(|response| response.slice(4..)).map_err(|error| error.0))
                    .expect("the test waits");
            });
            client.call(NODE, PeerChannel::Main(0), ("127.0.0.1".to_owned(), port), frame(text), done);
            response.recv_timeout(Duration::from_secs(30)).expect("a response")
        };
        assert_eq!(request("one", port), Ok(Bytes::from_static(b"one")));
        assert_eq!(request("two", port), Ok(Bytes::from_static(b"two")));
        for len_bytes in
            [FIRST_READ_BYTES, 3, 3 * FIRST_READ_BYTES, 2 * FIRST_READ_BYTES, IDLE_BUFFER_BYTES_MAX + 1, 5]
        {
            let text: String = ('a'..='w').cycle().take(len_bytes).collect();
            assert!(request(&text, port) == Ok(text.into()), "a response of {len_bytes} bytes");
        }
        assert!(request("close", port).is_err());
        assert!(request("other", port).is_err_and(|error| error.contains("correlation id")));
        assert!(request("huge", port).is_err_and(|error| error.contains("longer than")));
        assert_eq!(request("three", port), Ok(Bytes::from_static(b"three")), "another connection is opened");
        assert!(request("nobody", 1).is_err());
    }

    #[test]
    fn large_buffer_is_reused_until_it_is_not_needed() {
        runtime().block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = ("127.0.0.1".to_owned(), listener.local_addr().expect("an address").port());
            tokio::spawn(echo(listener));
            let stream = credentials().connect(NODE, &address).await.expect("a connection");
            let (received, needed_at) = (BytesMut::new(), Instant::now());
            let correlation_ids = CorrelationIds::default();
            let open = Connection {
                address,
                stream,
                correlation_ids,
                received,
                reserve_bytes: FIRST_READ_BYTES,
                needed_at,
            };
            let bounds = Bounds { response_bytes_max: 4 << 20, silence_max: TIMEOUTS.socket };
            let request = frame(&"x".repeat(3 << 20));
            let (mut open, response) =
                exchange(open, &request, bounds, &AtomicU64::new(0)).await.expect("a response");
            drop(response);
            assert!(open.received.try_reclaim(3 << 20));
            open.needed_at -= 2 * BUFFER_KEEP;
            let (_, mut calls) = mpsc::channel(1);
            assert!(next_call(&mut calls, Some(&mut open)).await.is_none());
            assert_eq!(open.received.capacity(), 0);
        });
    }

    #[test]
    fn replica_fetches_wait_for_the_socket_timeout_and_other_requests_do_not() {
        assert_eq!(TIMEOUTS.silence_max(PeerChannel::Main(0)), TIMEOUTS.socket);
        assert_eq!(TIMEOUTS.silence_max(PeerChannel::Markers), SILENCE_EXTRA);
        let runtime = runtime();
        let silent = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = ("127.0.0.1".to_owned(), silent.local_addr().expect("an address").port());
        let timeouts = Timeouts { socket: Duration::from_millis(70), ..TIMEOUTS };
        let on_panic = Arc::new(|name: &str, text: &str| panic!("{name}: {text}"));
        let client = ReplicaClient::new(runtime.handle().clone(), 1 << 20, timeouts, credentials(), on_panic);
        let (sender, outcome) = channel();
        let done = Box::new(move |result| sender.send(result).expect("the test waits"));
        client.call(NODE, PeerChannel::Main(0), address, frame("one"), done);
        let error =
            outcome.recv_timeout(Duration::from_secs(30)).expect("an outcome").expect_err("a timeout");
        assert!(error.0.contains("for 70 ms"), "{error}");
    }

    #[test]
    fn a_panic_in_the_callback_is_reported() {
        let runtime = runtime();
        let (sender, panics) = channel();
        let on_panic =
            Arc::new(move |_: &str, text: &str| sender.send(text.to_owned()).expect("the test waits"));
        let client = ReplicaClient::new(runtime.handle().clone(), 1 << 20, TIMEOUTS, credentials(), on_panic);
        let done = Box::new(|_| panic!("this cannot be"));
        client.call(NODE, PeerChannel::Main(0), ("127.0.0.1".to_owned(), 1), frame("one"), done);
        assert_eq!(panics.recv_timeout(Duration::from_secs(30)).as_deref(), Ok("this cannot be"));
    }
}
