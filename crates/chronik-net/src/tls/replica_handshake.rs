//! The handshake for replication connections to another node's Kafka port in a secured cluster.
//!
//! | Connecting node | Accepting node |
//! |---|---|
//! | the ten bytes that request TLS on the Raft port | the same |
//! | TLS handshake, which proves that both have the secret | |
//! | its id (i32), the id of the intended node (i32) | its id (i32) |
//!
//! Ordinary Kafka requests follow. An older version, or a node without the secret, reads the first bytes as a request
//! length of 1.1 GB and closes the connection.

use std::io;

use chronik_types::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{NodeKeys, Stream};

/// The preamble, which the Raft port uses too.
const PREAMBLE: [u8; 10] = *b"CHRONIKR\x00\x03";

/// The first byte of such a connection.
pub(crate) const NODE_FIRST_BYTE: u8 = PREAMBLE[0];

/// The reason the handshake failed.
pub enum HandshakeFailure {
    /// The peer did not accept the preamble: it has no secret.
    NotSecured(io::Error),
    /// Any other failure.
    Failed(io::Error),
}

/// Runs the handshake with node `to`, which was dialled as `host`.
pub async fn open(
    mut socket: TcpStream,
    host: &str,
    keys: &NodeKeys,
    from: NodeId,
    to: NodeId,
) -> Result<Stream, HandshakeFailure> {
    let mut response = [0; PREAMBLE.len()];
    let agreed = async {
        socket.write_all(&PREAMBLE).await?;
        socket.read_exact(&mut response).await
    };
    agreed.await.map_err(HandshakeFailure::NotSecured)?;
    if response != PREAMBLE {
        return Err(HandshakeFailure::Failed(invalid(
            "the peer did not send the Chronik node handshake".to_owned(),
        )));
    }
    let handshake = async {
        let mut stream = keys.connect(socket, host).await?;
        let ids = [from.get().to_be_bytes(), to.get().to_be_bytes()].concat();
        stream.write_all(&ids).await?;
        stream.flush().await?;
        match stream.read_i32().await? {
            there if there == to.get() => Ok(stream),
            there => Err(invalid(format!("reached node {there} instead of node {to}"))),
        }
    };
    handshake.await.map_err(HandshakeFailure::Failed)
}

/// Runs the handshake as the accepting node, and returns the peer's id.
pub async fn admit(mut socket: TcpStream, keys: &NodeKeys, own_id: NodeId) -> io::Result<(Stream, NodeId)> {
    let mut preamble = [0; PREAMBLE.len()];
    socket.read_exact(&mut preamble).await?;
    if preamble != PREAMBLE {
        return Err(invalid("the peer did not send the Chronik node handshake".to_owned()));
    }
    socket.write_all(&PREAMBLE).await?;
    let mut stream = keys.accept(socket).await?;
    let (from, to) = (stream.read_i32().await?, stream.read_i32().await?);
    stream.write_i32(own_id.get()).await?;
    stream.flush().await?;
    if to == own_id.get() {
        Ok((stream, NodeId(from)))
    } else {
        Err(invalid(format!("node {from} expected node {to} at this address")))
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
