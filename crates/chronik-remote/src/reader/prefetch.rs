//! Detects sequential readers, and downloads ahead of them.
//!
//! Every read leaves a stream at the offset where it ended. A read from that offset continues the stream and widens its
//! window. Trailers are requested for twice the window, so that they have arrived when their blocks are due.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{PartitionKey, RemoteHead};
use chronik_types::MonotonicMs;

use super::chunk::Plan;
use super::item::{Item, Position, Value, Version, manifest_name};
use super::state::State;
use super::{RemoteRead, RemoteRequest};

/// The maximum size of a GET that prefetches several blocks.
const GET_BYTES_MAX: u64 = 4 << 20;

/// The maximum size of a window. With 50 ms for each GET, it sustains about 900 MB/s.
const WINDOW_BYTES_MAX: u64 = 48 << 20;

/// A window is at most this many times the bytes that its stream has read.
const RAMP_FACTOR: u64 = 8;

/// A stream is forgotten if it is not continued for this long, and so gives up its share of the memory.
const STREAM_IDLE_MS: u64 = 10_000;

/// How far a stream has requested blocks or trailers.
#[derive(Clone, Copy, Default)]
struct Cursor {
    offset: i64,
    /// The size of the batches between the reader and the offset, apart from those of a partly read item.
    ahead_bytes: u64,
}

impl Cursor {
    fn pass(&mut self, base_offset: i64, end_offset: i64, size_bytes: u64) {
        if self.offset <= base_offset {
            self.ahead_bytes = self.ahead_bytes.saturating_add(size_bytes);
        }
        self.offset = end_offset;
    }
}

#[derive(Clone)]
struct Stream {
    version: Version,
    /// Nothing is prefetched from here on.
    end_offset: i64,
    /// The offset and the size of the last read. A fetch that waits for more bytes repeats it.
    last_read: (i64, u64),
    /// The window, if memory is plentiful. It is 0 until the stream is continued.
    ramp_bytes: u64,
    blocks: Cursor,
    trailers: Cursor,
    /// Whether it needs an index that is being downloaded.
    is_blocked: bool,
    serial: u64,
    used_at: MonotonicMs,
}

/// The streams, by the position of their next read.
#[derive(Default)]
pub(super) struct Streams {
    by_position: BTreeMap<Position, Stream>,
    /// Least recently used first.
    order: BTreeMap<u64, Position>,
    count_max: usize,
    sequential_count: u64,
    counter: u64,
}

impl Streams {
    pub(super) fn new(count_max: usize) -> Self {
        Self { count_max, ..Self::default() }
    }

    pub(super) fn expire(&mut self, now: MonotonicMs) {
        while let Some((_, &position)) = self.order.first_key_value()
            && self.by_position.get(&position).is_some_and(|it| STREAM_IDLE_MS <= now.since_ms(it.used_at))
        {
            self.take(position);
        }
    }

    /// Removes the stream that a read from a position continues or repeats.
    fn take_for(&mut self, position: Position) -> Option<Stream> {
        let (&next, stream) = self.by_position.range(position..).next()?;
        let repeats = next.lineage == position.lineage && stream.last_read.0 == position.offset;
        if next == position || repeats { self.take(next) } else { None }
    }

    fn take(&mut self, position: Position) -> Option<Stream> {
        let stream = self.by_position.remove(&position)?;
        self.order.remove(&stream.serial);
        self.sequential_count -= u64::from(0 < stream.ramp_bytes);
        Some(stream)
    }

    fn put(&mut self, position: Position, mut stream: Stream) {
        if let Some(other) = self.take(position).filter(|other| stream.ramp_bytes < other.ramp_bytes) {
            stream = Stream { used_at: stream.used_at, ..other };
        }
        if let Some((_, &oldest)) =
            self.order.first_key_value().filter(|_| self.count_max <= self.order.len())
        {
            self.take(oldest);
        }
        self.counter += 1;
        stream.serial = self.counter;
        self.sequential_count += u64::from(0 < stream.ramp_bytes);
        self.order.insert(stream.serial, position);
        self.by_position.insert(position, stream);
    }
}

