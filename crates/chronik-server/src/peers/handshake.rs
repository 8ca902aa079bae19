//! The Raft port's handshake, in which the connecting node states its id, its target, its cluster, its disk and its
//! address.
//!
//! | The connecting node sends | Notes |
//! |---|---|
//! | magic `CHRONIKR`, version u16 | detects other protocols at once |
//! | frame: stream u8, from i32, to i32, cluster id, peer list | strings have a 4-byte length; an empty id means none |
//! | from version 2 on: disk id u128, address | the address is formatted as a peer list entry |
//!
//! The accepting node responds with the magic, the version and a frame that starts with a verdict (u8). An acceptance
//! continues, from version 2 on, with its own disk id and cluster id. A rejection continues with a text that gives the
//! remedy. A node that knows only version 1 responds to version 2 with its own version, and the caller retries with
//! that. Every later version starts with the same ten bytes.
//!
//! A node that accepts a probe sends one more frame, its [`chronik_identity::NodeStatus`]. Older builds neither send
//! nor read it. For a probe that is addressed to any node, the frame is its [`chronik_identity::Introduction`].
//!
//! Version 3 consists of the ten bytes alone. If the peer responds with the same, a TLS handshake follows, which proves
//! that both have the cluster secret. The version 2 handshake then runs inside TLS.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
pub(crate) use chronik_identity::{CallerInfo, Rejection, RejectionKind};
use chronik_types::{DiskId, NodeId};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::frame::{FrameError, read_frame, write_frame};
use crate::config::Peers;

const MAGIC: [u8; 8] = *b"CHRONIKR";

/// The version of the protocol between nodes, including the handshake.
pub(crate) const VERSION: u16 = 2;
/// The version that requests TLS.
pub(crate) const TLS_VERSION: u16 = 3;
/// The version of builds with metadata formats 1 and 2, which identify members only by peer lists.
pub(crate) const PEER_LIST_VERSION: u16 = 1;

/// The maximum size of the first frame. A list of a thousand nodes fits.
const HELLO_BYTES_MAX: usize = 64 << 10;

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stream {
    /// Messages of the metadata log, in order.
    Messages,
    /// One metadata snapshot, sent separately from the messages.
    Snapshot,
    /// One Kafka request, forwarded to another node.
    Request,
    /// A request to join the cluster.
    Join,
    /// A check of whether a node is there, and with which disk.
    Probe,
}

impl Stream {
    const ALL: [Self; 5] = [Self::Messages, Self::Snapshot, Self::Request, Self::Join, Self::Probe];
}

/// The connecting node's handshake message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) stream: Stream,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    /// The cluster that the node belongs to, once it belongs to one.
    pub(crate) cluster_id: Option<String>,
    /// The peer list in normal form; empty if the node has none. A node with Kafka's quorum settings and no cluster yet
    /// appends its `cluster.id`.
    pub(crate) peers: String,
    /// The disk and address, from version 2 on.
    pub(crate) info: Option<CallerInfo>,
}

/// The accepting node's handshake response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Greeting {
    /// The disk of its metadata log.
    pub(crate) disk_id: DiskId,
    /// The cluster that it belongs to, once it belongs to one.
    pub(crate) cluster_id: Option<String>,
}

/// Precedes `cluster.id` in [`Hello::peers`].
pub(super) const CONFIGURED_ID: &str = "\ncluster.id=";

impl Hello {
    /// The caller's peer list.
    pub(super) fn list(&self) -> &str {
        self.peers.split_once(CONFIGURED_ID).map_or(&self.peers, |(list, _)| list)
    }

    /// The caller's `cluster.id`.
    pub(super) fn configured_id(&self) -> Option<&str> {
        self.peers.split_once(CONFIGURED_ID).map(|(_, id)| id)
    }

    /// The protocol version of this message.
    fn version(&self) -> u16 {
        if self.info.is_some() { VERSION } else { PEER_LIST_VERSION }
    }
}

/// The kinds of rejection by their numbers on the wire, from 1. Version 1 knows the first three.
const REJECTION_KINDS: [RejectionKind; 8] = [
    RejectionKind::Peers,
    RejectionKind::Cluster,
    RejectionKind::Node,
    RejectionKind::NotYet,
    RejectionKind::NotMember,
    RejectionKind::Redirect,
    RejectionKind::Removed,
    RejectionKind::Misconfigured,
];

/// The reason a handshake failed.
#[derive(Debug, Error)]
pub(crate) enum HandshakeError {
    /// There is no connection.
    #[error(transparent)]
    NotReached(std::io::Error),
    /// The connection is open, and there is no response.
    #[error("timed out")]
    Unresponsive,
    /// The connection failed.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer is not a Chronik node.
    #[error("the peer is not a Chronik node")]
    NotChronik,
    /// A node of another version.
    #[error("the other node uses version {found} of the protocol between nodes, and this one uses {VERSION}")]
    Version {
        /// Its version.
        found: u16,
    },
    /// The handshake cannot be decoded.
    #[error("the other node's handshake is malformed")]
    Malformed,
}

