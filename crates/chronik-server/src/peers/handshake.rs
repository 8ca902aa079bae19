//! The first words between two nodes: who speaks, to whom, of which cluster, with which disk, and where it is.
//!
//! | from the node that connects | |
//! |---|---|
//! | magic `CHRONIKR`, version u16 | so that anything else is seen at once |
//! | frame: stream u8, from i32, to i32, cluster id, list of peers | texts carry their length in 4 bytes; an empty id is none |
//! | from version 2 on: disk id u128, place | where the node is, as an entry of the list of peers |
//!
//! The other side answers with magic and version too, and a frame: verdict u8; where it agrees, from version 2 on, its own disk
//! id and cluster id; where it refuses, a text that says what to do. Whoever knows version 1 only answers a 2 with its number, and is asked again.
//! Every later version begins with the same ten bytes.
//!
//! A node that accepts a probe sends one more frame, its [`chronik_identity::NodeStatus`]. Older builds neither send nor read it.
//!
//! Version 3 is those ten bytes alone. Where the other side answers with the same, TLS follows, in which both prove that they know the
//! cluster's secret, and in it the words of version 2.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
pub(crate) use chronik_identity::{About, Refusal, RefusalKind};
use chronik_types::{DiskId, NodeId};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::frame::{FrameError, read_frame, write_frame};
use crate::config::Peers;

const MAGIC: [u8; 8] = *b"CHRONIKR";

/// The version of what nodes say to each other, the handshake included.
pub(crate) const VERSION: u16 = 2;
/// What asks for TLS.
pub(crate) const VERSION_OF_TLS: u16 = 3;
/// What builds of metadata formats 1 and 2 speak: they go by lists of peers alone.
pub(crate) const VERSION_OF_LISTS: u16 = 1;

/// The longest first frame: a list of a thousand nodes fits.
const HELLO_BYTES_MAX: usize = 64 << 10;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stream {
    /// Messages of the metadata log, in order.
    Messages,
    /// One snapshot of the metadata, beside the messages.
    Snapshot,
    /// One request of a Kafka client that another node is to answer.
    Request,
    /// The wish to be taken into the cluster.
    Join,
    /// The question whether a node is there, and with which disk.
    Probe,
}

impl Stream {
    const ALL: [Self; 5] = [Self::Messages, Self::Snapshot, Self::Request, Self::Join, Self::Probe];
}

/// What the node that connects says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) stream: Stream,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    /// The cluster that the node belongs to, once it belongs to one.
    pub(crate) cluster_id: Option<String>,
    /// The list of peers in its one form; empty where the node was given none.
    pub(crate) peers: String,
    /// What only nodes from version 2 on say.
    pub(crate) about: Option<About>,
}

/// What a node that agrees says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Greeting {
    /// The disk of its metadata log.
    pub(crate) disk_id: DiskId,
    /// The cluster that it belongs to, once it belongs to one.
    pub(crate) cluster_id: Option<String>,
}

impl Hello {
    /// The version in which it is said.
    fn version(&self) -> u16 {
        if self.about.is_some() { VERSION } else { VERSION_OF_LISTS }
    }
}

/// The kinds of refusal by their numbers on the wire, from 1. Version 1 knows the first three.
const REFUSAL_KINDS: [RefusalKind; 8] = [
    RefusalKind::Peers,
    RefusalKind::Cluster,
    RefusalKind::Node,
    RefusalKind::NotYet,
    RefusalKind::Stranger,
    RefusalKind::Elsewhere,
    RefusalKind::Removed,
    RefusalKind::Unfit,
];

/// Why there is no conversation.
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
    /// Whoever it is, it is no node of Chronik.
    #[error("the other side does not speak as a node of Chronik")]
    NotChronik,
    /// A node of another version.
    #[error("the other node speaks version {found} of the protocol between nodes, and this one {VERSION}")]
    Version {
        /// Its version.
        found: u16,
    },
    /// The words make no sense.
    #[error("the other node's first words cannot be read")]
    Malformed,
}

impl From<std::io::Error> for HandshakeError {
    fn from(error: std::io::Error) -> Self {
        Self::Frame(error.into())
    }
}

