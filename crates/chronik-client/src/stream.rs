//! A byte stream over TCP or TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use crate::address::Address;
use crate::console_handshake::Visitor;
use crate::deadline::{CONNECT_MAX, Deadline};
use crate::dial::dial;
use crate::error::ClientError;
use crate::security::Security;
use crate::tls::Tls;

/// A plaintext or TLS connection.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Connects, with TLS and the console handshake if `security` requires them.
    pub(crate) fn open(
        address: &Address,
        security: &Security,
        deadline: Deadline,
    ) -> Result<Self, ClientError> {
        let socket = dial(address, deadline)?;
        let Some(tls) = &security.tls else { return Ok(Self::Plain(socket)) };
        let mut stream = Self::encrypted(socket, address, tls)
            .map_err(|source| ClientError::Connect { address: address.clone(), source })?;
        if let Some(console_user) = &security.console_user {
            stream.send_console_handshake(console_user, deadline.at_most(CONNECT_MAX)).map_err(|source| {
                ClientError::Broken {
                    address: address.clone(),
                    request: "the cluster secret handshake",
                    source: explain_secret_mismatch(source),
                }
            })?;
        }
        Ok(stream)
    }

    fn send_console_handshake(&mut self, console_user: &Visitor, deadline: Deadline) -> io::Result<()> {
        self.set_timeout(deadline.remaining().ok_or(io::ErrorKind::TimedOut)?)?;
        self.socket().write_all(&[Visitor::BEGINNING])?;
        self.write_all(&console_user.encode().ok_or(io::ErrorKind::InvalidInput)?)?;
        self.flush()
    }

    /// Returns whether the connection uses TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self, Self::Encrypted(_))
    }

    /// Returns whether the network cannot reveal what is sent.
    pub(crate) fn is_private(&self) -> bool {
        self.is_encrypted()
            || self.socket().peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
    }

    /// Wraps a socket in TLS. The handshake runs with the first request.
    pub(crate) fn encrypted(socket: TcpStream, address: &Address, tls: &Tls) -> io::Result<Self> {
        Ok(Self::Encrypted(Box::new(StreamOwned::new(Self::session(address, tls)?, socket))))
    }

    /// Creates a TLS session with a server.
    pub(crate) fn session(address: &Address, tls: &Tls) -> io::Result<ClientConnection> {
        let invalid = |error: String| io::Error::new(io::ErrorKind::InvalidInput, error);
        let name = ServerName::try_from(address.host.clone()).map_err(|error| invalid(error.to_string()))?;
        ClientConnection::new(Arc::clone(&tls.config), name).map_err(|error| invalid(error.to_string()))
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Encrypted(stream) => &stream.sock,
        }
    }

    /// Sets the timeout for both reads and writes, because with TLS either operation may need the other.
    pub(crate) fn set_timeout(&self, limit: Duration) -> io::Result<()> {
        self.socket().set_read_timeout(Some(limit))?;
        self.socket().set_write_timeout(Some(limit))
    }

    /// Returns whether TLS holds bytes that the socket has not accepted yet.
    pub(crate) fn has_unsent(&self) -> bool {
        matches!(self, Self::Encrypted(stream) if stream.conn.wants_write())
    }

    /// Writes to a nonblocking socket. With TLS, the accepted bytes remain [unsent](Self::has_unsent) until the next call.
    pub(crate) fn try_write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let Self::Encrypted(stream) = self else { return self.write(buffer) };
        while stream.conn.wants_write() {
            stream.conn.write_tls(&mut stream.sock)?;
        }
        stream.conn.writer().write(buffer)
    }

    /// Reads from a nonblocking socket. Unlike `read` with TLS, it does so even while writing would block.
    pub(crate) fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self::Encrypted(stream) = self else { return self.read(buffer) };
        while stream.conn.wants_read() && stream.conn.read_tls(&mut stream.sock)? > 0 {
            stream
                .conn
                .process_new_packets()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
        stream.conn.reader().read(buffer)
    }
}

/// Replaces the TLS error with which a console rejects the key of a node that has another secret, or none.
fn explain_secret_mismatch(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    if !matches!(cause, Some(rustls::Error::InvalidCertificate(_))) {
        return error;
    }
    let text = "the console needs a secret that both nodes share; set CHRONIK_NODE_SECRET, or CHRONIK_CLUSTER_SECRET \
                if the cluster has one, to the same value on every node";
    io::Error::new(error.kind(), text)
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Encrypted(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(buffer),
            Self::Encrypted(stream) => stream.write(buffer),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.flush(),
            Self::Encrypted(stream) => stream.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError::ApplicationVerificationFailure;

    use super::*;

    #[test]
    fn only_a_rejected_key_is_reported_as_a_secret_mismatch() {
        let has_remedy = |error| explain_secret_mismatch(error).to_string().contains("CHRONIK_NODE_SECRET");
        let rejected = rustls::Error::InvalidCertificate(ApplicationVerificationFailure);
        assert!(has_remedy(io::Error::new(io::ErrorKind::InvalidData, rejected)));
        assert!(!has_remedy(io::ErrorKind::TimedOut.into()));
    }
}
