//! The connections that this node opens to its peers.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | disconnected | connecting fails | disconnected, with exponential backoff |
//! | disconnected | the peer accepts the handshake | connected |
//! | disconnected | the peer refuses the handshake | disconnected, with the maximum backoff |
//! | connected | closed, or a write fails | disconnected; retried at once, or with backoff if connections keep closing quickly |
//!
//! "Connection refused" at the preferred address means that the peer's process has exited. If a peer has several
//! addresses, they are tried in turn.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_net::canonical;
use chronik_net::tls::{self, NodeAuthentication, is_secret_mismatch};
use chronik_types::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::channel::Channel;
use super::frame::{FrameError, write_frame};
use super::handshake::{
    self, CallerInfo, Greeting, HandshakeError, Hello, PEER_LIST_VERSION, Rejection, RejectionKind, Stream,
    TLS_VERSION,
};
use super::{Shared, checks};
use crate::config::{Contact, Peer, node_security_remedy};
use crate::resolver;

/// The pause after the first attempt that failed; it doubles up to [`PAUSE_MS_MAX`].
const PAUSE_MS_MIN: u64 = 20;
/// The longest pause between attempts. A peer that returns is found within this time.
const PAUSE_MS_MAX: u64 = 500;
/// How long connecting may take, handshake included, in milliseconds. Each handshake that times out doubles the limit.
const CONNECT_MS_MIN: u64 = 2_000;
pub(super) const CONNECT_MS_MAX: u64 = 16_000;
/// The TCP connect timeout, in milliseconds. After packet loss, a new attempt is faster than the kernel's SYN
/// retransmission, whose delay doubles each time.
const DIAL_MS_MAX: u64 = 1_000;
/// The connect timeout of the first attempt after a lost connection; it doubles up to [`DIAL_MS_MAX`]. Linux drops a
/// SYN that arrives just as the process exits, and would retransmit it, and get the rejection, only a second later.
const DIAL_MS_MIN: u64 = 100;
/// The timeout of a join request, in milliseconds. It includes the leader's reachability check.
pub(super) const ADMISSION_MS_MAX: u64 = 15_000;
/// The timeout for delivering one snapshot, in milliseconds, besides the time that it takes at the slowest rate.
const SNAPSHOT_MS_MAX: u64 = 60_000;
const SNAPSHOT_BYTES_PER_MS_MIN: u64 = 64;
/// How long sent data may stay unacknowledged, in milliseconds: about a session timeout. After a network partition, an
/// old connection's retransmission backoff is as long as the partition was; a new connection works at once.
const SILENCE_MS_MAX: u32 = 2_000;
/// Messages smaller than this share a system call.
const WRITE_BUFFER_BYTES: usize = 64 << 10;
/// The byte that acknowledges a snapshot.
pub(super) const SNAPSHOT_ACK: u8 = 1;

/// A connection that has lasted this long is reopened at once. Shorter ones back off, as when two processes with the
/// same node id keep replacing each other's connection.
const SETTLED_MS: u64 = 1_000;

/// The backoff before the next attempt, and its connect timeout, in milliseconds.
#[expect(clippy::struct_field_names, reason = "every field name ends with its unit")]
struct Backoff {
    after_failure_ms: u64,
    /// The backoff after a short-lived connection. It is tracked separately: a peer that was offline for long may exit
    /// again right after it returns, and its partitions wait until that is detected.
    after_brief_ms: u64,
    dial_ms: u64,
    connect_ms: u64,
}

impl Backoff {
    fn new() -> Self {
        Self {
            after_failure_ms: PAUSE_MS_MIN,
            after_brief_ms: PAUSE_MS_MIN,
            dial_ms: DIAL_MS_MIN,
            connect_ms: CONNECT_MS_MIN,
        }
    }

