//! A node's side of `chronik dev`: it inherits its listening sockets, and never outlives the supervisor (ADR 82).
//!
//! Standard input is a socket to the supervisor. Its end ends the node, and the node reports its readiness on it.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{BorrowedFd, FromRawFd as _, RawFd};
use std::sync::OnceLock;

use chronik_cli::SOCKETS_VARIABLE;
use chronik_net::{BindError, SocketOptions};
use parking_lot::Mutex;
use rustix::net::sockopt;
use tokio::net::TcpListener;

/// The inherited sockets that no port has taken yet. Unset without a supervisor.
static INHERITED: OnceLock<Mutex<Vec<std::net::TcpListener>>> = OnceLock::new();

/// Takes over the inherited sockets, and ties this process to the supervisor, if there is one. Call it before the
/// process opens a socket of its own.
pub(crate) fn attach() -> io::Result<()> {
    let Ok(numbers) = std::env::var(SOCKETS_VARIABLE) else { return Ok(()) };
    let numbers: Option<BTreeSet<RawFd>> = numbers.split(',').map(|number| number.parse().ok()).collect();
    let sockets: Option<Vec<_>> = numbers.and_then(|numbers| numbers.into_iter().map(adopt).collect());
    let invalid =
        || io::Error::other(format!("{SOCKETS_VARIABLE} is only for 'chronik dev' to set; unset it"));
    INHERITED.set(Mutex::new(sockets.ok_or_else(invalid)?)).map_err(|_| invalid())?;
    // A paused node cannot read its input.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    std::thread::Builder::new().name("supervisor".to_owned()).spawn(exit_at_end_of_input)?;
    Ok(())
}

fn exit_at_end_of_input() {
    io::copy(&mut io::stdin(), &mut io::sink()).ok();
    std::process::exit(1);
}

#[expect(unsafe_code, reason = "an inherited descriptor is known only by its number")]
fn adopt(number: RawFd) -> Option<std::net::TcpListener> {
    if number <= 2 {
        return None;
    }
    // SAFETY: the number is not -1, and the query fails if it is not an open socket.
    let address = rustix::net::getsockname(unsafe { BorrowedFd::borrow_raw(number) }).ok()?;
    std::net::SocketAddr::try_from(address).ok()?;
    // SAFETY: it is an open IP socket. This process has opened none, so nothing else owns it.
    Some(unsafe { std::net::TcpListener::from_raw_fd(number) })
}

/// Returns the inherited sockets of this port. If there are none, it binds the port as [`chronik_net::bind`] does.
pub(crate) async fn bind(
    host: &str,
    port: u16,
    options: SocketOptions,
) -> Result<Vec<TcpListener>, BindError> {
    let sockets = take(port);
    if sockets.is_empty() {
        return chronik_net::bind(host, port, options).await;
    }
    let sockets: io::Result<Vec<TcpListener>> =
        sockets.into_iter().map(|socket| configure(socket, options)).collect();
    sockets
        .map_err(|source| BindError::Other { address: (std::net::Ipv4Addr::LOCALHOST, port).into(), source })
}

fn take(port: u16) -> Vec<std::net::TcpListener> {
    let Some(inherited) = INHERITED.get() else { return Vec::new() };
    let mut inherited = inherited.lock();
    inherited
        .extract_if(.., |socket| socket.local_addr().is_ok_and(|address| address.port() == port))
        .collect()
}

fn configure(socket: std::net::TcpListener, options: SocketOptions) -> io::Result<TcpListener> {
    if let Some(bytes) = options.send_buffer_bytes {
        sockopt::set_socket_send_buffer_size(&socket, bytes as usize)?;
    }
    if let Some(bytes) = options.receive_buffer_bytes {
        sockopt::set_socket_recv_buffer_size(&socket, bytes as usize)?;
    }
    rustix::net::listen(&socket, i32::try_from(options.backlog).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket)
}

/// Tells the supervisor, if there is one, that this node serves clients.
pub(crate) fn report_ready(console_url: Option<&str>) {
    if INHERITED.get().is_some() {
        let line = format!("{}\n", console_url.unwrap_or_default());
        // If the supervisor has gone, this process is about to exit.
        rustix::io::write(io::stdin(), line.as_bytes()).ok();
    }
}
