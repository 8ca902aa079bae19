//! How the nodes of a secured cluster open connections to each other's Kafka port, over which they copy records.
//!
//! | from the node that connects | from the other |
//! |---|---|
//! | the ten bytes that ask for TLS on the Raft port | the same |
//! | TLS, in which both prove that they know the secret | |
//! | its id i32, the id of the node that it means i32 | its id i32 |
//!
//! Then come requests of Kafka's, as from a client. An older build, or a node without the secret, takes the first bytes for the length
//! of a request, of 1.1 GB, and closes the connection.

use std::io;

use chronik_types::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{NodeKeys, Stream};

/// What the Raft port's connections begin with too.
const OPENING: [u8; 10] = *b"CHRONIKR\x00\x03";

/// The first byte of such a connection.
pub(crate) const NODE_BEGINNING: u8 = OPENING[0];

/// Why a node cannot copy from another.
pub enum NotOpened {
    /// The other side does not know this way to begin: it has no secret.
    NotSecured(io::Error),
    /// Anything else.
    Failed(io::Error),
}

/// Begins to speak with the node `to`.
pub async fn open(
    mut socket: TcpStream,
    keys: &NodeKeys,
    from: NodeId,
    to: NodeId,
) -> Result<Stream, NotOpened> {
    let mut answer = [0; OPENING.len()];
    let agreed = async {
        socket.write_all(&OPENING).await?;
        socket.read_exact(&mut answer).await
    };
    agreed.await.map_err(NotOpened::NotSecured)?;
    if answer != OPENING {
        return Err(NotOpened::Failed(invalid("it does not speak as a node of Chronik".to_owned())));
    }
    let meet = async {
        let mut stream = keys.connect(socket).await?;
        let ids = [from.get().to_be_bytes(), to.get().to_be_bytes()].concat();
        stream.write_all(&ids).await?;
        stream.flush().await?;
        match stream.read_i32().await? {
            there if there == to.get() => Ok(stream),
            there => Err(invalid(format!("node {there} is there, and not node {to}"))),
        }
    };
    meet.await.map_err(NotOpened::Failed)
}

/// Hears which node has connected.
pub async fn admit(mut socket: TcpStream, keys: &NodeKeys, own_id: NodeId) -> io::Result<(Stream, NodeId)> {
    let mut opening = [0; OPENING.len()];
    socket.read_exact(&mut opening).await?;
    if opening != OPENING {
        return Err(invalid("it does not speak as a node of Chronik".to_owned()));
    }
    socket.write_all(&OPENING).await?;
    let mut stream = keys.accept(socket).await?;
    let (from, to) = (stream.read_i32().await?, stream.read_i32().await?);
    stream.write_i32(own_id.get()).await?;
    stream.flush().await?;
    if to == own_id.get() {
        Ok((stream, NodeId(from)))
    } else {
        Err(invalid(format!("node {from} looks for node {to} here")))
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
