//! Splits a connection's byte stream into frames.
//!
//! Small frames are read in bulk into a per-thread buffer, and each is copied once into an allocation of its exact
//! length. So an idle connection owns no buffer, and a small frame that is parked or retained by a log does not keep a
//! large buffer alive. A frame that extends beyond the shared buffer is read directly into its own allocation. After a
//! large frame, only the start of the next is read into the shared buffer, so that a stream of large frames is never
//! copied.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, BytesMut};
use chronik_protocol::api::ApiKey;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::io::poll_read_buf;

use super::{Task, Turn};
use crate::budget::{Admission, Lease};
use crate::budgets::Peer;
use crate::close_reason::CloseReason;
use crate::limits::{
    FIRST_FRAME_BYTES_MAX, FRAME_BYTES_MIN, LARGE_UNAUTHENTICATED_BYTES_MAX, SMALL_UNAUTHENTICATED_BYTES_MAX,
};
use crate::listener_security::TLS_PREFIX;

/// The first bytes of common HTTP requests.
const HTTP_PREFIXES: [[u8; 4]; 5] = [*b"GET ", *b"HEAD", *b"POST", *b"PUT ", *b"PRI "];

/// The buffer that the connections of a thread read small frames into.
const SHARED_BUFFER_BYTES: usize = 64 * 1024;

/// A frame of this length or more is followed by a read of [`AFTER_LARGE_BYTES`] only.
pub(super) const LARGE_FRAME_BYTES: usize = 16 * 1024;

/// The size of the read into the shared buffer after a large frame.
const AFTER_LARGE_BYTES: usize = 64;

/// The growth step of a frame whose memory is not allocated up front.
const GROWTH_BYTES: usize = 4 * 1024;

/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

thread_local! {
    static SHARED_BUFFER: Cell<Option<Box<[u8]>>> = const { Cell::new(None) };
}

/// The receiving side.
#[derive(Default)]
pub(super) struct Receiver {
    /// Bytes that have arrived and are not yet part of a frame. Empty while a frame is being read.
    pub(super) stash: BytesMut,
    pub(super) frame: Option<PartialFrame>,
    /// A complete frame that waits for all earlier responses, or for response memory. The socket is not read while this
    /// is set.
    pub(super) held: Option<PartialFrame>,
    /// Ready when the response budget may admit the held frame.
    pub(super) response_wait: Option<oneshot::Receiver<Lease>>,
    /// The length of a frame that waits for memory, and the receiver of its lease.
    pub(super) waiting: Option<(usize, oneshot::Receiver<Lease>)>,
    /// A request on this connection has completed, so the peer is a Kafka client.
    pub(super) is_kafka_client: bool,
    pub(super) after_large: bool,
}

impl Receiver {
    /// Whether no part of a request has arrived.
    pub(super) fn is_empty(&self) -> bool {
        self.stash.is_empty() && self.frame.is_none() && self.waiting.is_none()
    }
}

pub(super) struct PartialFrame {
    pub(super) bytes: BytesMut,
    pub(super) length: usize,
    pub(super) lease: Lease,
}

impl PartialFrame {
    fn missing(&self) -> usize {
        self.length.saturating_sub(self.bytes.len())
    }
}