    /// Connecting failed.
    fn failed(&mut self) -> u64 {
        self.dial_ms = self.dial_ms.saturating_mul(2).min(DIAL_MS_MAX);
        doubled(&mut self.after_failure_ms)
    }

    /// The peer has accepted the connection, but the handshake has timed out.
    fn timed_out(&mut self) -> u64 {
        self.connect_ms = self.connect_ms.saturating_mul(2).min(CONNECT_MS_MAX);
        self.failed()
    }

    /// The peer's process has exited, which explains a short-lived connection.
    fn gone(&mut self) -> u64 {
        self.after_brief_ms = PAUSE_MS_MIN;
        self.failed()
    }

    /// The peer refused the handshake, and is unlikely to accept soon.
    fn on_rejected(&mut self) -> u64 {
        self.after_failure_ms = PAUSE_MS_MAX;
        self.failed()
    }

    /// A connection has ended.
    fn closed(&mut self, lasted_ms: u64) -> u64 {
        (self.after_failure_ms, self.dial_ms, self.connect_ms) = (PAUSE_MS_MIN, DIAL_MS_MIN, CONNECT_MS_MIN);
        if lasted_ms < SETTLED_MS {
            return doubled(&mut self.after_brief_ms);
        }
        self.after_brief_ms = PAUSE_MS_MIN;
        0
    }
}

/// Returns the backoff, and doubles it for the next time.
fn doubled(pause_ms: &mut u64) -> u64 {
    std::mem::replace(pause_ms, pause_ms.saturating_mul(2).min(PAUSE_MS_MAX))
}

/// Why there is no connection.
pub(super) enum NotConnected {
    /// The TCP connection was refused.
    PortClosed,
    /// The peer refused the handshake.
    Refused(Rejection),
    /// Any other, possibly transient, error.
    Other(HandshakeError),
}

impl From<NotConnected> for io::Error {
    fn from(error: NotConnected) -> Self {
        match error {
            NotConnected::PortClosed => Self::from(io::ErrorKind::ConnectionRefused),
            NotConnected::Refused(rejection) => Self::other(rejection.text),
            NotConnected::Other(error) => Self::other(error),
        }
    }
}

/// Keeps a connection to one peer, for as long as it belongs to the cluster.
pub(super) async fn keep_connected(shared: Arc<Shared>, channel: Arc<Channel>) {
    let mut backoff = Backoff::new();
    // The rejection from a node of another cluster, since the preferred address was last tried.
    let mut of_another_cluster = None;
    loop {
        let (peer, is_preferred) = channel.target();
        if let Some(rejection) = of_another_cluster.take_if(|_| is_preferred) {
            // The peer was found at no other address. So that node is the peer, and this node has the wrong data
            // directory.
            shared.on_rejected(channel.id, rejection);
        }
        let mut connected =
            connect(&shared, &peer, Stream::Messages, backoff.dial_ms, backoff.connect_ms).await;
        if let Err(NotConnected::Refused(rejection)) = &mut connected
            && rejection.kind == RejectionKind::Cluster
            && !checks::other_cluster(&shared, &peer, false).await
        {
            shared.log_rejection_once(channel.id, rejection);
            rejection.kind = RejectionKind::NotYet;
        }
        let pause_ms = match connected {
            Ok(stream) => {
                let connected_at = shared.clock.monotonic();
                of_another_cluster = None;
                shared.agreed(channel.id);
                channel.set_reached_address(&peer);
                channel.connected(stream.socket().as_fd().try_clone_to_owned().ok());
                tracing::info!("Connected to node {} at {}", channel.id, address(&peer));
                let error = send_messages(&channel, stream).await;
                channel.disconnected(shared.clock.monotonic());
                shared.raft.peer_unreachable(channel.id);
                tracing::info!("Lost the connection to node {}: {error}", channel.id);
                backoff.closed(shared.clock.monotonic().since_ms(connected_at))
            }
            Err(NotConnected::PortClosed) => {
                if is_preferred {
                    shared.gone(channel.id);
                }
                channel.not_found();
                backoff.gone()
            }
            Err(NotConnected::Refused(rejection)) => {
                let may_be_another_node = matches!(
                    rejection.kind,
                    RejectionKind::Peers
                        | RejectionKind::Cluster
                        | RejectionKind::Node
                        | RejectionKind::Redirect
                );
                if may_be_another_node && channel.has_several_addresses() {
                    // Another node may be at the peer's former address, or at one that it reports wrongly.
                    tracing::debug!("Node {} is not at {}: {}", channel.id, address(&peer), rejection.text);
                    if rejection.kind == RejectionKind::Cluster {
                        of_another_cluster = Some(rejection);
                    }
                    channel.not_found();
                    backoff.failed()
                } else if rejection.kind == RejectionKind::NotYet {
                    if rejection.reports_different_lists() {
                        shared.log_rejection_once(channel.id, &rejection);
                    }
                    tracing::debug!("Node {} does not accept this node yet: {}", channel.id, rejection.text);
                    backoff.failed()
                } else {
                    shared.on_rejected(channel.id, rejection);
                    backoff.on_rejected()
                }
            }
            Err(NotConnected::Other(error)) => {
                tracing::debug!("Cannot connect to node {} at {}: {error}", channel.id, address(&peer));
                channel.not_found();
                if matches!(error, HandshakeError::Unresponsive) {
                    backoff.timed_out()
                } else {
                    backoff.failed()
                }
            }
        };
        if 0 < pause_ms {
            sleep(Duration::from_millis(pause_ms)).await;
        }
    }
}

