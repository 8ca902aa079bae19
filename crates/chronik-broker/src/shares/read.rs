//! Reads the records for a share fetch, and acquires them.
//!
//! The log is read without the share partition's lock. The response gets the batches that contain acquired records,
//! without a copy. Batches from a file are verified first, because a corrupt one would be archived: by this leader if its
//! header says so, or by a client that rejects it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_log::{
    AbortedTransaction, FileRegion, LogError, OffsetQuery, ReadData, ReadRequest, ReadResult, ReadSource,
};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};
use chronik_share::{Acquired, Batch, Demand};
use chronik_types::{ErrorCode, Now, Offset, TimestampMs};
use futures_util::FutureExt as _;

use super::ShareLeader;
use super::leader::Position;
use crate::groups::share_settings::{OffsetReset, ShareSettings};
use crate::partition::Partition;
use crate::remote::{DownloadWaker, EvictedRead, Remote};
use crate::reply::{RecordMemory, ResponsePart};

/// The least that is read, because the size of the records is only an estimate.
const READ_BYTES_MIN: u64 = 256 << 10;
/// The size of the chunks in which small batches are read from a file.
const CHUNK_BYTES: usize = 64 << 10;
/// How often one fetch reads a partition that has only records to skip, or whose records others acquire first.
const ROUNDS_MAX: usize = 16;

/// The offset up to which a group may read.
pub(crate) fn readable_end(partition: &Partition, settings: &ShareSettings) -> i64 {
    if settings.reads_committed { partition.last_stable_offset() } else { partition.high_watermark() }.get()
}

/// The start offset of a share partition that has none.
pub(super) fn initial_offset(
    now: Now,
    remote: &Remote,
    partition: &Partition,
    reset: OffsetReset,
) -> Result<i64, ErrorCode> {
    let latest = partition.high_watermark();
    let offset = match reset {
        OffsetReset::Earliest => partition.log().retained_start_offset(),
        OffsetReset::Latest => latest,
        OffsetReset::ByDuration { ms } => {
            let since = TimestampMs(now.wall.get().saturating_sub(ms).max(0));
            // The downloads of a lookup in the bucket continue, and the next attempt finds them in the cache.
            let found = remote.find(partition, OffsetQuery::Timestamp(since)).now_or_never();
            let found = found.unwrap_or(Err(ErrorCode::OffsetNotAvailable))?;
            found.map_or(latest, |found| found.offset.min(latest))
        }
    };
    Ok(offset.get())
}

/// What a fetch may still take.
pub(crate) struct Budget<'a> {
    pub(crate) demand: Demand<'a>,
    /// The length from which a range of acquired offsets ends with its batch, or 0.
    pub(crate) batch_size: i64,
    pub(crate) max_bytes: u64,
    /// The bytes that earlier partitions have put into the response.
    pub(crate) used_bytes: u64,
    pub(crate) memory: &'a Arc<RecordMemory>,
    pub(crate) remote: &'a Remote,
    pub(crate) download_waker: Option<&'a Arc<DownloadWaker>>,
}

/// The result of reading one share partition.
#[derive(Default)]
pub(crate) struct Fetched {
    pub(crate) acquired: Vec<Acquired>,
    /// The batches of the acquired records.
    pub(crate) records: Vec<ResponsePart>,
    /// If nothing was acquired: the offset at which records are awaited, and the readable end before the read.
    pub(crate) seen: (Option<i64>, i64),
    /// Whether the read was cut short, so that the next fetch should follow at once.
    pub(crate) has_more: bool,
}

/// The bytes that a fetch could get from a share partition, up to about `max_bytes`.
pub(crate) fn available_bytes(leader: &ShareLeader, from: i64, end: i64, max_bytes: u64) -> u64 {
    let read = leader.partition().log().read(request(from, end, max_bytes, true));
    read.map_or(max_bytes, |read| {
        if 0 < read.len_bytes && read.next_offset.get() < end { max_bytes } else { read.len_bytes }
    })
}

fn request(from: i64, end: i64, max_bytes: u64, at_least_one_batch: bool) -> ReadRequest {
    let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
    ReadRequest { start_offset: Offset(from), max_bytes, at_least_one_batch, upper_bound_offset: Offset(end) }
}

