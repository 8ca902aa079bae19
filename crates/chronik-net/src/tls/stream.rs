//! A connection's byte stream: a plain socket or TLS.
//!
//! Decryption and encryption use per-thread buffers, so that an idle connection owns no buffer. A connection keeps one
//! only while it has records to send or to decrypt. rustls copies each byte twice when it encrypts, and once when it
//! decrypts. This module adds only the copy into the reader's buffer, apart from small slices and partial records.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, BytesMut};
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, InsufficientSizeError, UnbufferedStatus,
};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

/// The bytes read and decrypted at a time: eight maximum-size records.
const INCOMING_BYTES: usize = 8 * RECORD_BYTES_MAX;
/// The maximum record size: 16 KiB plus the encryption overhead.
const RECORD_BYTES_MAX: usize = (16 << 10) + 256;
/// The bytes encrypted and written in one system call: eight records.
const PLAIN_BYTES_MAX: usize = 8 * (16 << 10);
/// A smaller slice is copied to share a record with its neighbours, which costs less than a record of its own.
const DIRECT_BYTES_MIN: usize = 8 << 10;

thread_local! {
    static INCOMING: Cell<Option<BytesMut>> = const { Cell::new(None) };
    static OUTGOING: Cell<Option<Vec<u8>>> = const { Cell::new(None) };
    static GATHERED: Cell<Option<Vec<u8>>> = const { Cell::new(None) };
}

/// Counts the bytes that this module copies, for tests.
fn copied(bytes: &[u8]) -> &[u8] {
    #[cfg(test)]
    tests::COPIED_BYTES.set(tests::COPIED_BYTES.get() + bytes.len());
    bytes
}

/// A plain or encrypted connection.
#[derive(Debug)]
pub enum Stream {
    /// Plaintext.
    Plain(TcpStream),
    /// TLS. As with OpenSSL, a write that returns `Pending` must be retried with the same bytes.
    Tls(Box<TlsStream>),
}

impl Stream {
    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &stream.socket,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(cx, buffer),
            Self::Tls(stream) => stream.poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_write(cx, bytes),
            Self::Tls(stream) => stream.poll_write(cx, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_write_vectored(cx, slices),
            Self::Tls(stream) => stream.poll_write(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_flush(cx),
            Self::Tls(stream) => stream.outgoing.poll_send(&mut stream.socket, cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Tls(stream) => {
                stream.send_close_notify();
                ready!(stream.outgoing.poll_send(&mut stream.socket, cx))?;
                Pin::new(&mut stream.socket).poll_shutdown(cx)
            }
        }
    }
}

/// A TLS connection.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent states of the input and the output")]
pub struct TlsStream {
    socket: TcpStream,
    session: Session,
    /// Received bytes that are not decrypted yet: a partial record, or records that did not fit the caller's buffer.
    undecrypted: BytesMut,
    /// Whether `undecrypted` is a thread's buffer.
    has_thread_buffer: bool,
    /// Whether `undecrypted` may contain a complete record.
    may_have_record: bool,
    /// Decrypted bytes that have not been read yet.
    plain: Vec<u8>,
    /// The read position in `plain`.
    plain_read: usize,
    outgoing: Outgoing,
    /// How many bytes of the pending write are already encrypted in `outgoing`.
    accepted: usize,
    /// The peer will send nothing more.
    has_ended: bool,
    has_sent_close_notify: bool,
}

/// Either end of a connection.
enum Session {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

/// Encrypted records that wait to be written.
#[derive(Debug, Default)]
struct Outgoing {
    /// `sent..end` is unsent. The buffer keeps its length, so that it is not zeroed for each write.
    bytes: Vec<u8>,
    sent: usize,
    end: usize,
}

impl Outgoing {
    fn is_empty(&self) -> bool {
        self.end == 0
    }

    fn unsent(&self) -> &[u8] {
        self.bytes.get(self.sent..self.end).unwrap_or_default()
    }

    /// Lets `write` append to the buffer. If the slice is too small, `write` returns the size that it needs and is
    /// called again.
    fn append(&mut self, mut write: impl FnMut(&mut [u8]) -> Result<usize, Option<usize>>) -> io::Result<()> {
        if self.is_empty() {
            // The connection may be dropped by an exiting thread, whose thread-locals are gone.
            self.bytes = OUTGOING.try_with(Cell::take).ok().flatten().unwrap_or_default();
        }
        loop {
            match write(self.bytes.get_mut(self.end..).unwrap_or_default()) {
                Ok(written) => {
                    self.end += written;
                    return Ok(());
                }
                Err(Some(required)) if self.bytes.len() < self.end + required => {
                    self.bytes.resize(self.end + required, 0);
                }
                Err(_) => return Err(io::Error::other("the connection's TLS keys are exhausted")),
            }
        }
    }

