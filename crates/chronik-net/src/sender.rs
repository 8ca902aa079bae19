//! Writes the responses of one connection, batching many parts and responses into one system call.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use chronik_broker::{Response, ResponsePart};
use chronik_disk::DiskFile;
use tokio::io::{AsyncWrite as _, ReadBuf};

use crate::budget::Lease;
use crate::budgets::Budgets;
use crate::file_region::{self, CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, ChunkBuffer, ColdRead};
use crate::limits::FileSend;
use crate::sendfile;
use crate::tls::Stream;

/// The parts passed to one system call. Linux allows 1,024, but beyond a few dozen the call's overhead is negligible.
const SLICES_MAX: usize = 64;

/// Parts up to this total size are copied into one buffer, such as the responses to five produce requests.
const JOINED_BYTES_MAX: usize = 1024;

/// The memory of a part's entry in the queue.
pub(super) const PART_BYTES: u64 = size_of::<Part>() as u64;

/// A chunk takes at most this fraction of the unused chunk budget. So chunks get smaller as more connections hold one.
const CHUNK_DIVISOR: u64 = 32;

/// The capacity that an empty queue keeps.
const IDLE_PARTS_MAX: usize = 64;

/// The unsent data of one connection.
pub(crate) struct Sender {
    budgets: Arc<Budgets>,
    /// Covers `memory_bytes` while the queue is not empty.
    lease: Option<Lease>,
    /// The sum over the parts in the queue.
    memory_bytes: u64,
    file_send: FileSend,
    queue: VecDeque<Part>,
    queued_bytes: u64,
    /// A blocking read of the next chunk of the first file region.
    cold_read: Option<ColdRead>,
    /// The number of parts that were pushed after the last read-ahead.
    new_part_count: usize,
}

/// One part of a response.
struct Part {
    data: Data,
    /// Its share of the response budget.
    memory_bytes: u64,
}

/// The memory that a part of a response holds until it is sent.
pub(super) fn memory_bytes(part: &ResponsePart) -> u64 {
    match part {
        ResponsePart::Bytes(bytes) => PART_BYTES + bytes.len() as u64,
        ResponsePart::File { .. } => PART_BYTES,
    }
}

/// A piece of a file region in memory, of which `start..end` is unsent.
struct Chunk {
    buffer: ChunkBuffer,
    start: usize,
    end: usize,
    _lease: Lease,
}

enum Data {
    Bytes(Bytes),
    Chunk(Box<Chunk>),
    File { file: Arc<dyn DiskFile>, position: u64, len_bytes: u64 },
}

impl Data {
    /// The bytes that can be written from memory; empty for a file region.
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Chunk(chunk) => chunk.buffer.bytes().get(chunk.start..chunk.end).unwrap_or_default(),
            Self::File { .. } => &[],
        }
    }
}

impl Sender {
    pub(crate) fn new(budgets: Arc<Budgets>, file_send: FileSend) -> Self {
        Self {
            budgets,
            lease: None,
            memory_bytes: 0,
            file_send,
            queue: VecDeque::new(),
            queued_bytes: 0,
            cold_read: None,
            new_part_count: 0,
        }
    }

