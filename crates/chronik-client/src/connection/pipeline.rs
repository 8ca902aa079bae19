//! Keeps several requests in flight on one connection, without blocking.

use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use chronik_protocol::frame::{self, FRAME_LENGTH_BYTES};

use super::relay::GROWTH_BYTES_MAX;
use super::{CLIENT_ID, Connection, short_name};
use crate::error::ClientError;
use crate::request::Ask;

/// A connection for requests of one API, whose responses arrive in the same order.
///
/// No method waits: the caller polls the [socket](Self::socket), limits the requests in flight, and applies a timeout.
/// After an error, the pipeline must be discarded.
#[derive(Debug)]
pub struct Pipeline<Q> {
    connection: Connection,
    version: i16,
    /// The request frames that are not completely written. They are among those in flight.
    unwritten: VecDeque<Bytes>,
    /// The buffer of the next response's length prefix or, once that is known, of the response.
    incoming: Vec<u8>,
    filled: usize,
    length: Option<usize>,
    api: PhantomData<fn(Q)>,
}

impl<Q: Ask> Pipeline<Q> {
    /// Takes over a connection that has no request in flight.
    pub fn new(connection: Connection) -> Result<Self, ClientError> {
        let version = connection.required_version::<Q>()?;
        let pipeline = Self {
            connection,
            version,
            unwritten: VecDeque::new(),
            incoming: Vec::new(),
            filled: 0,
            length: None,
            api: PhantomData,
        };
        pipeline.socket().set_nonblocking(true).map_err(|source| pipeline.io_error(source))?;
        Ok(pipeline)
    }

    /// Returns the socket, to wait until it is readable or, if [`Self::wants_write`], writable.
    pub fn socket(&self) -> &TcpStream {
        self.connection.stream.socket()
    }

    /// Returns whether bytes wait for the socket to become writable.
    pub fn wants_write(&self) -> bool {
        !self.unwritten.is_empty() || self.connection.stream.has_unsent()
    }

    /// Returns whether the SASL session is about to expire. The caller should then await its responses, and reconnect.
    pub fn is_expiring(&self) -> bool {
        self.connection.is_session_expiring()
    }

    /// Returns the error for a node that has not responded within `limit`.
    pub fn timeout_error(&self, limit: Duration) -> ClientError {
        self.connection.io_error(short_name::<Q>(), io::ErrorKind::TimedOut.into(), limit)
    }

    /// Queues a request for [`Self::flush`].
    pub fn push(&mut self, request: Q) -> Result<(), ClientError> {
        let id = self.connection.correlation_ids.next();
        let frame = frame::encode_request(id, Some(CLIENT_ID), &request.fit(self.version), self.version);
        self.unwritten.push_back(frame.map_err(|source| self.connection.protocol_error::<Q>(source))?);
        Ok(())
    }

    /// Writes as much of the queued requests as the socket accepts.
    pub fn flush(&mut self) -> Result<(), ClientError> {
        while self.wants_write() {
            let next = self.unwritten.front().map_or(&[][..], |frame| frame);
            let written = self.connection.stream.try_write(next);
            let Some(count) = self.unless_blocked(written)? else { break };
            if let Some(frame) = self.unwritten.front_mut() {
                frame.advance(count);
            }
            self.unwritten.pop_front_if(|frame| frame.is_empty());
        }
        Ok(())
    }

    /// Returns the response to the oldest request in flight, or `None` if it has not arrived completely. Call it until it
    /// returns `None` before waiting for the socket, because TLS may have buffered further responses.
    pub fn receive(&mut self) -> Result<Option<Q::Answer>, ClientError> {
        loop {
            let wanted = self.length.unwrap_or(FRAME_LENGTH_BYTES);
            if self.filled == wanted {
                let complete = std::mem::take(&mut self.incoming);
                self.filled = 0;
                if self.length.take().is_some() {
                    let response =
                        self.connection.correlate(complete).map_err(|source| self.io_error(source))?;
                    return self.connection.decode::<Q>(&response, self.version).map(Some);
                }
                let prefix = complete.first_chunk().copied().unwrap_or_default();
                self.length = Some(self.connection.response_length(short_name::<Q>(), prefix)?);
                continue;
            }
            if self.filled == self.incoming.len() {
                self.incoming.resize(wanted.min(self.filled + GROWTH_BYTES_MAX), 0);
            }
            let read =
                self.connection.stream.try_read(self.incoming.get_mut(self.filled..).unwrap_or_default());
            match self.unless_blocked(read)? {
                None => return Ok(None),
                Some(0) => return Err(self.io_error(io::ErrorKind::UnexpectedEof.into())),
                Some(count) => self.filled += count,
            }
        }
    }

    fn unless_blocked(&self, result: io::Result<usize>) -> Result<Option<usize>, ClientError> {
        match result {
            Ok(count) => Ok(Some(count)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(self.io_error(error)),
        }
    }

    fn io_error(&self, source: io::Error) -> ClientError {
        self.connection.io_error(short_name::<Q>(), source, Duration::ZERO)
    }
}
