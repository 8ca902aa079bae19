//! Offset lookups for `ListOffsets`: by timestamp, by maximum timestamp, and the earliest and latest offsets.

use std::io;

use chronik_protocol::records::{RECORDS_INFLATED_BYTES_MAX, find_record};
use chronik_types::{LeaderEpoch, Offset, TimestampMs};

use crate::LogError;
use crate::file_cache::FileKind;
use crate::index::{Found, TimeEntry, find_on_disk};
use crate::log::Log;
use crate::reader::ATTEMPTS_MAX;
use crate::scan::{BatchWalker, FoundBatch, ScanError};

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampAndOffset {
    /// The record's timestamp, or −1 for the earliest and latest offsets.
    pub timestamp: TimestampMs,
    /// The record's offset.
    pub offset: Offset,
    /// The leader epoch of the record, or −1 if unknown.
    pub leader_epoch: LeaderEpoch,
}

/// The offset to look up. The numbers are the special timestamps of `ListOffsets`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// −2 and −4: the first offset of this log.
    Earliest,
    /// −1: the log end offset. For consumers, the broker returns the high watermark or last stable offset instead.
    Latest,
    /// −3: the record with the largest timestamp (KIP-734).
    MaxTimestamp,
    /// −5: the last offset in tiered storage (KIP-1005), which a log does not know.
    LatestTiered,
    /// The first record whose timestamp is at or after this one.
    Timestamp(TimestampMs),
}

/// The minimum timestamp and offset of the record to find.
#[derive(Clone, Copy)]
struct SearchTarget {
    timestamp: i64,
    min_offset: i64,
}

/// A segment to search, with the result from the in-memory part of its time index.
#[derive(Clone, Copy)]
struct Candidate {
    file_generation: u64,
    base_offset: i64,
    next_offset: i64,
    size_bytes: u64,
    time: Found<TimeEntry>,
}

impl Log {
    /// Finds an offset by time. Fails if the record may be in a gap that awaits its repair.
    pub fn offset_for(&self, query: OffsetQuery) -> Result<Option<TimestampAndOffset>, LogError> {
        self.check_usable()?;
        match query {
            OffsetQuery::Earliest => Ok(Some(self.earliest())),
            OffsetQuery::Latest => Ok(Some(TimestampAndOffset {
                timestamp: TimestampMs::NONE,
                offset: self.log_end_offset(),
                leader_epoch: self.latest_epoch().unwrap_or(LeaderEpoch::NONE),
            })),
            OffsetQuery::LatestTiered => Ok(None),
            OffsetQuery::MaxTimestamp => {
                let found = self.retry_if_replaced(Self::max_timestamp)?;
                self.check_no_gap_before(None).map(|()| found)
            }
            OffsetQuery::Timestamp(timestamp) => {
                let found = self.retry_if_replaced(|log| log.first_at_or_after(timestamp.get()))?;
                self.check_no_gap_before(found.map(|it| it.offset)).map(|()| found)
            }
        }
    }

    /// Runs a lookup, and retries it if a segment was replaced concurrently. Requests the repair of a corrupt batch.
    fn retry_if_replaced<T>(&self, lookup: impl Fn(&Self) -> Result<T, LogError>) -> Result<T, LogError> {
        let mut attempts_left = ATTEMPTS_MAX;
        loop {
            let file_generation = self.view.lock().file_generation;
            let found = lookup(self);
            if attempts_left == 0 || self.view.lock().file_generation == file_generation {
                return found.inspect_err(|error| _ = self.request_repair(error));
            }
            attempts_left -= 1;
        }
    }

    fn earliest(&self) -> TimestampAndOffset {
        let view = self.view.lock();
        let offset = self.log_start_offset();
        let first = view.epochs.entries().first().filter(|entry| entry.start_offset <= offset.get());
        let leader_epoch = first.map_or(LeaderEpoch::NONE, |entry| LeaderEpoch(entry.epoch));
        TimestampAndOffset { timestamp: TimestampMs::NONE, offset, leader_epoch }
    }

    fn max_timestamp(&self) -> Result<Option<TimestampAndOffset>, LogError> {
        let found = {
            let view = self.view.lock();
            let with_time = view.segments.iter().filter(|segment| segment.max_timestamp >= 0);
            // If several segments share the largest timestamp, use the first.
            let segment = with_time.rev().max_by_key(|segment| segment.max_timestamp);
            segment.map(|segment| {
                let candidate = Candidate {
                    file_generation: view.file_generation,
                    base_offset: segment.base_offset,
                    next_offset: segment.next_offset,
                    size_bytes: segment.size_bytes,
                    time: Found::Nothing,
                };
                let target =
                    SearchTarget { timestamp: segment.max_timestamp, min_offset: segment.base_offset };
                (candidate, target, segment.offset_of_max_timestamp)
            })
        };
        let Some((candidate, target, near_offset)) = found else { return Ok(None) };
        self.search(candidate, target, near_offset)
            .map_err(|error| self.read_failed(candidate.base_offset, error))
    }

