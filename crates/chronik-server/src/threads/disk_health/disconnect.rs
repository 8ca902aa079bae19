//! Disconnects clients without the network threads, which a stalled disk blocks.
//!
//! A client with a request in flight would otherwise wait for its request timeout, 30 to 60 s, before it looks for the
//! new leader. The blocked tasks own their sockets, so the sockets are found among the descriptors of the process.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};

use crate::os::platform;

/// The most waiting connections that are rejected on one listener in one call.
const REJECTED_MAX: usize = 4_096;

/// Shuts down every accepted connection on these local ports, and rejects the connections that wait to be accepted.
pub(super) fn disconnect_clients(ports: &[u16]) {
    let Some(descriptors) = platform::descriptors() else { return };
    for socket in descriptors.filter_map(duplicate_socket) {
        let socket = TcpStream::from(socket);
        if !socket.local_addr().is_ok_and(|address| ports.contains(&address.port())) {
            continue;
        }
        if socket.peer_addr().is_ok() {
            // The client may already have closed it.
            drop(socket.shutdown(Shutdown::Both));
        } else {
            // Listeners do not block, and a closed connection has nothing to accept.
            let listener = TcpListener::from(OwnedFd::from(socket));
            listener.incoming().take(REJECTED_MAX).map_while(Result::ok).for_each(drop);
        }
    }
}

/// A duplicate of this descriptor, if it is a socket. Closing a duplicate of a file could block, or
/// release its lock.
#[expect(unsafe_code, reason = "the descriptors belong to tasks that are blocked")]
fn duplicate_socket(number: RawFd) -> Option<OwnedFd> {
    // SAFETY: the number is not -1, and it is used only to query and duplicate the descriptor. If its owner has already
    // closed it, that fails or duplicates another descriptor; the caller identifies the duplicate by its own address
    // before acting on it.
    let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
    // Unlike `fstat`, this does not reach a stalled file system.
    rustix::net::sockopt::socket_type(descriptor).ok()?;
    descriptor.try_clone_to_owned().ok()
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[test]
    fn accepted_and_waiting_connections_end_on_the_given_port_only() {
        let [kafka, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let connect = |listener: &TcpListener| TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _served) = (connect(&kafka), kafka.accept().unwrap());
        let (mut unrelated, (mut other_end, _)) = (connect(&other), other.accept().unwrap());
        let waiting = connect(&kafka);
        kafka.set_nonblocking(true).unwrap();

        disconnect_clients(&[kafka.local_addr().unwrap().port()]);

        for mut client in [accepted, waiting] {
            client.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
            assert_eq!(client.read(&mut [0]).unwrap(), 0);
        }
        other_end.write_all(b"x").unwrap();
        assert_eq!(unrelated.read(&mut [0]).unwrap(), 1);
        connect(&kafka);
    }
}