/// Acquires the next available records of a share partition.
pub(crate) fn fetch(
    now: Now,
    leader: &Arc<ShareLeader>,
    settings: &ShareSettings,
    budget: &Budget<'_>,
) -> Result<Fetched, ErrorCode> {
    let partition = leader.partition();
    for _ in 0..ROUNDS_MAX {
        let end = readable_end(partition, settings);
        let position = leader.position(&settings.partition)?;
        let nothing =
            Fetched { seen: (position.map(|position| position.next_offset), end), ..Fetched::default() };
        let Some(position) = position.filter(|position| position.next_offset < end) else {
            return Ok(nothing);
        };
        let log_start_offset = partition.log().retained_start_offset().get();
        if position.next_offset < log_start_offset {
            leader.skip_deleted(now, log_start_offset);
            continue;
        }
        let mut read = match read_batches(partition, position, end, settings, budget) {
            Ok(read) if read.batches.is_empty() => return Ok(nothing),
            Ok(read) => read,
            // The offset was deleted or evicted just now.
            Err(ErrorCode::OffsetOutOfRange) => continue,
            Err(error) => return Err(error),
        };
        // A leader that was deposed during the read may have truncated its log, which invalidates the result.
        leader.retire_if_deposed(now)?;
        let len_bytes = read.parts.iter().map(ResponsePart::len_bytes).sum();
        let acquired = leader.acquire(
            now,
            budget.demand,
            (position.next_offset, &read.batches),
            len_bytes,
            &settings.partition,
        );
        if !acquired.is_empty() {
            let records = read.take_parts(&acquired);
            let acquired = split(acquired, &read.batches, budget.batch_size);
            return Ok(Fetched { acquired, records, ..Fetched::default() });
        } else if 0 < budget.used_bytes {
            break;
        }
    }
    Ok(Fetched { has_more: true, ..Fetched::default() })
}

/// Splits ranges at the ends of batches, into ranges of at least `batch_size` offsets. Clients acknowledge by range.
fn split(acquired: Vec<Acquired>, batches: &[Batch], batch_size: i64) -> Vec<Acquired> {
    if batch_size <= 0 {
        return acquired;
    }
    let mut ranges = Vec::with_capacity(acquired.len());
    for mut rest in acquired {
        while let Some(batch) =
            batches.get(batches.partition_point(|batch| batch.last - rest.first + 1 < batch_size))
            && batch.last < rest.last
        {
            ranges.push(Acquired { last: batch.last, ..rest });
            rest.first = batch.last + 1;
        }
        ranges.push(rest);
    }
    ranges
}

/// Batches of a log, and where their bytes are.
#[derive(Default)]
struct Read {
    batches: Vec<Batch>,
    /// One per batch.
    parts: Vec<ResponsePart>,
    lease: Option<crate::reply::RecordLease>,
}

impl Read {
    /// The batches that contain acquired records. Neighbours in a file become one region.
    fn take_parts(&mut self, acquired: &[Acquired]) -> Vec<ResponsePart> {
        let mut parts: Vec<ResponsePart> = Vec::new();
        for (batch, part) in self.batches.iter().zip(std::mem::take(&mut self.parts)) {
            let next = acquired.get(acquired.partition_point(|range| range.last < batch.first));
            match (parts.last_mut(), part) {
                _ if next.is_none_or(|range| batch.last < range.first) => {}
                (
                    Some(ResponsePart::File { position, len_bytes, .. }),
                    ResponsePart::File { position: next_position, len_bytes: more, .. },
                ) if *position + *len_bytes == next_position => *len_bytes += more,
                (_, part) => parts.push(part),
            }
        }
        if let (Some(lease), Some(ResponsePart::Bytes(last))) = (self.lease.take(), parts.last_mut()) {
            lease.attach(std::slice::from_mut(last));
        }
        parts
    }
}

/// Reads the batches from the position that may hold the demanded records.
fn read_batches(
    partition: &Partition,
    position: Position,
    end: i64,
    settings: &ShareSettings,
    budget: &Budget<'_>,
) -> Result<Read, ErrorCode> {
    let from = position.next_offset;
    let wanted_end = position
        .window_end
        .max(from)
        .saturating_add(budget.demand.max_records.min(settings.partition.record_locks_max));
    let estimate = position.bytes_per_record.saturating_mul((wanted_end - from).cast_unsigned());
    let max_bytes = estimate
        .saturating_add(estimate / 4)
        .max(READ_BYTES_MIN)
        .min(budget.max_bytes.saturating_sub(budget.used_bytes));
    let mut request = request(from, end, max_bytes, budget.used_bytes == 0);
    let log = partition.log();
    if (log.retained_start_offset()..log.log_start_offset()).contains(&request.start_offset) {
        match budget.remote.read(
            partition,
            request,
            (Some(budget.memory), budget.used_bytes),
            budget.download_waker,
        )? {
            EvictedRead::Pending => return Ok(Read::default()),
            EvictedRead::Gap(end) => request.start_offset = end,
            EvictedRead::Found { read, aborted, lease } => {
                let aborted = if settings.reads_committed { &aborted[..] } else { &[] };
                let read = list_batches(partition, read, aborted, from..wanted_end)
                    .ok_or(ErrorCode::KafkaStorageError)?;
                return Ok(Read { lease, ..read });
            }
        }
    }
    let read_from = |source| {
        let (result, aborted) = if settings.reads_committed {
            log.read_committed_from(request, source)
        } else {
            log.read_from(request, source).map(|result| (result, Vec::new()))
        }
        .map_err(|error| read_error(partition, from, &error))?;
        list_batches(partition, result, &aborted, from..wanted_end).ok_or_else(|| {
            log.report_suspected_corruption(Offset(from));
            ErrorCode::KafkaStorageError
        })
    };
    let mut read = read_from(ReadSource::Any)?;
    let in_memory =
        |part: &ResponsePart| if let ResponsePart::Bytes(bytes) = part { Some(bytes.clone()) } else { None };
    let batches: Vec<Bytes> = read.parts.iter().filter_map(in_memory).collect();
    if !batches.is_empty() {
        read.lease = budget.memory.try_reserve(&batches, budget.used_bytes);
        if read.lease.is_none() {
            read = read_from(ReadSource::File)?;
        }
    }
    partition.record_read(true);
    Ok(read)
}