impl State {
    /// Continues or begins a stream after a read.
    pub(super) fn note_read(
        &mut self,
        partition: PartitionKey,
        head: &RemoteHead,
        request: RemoteRequest,
        read: &RemoteRead,
    ) {
        if read.batches.is_empty() {
            return;
        }
        let position = Position::new(partition, head, request.offset);
        let size_bytes = read.batches.iter().map(Bytes::len).sum::<usize>() as u64;
        let mut stream = match self.streams.take_for(position) {
            Some(mut stream) => {
                let repeated_bytes =
                    if stream.last_read.0 == position.offset { stream.last_read.1 } else { 0 };
                if repeated_bytes == 0 {
                    stream.ramp_bytes = (stream.ramp_bytes + size_bytes * RAMP_FACTOR).min(WINDOW_BYTES_MAX);
                }
                for cursor in [&mut stream.blocks, &mut stream.trailers] {
                    cursor.ahead_bytes =
                        cursor.ahead_bytes.saturating_add(repeated_bytes).saturating_sub(size_bytes);
                }
                if *stream.version.manifest != *manifest_name(head) {
                    stream.version = Version::of(head);
                }
                stream
            }
            None => Stream {
                version: Version::of(head),
                end_offset: 0,
                last_read: (0, 0),
                ramp_bytes: 0,
                blocks: Cursor::default(),
                trailers: Cursor::default(),
                is_blocked: false,
                serial: 0,
                used_at: MonotonicMs::default(),
            },
        };
        for cursor in [&mut stream.blocks, &mut stream.trailers] {
            if cursor.offset <= read.next_offset {
                *cursor = Cursor { offset: read.next_offset, ahead_bytes: 0 };
            }
        }
        stream.end_offset = request.prefetch_end_offset.min(head.end_offset());
        (stream.last_read, stream.used_at) = ((position.offset, size_bytes), self.cache.now());
        let (is_sequential, next) = (0 < stream.ramp_bytes, position.at(read.next_offset));
        self.streams.put(next, stream);
        if is_sequential {
            self.mark_passed(position, read.next_offset);
            self.prefetch(next);
        }
    }

    /// Adjusts the window of a stream whose next read finds no chunk.
    pub(super) fn note_miss(&mut self, position: Position) {
        let Some(mut stream) = self.streams.take(position) else { return };
        if stream.ramp_bytes == 0 {
            // The prefetch begins with the second read, not after it, which saves a round trip or two.
            stream.ramp_bytes = (stream.last_read.1 * RAMP_FACTOR).min(WINDOW_BYTES_MAX);
        } else if position.offset < stream.blocks.offset {
            // Its prefetched block was evicted, or has failed.
            stream.ramp_bytes = stream.ramp_bytes.div_ceil(2);
            stream.blocks = Cursor { offset: position.offset, ahead_bytes: 0 };
        }
        stream.used_at = self.cache.now();
        self.streams.put(position, stream);
        self.prefetch(position);
    }

    fn mark_passed(&mut self, mut position: Position, next_offset: i64) {
        while let Some(item) = self.cache.chunk_after(position).cloned()
            && let Some(plan) = item.plan().filter(|plan| plan.offsets.end <= next_offset)
        {
            self.cache.mark_used(&item.key, true);
            position.offset = plan.offsets.end;
        }
    }

    /// Continues the prefetch of the streams that may have needed an index which has now arrived.
    pub(super) fn resume_prefetch(&mut self, partition: PartitionKey) {
        let streams = self.streams.by_position.range(Position::new(partition, &RemoteHead::default(), 0)..);
        let own = streams.take_while(|(position, _)| position.lineage.partition == partition);
        let blocked: Vec<_> = own.filter(|(_, stream)| stream.is_blocked).map(|(at, _)| *at).collect();
        for position in blocked {
            self.prefetch(position);
        }
    }