/// Says hello, and gives the other side's verdict.
pub(crate) async fn introduce<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    hello: &Hello,
) -> Result<Result<Greeting, Refusal>, HandshakeError> {
    write_opening(stream, hello.version(), &encode_hello(hello)).await?;
    let found = read_opening(stream).await?;
    if found != hello.version() {
        return Err(HandshakeError::Version { found });
    }
    let answer = read_frame(stream, HELLO_BYTES_MAX).await?;
    decode_verdict(answer).ok_or(HandshakeError::Malformed)
}

/// Asks for TLS, and gives the version in which the other side answers: [`VERSION_OF_TLS`] where it follows.
pub(crate) async fn ask_for_tls<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
) -> Result<u16, HandshakeError> {
    agree_on_tls(stream).await?;
    read_opening(stream).await
}

/// Says that TLS follows.
pub(crate) async fn agree_on_tls<S: AsyncWrite + Unpin>(stream: &mut S) -> std::io::Result<()> {
    let mut opening = MAGIC.to_vec();
    opening.extend_from_slice(&VERSION_OF_TLS.to_be_bytes());
    stream.write_all(&opening).await?;
    stream.flush().await
}

/// Hears who has connected, and spoken in the version `found`.
pub(crate) async fn hear<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    found: u16,
) -> Result<Hello, HandshakeError> {
    if ![VERSION, VERSION_OF_LISTS].contains(&found) {
        return Err(tell_version(stream, found).await);
    }
    decode_hello(read_frame(stream, HELLO_BYTES_MAX).await?, found).ok_or(HandshakeError::Malformed)
}

/// Says which version this node speaks, so that the other side, which speaks another, can name both as well.
pub(crate) async fn tell_version<S: AsyncWrite + Unpin>(stream: &mut S, found: u16) -> HandshakeError {
    let told = write_opening(stream, VERSION, &[]).await;
    told.map_or_else(HandshakeError::from, |()| HandshakeError::Version { found })
}

/// Tells who has connected what it is to expect.
pub(crate) async fn answer<S: AsyncWrite + Unpin>(
    stream: &mut S,
    hello: &Hello,
    verdict: &Result<Greeting, Refusal>,
) -> Result<(), HandshakeError> {
    let told = encode_verdict(verdict, hello.version());
    Ok(write_opening(stream, hello.version(), &told).await?)
}

async fn write_opening<W: AsyncWrite + Unpin>(
    writer: &mut W,
    version: u16,
    payload: &[u8],
) -> std::io::Result<()> {
    let mut opening = Vec::with_capacity(MAGIC.len() + payload.len() + 16);
    opening.extend_from_slice(&MAGIC);
    opening.extend_from_slice(&version.to_be_bytes());
    write_frame(&mut opening, payload).await?;
    writer.write_all(&opening).await?;
    writer.flush().await
}

/// Reads which version the other side speaks.
pub(crate) async fn read_opening<R: AsyncRead + Unpin>(reader: &mut R) -> Result<u16, HandshakeError> {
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
    if let Some(About { disk_id, place }) = &hello.about {
        out.put_u128(disk_id.0);
        put_text(&mut out, &place.to_string());
    }
    out
}

fn decode_hello(mut bytes: Bytes, version: u16) -> Option<Hello> {
    let stream = *Stream::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
    let from = NodeId(bytes.try_get_i32().ok()?);
    let to = NodeId(bytes.try_get_i32().ok()?);
    let cluster_id = Some(take_text(&mut bytes)?).filter(|id| !id.is_empty());
    let peers = take_text(&mut bytes)?;
    let about = if version == VERSION_OF_LISTS {
        None
    } else {
        let disk_id = DiskId(bytes.try_get_u128().ok()?);
        let place: Peers = take_text(&mut bytes)?.parse().ok()?;
        Some(About { disk_id, place: place.get(from)?.clone() })
    };
    bytes.is_empty().then_some(Hello { stream, from, to, cluster_id, peers, about })
}