impl From<std::io::Error> for HandshakeError {
    fn from(error: std::io::Error) -> Self {
        Self::Frame(error.into())
    }
}

/// Sends the hello, and returns the peer's verdict.
pub(crate) async fn send_hello<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    hello: &Hello,
) -> Result<Result<Greeting, Rejection>, HandshakeError> {
    write_preamble(stream, hello.version(), &encode_hello(hello)).await?;
    let found = read_preamble(stream).await?;
    if found != hello.version() {
        return Err(HandshakeError::Version { found });
    }
    let response = read_frame(stream, HELLO_BYTES_MAX).await?;
    decode_verdict(response).ok_or(HandshakeError::Malformed)
}

/// Requests TLS, and returns the peer's version: [`TLS_VERSION`] if it agrees.
pub(crate) async fn request_tls<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
) -> Result<u16, HandshakeError> {
    write_tls_preamble(stream).await?;
    read_preamble(stream).await
}

/// Writes the preamble that announces TLS.
pub(crate) async fn write_tls_preamble<S: AsyncWrite + Unpin>(stream: &mut S) -> std::io::Result<()> {
    let mut preamble = MAGIC.to_vec();
    preamble.extend_from_slice(&TLS_VERSION.to_be_bytes());
    stream.write_all(&preamble).await?;
    stream.flush().await
}

/// Reads the hello of a peer whose preamble had version `found`.
pub(crate) async fn read_hello<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    found: u16,
) -> Result<Hello, HandshakeError> {
    if ![VERSION, PEER_LIST_VERSION].contains(&found) {
        return Err(send_version(stream, found).await);
    }
    decode_hello(read_frame(stream, HELLO_BYTES_MAX).await?, found).ok_or(HandshakeError::Malformed)
}

/// Sends this node's version to a peer with another version, so that both can report the mismatch.
pub(crate) async fn send_version<S: AsyncWrite + Unpin>(stream: &mut S, found: u16) -> HandshakeError {
    let encoded = write_preamble(stream, VERSION, &[]).await;
    encoded.map_or_else(HandshakeError::from, |()| HandshakeError::Version { found })
}

/// Sends the verdict on a hello.
pub(crate) async fn send_verdict<S: AsyncWrite + Unpin>(
    stream: &mut S,
    hello: &Hello,
    verdict: &Result<Greeting, Rejection>,
) -> Result<(), HandshakeError> {
    let encoded = encode_verdict(verdict, hello.version());
    Ok(write_preamble(stream, hello.version(), &encoded).await?)
}

async fn write_preamble<W: AsyncWrite + Unpin>(
    writer: &mut W,
    version: u16,
    payload: &[u8],
) -> std::io::Result<()> {
    let mut preamble = Vec::with_capacity(MAGIC.len() + payload.len() + 16);
    preamble.extend_from_slice(&MAGIC);
    preamble.extend_from_slice(&version.to_be_bytes());
    write_frame(&mut preamble, payload).await?;
    writer.write_all(&preamble).await?;
    writer.flush().await
}

/// Reads the preamble, and returns the peer's version.
pub(crate) async fn read_preamble<R: AsyncRead + Unpin>(reader: &mut R) -> Result<u16, HandshakeError> {
    let mut magic = [0; MAGIC.len()];
    if let Err(error) = reader.read_exact(&mut magic).await {
        return Err(closed(error).into());
    }
    if magic != MAGIC {
        return Err(HandshakeError::NotChronik);
    }
    reader.read_u16().await.map_err(|error| closed(error).into())
}

fn closed(error: std::io::Error) -> FrameError {
    if error.kind() == std::io::ErrorKind::UnexpectedEof { FrameError::Closed } else { error.into() }
}

fn encode_hello(hello: &Hello) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u8(hello.stream as u8);
    out.put_i32(hello.from.get());
    out.put_i32(hello.to.get());
    put_text(&mut out, hello.cluster_id.as_deref().unwrap_or_default());
    put_text(&mut out, &hello.peers);
    if let Some(CallerInfo { disk_id, node_address }) = &hello.info {
        out.put_u128(disk_id.0);
        put_text(&mut out, &node_address.to_string());
    }
    out
}

fn decode_hello(mut bytes: Bytes, version: u16) -> Option<Hello> {
    let stream = *Stream::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
    let from = NodeId(bytes.try_get_i32().ok()?);
    let to = NodeId(bytes.try_get_i32().ok()?);
    let cluster_id = Some(take_text(&mut bytes)?).filter(|id| !id.is_empty());
    let peers = take_text(&mut bytes)?;
    let info = if version == PEER_LIST_VERSION {
        None
    } else {
        let disk_id = DiskId(bytes.try_get_u128().ok()?);
        let node_address = Peers::parse_reported(&take_text(&mut bytes)?).filter(|peer| peer.id == from)?;
        Some(CallerInfo { disk_id, node_address })
    };
    bytes.is_empty().then_some(Hello { stream, from, to, cluster_id, peers, info })
}