    fn poll_send(&mut self, socket: &mut TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let rest @ [_, ..] = self.unsent() {
            match ready!(Pin::new(&mut *socket).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        (self.sent, self.end) = (0, 0);
        if self.bytes.capacity() > 0 {
            OUTGOING.set(Some(std::mem::take(&mut self.bytes)));
        }
        Poll::Ready(Ok(()))
    }
}

/// The state of the session after one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// There may be more to process.
    Continue,
    /// More input is needed. Any pending output has been encrypted.
    Done,
    /// The handshake needs more input before anything can be encrypted.
    Handshaking,
    /// The peer will send nothing more.
    Ended,
}

/// The output to encrypt as soon as the session allows it.
#[derive(Clone, Copy, Debug)]
enum Output<'a> {
    None,
    Data(&'a [u8]),
    /// The `close_notify` alert.
    CloseNotify,
}

/// The common interface of rustls' client and server connections.
trait Records {
    type Data;
    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data>;
}

impl Records for UnbufferedServerConnection {
    type Data = ServerConnectionData;
    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

impl Records for UnbufferedClientConnection {
    type Data = ClientConnectionData;
    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

/// Processes the next record. Also returns how many bytes of `incoming` were consumed.
fn step<R: Records>(
    records: &mut R,
    incoming: &mut [u8],
    outgoing: &mut Outgoing,
    output: Output<'_>,
    take: &mut dyn FnMut(&[u8]),
) -> (usize, io::Result<Step>) {
    let UnbufferedStatus { mut discard, state } = records.process(incoming);
    let outcome = match state {
        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        Ok(ConnectionState::EncodeTlsData(mut data)) => outgoing
            .append(|space| {
                data.encode(space).map_err(|error| match error {
                    EncodeError::InsufficientSize(InsufficientSizeError { required_size }) => {
                        Some(required_size)
                    }
                    EncodeError::AlreadyEncoded => None,
                })
            })
            .map(|()| Step::Continue),
        Ok(ConnectionState::TransmitTlsData(data)) => {
            // The data is in `outgoing`, ahead of anything that is encrypted later.
            data.done();
            Ok(Step::Continue)
        }
        Ok(ConnectionState::ReadTraffic(mut traffic)) => {
            let mut outcome = Ok(Step::Continue);
            while let Some(record) = traffic.next_record() {
                match record {
                    Ok(record) => {
                        discard += record.discard;
                        take(record.payload);
                    }
                    Err(error) => outcome = Err(io::Error::new(io::ErrorKind::InvalidData, error)),
                }
            }
            outcome
        }
        Ok(ConnectionState::WriteTraffic(mut traffic)) => {
            let encrypted = |written: Result<usize, EncryptError>| {
                written.map_err(|error| match error {
                    EncryptError::InsufficientSize(InsufficientSizeError { required_size }) => {
                        Some(required_size)
                    }
                    EncryptError::EncryptExhausted => None,
                })
            };
            let queued = match output {
                Output::None => Ok(()),
                Output::Data(plain) => outgoing.append(|space| encrypted(traffic.encrypt(plain, space))),
                Output::CloseNotify => outgoing.append(|space| encrypted(traffic.queue_close_notify(space))),
            };
            queued.map(|()| Step::Done)
        }
        Ok(ConnectionState::BlockedHandshake) => Ok(Step::Handshaking),
        Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => Ok(Step::Ended),
        Ok(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "data came before the handshake")),
    };
    (discard, outcome)
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Server(_) => "Server",
            Self::Client(_) => "Client",
        })
    }
}

impl Session {
    fn step(
        &mut self,
        incoming: &mut [u8],
        outgoing: &mut Outgoing,
        output: Output<'_>,
        take: &mut dyn FnMut(&[u8]),
    ) -> (usize, io::Result<Step>) {
        match self {
            Self::Server(records) => step(records, incoming, outgoing, output, take),
            Self::Client(records) => step(records, incoming, outgoing, output, take),
        }
    }

    fn wants_write(&self) -> bool {
        match self {
            Self::Server(records) => records.wants_write(),
            Self::Client(records) => records.wants_write(),
        }
    }

    fn is_handshaking(&self) -> bool {
        match self {
            Self::Server(records) => records.is_handshaking(),
            Self::Client(records) => records.is_handshaking(),
        }
    }
}

impl TlsStream {
    /// Runs the server handshake, after the client's first byte has arrived. On failure the client gets an alert.
    pub async fn accept(socket: TcpStream, config: Arc<ServerConfig>) -> io::Result<Self> {
        let session = UnbufferedServerConnection::new(config).map_err(io::Error::other)?;
        Self::open(socket, Session::Server(session)).await
    }

