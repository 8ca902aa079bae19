//! Accepts connections on the Raft port.
//!
//! A caller must complete the handshake within a short time. It is rejected if it uses another protocol or fails
//! validation, for example with a different peer list. Frames are read only after that. On Kafka's
//! controller listener, callers that are not nodes are passed to the Kafka listener as admin clients.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use chronik_identity::ANY_NODE;
use chronik_net::tls::{self, NodeAuthentication};
use chronik_raft::{MESSAGE_BYTES_MAX, PROPOSAL_BYTES_MAX};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::frame::{FrameError, read_frame, write_frame};
use super::handshake::{
    self, Greeting, HandshakeError, Hello, PEER_LIST_VERSION, Rejection, RejectionKind, Stream, TLS_VERSION,
};
use super::outgoing::{SNAPSHOT_ACK, configure_socket};
use super::validation::{record_address, validate};
use super::{Shared, checks, join, observer, requests};
use crate::config::node_security_remedy;
use crate::os::open_files::{CONNECTIONS_PER_PEER_MAX, HANDSHAKES_MAX};

/// How long a caller's first byte, or sending a probe's status, may take, in milliseconds.
const HELLO_MS_MAX: u64 = 2_000;
/// The maximum size of a message other than a snapshot: one maximum-size entry plus overhead.
const FRAME_BYTES_MAX: usize = 2 * PROPOSAL_BYTES_MAX;
/// Messages smaller than this share a system call.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The pause after an accept fails for lack of descriptors or memory.
pub(super) const ACCEPT_PAUSE_MS: u64 = 100;

/// One listening socket.
pub(super) struct Socket {
    listener: TcpListener,
    shared: Arc<Shared>,
    permits: Arc<Semaphore>,
}

/// The listening sockets, which share one bound on their connections.
pub(super) fn sockets(listeners: Vec<TcpListener>, shared: &Arc<Shared>) -> Vec<Socket> {
    let connections_max = shared.peer_count * CONNECTIONS_PER_PEER_MAX + HANDSHAKES_MAX;
    let permits = Arc::new(Semaphore::new(connections_max));
    let socket = |listener| Socket { listener, shared: Arc::clone(shared), permits: Arc::clone(&permits) };
    listeners.into_iter().map(socket).collect()
}

impl Socket {
    /// Accepts connections for as long as the runtime runs.
    pub(super) async fn accept(self) {
        let Self { listener, shared, permits } = self;
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, _)) => {
                    tokio::spawn(run(Arc::clone(&shared), stream, permit));
                }
                Err(error) => {
                    tracing::debug!("Accepting a connection of a peer failed: {error}");
                    sleep(Duration::from_millis(ACCEPT_PAUSE_MS)).await;
                }
            }
        }
    }
}

/// Reads the caller's hello, over TLS if requested. Also returns whether the caller has authenticated with the secret.
pub(super) async fn read_hello(
    proof: &NodeAuthentication,
    mut socket: TcpStream,
) -> Result<(tls::Stream, Hello, bool), HandshakeError> {
    let found = handshake::read_preamble(&mut socket).await?;
    let Some(keys) = proof.keys().filter(|_| found == TLS_VERSION) else {
        let hello = handshake::read_hello(&mut socket, found).await?;
        return Ok((tls::Stream::Plain(socket), hello, false));
    };
    handshake::write_tls_preamble(&mut socket).await?;
    let mut stream = keys.accept(socket).await?;
    let found = handshake::read_preamble(&mut stream).await?;
    let hello = handshake::read_hello(&mut stream, found).await?;
    Ok((stream, hello, true))
}