/// Sends the snapshots that wait for one peer, each on a connection of its own.
pub(super) async fn send_snapshots(shared: Arc<Shared>, channel: Arc<Channel>) {
    loop {
        channel.snapshot_queued.notified().await;
        let Some(bytes) = channel.next_snapshot() else { continue };
        let len_bytes = bytes.len();
        let peer = channel.connection_address();
        let limit_ms = SNAPSHOT_MS_MAX + len_bytes as u64 / SNAPSHOT_BYTES_PER_MS_MIN;
        let sending = send_snapshot(&shared, &peer, bytes);
        let arrived = match timeout(Duration::from_millis(limit_ms), sending).await {
            Ok(Ok(())) => true,
            Ok(Err(error)) => {
                tracing::warn!("A metadata snapshot did not reach node {}: {error}", channel.id);
                false
            }
            Err(_) => {
                tracing::warn!("A metadata snapshot did not reach node {} in time", channel.id);
                false
            }
        };
        channel.snapshot_ended();
        shared.raft.snapshot_finished(channel.id, arrived);
        if arrived {
            tracing::info!("Sent a metadata snapshot of {len_bytes} bytes to node {}", channel.id);
        }
    }
}

fn address(peer: &Peer) -> String {
    format!("{}:{}", peer.host, peer.raft_port)
}

/// Builds this node's hello.
pub(super) fn hello(shared: &Shared, to: NodeId, stream: Stream) -> Hello {
    let cluster_id = shared.cluster_id();
    let mut peers = shared.list();
    if let Some(configured) = shared.settings.cluster_id.as_ref().filter(|_| cluster_id.is_none()) {
        peers.extend([handshake::CONFIGURED_ID, configured]);
    }
    Hello {
        stream,
        from: shared.own_id,
        to,
        cluster_id,
        peers,
        info: Some(CallerInfo { disk_id: shared.disk_id, node_address: shared.own_address.clone() }),
    }
}