fn encode_verdict(verdict: &Result<Greeting, Rejection>, version: u16) -> BytesMut {
    let mut out = BytesMut::new();
    match verdict {
        Ok(greeting) => {
            out.put_u8(0);
            if version != PEER_LIST_VERSION {
                out.put_u128(greeting.disk_id.0);
                put_text(&mut out, greeting.cluster_id.as_deref().unwrap_or_default());
            }
        }
        Err(rejection) => {
            let number = (1..).zip(REJECTION_KINDS).find(|(_, kind)| *kind == rejection.kind);
            out.put_u8(number.map_or(u8::MAX, |(number, _)| number));
            put_text(&mut out, &rejection.text);
        }
    }
    out
}

fn decode_verdict(mut bytes: Bytes) -> Option<Result<Greeting, Rejection>> {
    let Some(kind) = bytes.try_get_u8().ok()?.checked_sub(1) else {
        let mut greeting = Greeting::default();
        if !bytes.is_empty() {
            greeting.disk_id = DiskId(bytes.try_get_u128().ok()?);
            greeting.cluster_id = Some(take_text(&mut bytes)?).filter(|id| !id.is_empty());
        }
        return bytes.is_empty().then_some(Ok(greeting));
    };
    let kind = *REJECTION_KINDS.get(usize::from(kind))?;
    let text = take_text(&mut bytes)?;
    bytes.is_empty().then_some(Err(Rejection { kind, text }))
}

fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
    out.put_slice(text.as_bytes());
}

fn take_text(bytes: &mut Bytes) -> Option<String> {
    let len_bytes = bytes.try_get_u32().ok()? as usize;
    if bytes.len() < len_bytes {
        return None;
    }
    String::from_utf8(bytes.split_to(len_bytes).to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Peer;

    fn hello() -> Hello {
        let node_address = Peer { id: NodeId(0), host: "a".to_owned(), kafka_port: 1, raft_port: 2 };
        Hello {
            stream: Stream::Snapshot,
            from: NodeId(0),
            to: NodeId(i32::MAX),
            cluster_id: Some("cluster".to_owned()),
            peers: "0@a:1:2".to_owned(),
            info: Some(CallerInfo { disk_id: DiskId(7 << 70), node_address }),
        }
    }

    #[test]
    fn hellos_and_verdicts_round_trip() {
        for stream in Stream::ALL {
            for cluster_id in [None, Some("c".to_owned())] {
                for info in [None, hello().info] {
                    let hello = Hello { stream, cluster_id: cluster_id.clone(), info, ..hello() };
                    assert_eq!(decode_hello(encode_hello(&hello).freeze(), hello.version()), Some(hello));
                }
            }
        }
        for kind in REJECTION_KINDS {
            let rejection = Rejection { kind, text: "do this".to_owned() };
            let encoded = encode_verdict(&Err(rejection.clone()), VERSION);
            assert_eq!(decode_verdict(encoded.freeze()), Some(Err(rejection)));
        }
        for cluster_id in [None, Some("c".to_owned())] {
            let greeting = Greeting { disk_id: DiskId(3), cluster_id };
            let encoded = |version| decode_verdict(encode_verdict(&Ok(greeting.clone()), version).freeze());
            assert_eq!(encoded(VERSION), Some(Ok(greeting.clone())));
            assert_eq!(encoded(PEER_LIST_VERSION), Some(Ok(Greeting::default())));
        }
    }

    #[test]
    fn truncated_and_corrupt_hellos_never_panic() {
        let bytes = encode_hello(&hello());
        for len in 0..bytes.len() {
            assert_eq!(decode_hello(Bytes::copy_from_slice(&bytes[..len]), VERSION), None, "{len}");
        }
        for position in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[position] ^= 0xff;
            // Some are other valid hellos; decoding only has to return.
            drop(decode_hello(changed.into(), VERSION));
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert_eq!(decode_hello(longer.into(), VERSION), None);
        assert_eq!(decode_verdict(Bytes::from_static(&[9])), None);
    }

    #[test]
    fn other_protocols_and_other_versions_are_distinguished() {
        let run = |bytes: &'static [u8]| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let (mut near, mut far) = tokio::io::duplex(1 << 10);
                far.write_all(bytes).await.unwrap();
                far.shutdown().await.unwrap();
                let found = match read_preamble(&mut near).await {
                    Ok(found) => found,
                    Err(error) => return error,
                };
                read_hello(&mut near, found).await.unwrap_err()
            })
        };
        assert!(matches!(run(b"GET / HTTP/1.1\r\n"), HandshakeError::NotChronik));
        assert!(matches!(run(b"CHRONIKR\x00\x04more"), HandshakeError::Version { found: 4 }));
        assert!(matches!(run(b"CHRON"), HandshakeError::Frame(FrameError::Closed)));
    }
}