    /// Runs the client handshake. `name` is used to verify the certificate.
    pub async fn connect(
        socket: TcpStream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        let session = UnbufferedClientConnection::new(config, name).map_err(io::Error::other)?;
        Self::open(socket, Session::Client(session)).await
    }

    async fn open(socket: TcpStream, session: Session) -> io::Result<Self> {
        let mut stream = Self {
            socket,
            session,
            undecrypted: BytesMut::new(),
            has_thread_buffer: false,
            // The client sends first.
            may_have_record: true,
            plain: Vec::new(),
            plain_read: 0,
            outgoing: Outgoing::default(),
            accepted: 0,
            has_ended: false,
            has_sent_close_notify: false,
        };
        poll_fn(|cx| stream.poll_open(cx)).await?;
        Ok(stream)
    }

    /// The peer's certificate chain or raw public key.
    pub(crate) fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        match &self.session {
            Session::Server(records) => records.peer_certificates(),
            Session::Client(records) => records.peer_certificates(),
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.session.is_handshaking() {
            if self.has_ended {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            ready!(self.poll_turn(cx, &mut ReadBuf::new(&mut [])))?;
        }
        self.outgoing.poll_send(&mut self.socket, cx)
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        loop {
            let rest = self.plain.get(self.plain_read..).unwrap_or_default();
            let taken = rest.len().min(buffer.remaining());
            buffer.put_slice(copied(rest.get(..taken).unwrap_or_default()));
            self.plain_read += taken;
            if self.plain_read == self.plain.len() {
                (self.plain, self.plain_read) = (Vec::new(), 0);
            }
            if filled < buffer.filled().len() || self.has_ended || buffer.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_turn(cx, buffer))?;
        }
    }

    /// Decrypts received records. Bytes that do not fit `buffer` are kept in `plain`.
    fn poll_turn(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // Flush pending output if possible, without waiting for it.
        if !self.outgoing.is_empty()
            && let Poll::Ready(sent) = self.outgoing.poll_send(&mut self.socket, cx)
        {
            sent?;
            if 0 < self.accepted {
                // A writer is waiting for these bytes to be sent, and the socket will no longer wake it.
                cx.waker().wake_by_ref();
            }
        }
        let outcome = self.poll_incoming(cx, buffer);
        self.return_buffer();
        if matches!(outcome, Poll::Ready(Err(_)))
            && let Poll::Ready(Err(error)) = self.outgoing.poll_send(&mut self.socket, cx)
        {
            tracing::trace!("An alert was not sent: {error}");
        }
        outcome
    }