async fn connect(
    shared: &Shared,
    peer: &Peer,
    stream: Stream,
    dial_ms: u64,
    timeout_ms: u64,
) -> Result<tls::Stream, NotConnected> {
    let mut hello = hello(shared, peer.id, stream);
    let contact = Contact::of(peer);
    let first = connect_and_handshake(shared, &contact, &hello, dial_ms, timeout_ms).await;
    let is_older = matches!(
        &first,
        Err(NotConnected::Other(
            HandshakeError::Version { found: PEER_LIST_VERSION } | HandshakeError::Frame(_)
        ))
    );
    if !is_older {
        let (socket, greeting) = first?;
        shared.belongs_to(greeting.cluster_id);
        return Ok(socket);
    }
    // The peer knows only version 1, and may have closed the connection before its response could be read.
    hello.info = None;
    Ok(connect_and_handshake(shared, &contact, &hello, dial_ms, timeout_ms).await?.0)
}

/// Connects and runs the handshake. Returns the connection and the peer's greeting.
async fn connect_and_handshake(
    shared: &Shared,
    contact: &Contact,
    hello: &Hello,
    dial_ms: u64,
    timeout_ms: u64,
) -> Result<(tls::Stream, Greeting), NotConnected> {
    let connecting = async {
        let mut socket = connect_authenticated(&shared.proof, contact, dial_ms).await?;
        let own_end = socket.socket().local_addr().ok();
        if let Some(own_end) = own_end {
            shared.track_handshake(own_end);
        }
        let verdict = handshake::send_hello(&mut socket, hello).await;
        if let Some(own_end) = own_end {
            shared.handshaking.lock().remove(&canonical(own_end));
        }
        match verdict {
            Ok(Ok(greeting)) => Ok((socket, greeting)),
            Ok(Err(rejection)) => Err(NotConnected::Refused(rejection)),
            // In TLS 1.3 the server verifies the client's key last, so its rejection arrives only now.
            Err(HandshakeError::Frame(FrameError::Io(error))) if is_secret_mismatch(&error) => {
                Err(secret_mismatch(contact))
            }
            Err(error) => Err(NotConnected::Other(error)),
        }
    };
    resolver::prepare(&contact.host).await;
    let connected = timeout(Duration::from_millis(timeout_ms), connecting).await;
    connected.unwrap_or(Err(NotConnected::Other(HandshakeError::Unresponsive)))
}

async fn dial(contact: &Contact, dial_ms: u64) -> Result<TcpStream, NotConnected> {
    let socket =
        match resolver::connect(&contact.host, contact.raft_port, Duration::from_millis(dial_ms)).await {
            Ok(socket) => socket,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(NotConnected::PortClosed);
            }
            Err(error) => return Err(NotConnected::Other(HandshakeError::NotReached(error))),
        };
    if let Err(error) = configure_socket(&socket) {
        tracing::debug!("Setting up the connection to {contact} failed: {error}");
    }
    Ok(socket)
}

/// Connects and, if this node has a secret, authenticates both sides.
pub(super) async fn connect_authenticated(
    proof: &NodeAuthentication,
    contact: &Contact,
    dial_ms: u64,
) -> Result<tls::Stream, NotConnected> {
    let mut socket = dial(contact, dial_ms).await?;
    let Some(keys) = proof.keys() else { return Ok(tls::Stream::Plain(socket)) };
    if handshake::request_tls(&mut socket).await.map_err(NotConnected::Other)? == TLS_VERSION {
        return keys.connect(socket, &contact.host).await.map_err(|error| {
            let is_rejected = is_secret_mismatch(&error) || error.kind() == io::ErrorKind::PermissionDenied;
            match keys.listener() {
                Some(listener) if is_rejected => {
                    let text = format!(
                        "cannot authenticate with the node at {contact} on the listener {listener}: {error}"
                    );
                    NotConnected::Refused(Rejection { kind: RejectionKind::Secret, text })
                }
                None if is_rejected => secret_mismatch(contact),
                Some(_) | None => NotConnected::Other(error.into()),
            }
        });
    }
    if proof.is_required() {
        let text = format!(
            "the node at {contact} does not authenticate as a member of the cluster; {}",
            node_security_remedy(proof)
        );
        return Err(NotConnected::Refused(Rejection { kind: RejectionKind::Secret, text }));
    }
    // The peer has closed the connection, because it does not know the TLS preamble.
    Ok(tls::Stream::Plain(dial(contact, dial_ms).await?))
}

