//! The ports of a node, which the supervisor holds for as long as it runs.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{AddressFamily, SocketType, sockopt};

use super::Failure;
use super::network::listening_addresses;

/// How often to try another free IPv4 port if it is taken for IPv6.
const ATTEMPTS_MAX: usize = 32;
/// The backlog until the node sets its own.
const BACKLOG: i32 = 128;

/// A port on both loopback addresses, and on that of `--bind`.
///
/// Its sockets are bound but never listen. So the system gives the port to no other process, and still refuses
/// connections while the node is down, which clients and the other nodes rely on.
pub(super) struct Port {
    pub(super) number: u16,
    /// The setting that chooses it.
    setting: &'static str,
    reserved: Vec<TcpListener>,
}

impl Port {
    /// Reserves this port, or a free one for 0.
    pub(super) fn reserve(setting: &'static str, address: IpAddr, number: u16) -> Result<Self, Failure> {
        let mut attempts = (0..ATTEMPTS_MAX).map(|_| Self::reserve_once(setting, address, number));
        let outcome = attempts.find(|outcome| outcome.is_ok() || number != 0);
        let outcome = outcome.unwrap_or_else(|| Self::reserve_once(setting, address, number));
        outcome.map_err(|error| failure(setting, number, &error))
    }

    fn reserve_once(setting: &'static str, address: IpAddr, mut number: u16) -> io::Result<Self> {
        let mut reserved = Vec::new();
        for ip in listening_addresses(address) {
            match bind(SocketAddr::new(ip, number)) {
                Ok(socket) => {
                    number = socket.local_addr()?.port();
                    reserved.push(socket);
                }
                // The machine has no IPv6.
                Err(error) if ip.is_ipv6() && ip != address && error.kind() != io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self { number, setting, reserved })
    }

    /// Opens the listening sockets for one run of the node.
    pub(super) fn listen(&self) -> Result<Vec<TcpListener>, Failure> {
        let listen = |reserved: &TcpListener| -> io::Result<TcpListener> {
            let socket = bind(reserved.local_addr()?)?;
            rustix::net::listen(&socket, BACKLOG)?;
            Ok(socket)
        };
        let sockets: io::Result<Vec<TcpListener>> = self.reserved.iter().map(listen).collect();
        sockets.map_err(|error| failure(self.setting, self.number, &error))
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    if cfg!(target_os = "macos") {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

fn failure(setting: &str, number: u16, error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::AddrNotAvailable {
        return Failure::usage(
            "cannot listen: --bind is not an address of this machine; use 0.0.0.0 for all".to_owned(),
        );
    }
    let cause = if error.kind() == io::ErrorKind::AddrInUse {
        "it is in use; stop the process that uses it".to_owned()
    } else {
        error.to_string()
    };
    Failure::new(format!(
        "cannot listen on port {number}: {cause}. --any-port picks free ports, and --set {setting}=PORT chooses another"
    ))
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::super::network::LOOPBACK;
    use super::*;

    #[test]
    fn reserved_port_accepts_connections_only_while_it_has_listeners() {
        let port = Port::reserve("kafka.port", LOOPBACK, 0).unwrap();
        let connect = || TcpStream::connect((LOOPBACK, port.number)).map(drop).map_err(|it| it.kind());
        for _ in 0..2 {
            assert_eq!(connect(), Err(io::ErrorKind::ConnectionRefused));
            let _listeners = port.listen().unwrap();
            assert_eq!(connect(), Ok(()));
            let busy = Port::reserve("kafka.port", LOOPBACK, port.number).err().unwrap();
            assert!(busy.message.contains("it is in use"), "{}", busy.message);
        }
    }
}