    /// Bytes still to be sent, file regions included.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.queued_bytes
    }

    /// Whether all has been sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues a response. Its memory is released part by part.
    pub(crate) fn push(&mut self, response: Response, lease: Lease) {
        self.queue.reserve(response.parts.len());
        for part in response.parts {
            let len_bytes = part.len_bytes();
            if len_bytes == 0 {
                continue;
            }
            self.queued_bytes = self.queued_bytes.saturating_add(len_bytes);
            self.new_part_count = self.new_part_count.saturating_add(1);
            let memory_bytes = memory_bytes(&part);
            self.memory_bytes += memory_bytes;
            let data = match part {
                ResponsePart::Bytes(bytes) => Data::Bytes(bytes),
                ResponsePart::File { file, position, len_bytes } => Data::File { file, position, len_bytes },
            };
            self.queue.push_back(Part { data, memory_bytes });
        }
        self.lease.get_or_insert(lease);
        self.update_lease();
    }

    fn update_lease(&mut self) {
        if self.queue.is_empty() {
            self.lease = None;
            self.queue.shrink_to(IDLE_PARTS_MAX);
        } else if let Some(lease) = &mut self.lease {
            lease.resize(self.memory_bytes);
        }
    }

    /// How much of a file region is read at once.
    fn chunk_bytes(&self) -> usize {
        let unused_bytes =
            self.budgets.file_chunks.capacity_bytes().saturating_sub(self.budgets.file_chunks.used_bytes());
        // Rounded down to the size of a buffer.
        1 << clamp_chunk(unused_bytes / CHUNK_DIVISOR).max(CHUNK_BYTES_MIN).ilog2()
    }

    /// Sends as much as the socket accepts. Returns the number of bytes sent, or `Pending` if none were.
    pub(crate) fn poll_send(&mut self, stream: &mut Stream, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        let mut sent_bytes = 0;
        while !self.queue.is_empty() {
            match self.poll_step(stream, cx) {
                Poll::Ready(Ok(written)) => sent_bytes += written,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending if sent_bytes == 0 => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(sent_bytes))
    }

    fn poll_step(&mut self, stream: &mut Stream, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        if let Stream::Plain(socket) = stream
            && self.is_for_sendfile(0)
            && let Some(Part { data: Data::File { file, position, len_bytes }, .. }) = self.queue.front()
            && let sent @ 1.. =
                ready!(sendfile::poll_region(socket, cx, file.as_ref(), *position, *len_bytes))?
        {
            self.advance(sent);
            return Poll::Ready(Ok(sent as u64));
        }
        ready!(self.poll_load(cx))?;

        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut slice_count = 0;
        for (slice, part) in slices.iter_mut().zip(&self.queue) {
            let bytes = part.data.bytes();
            if bytes.is_empty() {
                break;
            }
            *slice = IoSlice::new(bytes);
            slice_count += 1;
        }
        let slices = slices.get(..slice_count).unwrap_or_default();
        let written = match stream {
            Stream::Plain(socket) if self.is_for_sendfile(slice_count) => {
                ready!(sendfile::poll_prefix(socket, cx, slices))?
            }
            Stream::Plain(_) | Stream::Tls(_) => ready!(poll_write(stream, cx, slices))?,
        };
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        self.advance(written);
        Poll::Ready(Ok(written as u64))
    }

    /// Whether the part at `index` is a region for which `sendfile` is tried first.
    fn is_for_sendfile(&self, index: usize) -> bool {
        self.cold_read.is_none()
            && matches!(self.queue.get(index), Some(Part { data: Data::File { file, len_bytes, .. }, .. })
                if sendfile::applies(self.file_send, file.as_ref(), *len_bytes))
    }

    /// Loads file regions until about one chunk is ready for the next write. Returns `Pending` only if nothing can be
    /// sent until a chunk is loaded.
    fn poll_load(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut before_bytes = 0;
        // Search only as far as one system call reaches. Otherwise a response of 100,000 small batches would be scanned
        // 1,500 times.
        for index in 0..SLICES_MAX {
            let Some(part) = self.queue.get(index) else { break };
            if matches!(part.data, Data::File { .. }) {
                // A cold read is always polled, because it may have been given a permit that others wait for.
                let is_enough = self.cold_read.is_none() && before_bytes >= self.chunk_bytes() / 2;
                if is_enough || (index > 0 && self.is_for_sendfile(index)) {
                    break;
                }
                if self.poll_chunk(cx, index)?.is_pending() {
                    return if index == 0 { Poll::Pending } else { Poll::Ready(Ok(())) };
                }
            }
            before_bytes += self.queue.get(index).map_or(0, |part| part.data.bytes().len());
        }
        Poll::Ready(Ok(()))
    }

    /// Loads a chunk of the first file region, which is at `index`.
    fn poll_chunk(&mut self, cx: &mut Context<'_>, index: usize) -> Poll<io::Result<()>> {
        let Some(Part { data: Data::File { file, position, len_bytes }, .. }) = self.queue.get(index) else {
            return Poll::Ready(Ok(()));
        };
        let position = *position;
        let (buffer, read) = if let Some(reading) = &mut self.cold_read {
            let done = ready!(reading.as_mut().poll(cx));
            self.cold_read = None;
            done?
        } else {
            let wanted = clamp_chunk(*len_bytes).min(self.chunk_bytes());
            let mut buffer = ChunkBuffer::new(wanted);
            let read =
                file.read_cached_at(buffer.bytes_mut().get_mut(..wanted).unwrap_or_default(), position)?;
            if read == 0 {
                // Reads that wait for a permit count too, or all of them would choose the largest chunk.
                let lease = self.budgets.file_chunks.count(buffer.bytes().len() as u64);
                drop(buffer);
                let permits = Arc::clone(&self.budgets.cold_reads);
                let read = file_region::read_cold(permits, Arc::clone(file), position, wanted);
                self.cold_read = Some(Box::pin(async move {
                    let _lease = lease;
                    read.await
                }));
                // A region that holds no descriptor gets here even if it is cached.
                if file.raw_fd().is_some() {
                    self.read_ahead();
                }
                return self.poll_chunk(cx, index);
            }
            (buffer, read)
        };
        if read == 0 {
            return Poll::Ready(Err(file_ended(position)));
        }
        self.put_chunk(index, buffer, read);
        Poll::Ready(Ok(()))
    }

    /// Starts loading the queued regions concurrently, each once. The fetch has not done so if it found their batch
    /// headers cached.
    fn read_ahead(&mut self) {
        let first = self.queue.len().saturating_sub(std::mem::take(&mut self.new_part_count));
        for part in self.queue.range(first..) {
            if let Data::File { file, position, len_bytes } = &part.data {
                file.read_ahead(*position, *len_bytes);
            }
        }
    }

    /// Inserts a chunk before the rest of its file region, or replaces the region if the chunk covers all of it.
    fn put_chunk(&mut self, index: usize, buffer: ChunkBuffer, read: usize) {
        let lease = self.budgets.file_chunks.count(buffer.bytes().len() as u64);
        let data = Data::Chunk(Box::new(Chunk { buffer, start: 0, end: read, _lease: lease }));
        let Some(region) = self.queue.get_mut(index) else { return };
        if let Data::File { position, len_bytes, .. } = &mut region.data {
            *position = position.saturating_add(read as u64);
            *len_bytes = len_bytes.saturating_sub(read as u64);
            if *len_bytes == 0 {
                region.data = data;
                return;
            }
        }
        self.queue.insert(index, Part { data, memory_bytes: 0 });
    }

    fn advance(&mut self, mut written: usize) {
        self.queued_bytes = self.queued_bytes.saturating_sub(written as u64);
        while written > 0
            && let Some(part) = self.queue.front_mut()
        {
            let left = match &mut part.data {
                Data::Bytes(bytes) => {
                    let taken = written.min(bytes.len());
                    bytes.advance(taken);
                    written -= taken;
                    bytes.len() as u64
                }
                Data::Chunk(chunk) => {
                    let taken = written.min(chunk.end - chunk.start);
                    chunk.start += taken;
                    written -= taken;
                    (chunk.end - chunk.start) as u64
                }
                Data::File { position, len_bytes, .. } => {
                    let taken = (written as u64).min(*len_bytes);
                    *position += taken;
                    *len_bytes -= taken;
                    written = 0;
                    *len_bytes
                }
            };
            if left > 0 {
                break;
            }
            self.memory_bytes -= part.memory_bytes;
            self.queue.pop_front();
        }
        self.update_lease();
    }
}

/// Writes a single slice if possible: `send` goes straight to the socket, while `writev` passes through the file
/// system's checks.
fn poll_write(stream: &mut Stream, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
    if let [only] = slices {
        return Pin::new(stream).poll_write(cx, only);
    }
    if JOINED_BYTES_MAX < slices.iter().map(|slice| slice.len()).sum() {
        return Pin::new(stream).poll_write_vectored(cx, slices);
    }
    let mut joined = [MaybeUninit::uninit(); JOINED_BYTES_MAX];
    let mut joined = ReadBuf::uninit(&mut joined);
    for slice in slices {
        joined.put_slice(slice);
    }
    Pin::new(stream).poll_write(cx, joined.filled())
}

fn clamp_chunk(len_bytes: u64) -> usize {
    usize::try_from(len_bytes).map_or(CHUNK_BYTES_MAX, |len| len.min(CHUNK_BYTES_MAX))
}

fn file_ended(position: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        format!("a segment file ended at byte {position} while a region of it was being sent"),
    )
}