async fn run(shared: Arc<Shared>, socket: TcpStream, permit: OwnedSemaphorePermit) {
    let from = socket.peer_addr().map_or_else(|_| "?".to_owned(), |address| address.to_string());
    if let Err(error) = configure_socket(&socket) {
        tracing::debug!("Setting up the connection from {from} failed: {error}");
    }
    // A caller that stays silent must soon give back its permit.
    let Some(first) = peek_first_byte(&socket).await else { return };
    // As a request's length, the first byte of the handshake would announce a gigabyte. TLS begins with another.
    if let Some(admin_clients) = shared.admin_clients.as_ref().filter(|_| first != b'C') {
        return drop(socket.into_std().map(|stream| admin_clients.try_send(stream)));
    }
    let validating = async {
        let (mut stream, hello, is_authenticated) = read_hello(&shared.proof, socket).await?;
        if !is_authenticated && shared.proof.is_required() {
            let text = format!(
                "the cluster of node {} is secured, and node {} has not authenticated; {}",
                shared.own_id,
                hello.from,
                node_security_remedy(&shared.proof)
            );
            let verdict = Err(Rejection { kind: RejectionKind::Misconfigured, text });
            handshake::send_verdict(&mut stream, &hello, &verdict).await?;
            return Ok((stream, hello, verdict));
        }
        if let Some(verdict) = observer::verdict_for_stranger(&shared, &hello) {
            handshake::send_verdict(&mut stream, &hello, &verdict).await?;
            return Ok((stream, hello, verdict));
        }
        if hello.info.is_none() && shared.has_members() {
            // Its build does not know the format of this cluster's metadata.
            return Err(handshake::send_version(&mut stream, PEER_LIST_VERSION).await);
        }
        if hello.stream == Stream::Join {
            return Ok((stream, hello, Ok(Greeting::default())));
        }
        let address = stream.socket().peer_addr()?;
        if hello.stream != Stream::Probe && hello.from == shared.own_id && shared.is_own_connection(address) {
            shared.on_self_connection(hello.to);
        }
        let verdict = validate(&shared, &hello, address.ip()).await;
        if verdict.is_ok() && hello.stream != Stream::Probe {
            record_address(&shared, &hello, address.ip());
        }
        let verdict = verdict.map(|()| shared.greeting());
        handshake::send_verdict(&mut stream, &hello, &verdict).await?;
        Ok::<_, HandshakeError>((stream, hello, verdict))
    };
    let (stream, hello, verdict) =
        match timeout(Duration::from_millis(super::outgoing::CONNECT_MS_MAX), validating).await {
            Ok(Ok(validated)) => validated,
            Ok(Err(HandshakeError::Frame(FrameError::Io(error))))
                if error.kind() == io::ErrorKind::PermissionDenied =>
            {
                if shared.is_new(ANY_NODE, &error.to_string()) {
                    tracing::warn!("Rejected a connection from {from} to the Raft port: {error}");
                }
                return;
            }
            Ok(Err(error)) => {
                tracing::debug!("A connection from {from} to the Raft port ended: {error}");
                return;
            }
            Err(_) => {
                tracing::debug!("A connection from {from} to the Raft port timed out in the handshake");
                return;
            }
        };
    if let Err(rejection) = verdict {
        after_rejection(&shared, &hello, &rejection).await;
        return;
    }
    if hello.stream == Stream::Join {
        join::handle_request(&shared, &hello, stream).await;
        return;
    }
    if hello.stream == Stream::Probe {
        send_status(&shared, &hello, stream).await;
        return;
    }
    if hello.stream == Stream::Request {
        if let Err(error) = requests::handle_forwarded(&shared, hello.from, stream).await {
            tracing::debug!("A request forwarded by node {} got no response: {error}", hello.from);
        }
        return;
    }
    let replaced = Arc::new(Notify::new());
    let key = (hello.from, hello.stream);
    if let Some(older) = shared.incoming.lock().insert(key, Arc::clone(&replaced)) {
        older.notify_one();
    }
    let ended = if hello.stream == Stream::Snapshot {
        tokio::select! {
            biased;
            error = receive_snapshot(&shared, &hello, stream) => Some(error),
            () = replaced.notified() => None,
        }
    } else {
        shared.receiving_from(hello.from, 1);
        let ended = tokio::select! {
            biased;
            error = receive_messages(&shared, &hello, stream) => Some(error),
            () = replaced.notified() => None,
        };
        shared.receiving_from(hello.from, -1);
        ended
    };
    match ended {
        Some(FrameError::Closed) => {}
        Some(error) => {
            tracing::warn!("The connection of node {} was closed: {error}", hello.from);
        }
        None => return,
    }
    let mut incoming = shared.incoming.lock();
    if incoming.get(&key).is_some_and(|newest| Arc::ptr_eq(newest, &replaced)) {
        incoming.remove(&key);
    }
    drop(permit);
}

/// Logs a rejection, and resolves the conflict if the caller belongs to another cluster.
async fn after_rejection(shared: &Shared, hello: &Hello, rejection: &Rejection) {
    // Every broker-only node dials the voters before it is admitted.
    let is_early = matches!(rejection.kind, RejectionKind::NotYet | RejectionKind::NotMember);
    if !(shared.settings.are_set && is_early) {
        shared.log_rejection_once(hello.from, rejection);
    }
    if let Some(info) = hello.info.as_ref().filter(|_| rejection.kind == RejectionKind::Cluster) {
        checks::other_cluster(shared, &info.node_address, hello.to == shared.own_id).await;
    }
}

/// Waits briefly for a caller's first byte, so that silent ones do not hold the permits for handshakes.
pub(super) async fn peek_first_byte(socket: &TcpStream) -> Option<u8> {
    let mut first = [0];
    let peeked = timeout(Duration::from_millis(HELLO_MS_MAX), socket.peek(&mut first)).await;
    matches!(peeked, Ok(Ok(1))).then_some(first[0])
}

/// Sends the frame that follows the acceptance of a probe.
async fn send_status(shared: &Shared, hello: &Hello, mut stream: tls::Stream) {
    let Some(info) = &hello.info else { return };
    let status = if hello.to == ANY_NODE {
        shared.introduction.encode()
    } else {
        shared.decide(|local| local.status_for(&info.node_address)).encode()
    };
    let sending = async {
        write_frame(&mut stream, status.as_bytes()).await?;
        stream.flush().await
    };
    // An older build has closed the connection already.
    drop(timeout(Duration::from_millis(HELLO_MS_MAX), sending).await);
}

/// Hands messages to the Raft thread until the connection ends.
async fn receive_messages(shared: &Shared, hello: &Hello, stream: tls::Stream) -> FrameError {
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
    loop {
        match read_frame(&mut reader, FRAME_BYTES_MAX).await {
            Ok(bytes) => shared.raft.receive(hello.from, bytes),
            Err(FrameError::Io(error)) if error.kind() == io::ErrorKind::ConnectionReset => {
                return FrameError::Closed;
            }
            Err(error) => return error,
        }
    }
}

/// Hands one snapshot to the Raft thread.
async fn receive_snapshot(shared: &Shared, hello: &Hello, mut stream: tls::Stream) -> FrameError {
    match read_frame(&mut stream, MESSAGE_BYTES_MAX).await {
        Ok(bytes) => {
            shared.raft.receive(hello.from, bytes);
            match stream.write_u8(SNAPSHOT_ACK).await {
                Ok(()) => FrameError::Closed,
                Err(error) => error.into(),
            }
        }
        Err(error) => error,
    }
}
