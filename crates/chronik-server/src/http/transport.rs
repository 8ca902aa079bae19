//! Detects a connection's protocol from its first byte: TLS, another node's console handshake, or plain HTTP.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use chronik_net::tls::{LiveTls, NodeAuthentication, NodeKeys, Stream, TlsStream, console_handshake};
use tokio::net::TcpStream;

use super::key::Key;
use super::trusted_proxies::TrustedProxies;
use crate::config::Config;

/// The first byte of TLS.
const TLS_HANDSHAKE: u8 = 0x16;

/// The transports that the port supports besides plain HTTP.
#[derive(Debug, Default)]
pub(super) struct Transports {
    /// The certificate for browsers and scrapers.
    pub(super) tls: Option<Arc<LiveTls>>,
    /// The keys with which the cluster's consoles authenticate.
    pub(super) console_keys: Option<NodeKeys>,
    pub(super) proxies: TrustedProxies,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// The client, which may be behind a trusted proxy.
    pub(super) address: IpAddr,
    /// The other end of the connection.
    pub(super) peer: IpAddr,
    /// The local port.
    pub(super) port: u16,
    pub(super) is_encrypted: bool,
    /// Whether it has authenticated as a node of the cluster.
    pub(super) is_node: bool,
}

impl Caller {
    /// Whether the network cannot reveal what the caller sends.
    pub(super) fn is_private(self) -> bool {
        self.is_encrypted || self.peer.is_loopback()
    }
}

impl Transports {
    /// Waits for the first byte, and runs the handshake that it starts.
    pub(super) async fn accept(&self, socket: TcpStream, peer: SocketAddr) -> io::Result<(Stream, Caller)> {
        let port = socket.local_addr()?.port();
        socket.set_nodelay(true)?;
        let mut first = [0];
        socket.peek(&mut first).await?;
        let (stream, is_node) = match (first, &self.tls, &self.console_keys) {
            ([TLS_HANDSHAKE], Some(tls), _) => {
                (Stream::Tls(Box::new(TlsStream::accept(socket, tls.config()).await?)), false)
            }
            ([console_handshake::BEGINNING], _, Some(keys)) => {
                (console_handshake::admit(socket, keys).await?.0, true)
            }
            _ => (Stream::Plain(socket), false),
        };
        let is_encrypted = matches!(stream, Stream::Tls(_));
        let peer = peer.ip().to_canonical();
        Ok((stream, Caller { address: peer, peer, port, is_encrypted, is_node }))
    }
}

/// The keys with which a console authenticates to listeners, to act on behalf of its users. These are the node keys. A
/// single node without a secret generates keys that last for the life of the process.
pub fn console_keys(config: &Config, proof: &NodeAuthentication) -> Option<NodeKeys> {
    let generated = || NodeKeys::new(&[Key::generate().filter(|_| !config.is_clustered())?.secret()]).ok();
    proof.keys().cloned().or_else(generated)
}