fn read_error(partition: &Partition, offset: i64, error: &LogError) -> ErrorCode {
    if matches!(error, LogError::OffsetOutOfRange { .. }) {
        return ErrorCode::OffsetOutOfRange;
    }
    // Clients retry, so log only the first failure.
    if partition.record_read(false) {
        let (topic, partition) = (&*partition.topic, partition.index.get());
        tracing::warn!(topic, partition, offset, "cannot serve a share fetch: {error}");
    }
    ErrorCode::KafkaStorageError
}

/// Lists the first batch, and the others that start within `offsets`. Returns `None` if one is corrupt.
fn list_batches(
    partition: &Partition,
    result: ReadResult,
    aborted: &[AbortedTransaction],
    offsets: Range<i64>,
) -> Option<Read> {
    let mut read = Read::default();
    let mut next = offsets.start;
    // Returns whether more batches are wanted.
    let mut add = |header: &BatchHeader, part| {
        let (first, last) =
            (header.base_offset, header.last_offset().filter(|last| *last < result.next_offset)?);
        if last.get() < next || last < first || !read.batches.is_empty() && first.get() < next {
            return None;
        }
        let is_aborted = |found: &AbortedTransaction| {
            found.producer_id == header.producer_id
                && (found.first_offset..found.marker_offset).contains(&first)
        };
        let is_skipped = header.attributes.is_control()
            || header.record_count == 0
            || header.attributes.is_transactional() && aborted.iter().any(is_aborted);
        read.batches.push(Batch { first: first.get(), last: last.get(), is_skipped });
        read.parts.push(part);
        next = last.get() + 1;
        Some(next < offsets.end)
    };
    match result.data {
        ReadData::Empty => {}
        ReadData::Memory(chunks) => {
            'chunks: for mut chunk in chunks {
                while !chunk.is_empty() {
                    let header =
                        BatchHeader::parse(&chunk).ok().filter(|header| header.size_bytes <= chunk.len())?;
                    if !add(&header, ResponsePart::Bytes(chunk.split_to(header.size_bytes)))? {
                        break 'chunks;
                    }
                }
            }
        }
        ReadData::File(mut region) => {
            partition.log().hold_for_response(&mut region);
            let mut headers = BatchReader { region: &region, chunk: Vec::new(), chunk_position: 0 };
            let (mut position, region_end) = (region.position, region.position + region.len_bytes);
            while position < region_end {
                let header = headers.header_at(position)?;
                let len_bytes = header.size_bytes as u64;
                if !add(&header, ResponsePart::File { file: Arc::clone(&region.file), position, len_bytes })?
                {
                    break;
                }
                position += len_bytes;
            }
        }
    }
    Some(read)
}

/// Reads and verifies the batches of a file region in ascending order, several at a time if they are small.
struct BatchReader<'a> {
    region: &'a FileRegion,
    chunk: Vec<u8>,
    chunk_position: u64,
}

impl BatchReader<'_> {
    /// The header of the batch at a position, if the batch is within the region and its checksum is right.
    fn header_at(&mut self, position: u64) -> Option<BatchHeader> {
        let header = BatchHeader::parse(self.bytes_at(position, BATCH_HEADER_BYTES)?).ok()?;
        header.check_crc(self.bytes_at(position, header.size_bytes)?).ok()?;
        Some(header)
    }

    fn bytes_at(&mut self, position: u64, length: usize) -> Option<&[u8]> {
        if self.chunk_position + (self.chunk.len() as u64) < position + length as u64 {
            let rest = self.region.position + self.region.len_bytes - position;
            self.chunk.resize(usize::try_from(rest).ok()?.min(length.max(CHUNK_BYTES)), 0);
            self.chunk_position = position;
            let mut filled = 0;
            while filled < self.chunk.len() {
                let read =
                    self.region.file.read_at(&mut self.chunk[filled..], position + filled as u64).ok()?;
                filled += Some(read).filter(|read| 0 < *read)?;
            }
        }
        self.chunk.get(usize::try_from(position - self.chunk_position).ok()?..)?.get(..length)
    }
}
