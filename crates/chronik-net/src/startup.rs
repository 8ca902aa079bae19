//! Watches the Kafka ports until the node serves, so that the CLI can ask what the node is waiting for.
//!
//! The probe would otherwise wait in the kernel's backlog. All other connections are kept unread, and are served first.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use chronik_client::{STARTUP_PREFIX, STARTUP_PROBE};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::listener::Socket;

/// How often the sockets are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The most connections that are kept for one socket. Beyond it, the oldest is closed, and its client connects again.
const WAITING_MAX: usize = 256;

/// Responds to probes until `serving` completes, and returns the sockets. Their kept connections share `files_max`
/// descriptors. The argument of `explain` is whether the listener is open to everybody, and may therefore give details.
pub async fn explain_startup(
    mut sockets: Vec<Socket>,
    files_max: usize,
    mut serving: oneshot::Receiver<()>,
    explain: impl Fn(bool) -> String,
) -> Vec<Socket> {
    let kept_max = (files_max / sockets.len().max(1)).clamp(1, WAITING_MAX);
    while timeout(CHECK_INTERVAL, &mut serving).await.is_err() {
        for socket in &mut sockets {
            check(socket, kept_max, &explain);
        }
    }
    sockets
}

fn check(
    Socket { security, socket, waiting, .. }: &mut Socket,
    kept_max: usize,
    explain: &impl Fn(bool) -> String,
) {
    for _ in 0..WAITING_MAX {
        let accepting = socket.poll_accept(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Ok((stream, peer))) = accepting else { break };
        if waiting.len() == kept_max {
            waiting.pop_front();
        }
        if let Ok(stream) = stream.into_std() {
            waiting.push_back((stream, peer));
        }
    }
    waiting.retain(|(stream, _)| {
        let mut first = [0; STARTUP_PROBE.len()];
        match stream.peek(&mut first) {
            Ok(count) if first.get(..count) == Some(STARTUP_PROBE) => {
                if let Err(error) = respond(stream, &explain(security.is_open())) {
                    tracing::debug!("Cannot respond to a startup probe: {error}");
                }
                false
            }
            Ok(count) => count > 0,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        }
    });
}

fn respond(mut stream: &TcpStream, reason: &str) -> io::Result<()> {
    // Closing a socket with unread bytes would reset the connection.
    stream.read_exact(&mut [0; STARTUP_PROBE.len()])?;
    stream.write_all(format!("{STARTUP_PREFIX}{reason}\n").as_bytes())
}