impl Task {
    /// Takes one step in reading and running requests. Returns true if it made progress.
    pub(super) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        turn: &mut Turn,
    ) -> Result<bool, CloseReason> {
        if let Some((length, waiting)) = &mut self.receiver.waiting {
            let length = *length;
            match Pin::new(waiting).poll(cx) {
                Poll::Pending => return Ok(false),
                Poll::Ready(lease) => {
                    self.receiver.waiting = None;
                    // The budget never drops a waiter without granting its lease.
                    let lease = lease.map_err(|_| CloseReason::ShuttingDown)?;
                    self.begin_frame(length, lease);
                }
            }
        }
        // If a frame has begun, the stash belongs to it: its lease arrived after its first bytes.
        let can_use_stash = self.receiver.frame.is_some() || !self.only_length_missing();
        if !self.receiver.stash.is_empty() && can_use_stash {
            let stash = self.receiver.stash.split();
            let consumed = self.consume(&stash, turn)?;
            self.receiver.stash = stash;
            self.receiver.stash.advance(consumed);
            if self.receiver.stash.is_empty() {
                self.receiver.stash = BytesMut::new();
            }
            if consumed > 0 || self.receiver.waiting.is_some() {
                return Ok(true);
            }
        }
        self.poll_socket(cx, turn)
    }

    /// Whether the stash is too short to contain the next frame's length.
    fn only_length_missing(&self) -> bool {
        self.receiver.stash.len() < LENGTH_BYTES
    }

    fn poll_socket(&mut self, cx: &mut Context<'_>, turn: &mut Turn) -> Result<bool, CloseReason> {
        if let Some(frame) = &mut self.receiver.frame {
            let missing = frame.missing();
            if frame.bytes.len() == frame.bytes.capacity() {
                frame.bytes.reserve(missing.min(GROWTH_BYTES));
            }
            let stream = Pin::new(&mut self.stream);
            match poll_read_buf(stream, cx, &mut (&mut frame.bytes).limit(missing)) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Err(error)) => return Err(CloseReason::Receive(error)),
                Poll::Ready(Ok(0)) => return Err(CloseReason::ClientClosed),
                Poll::Ready(Ok(read)) => turn.bytes += read,
            }
            if frame.missing() == 0 {
                self.finish_frame(turn)?;
            }
            return Ok(true);
        }

        let mut shared =
            SHARED_BUFFER.take().unwrap_or_else(|| vec![0; SHARED_BUFFER_BYTES].into_boxed_slice());
        let outcome = self.poll_shared(cx, turn, &mut shared);
        SHARED_BUFFER.set(Some(shared));
        outcome
    }

    fn poll_shared(
        &mut self,
        cx: &mut Context<'_>,
        turn: &mut Turn,
        shared: &mut [u8],
    ) -> Result<bool, CloseReason> {
        let stashed = self.receiver.stash.len();
        let end = if self.receiver.after_large { stashed + AFTER_LARGE_BYTES } else { shared.len() };
        let Some(space) = shared.get_mut(..end).filter(|space| stashed < space.len()) else {
            // The stash exceeds the buffer. It is waiting for a request slot or for memory, not for the socket.
            return Ok(false);
        };
        let mut buffer = ReadBuf::new(space);
        buffer.put_slice(&self.receiver.stash);
        match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
            Poll::Pending => return Ok(false),
            Poll::Ready(Err(error)) => return Err(CloseReason::Receive(error)),
            Poll::Ready(Ok(())) => {}
        }
        let filled = buffer.filled();
        if filled.len() == stashed {
            return Err(CloseReason::ClientClosed);
        }
        turn.bytes += filled.len() - stashed;
        self.deadlines.active_at = Instant::now();
        self.receiver.stash = BytesMut::new();
        self.receiver.after_large = false;
        let consumed = self.consume(filled, turn)?;
        if let Some(rest) = filled.get(consumed..)
            && !rest.is_empty()
        {
            self.receiver.stash = BytesMut::from(rest);
        }
        Ok(true)
    }

    /// Extracts and runs as many frames from `input` as possible. Returns the number of bytes consumed.
    fn consume(&mut self, input: &[u8], turn: &mut Turn) -> Result<usize, CloseReason> {
        let mut rest = input;
        while !rest.is_empty() && self.receiver.waiting.is_none() {
            if let Some(frame) = &mut self.receiver.frame {
                let taken = frame.missing().min(rest.len());
                let (head, tail) = rest.split_at(taken);
                frame.bytes.extend_from_slice(head);
                rest = tail;
                if frame.missing() == 0 {
                    self.finish_frame(turn)?;
                }
                continue;
            }
            if turn.is_over() || !self.may_start_request() {
                break;
            }
            let Some(length) = self.frame_length(rest)? else { break };
            rest.advance(LENGTH_BYTES);
            if length == 0 {
                self.begin_frame(0, self.shared.budgets.requests.count(0));
                self.finish_frame(turn)?;
                continue;
            }
            if let Some(unauthenticated) = &mut self.unauthenticated {
                unauthenticated.large_frame = None;
                if SMALL_UNAUTHENTICATED_BYTES_MAX < length {
                    let bytes =
                        u32::try_from(length.min(LARGE_UNAUTHENTICATED_BYTES_MAX)).unwrap_or(u32::MAX);
                    let permit =
                        std::sync::Arc::clone(&self.shared.large_logins).try_acquire_many_owned(bytes);
                    unauthenticated.large_frame = Some(permit.map_err(|_| CloseReason::LargeLogins)?);
                }
                // Unauthenticated connections are bounded by count instead, so that they cannot use up the clients'
                // budget.
                let lease = self.shared.budgets.requests.count(0);
                self.begin_frame(length, lease);
                continue;
            }
            match self.shared.budgets.admit_frame(self.peer, length as u64, self.outbox.open_count() == 0) {
                Admission::Granted(lease) => self.begin_frame(length, lease),
                Admission::Waiting(receiver) => self.receiver.waiting = Some((length, receiver)),
            }
        }
        Ok(input.len() - rest.len())
    }

    /// The length of the frame that `input` begins with, or `None` if more bytes are needed.
    fn frame_length(&mut self, mut input: &[u8]) -> Result<Option<usize>, CloseReason> {
        let Ok(length) = input.try_get_i32() else { return Ok(None) };
        let announced = i64::from(length);
        let max = self.shared.limits.frame_bytes_max;
        if !self.receiver.is_kafka_client && announced >> 16 == TLS_PREFIX {
            return Err(CloseReason::OtherProtocol { actual: "with TLS", wanted: "PLAINTEXT" });
        }
        if !self.receiver.is_kafka_client && HTTP_PREFIXES.contains(&length.to_be_bytes()) {
            return Err(CloseReason::Http);
        }
        // A GSSAPI client acknowledges the server's proof with an empty token.
        let min = if self.connection.expects_token() { 0 } else { FRAME_BYTES_MIN };
        let length = usize::try_from(length)
            .ok()
            .filter(|length| min <= *length)
            .ok_or(CloseReason::FrameTooShort { length: announced })?;
        if let Some(max) =
            self.unauthenticated.as_ref().map(|it| it.frame_bytes_max).filter(|max| *max < length)
        {
            return Err(CloseReason::LoginTooLong { length: announced, max });
        }
        if length > max {
            return Err(CloseReason::FrameTooLong { length: announced, max });
        }
        if self.peer == Peer::Unknown && !self.identify_peer(input, length) {
            return Ok(None);
        }
        if !self.receiver.is_kafka_client && self.peer != Peer::Node && length > FIRST_FRAME_BYTES_MAX {
            let Ok(api_key) = input.try_get_i16() else { return Ok(None) };
            if ApiKey::from_key(api_key).is_none() {
                return Err(CloseReason::FirstFrameTooLong { length: announced });
            }
        }
        Ok(Some(length))
    }

    /// Decides from the beginning of the first frame whether a node or a client sends it, and so which budget pays for
    /// it. Returns false if more of the frame is needed.
    fn identify_peer(&mut self, input: &[u8], length: usize) -> bool {
        let beginning = input.get(..length).unwrap_or(input);
        let is_node = if self.trusts_unauthenticated_nodes {
            self.shared.service.is_from_node(beginning)
        } else {
            Some(false)
        };
        match is_node {
            None if beginning.len() < length => return false,
            None | Some(false) => self.peer = Peer::Client,
            Some(true) => {
                self.peer = Peer::Node;
                self.permit.convert_to_node();
                self.registration.convert_to_node();
            }
        }
        true
    }

    fn begin_frame(&mut self, length: usize, lease: Lease) {
        // For an unauthenticated client, memory is allocated only as its bytes arrive.
        let capacity = if self.unauthenticated.is_some() { 0 } else { length };
        self.shared.service.expect_frame(capacity);
        self.receiver.frame = Some(PartialFrame { bytes: BytesMut::with_capacity(capacity), length, lease });
        self.deadlines.frame_progress = None;
    }
}
