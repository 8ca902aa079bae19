//! Turns batches into rows, in jobs of bounded size.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use chronik_metadata::RemoteHead;
use chronik_protocol::records::{
    Batch, BatchHeader, BatchIter, RECORDS_INFLATED_BYTES_MAX, Record, RecordIter,
};
use chronik_remote::Aborted;
use chronik_types::{ProducerId, TimestampMs};
use parking_lot::Mutex;

use super::open_files::OpenFiles;
use crate::index::KeyRule;
use crate::rows::Converter;
use crate::source::Recent;
use crate::upsert::Keys;
use crate::{Config, Partitioning, Position, Progress, TableError};

/// A backlog is committed once a thread has converted this many bytes of records.
const COMMIT_BYTES_MAX: usize = 1 << 30;
/// A job ends after this many, so that other tables get their turn.
const JOB_BYTES_MAX: usize = 4 << 20;
/// What a record counts for in addition to its size, because small records also take time.
const RECORD_BYTES: usize = 32;
const HOUR_US: i64 = 3_600_000_000;

/// Batches of one partition that are not converted yet.
#[derive(Default)]
pub(super) struct Batches {
    pub(super) partition: i32,
    pub(super) position: Position,
    /// Whether an earlier commit has read from the partition.
    pub(super) had_rows: bool,
    /// The head from which they were read.
    pub(super) head: Arc<RemoteHead>,
    /// The batches from this offset on are not checkpointed.
    pub(super) end_offset: i64,
    pub(super) bytes: Bytes,
    /// Sorted by marker.
    pub(super) aborted: Vec<Aborted>,
    /// The largest timestamp of the last converted batch.
    pub(super) timestamp_ms: i64,
}

impl Batches {
    fn is_aborted(&self, header: &BatchHeader) -> bool {
        let (offset, producer_id) = (header.base_offset.get(), header.producer_id.get());
        let later = &self.aborted[self.aborted.partition_point(|it| it.marker_offset <= offset)..];
        header.attributes.is_transactional()
            && later
                .iter()
                .find(|it| it.producer_id == producer_id)
                .is_some_and(|it| it.first_offset <= offset)
    }
}

/// The state of one thread's conversion for a commit.
pub(super) struct Conversion {
    pub(super) converter: Converter,
    pub(super) files: OpenFiles,
    pub(super) keys: Option<Keys>,
    /// That of all threads. It has no positions meanwhile.
    progress: Arc<Mutex<Progress>>,
    /// The counts of the running job.
    invalid_count: u64,
    recent: Option<Recent>,
    config: Config,
    memory_bytes: usize,
    now_ms: i64,
    converted_bytes: usize,
}

impl Conversion {
    pub(super) fn new(
        converter: Converter,
        progress: Arc<Mutex<Progress>>,
        config: Config,
        memory_bytes: usize,
        now_ms: i64,
    ) -> Self {
        let rule = KeyRule::of(config.layout.mode, converter.columns().typing);
        let (files, keys) =
            (OpenFiles::new(memory_bytes / 2), config.layout.is_upsert.then(|| Keys::new(rule)));
        Self {
            converter,
            files,
            keys,
            progress,
            invalid_count: 0,
            recent: None,
            config,
            memory_bytes,
            now_ms,
            converted_bytes: 0,
        }
    }

    /// Whether the commit takes no more records.
    pub(super) fn is_full(&self) -> bool {
        let kept_bytes = self.files.entry_bytes() + self.keys.as_ref().map_or(0, Keys::memory_bytes);
        COMMIT_BYTES_MAX <= self.converted_bytes
            || self.converter.is_blocked()
            || 0 < self.converted_bytes && self.memory_bytes / 4 <= kept_bytes
    }

    /// Converts the records of one job, and removes the batches that it completes.
    pub(super) fn convert(&mut self, batches: &mut Batches) -> Result<(), TableError> {
        self.recent = self.progress.lock().recent;
        let result = self.convert_batches(batches);
        self.converter.flush();
        let mut progress = self.progress.lock();
        progress.invalid_count =
            progress.invalid_count.saturating_add(std::mem::take(&mut self.invalid_count));
        progress.recent = self.recent;
        result
    }

    /// Records a gap up to an offset.
    pub(super) fn skip(&self, batches: &mut Batches, end_offset: i64) {
        self.progress.lock().skip(batches.partition, &mut batches.position, end_offset);
    }

