//! Exchanges frames that the caller encodes and decodes, on a connection that stays open for long.

use std::io::{self, Read as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::FRAME_LENGTH_BYTES;

use super::Connection;
use crate::deadline::Deadline;
use crate::error::ClientError;
use crate::security::Security;

/// A response's buffer grows by at most this much at once, because the announced length cannot be trusted. It exceeds
/// the usual size of a fetch response, which is then never moved. Pages become resident as bytes arrive.
pub(super) const GROWTH_BYTES_MAX: usize = 40 * 1024 * 1024;

/// How long a response may take even though its bytes keep arriving.
const TRANSFER_MAX: Duration = Duration::from_mins(10);

impl Connection {
    /// Sends a request frame with its length prefix, and returns the response frame without it, in a buffer that nothing
    /// else refers to. Fails if no byte arrives for `stall_max`. After an error, the connection must be discarded.
    ///
    /// `frame` may hold several requests; calls with an empty one then return the further responses. Each request is sent
    /// with a correlation id of its own, and its response is returned with the caller's.
    pub fn relay(&mut self, frame: &[u8], stall_max: Duration) -> Result<Bytes, ClientError> {
        let key = frame.get(FRAME_LENGTH_BYTES..).and_then(|header| header.first_chunk());
        let api = key.and_then(|key| ApiKey::from_key(i16::from_be_bytes(*key)));
        let request = api.map_or("a request", ApiKey::name);
        let mut prefix = [0; FRAME_LENGTH_BYTES];
        self.write_frame(frame, Deadline::after(stall_max))
            .and_then(|()| self.read_fully(&mut prefix, Deadline::after(stall_max)))
            .map_err(|source| self.io_error(request, source, stall_max))?;
        let length = self.response_length(request, prefix)?;
        let response = self.read_while_progressing(length, stall_max);
        response
            .and_then(|response| self.correlate(response))
            .map_err(|source| self.io_error(request, source, stall_max))
    }

    /// Returns the time between the first and the last byte of the response that was relayed last.
    pub fn transfer_time(&self) -> Duration {
        self.transfer_time
    }

    /// Authenticates again if the SASL session is about to expire, or has expired (KIP-368). After an error, the
    /// connection must be discarded.
    pub fn renew_session(&mut self, security: &Security, deadline: Deadline) -> Result<(), ClientError> {
        if self.is_session_expiring() {
            self.start_session(security, deadline)?;
        }
        Ok(())
    }

    /// Returns a second handle of the socket, with which another thread can shut it down.
    pub fn clone_socket(&self) -> Result<TcpStream, ClientError> {
        let socket = self.stream.socket().try_clone();
        socket.map_err(|source| ClientError::Connect { address: self.address.clone(), source })
    }

    fn read_while_progressing(&mut self, length: usize, stall_max: Duration) -> io::Result<Vec<u8>> {
        let transfer = Deadline::after(TRANSFER_MAX);
        self.stream.set_timeout(stall_max)?;
        let (mut response, mut filled) = (vec![0; length.min(GROWTH_BYTES_MAX)], 0);
        while filled < length {
            transfer.remaining().ok_or_else(|| io::Error::other("the response arrives too slowly"))?;
            if filled == response.len() {
                let growth = (length - filled).min(GROWTH_BYTES_MAX);
                response.reserve_exact(growth);
                response.resize(filled + growth, 0);
            }
            match self.stream.read(response.get_mut(filled..).unwrap_or_default()) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.transfer_time = TRANSFER_MAX.saturating_sub(transfer.remaining().unwrap_or_default());
        Ok(response)
    }
}