fn secret_mismatch(contact: &Contact) -> NotConnected {
    let text = format!(
        "CHRONIK_CLUSTER_SECRET differs between this node and the node at {contact}, or CHRONIK_NODE_SECRET does; set the \
         same on every node"
    );
    NotConnected::Refused(Rejection { kind: RejectionKind::Secret, text })
}

/// Sends a join request. Returns the connection from which to read the response.
pub(super) async fn request_join(shared: &Shared, contact: &Contact) -> Result<tls::Stream, NotConnected> {
    let hello = hello(shared, shared.own_id, Stream::Join);
    Ok(connect_and_handshake(shared, contact, &hello, DIAL_MS_MAX, ADMISSION_MS_MAX).await?.0)
}

pub(super) fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    crate::os::platform::set_unacknowledged_timeout(stream, SILENCE_MS_MAX)
}

/// Sends queued messages until the connection closes, and returns the cause.
async fn send_messages(channel: &Channel, stream: tls::Stream) -> io::Error {
    let (mut reader, writer) = tokio::io::split(stream);
    let mut writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, writer);
    let send = async {
        loop {
            while let Some(bytes) = channel.next_message() {
                write_frame(&mut writer, &bytes).await?;
            }
            writer.flush().await?;
            channel.message_queued.notified().await;
        }
    };
    // The peer never sends on this connection, so a read only detects its close.
    let watch = async {
        let mut byte = [0];
        reader.read(&mut byte).await
    };
    let ended: io::Result<usize> = tokio::select! {
        biased;
        result = send => result,
        result = watch => result,
    };
    match ended {
        Err(error) => error,
        Ok(0) => io::Error::from(io::ErrorKind::ConnectionReset),
        Ok(_) => io::Error::new(io::ErrorKind::InvalidData, "the peer sent unexpected data"),
    }
}

/// Connects for one purpose, once.
pub(super) async fn connect_or_fail(shared: &Shared, peer: &Peer, stream: Stream) -> io::Result<tls::Stream> {
    Ok(connect(shared, peer, stream, DIAL_MS_MAX, CONNECT_MS_MAX).await?)
}

async fn send_snapshot(shared: &Shared, peer: &Peer, bytes: Bytes) -> io::Result<()> {
    let mut stream = connect_or_fail(shared, peer, Stream::Snapshot).await?;
    write_frame(&mut stream, &bytes).await?;
    stream.flush().await?;
    match stream.read_u8().await? {
        SNAPSHOT_ACK => Ok(()),
        other => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the peer acknowledged the snapshot with unexpected byte {other}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_exits_right_after_returning_is_redialled_promptly() {
        let mut backoff = Backoff::new();
        for _ in 0..3 {
            let offline: Vec<u64> = (0..7).map(|_| backoff.gone()).collect();
            assert_eq!((offline, backoff.dial_ms), (vec![20, 40, 80, 160, 320, 500, 500], DIAL_MS_MAX));
            assert_eq!((backoff.closed(300), backoff.dial_ms), (PAUSE_MS_MIN, DIAL_MS_MIN));
        }
        assert_eq!(backoff.on_rejected(), PAUSE_MS_MAX);
    }

    #[test]
    fn short_lived_connections_back_off_exponentially() {
        let mut backoff = Backoff::new();
        let closed: Vec<u64> = (0..7).map(|_| backoff.closed(SETTLED_MS - 1)).collect();
        assert_eq!(closed, [20, 40, 80, 160, 320, 500, 500]);
        assert_eq!((backoff.closed(SETTLED_MS), backoff.closed(0)), (0, PAUSE_MS_MIN));
    }
}