    fn first_at_or_after(&self, timestamp: i64) -> Result<Option<TimestampAndOffset>, LogError> {
        let min_offset = self.log_start_offset().get();
        let candidates: Vec<Candidate> = {
            let view = self.view.lock();
            let holds = view
                .segments
                .iter()
                .filter(|segment| min_offset < segment.next_offset && timestamp <= segment.max_timestamp);
            holds
                .map(|segment| Candidate {
                    file_generation: view.file_generation,
                    base_offset: segment.base_offset,
                    next_offset: segment.next_offset,
                    size_bytes: segment.size_bytes,
                    time: segment.find_time(timestamp),
                })
                .collect()
        };
        // The first candidate has the record, unless its matches are all below the log start offset.
        for candidate in candidates {
            let target = SearchTarget { timestamp, min_offset };
            let failed = |error| self.read_failed(candidate.base_offset, error);
            let near_offset = self.indexed_offset(candidate, timestamp).map_err(failed)?.max(min_offset);
            if let Some(found) = self.search(candidate, target, near_offset).map_err(failed)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Uses the time index to find the offset at which to start searching for `timestamp`. All earlier batches are
    /// older.
    fn indexed_offset(&self, candidate: Candidate, timestamp: i64) -> Result<i64, ScanError> {
        let entry = match candidate.time {
            Found::Nothing => None,
            Found::Entry(entry) => Some(entry),
            Found::OnDisk(count) => {
                match self.open_file(candidate.file_generation, candidate.base_offset, FileKind::TimeIndex) {
                    Ok(index) => {
                        find_on_disk(&*index, count, |entry: &TimeEntry| entry.timestamp <= timestamp)?
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                    Err(error) => return Err(error.into()),
                }
            }
        };
        let Some(entry) = entry else { return Ok(candidate.base_offset) };
        let offset = candidate.base_offset.saturating_add(i64::from(entry.relative_offset));
        // A valid entry has the last offset and the largest timestamp of one batch. Any other entry is corrupt.
        let named = self.batch_at(candidate, offset)?;
        let matches = named.is_some_and(|batch| {
            batch.last_offset() == offset && batch.header.max_timestamp.get() == entry.timestamp
        });
        if !matches {
            let path = self.file_path(candidate.base_offset, crate::names::TIME_INDEX);
            tracing::warn!(path = %path.display(), "the time index is corrupt; scanning the segment from the start");
            return Ok(candidate.base_offset);
        }
        Ok(offset)
    }

    /// The batch that holds `offset`.
    fn batch_at(&self, candidate: Candidate, offset: i64) -> Result<Option<FoundBatch>, ScanError> {
        let Candidate { file_generation, base_offset, size_bytes, .. } = candidate;
        let file = self.open_file(file_generation, base_offset, FileKind::Log)?;
        let from = self.position_before(file_generation, base_offset, size_bytes, offset)?;
        let mut walker = BatchWalker::headers(&*file, from, size_bytes);
        while let Some(found) = walker.next_header()? {
            if offset <= found.last_offset() {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Finds the first matching record, starting at the batch that contains `near_offset`.
    fn search(
        &self,
        candidate: Candidate,
        target: SearchTarget,
        near_offset: i64,
    ) -> Result<Option<TimestampAndOffset>, ScanError> {
        let Candidate { file_generation, base_offset, size_bytes, next_offset, .. } = candidate;
        let file = self.open_file(file_generation, base_offset, FileKind::Log)?;
        let from =
            self.position_before(file_generation, base_offset, size_bytes, near_offset.min(next_offset))?;
        let mut walker = BatchWalker::headers(&*file, from, size_bytes).within(base_offset..next_offset);
        while let Some(found) = walker.next_header()? {
            if found.header.max_timestamp.get() < target.timestamp || found.last_offset() < target.min_offset
            {
                continue;
            }
            let mut batch = vec![0; found.header.size_bytes];
            let read = file.read_at(&mut batch, found.position)?;
            batch.truncate(read);
            let check = found.header.check_crc(&batch);
            check.map_err(|error| ScanError::Batch { position: found.position, error })?;
            // Unreadable batches are rejected on append, but an older log may contain one. So that it does not hide
            // later records, treat it as one record with the header's maximum timestamp.
            let (timestamp, min_offset) = (TimestampMs(target.timestamp), Offset(target.min_offset));
            let record = find_record(&batch, timestamp, min_offset, RECORDS_INFLATED_BYTES_MAX)
                .unwrap_or_else(|_| {
                    let header = &found.header;
                    let is_wanted = target.timestamp <= header.max_timestamp.get();
                    is_wanted
                        .then(|| (header.max_timestamp, header.base_offset.max(Offset(target.min_offset))))
                });
            if let Some((timestamp, offset)) = record {
                let leader_epoch = found.header.partition_leader_epoch;
                return Ok(Some(TimestampAndOffset { timestamp, offset, leader_epoch }));
            }
        }
        Ok(None)
    }
}