    fn convert_batches(&mut self, batches: &mut Batches) -> Result<(), TableError> {
        let (bytes, until_bytes) = (batches.bytes.clone(), self.converted_bytes + JOB_BYTES_MAX);
        // The reader has verified the headers.
        for batch in BatchIter::new(&bytes).map_while(Result::ok) {
            let header = &batch.header;
            self.note_compaction(batches, header);
            if batches.end_offset <= header.base_offset.get() {
                // Compaction has removed the offsets before it.
                batches.position.next_offset = batches.position.next_offset.max(batches.end_offset);
                break;
            }
            let end_offset = header.last_offset().map_or(i64::MAX, |last| last.get().saturating_add(1));
            let is_visible = !header.attributes.is_control() && !batches.is_aborted(header);
            if self.replaces_lost_records(header) {
                self.skip(batches, end_offset);
            } else if is_visible && !self.convert_batch(batches, &batch, end_offset, until_bytes)? {
                return Ok(());
            }
            batches.position.advance(end_offset, header.partition_leader_epoch.get());
            batches.timestamp_ms = header.max_timestamp.get();
            batches.bytes.advance(header.size_bytes);
        }
        batches.bytes.clear();
        Ok(())
    }

    /// Whether `remote.lost.objects.skip` has left this batch. One that compaction empties keeps its timestamp and its
    /// producer, and a link ends a compacted log with a single offset.
    fn replaces_lost_records(&self, header: &BatchHeader) -> bool {
        (header.record_count, header.max_timestamp, header.producer_id)
            == (0, TimestampMs::NONE, ProducerId::NONE)
            && (0 < header.last_offset_delta || self.config.tombstone_retention_ms.is_none())
    }

    /// Returns false if the job ends before the batch does.
    fn convert_batch(
        &mut self,
        batches: &mut Batches,
        batch: &Batch<'_>,
        end_offset: i64,
        mut until_bytes: usize,
    ) -> Result<bool, TableError> {
        if let Ok(mut records) = RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX) {
            loop {
                let size_bytes = records.next_record_bytes().unwrap_or(0) + RECORD_BYTES;
                let record = match records.next_record() {
                    Ok(Some(record)) if record.offset.get() < end_offset => record,
                    Ok(None) => return Ok(true),
                    Ok(Some(_)) | Err(_) => break,
                };
                if record.offset.get() < batches.position.next_offset {
                    // Each job decompresses these records again, so it also converts that much more.
                    until_bytes += size_bytes;
                } else if until_bytes <= self.converted_bytes
                    || self.files.needs_put()
                    || self.is_full()
                    || !self.add(batches.partition, &record)?
                {
                    return Ok(false);
                } else {
                    self.converted_bytes += size_bytes;
                    batches
                        .position
                        .advance(record.offset.get() + 1, batch.header.partition_leader_epoch.get());
                }
            }
        }
        // Imports and links do not validate records. No consumer can read the rest of this batch either.
        self.skip(batches, end_offset);
        Ok(true)
    }

    /// Returns false if the record has to wait for a rewrite.
    fn add(&mut self, partition: i32, record: &Record<'_>) -> Result<bool, TableError> {
        let record = &self.converter.normalize(record);
        let has_row = self.keys.is_none() || record.key.is_none() || record.value.is_some();
        let row = has_row.then(|| self.converter.row(partition, record));
        if self.converter.is_blocked() {
            return Ok(false);
        }
        if let (Some(keys), Some(key)) = (&mut self.keys, record.key) {
            keys.insert(partition, key, record.offset.get());
        }
        let Some(row) = row else { return Ok(true) };
        self.invalid_count += u64::from(row.is_invalid);
        if let Some(recent) = self.recent.as_mut().filter(|_| record.value.is_some()) {
            recent.add(row.is_undecoded);
        }
        let unit_us = match self.config.layout.partitioning {
            Partitioning::None => None,
            Partitioning::Day => Some(24 * HOUR_US),
            Partitioning::Hour => Some(HOUR_US),
        };
        let period =
            row.timestamp_us.zip(unit_us).and_then(|(at, unit)| i32::try_from(at.div_euclid(unit)).ok());
        self.files.push(self.converter.columns(), period, &row.values).map(|()| true)
    }

    /// Notes if compaction has removed records before or within a batch, late enough for them to be tombstones.
    fn note_compaction(&self, batches: &Batches, header: &BatchHeader) {
        let Some(retention_ms) = self.config.tombstone_retention_ms.filter(|_| self.keys.is_some()) else {
            return;
        };
        let expiry_ms = |since_ms: i64| since_ms.saturating_add_unsigned(retention_ms);
        let mut progress = self.progress.lock();
        let (position, due_ms) = (batches.position, expiry_ms(progress.caught_up_ms));
        let has_removed = position.next_offset < header.base_offset.get()
            || header.record_count <= header.last_offset_delta;
        // A table that was only idle gets new records, from a backup that was only extended.
        let has_lagged = expiry_ms(header.max_timestamp.get()) < self.now_ms
            || batches.head.contents.as_ref().is_some_and(|contents| due_ms < contents.full_upload_ms);
        progress.may_lack_tombstones |= batches.had_rows && has_removed && due_ms < self.now_ms && has_lagged;
    }
}
