//! Resolves addresses and opens TCP connections.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::address::Address;
use crate::deadline::{CONNECT_MAX, Deadline};
use crate::error::ClientError;

/// Connects to the first resolved IP address that accepts. `localhost` may resolve to both `::1` and `127.0.0.1`, while
/// the node listens on only one.
pub(crate) fn dial(address: &Address, deadline: Deadline) -> Result<TcpStream, ClientError> {
    // A lookup takes 5 s if the first name server is down.
    let candidates = resolve(address, deadline)?;
    let deadline = deadline.at_most(CONNECT_MAX);
    let mut failure = io::Error::from(io::ErrorKind::TimedOut);
    for (tried, candidate) in candidates.iter().enumerate() {
        let Some(left) = deadline.remaining() else { break };
        // Split the time, so that an unresponsive address leaves some for the others.
        let share = left / u32::try_from(candidates.len() - tried).unwrap_or(u32::MAX);
        match TcpStream::connect_timeout(candidate, share) {
            Ok(stream) => {
                stream.set_nodelay(true).map_err(|source| connect_error(address, source))?;
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(connect_error(address, failure))
}

/// Tries every IP address that `address` resolves to, and returns whether each accepts connections.
pub fn survey(address: &Address, deadline: Deadline) -> Result<Vec<(SocketAddr, bool)>, ClientError> {
    let candidates = resolve(address, deadline)?;
    let deadline = deadline.at_most(CONNECT_MAX);
    let mut seen = Vec::new();
    for candidate in candidates {
        let left = deadline.remaining().unwrap_or(Duration::from_millis(1));
        let is_open = TcpStream::connect_timeout(&candidate, left / 2).is_ok();
        seen.push((candidate, is_open));
    }
    Ok(seen)
}

fn connect_error(address: &Address, source: io::Error) -> ClientError {
    let source = if source.kind() == io::ErrorKind::TimedOut {
        io::Error::new(io::ErrorKind::TimedOut, "connection timed out")
    } else {
        source
    };
    ClientError::Connect { address: address.clone(), source }
}

/// Resolves a host name. The system resolver has no timeout, so it runs on a thread that is abandoned at the deadline.
fn resolve(address: &Address, deadline: Deadline) -> Result<Vec<SocketAddr>, ClientError> {
    let unknown = || ClientError::Unknown { address: address.clone() };
    let target = (address.host.clone(), address.port);
    if let Ok(candidate) = target.0.parse() {
        return Ok(vec![SocketAddr::new(candidate, target.1)]);
    }
    let (sender, receiver) = mpsc::sync_channel(1);
    let resolver = thread::Builder::new().name("resolver".to_owned()).spawn(move || {
        // The caller may have timed out.
        drop(sender.send(target.to_socket_addrs().map(Iterator::collect::<Vec<_>>)));
    });
    resolver.map_err(|source| connect_error(address, source))?;
    let candidates = deadline.remaining().and_then(|left| receiver.recv_timeout(left).ok());
    candidates.and_then(Result::ok).filter(|candidates| !candidates.is_empty()).ok_or_else(unknown)
}
