//! Asks a node that does not serve clients yet what it is waiting for.
//!
//! Such a node leaves every request unanswered, except [`STARTUP_PROBE`]. That is an ordinary ApiVersions request, so it
//! is harmless to any other broker. The response is one line of text that begins with [`STARTUP_PREFIX`].

use std::io::{BufRead as _, BufReader, Read as _, Write as _};

use crate::address::Address;
use crate::deadline::Deadline;
use crate::dial::dial;

/// ApiVersions in version 0, with correlation id 1 and a client id of its own.
pub const STARTUP_PROBE: &[u8] = b"\0\0\0\x1f\0\x12\0\0\0\0\0\x01\0\x15chronik-startup-probe";
/// The beginning of the response.
pub const STARTUP_PREFIX: &str = "starting: ";
/// The most that is read of a response.
const RESPONSE_BYTES_MAX: u64 = 4_096;

/// Returns why the node at `address` does not serve yet, or `None` if it does not say.
pub fn startup_reason(address: &Address, deadline: Deadline) -> Option<String> {
    let mut socket = dial(address, deadline).ok()?;
    socket.set_read_timeout(Some(deadline.remaining()?)).ok()?;
    socket.write_all(STARTUP_PROBE).ok()?;
    let mut prefix = [0; STARTUP_PREFIX.len()];
    socket.read_exact(&mut prefix).ok().filter(|()| prefix == STARTUP_PREFIX.as_bytes())?;
    BufReader::new(socket.take(RESPONSE_BYTES_MAX)).lines().next()?.ok()
}

#[cfg(test)]
mod tests {
    use chronik_protocol::frame::encode_request;
    use chronik_protocol::messages::ApiVersionsRequest;

    use super::*;

    #[test]
    fn probe_is_a_valid_request() {
        let request = encode_request(1, Some("chronik-startup-probe"), &ApiVersionsRequest::default(), 0);
        assert_eq!(request.unwrap(), STARTUP_PROBE);
    }
}
