//! Accepts a console's connection on behalf of a console user ([`Visitor`]).

use std::io;

use chronik_broker::Access;
use chronik_client::Visitor;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::{NodeKeys, Stream};

/// The first byte of such a connection.
pub const BEGINNING: u8 = Visitor::BEGINNING;

/// Authenticates the console with the cluster's keys, and reads which user it acts for.
pub async fn admit(mut socket: TcpStream, keys: &NodeKeys) -> io::Result<(Stream, Access)> {
    socket.read_u8().await?;
    let mut stream = keys.accept(socket).await?;
    let mut payload = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut payload).await?;
    let Visitor { principal, address } = Visitor::parse(&payload).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "the console handshake names no valid user")
    })?;
    let access = Access {
        certificate_principal: Some(principal),
        console_user_address: Some(address),
        is_encrypted: true,
        ..Access::default()
    };
    Ok((stream, access))
}
