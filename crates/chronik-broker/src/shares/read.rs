//! Reads the records for a share fetch, and acquires them.
//!
//! The log is read without the share partition's lock. The response gets the batches that contain acquired records,
//! without a copy. Batches from a file are verified first, because a corrupt one would be archived: by this leader if its
//! header says so, or by a client that rejects it.

use std::sync::Arc;

use chronik_log::{OffsetQuery, ReadRequest};
use chronik_share::{Acquired, Batch, Demand};
use chronik_types::{ErrorCode, Now, Offset, TimestampMs};
use futures_util::FutureExt as _;

use super::ShareLeader;
use super::leader::Position;
use crate::groups::share_settings::{OffsetReset, ShareSettings};
use crate::partition::Partition;
use crate::partition_reader::{self, PartitionReader};
use crate::remote::{DownloadWaker, Remote};
use crate::reply::{RecordMemory, ResponsePart};

/// The least that is read, because the size of the records is only an estimate.
const READ_BYTES_MIN: u64 = 256 << 10;
/// How often one fetch reads a partition that has only records to skip, or whose records others acquire first.
const ROUNDS_MAX: usize = 16;

/// The offset up to which a group may read.
pub(crate) fn readable_end(partition: &Partition, settings: &ShareSettings) -> i64 {
    partition_reader::readable_end(partition, settings.isolation()).get()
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
    pub(crate) partition_count: usize,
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
            // The offset was deleted just now.
            Err(ErrorCode::OffsetOutOfRange) => continue,
            // All corrupt batches get the same error, whichever check has found them.
            Err(ErrorCode::CorruptMessage) => return Err(ErrorCode::KafkaStorageError),
            Err(error) => return Err(error),
        };
        // The locks begin after the read.
        let now = partition.now();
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
    let reader = PartitionReader {
        partition,
        isolation: settings.isolation(),
        remote: Some(budget.remote),
        memory: Some(budget.memory),
        preceding_bytes: budget.used_bytes,
        partition_count: budget.partition_count,
        download_waker: budget.download_waker,
    };
    let mut read = Read::default();
    if let Some(records) = reader.read(request(from, end, max_bytes, budget.used_bytes == 0))? {
        records.batches().visit(partition, |batch| {
            read.batches.push(Batch { first: batch.first, last: batch.last, is_skipped: !batch.is_visible });
            read.parts.push(batch.part);
            batch.last + 1 < wanted_end
        })?;
        read.lease = records.lease;
    }
    Ok(read)
}