fn encode_verdict(verdict: &Result<Greeting, Refusal>, version: u16) -> BytesMut {
    let mut out = BytesMut::new();
    match verdict {
        Ok(greeting) => {
            out.put_u8(0);
            if version != VERSION_OF_LISTS {
                out.put_u128(greeting.disk_id.0);
                put_text(&mut out, greeting.cluster_id.as_deref().unwrap_or_default());
            }
        }
        Err(refusal) => {
            let number = (1..).zip(REFUSAL_KINDS).find(|(_, kind)| *kind == refusal.kind);
            out.put_u8(number.map_or(u8::MAX, |(number, _)| number));
            put_text(&mut out, &refusal.text);
        }
    }
    out
}

fn decode_verdict(mut bytes: Bytes) -> Option<Result<Greeting, Refusal>> {
    let Some(kind) = bytes.try_get_u8().ok()?.checked_sub(1) else {
        let mut greeting = Greeting::default();
        if !bytes.is_empty() {
            greeting.disk_id = DiskId(bytes.try_get_u128().ok()?);
            greeting.cluster_id = Some(take_text(&mut bytes)?).filter(|id| !id.is_empty());
        }
        return bytes.is_empty().then_some(Ok(greeting));
    };
    let kind = *REFUSAL_KINDS.get(usize::from(kind))?;
    let text = take_text(&mut bytes)?;
    bytes.is_empty().then_some(Err(Refusal { kind, text }))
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
        let place = Peer { id: NodeId(0), host: "a".to_owned(), kafka_port: 1, raft_port: 2 };
        Hello {
            stream: Stream::Snapshot,
            from: NodeId(0),
            to: NodeId(i32::MAX),
            cluster_id: Some("cluster".to_owned()),
            peers: "0@a:1:2".to_owned(),
            about: Some(About { disk_id: DiskId(7 << 70), place }),
        }
    }

    #[test]
    fn hellos_and_verdicts_go_there_and_back() {
        for stream in Stream::ALL {
            for cluster_id in [None, Some("c".to_owned())] {
                for about in [None, hello().about] {
                    let hello = Hello { stream, cluster_id: cluster_id.clone(), about, ..hello() };
                    assert_eq!(decode_hello(encode_hello(&hello).freeze(), hello.version()), Some(hello));
                }
            }
        }
        for kind in REFUSAL_KINDS {
            let refusal = Refusal { kind, text: "do this".to_owned() };
            let told = encode_verdict(&Err(refusal.clone()), VERSION);
            assert_eq!(decode_verdict(told.freeze()), Some(Err(refusal)));
        }
        for cluster_id in [None, Some("c".to_owned())] {
            let greeting = Greeting { disk_id: DiskId(3), cluster_id };
            let told = |version| decode_verdict(encode_verdict(&Ok(greeting.clone()), version).freeze());
            assert_eq!(told(VERSION), Some(Ok(greeting.clone())));
            assert_eq!(told(VERSION_OF_LISTS), Some(Ok(Greeting::default())));
        }
    }

    #[test]
    fn cut_and_changed_words_never_panic() {
        let bytes = encode_hello(&hello());
        for len in 0..bytes.len() {
            assert_eq!(decode_hello(Bytes::copy_from_slice(&bytes[..len]), VERSION), None, "{len}");
        }
        for position in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[position] ^= 0xff;
            // Some are other valid words; what matters is that each gives an answer.
            drop(decode_hello(changed.into(), VERSION));
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert_eq!(decode_hello(longer.into(), VERSION), None);
        assert_eq!(decode_verdict(Bytes::from_static(&[9])), None);
    }

    #[test]
    fn strangers_and_other_versions_are_told_apart() {
        let run = |bytes: &'static [u8]| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let (mut near, mut far) = tokio::io::duplex(1 << 10);
                far.write_all(bytes).await.unwrap();
                far.shutdown().await.unwrap();
                let found = match read_opening(&mut near).await {
                    Ok(found) => found,
                    Err(error) => return error,
                };
                hear(&mut near, found).await.unwrap_err()
            })
        };
        assert!(matches!(run(b"GET / HTTP/1.1\r\n"), HandshakeError::NotChronik));
        assert!(matches!(run(b"CHRONIKR\x00\x04more"), HandshakeError::Version { found: 4 }));
        assert!(matches!(run(b"CHRON"), HandshakeError::Frame(FrameError::Closed)));
    }
}