    fn prefetch(&mut self, position: Position) {
        let Some(mut stream) = self.streams.by_position.get(&position).cloned() else { return };
        let share_bytes = self.cache.prefetch_bytes() / self.streams.sequential_count.max(1);
        let window_bytes = stream.ramp_bytes.min(share_bytes);
        stream.is_blocked = false;
        // A prefetch yields to queued downloads, so start those that can start.
        self.admit();
        while self.prefetch_blocks(position, &mut stream, window_bytes).is_some() {}
        while self.prefetch_trailer(position, &mut stream, 2 * window_bytes).is_some() {}
        self.streams.by_position.insert(position, stream);
    }

    /// Moves the cursor of the blocks past one chunk, if possible.
    fn prefetch_blocks(&mut self, reader: Position, stream: &mut Stream, window_bytes: u64) -> Option<()> {
        let (Cursor { offset, ahead_bytes }, get_bytes) =
            (stream.blocks, GET_BYTES_MAX.min(window_bytes / 2));
        if stream.end_offset <= offset || window_bytes < ahead_bytes.saturating_add(get_bytes) {
            return None;
        }
        let position = reader.at(offset);
        let item = match self.cache.chunk_at(position) {
            Some(item) => item,
            None => self.plan_chunk(position, stream, get_bytes)?,
        };
        let plan = item.plan()?;
        if self.cache.contains(&item.key) {
            self.cache.mark_used(&item.key, false);
        } else if window_bytes < ahead_bytes.saturating_add(plan.size_bytes) || !self.cache.prefetch(&item) {
            return None;
        }
        stream.blocks.pass(plan.offsets.start, plan.offsets.end, plan.size_bytes);
        Some(())
    }

    /// The chunk that follows a position which no chunk contains.
    fn plan_chunk(&mut self, position: Position, stream: &mut Stream, get_bytes: u64) -> Option<Arc<Item>> {
        let item = self.find_trailer(position, stream)?;
        let object = item.object()?;
        let start = position.at(position.offset.max(object.span.base_offset));
        if let Some(after_gap) = self.cache.chunk_at(start) {
            return Some(after_gap);
        }
        let Value::Trailer(trailer) = self.prefetch_index(&item, stream)? else { return None };
        let next = self.cache.chunk_after(start).and_then(|next| next.plan());
        let end_offset = next.map_or(i64::MAX, |next| next.offsets.start).min(stream.end_offset);
        let plan = Plan::new(object, &trailer, start.offset..end_offset, get_bytes)?;
        Some(Arc::new(Item::chunk(position.lineage, plan)))
    }

    /// Moves the cursor of the trailers past one object, if possible.
    fn prefetch_trailer(&mut self, reader: Position, stream: &mut Stream, window_bytes: u64) -> Option<()> {
        if stream.end_offset <= stream.trailers.offset || window_bytes <= stream.trailers.ahead_bytes {
            return None;
        }
        let item = self.find_trailer(reader.at(stream.trailers.offset), stream)?;
        self.prefetch_index(&item, stream);
        let span = item.object().filter(|_| self.cache.contains(&item.key))?.span;
        stream.trailers.pass(span.base_offset, span.end_offset, span.size_bytes);
        Some(())
    }

    /// The trailer of the object at or after a position, if the manifest and the page that list it are cached.
    fn find_trailer(&mut self, position: Position, stream: &mut Stream) -> Option<Arc<Item>> {
        let mut item = Arc::new(self.cache.choose_manifest(position, &stream.version));
        while item.object().is_none() {
            let value = self.prefetch_index(&item, stream);
            self.cache.note_version(position.lineage, &stream.version);
            item = Arc::new(item.next(&value?, position)?);
        }
        item.object().is_some_and(|object| object.span.base_offset < stream.end_offset).then_some(item)
    }

    /// The value of an index if it is cached. Otherwise tries to start its download.
    fn prefetch_index(&mut self, item: &Arc<Item>, stream: &mut Stream) -> Option<Value> {
        let value = self.cache.get(&item.key);
        if value.is_none() {
            stream.is_blocked |= self.cache.contains(&item.key)
                || (self.recent_failure(&item.key, true).is_none() && self.cache.prefetch(item));
        }
        value
    }
}