    fn poll_incoming(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.may_have_record {
            let space_bytes = INCOMING_BYTES.saturating_sub(self.undecrypted.len());
            if space_bytes == 0 {
                let text = "a fragmented handshake exceeds the receive buffer";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, text)));
            }
            ready!(self.socket.poll_read_ready(cx))?;
            let mut incoming = INCOMING.take().unwrap_or_default();
            incoming.reserve(INCOMING_BYTES);
            incoming.extend_from_slice(copied(&self.undecrypted));
            (self.undecrypted, self.has_thread_buffer) = (incoming, true);
            let mut space = (&mut self.undecrypted).limit(space_bytes);
            if ready!(poll_read_buf(Pin::new(&mut self.socket), cx, &mut space))? == 0 {
                // Requests carry their length, so a close without `close_notify` cannot make a truncated request look
                // complete.
                self.has_ended = true;
                return Poll::Ready(Ok(()));
            }
        }
        let mut incoming = std::mem::take(&mut self.undecrypted);
        let rest_bytes = self.decrypt(&mut incoming, buffer)?.len();
        incoming.advance(incoming.len() - rest_bytes);
        self.undecrypted = incoming;
        Poll::Ready(Ok(()))
    }

    /// Gives up the receive buffer, unless it holds several records. A partial record may wait for a long time.
    fn return_buffer(&mut self) {
        if self.may_have_record && RECORD_BYTES_MAX < self.undecrypted.len() {
            return;
        }
        if std::mem::take(&mut self.has_thread_buffer) {
            let rest = BytesMut::from(copied(&self.undecrypted));
            let mut incoming = std::mem::replace(&mut self.undecrypted, rest);
            incoming.clear();
            INCOMING.set(Some(incoming));
        } else if self.undecrypted.is_empty() {
            self.undecrypted = BytesMut::new();
        }
    }

    /// Decrypts records until `buffer` is full, and returns the remaining input.
    fn decrypt<'r>(&mut self, mut rest: &'r mut [u8], buffer: &mut ReadBuf<'_>) -> io::Result<&'r [u8]> {
        let plain = &mut self.plain;
        let is_full = Cell::new(false);
        let mut take = |bytes: &[u8]| {
            let (now, later) = bytes.split_at(bytes.len().min(buffer.remaining()));
            buffer.put_slice(copied(now));
            plain.extend_from_slice(copied(later));
            is_full.set(buffer.remaining() == 0);
        };
        loop {
            let (done, outcome) = self.session.step(rest, &mut self.outgoing, Output::None, &mut take);
            rest = std::mem::take(&mut rest).get_mut(done..).unwrap_or_default();
            let step = match outcome {
                Ok(step) => step,
                Err(error) => {
                    // Extract only the alert: one more step would make rustls read records of a failed session. The
                    // session still refers to the remaining input.
                    let mut alerting = Ok(Step::Continue);
                    while self.session.wants_write() && matches!(alerting, Ok(Step::Continue)) {
                        let done;
                        (done, alerting) =
                            self.session.step(rest, &mut self.outgoing, Output::None, &mut take);
                        rest = std::mem::take(&mut rest).get_mut(done..).unwrap_or_default();
                    }
                    // The session must not be used again.
                    (self.has_ended, self.has_sent_close_notify) = (true, true);
                    return Err(error);
                }
            };
            self.may_have_record = match step {
                Step::Continue if is_full.get() => true,
                Step::Continue => continue,
                Step::Done | Step::Handshaking => false,
                Step::Ended => {
                    self.has_ended = true;
                    false
                }
            };
            return Ok(rest);
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.accepted == 0 {
            let mut gathered = GATHERED.take().unwrap_or_default();
            let accepted = self.encrypt(slices, &mut gathered);
            GATHERED.set(Some(gathered));
            self.accepted = accepted?;
        }
        ready!(self.outgoing.poll_send(&mut self.socket, cx))?;
        Poll::Ready(Ok(std::mem::take(&mut self.accepted)))
    }

    /// Encrypts one write's worth of data. Neighbouring small slices are first combined in `gathered`.
    fn encrypt(&mut self, slices: &[IoSlice<'_>], gathered: &mut Vec<u8>) -> io::Result<usize> {
        let mut space_bytes = PLAIN_BYTES_MAX;
        for run in slices.chunk_by(|one, next| one.len().max(next.len()) < DIRECT_BYTES_MIN) {
            let plain = if let [only] = run {
                only.get(..space_bytes).unwrap_or(only)
            } else {
                gathered.clear();
                for slice in run {
                    gathered.extend_from_slice(copied(
                        slice.get(..space_bytes - gathered.len()).unwrap_or(slice),
                    ));
                }
                gathered.as_slice()
            };
            if !plain.is_empty() {
                self.queue_output(Output::Data(plain))?;
            }
            space_bytes -= plain.len();
        }
        Ok(PLAIN_BYTES_MAX - space_bytes)
    }

    /// Encrypts `output`, and appends it to the outgoing records.
    fn queue_output(&mut self, output: Output<'_>) -> io::Result<()> {
        // The session has not seen the records after the last one that was read, and would decrypt them first. It may
        // refer to any other input, which is the start of a handshake message.
        let seen: &mut [u8] = if self.may_have_record { &mut [] } else { &mut self.undecrypted };
        let mut done = 0;
        let outcome = loop {
            let rest = seen.get_mut(done..).unwrap_or_default();
            let mut take = |bytes: &[u8]| self.plain.extend_from_slice(copied(bytes));
            let (step_done, outcome) = self.session.step(rest, &mut self.outgoing, output, &mut take);
            done += step_done;
            match outcome {
                Ok(Step::Continue) => {}
                Ok(Step::Done) => break Ok(()),
                Ok(Step::Ended) if !self.has_ended => self.has_ended = true,
                Ok(Step::Handshaking | Step::Ended) => break Err(io::ErrorKind::BrokenPipe.into()),
                Err(error) => break Err(error),
            }
        };
        self.undecrypted.advance(done.min(self.undecrypted.len()));
        if outcome.is_err() {
            (self.has_ended, self.has_sent_close_notify) = (true, true);
        }
        outcome
    }

    fn send_close_notify(&mut self) {
        if !self.has_sent_close_notify && !self.session.is_handshaking() {
            self.has_sent_close_notify = true;
            if let Err(error) = self.queue_output(Output::CloseNotify) {
                tracing::trace!("Closing a connection without close_notify: {error}");
            }
        }
    }
}

impl Drop for TlsStream {
    /// Sends `close_notify`, because OpenSSL clients report a connection that closes without it as broken.
    fn drop(&mut self) {
        if self.outgoing.is_empty() {
            self.send_close_notify();
            // Best effort: the alert is lost if the socket is full.
            drop(self.socket.try_write(self.outgoing.unsent()));
        }
    }
}

#[cfg(test)]
mod tests;
