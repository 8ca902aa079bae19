//! Finds the lost records of a pending file. The broker decides about each batch that the replica's log does not have.

use std::io;
use std::ops::Range;

use chronik_disk::OpenMode;
use chronik_protocol::records::{BatchError, BatchHeader};
use chronik_types::{LeaderEpoch, Offset};

use super::{Keep, SetAsideFile};
use crate::file_cache::FileKind;
use crate::reader::choose_segment;
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::{Log, LogError, LogManager};

/// What the replica's log shows about a set-aside batch that it does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// Nothing: the log starts later, or there is none.
    Unknown,
    /// The log has other records, or none, from this offset on.
    DivergedAt(Offset),
    /// The log has later records but none of another epoch there, so it has a gap or is compacted.
    Skipped,
}

/// Decides whether a batch is lost, given its leader epoch and last offset.
type IsLost<'a> = &'a dyn Fn(LeaderEpoch, Offset, Absence) -> bool;

impl LogManager {
    /// Compares a pending file with `log`. Keeps its lost records and returns their offsets, or else deletes it. Does
    /// nothing while the log ends before them, unless it `is_caught_up` with its leader.
    pub fn settle_set_aside(
        &self,
        file: &SetAsideFile,
        log: &Log,
        is_caught_up: impl FnOnce() -> bool,
        is_lost: IsLost<'_>,
    ) -> Result<Option<Range<Offset>>, LogError> {
        let changing = self.shared.set_aside.changing.lock();
        let truncation_count = log.view.lock().truncation_count;
        drop(changing);
        if log.log_end_offset() < file.offsets.end && !is_caught_up() {
            return Ok(None);
        }
        let lost = self.find_lost(file, Some(log), is_lost)?;
        if lost.as_ref() != Some(&file.offsets) {
            log.sync_up_to(log.log_end_offset())?;
        }
        let _changing = self.shared.set_aside.changing.lock();
        // The log may have dropped the same records again, and relied on this file.
        if log.view.lock().truncation_count != truncation_count || log.check_usable().is_err() {
            return Ok(None);
        }
        self.replace_set_aside(file, lost.clone().map(|offsets| file.as_lost(offsets)))?;
        Ok(lost)
    }

    /// Keeps the lost records of a removed replica's pending file, and returns their offsets. The others stay pending.
    pub fn split_set_aside(
        &self,
        file: &SetAsideFile,
        is_lost: IsLost<'_>,
    ) -> Result<Option<Range<Offset>>, LogError> {
        let Some(lost) = self.find_lost(file, None, is_lost)? else { return Ok(None) };
        let _changing = self.shared.set_aside.changing.lock();
        let dir = self.online_dir(&file.log_dir)?;
        for offsets in [file.offsets.start..lost.start, lost.end..file.offsets.end] {
            if !offsets.is_empty() && file.evidence.is_some() {
                let part = SetAsideFile { offsets, ..file.clone() };
                // These records are not lost, so a failure must not delay the report of the others.
                drop(dir.add_set_aside(&file.path(), part, Keep::Link));
            }
        }
        dir.sync_entries()?;
        self.replace_set_aside(file, Some(file.as_lost(lost.clone())))?;
        Ok(Some(lost))
    }

    /// The offsets from a file's first lost batch to its last one.
    fn find_lost(
        &self,
        file: &SetAsideFile,
        log: Option<&Log>,
        is_lost: IsLost<'_>,
    ) -> Result<Option<Range<Offset>>, LogError> {
        let failed = |source| LogError::io("read", &file.path(), source);
        let contents = match self.disk.open(&file.path(), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed)?,
        };
        let mut walker = BatchWalker::batches(&*contents, 0, file.size_bytes);
        let mut cursor = log.map(|log| HeaderCursor { log, current: None });
        let (mut lost, mut next): (Option<Range<Offset>>, _) = (None, file.offsets.start);
        loop {
            let (offsets, epoch, header) = match walker.next_batch() {
                Ok(Some((found, _))) if file.covers(&found.header) && 0 < found.header.record_count => {
                    let end = Offset(found.last_offset().saturating_add(1));
                    // No checksum covers the epoch.
                    let epoch = found.header.partition_leader_epoch.min(file.leader_epoch);
                    (found.header.base_offset..end, epoch, Some(found.header))
                }
                Ok(Some(_)) => continue,
                Ok(None) => return Ok(lost),
                Err(ScanError::Io(source)) => return Err(failed(source)),
                // Corrupt bytes stand for the offsets up to the next intact batch.
                Err(ScanError::Batch { position, .. }) => {
                    // They had at least one offset, and a lost page may have zeroed the next base offset.
                    let follows = |it: &BatchHeader| file.covers(it) && next.max(Offset(1)) <= it.base_offset;
                    let found = walker.search_after(position, follows).map_err(failed)?;
                    walker.seek(found.map_or(file.size_bytes, |it| it.position));
                    let end = found.map_or(file.offsets.end, |it| it.header.base_offset);
                    (next..end, found.map_or(file.leader_epoch, |it| it.header.partition_leader_epoch), None)
                }
            };
            // No checksum covers the base offset either.
            if let (Some(cursor), Some(header)) = (&mut cursor, header.filter(|it| it.base_offset != next))
                && let Some(own) =
                    cursor.seek(next.get())?.filter(|own| (own.base_offset, own.crc) == (next, header.crc))
            {
                next = Offset(own.last_offset().map_or(i64::MAX, Offset::get).saturating_add(1));
                continue;
            }
            let offsets = offsets.start.max(file.offsets.start)..offsets.end.min(file.offsets.end);
            if offsets.is_empty() {
                continue;
            }
            next = next.max(offsets.end);
            let last_offset = Offset(offsets.end.get() - 1);
            let absence = cursor
                .as_mut()
                .map_or(Ok(Some(Absence::Unknown)), |it| it.absence(epoch, last_offset, header))?;
            if absence.is_some_and(|absence| is_lost(epoch, last_offset, absence)) {
                lost = Some(lost.map_or(offsets.start, |it| it.start.min(offsets.start))..next);
            }
        }
    }
}

impl SetAsideFile {
    fn as_lost(&self, offsets: Range<Offset>) -> Self {
        Self { offsets, is_pending: false, evidence: None, ..self.clone() }
    }
}

/// Reads a log's batch headers at increasing offsets.
struct HeaderCursor<'a> {
    log: &'a Log,
    /// The last batch, with its file generation and the base offset of its segment.
    current: Option<((u64, i64), FoundBatch)>,
}

impl HeaderCursor<'_> {
    /// Why the log lacks the batch of `epoch` that has `offset`, or `None` if it has it. Without a `header`, the batch is
    /// corrupt, and may be of an earlier epoch.
    fn absence(
        &mut self,
        epoch: LeaderEpoch,
        offset: Offset,
        header: Option<BatchHeader>,
    ) -> Result<Option<Absence>, LogError> {
        let (log, is_compacted) = (self.log, self.log.config().cleanup_policy.compact);
        if offset < log.log_start_offset() {
            return Ok(Some(Absence::Unknown));
        }
        let is_same = |own: BatchHeader| match header {
            // No checksum covers the epoch. Compaction keeps it, and the last offset.
            Some(batch) => {
                (own.base_offset, own.crc) == (batch.base_offset, batch.crc)
                    || is_compacted
                        && (own.partition_leader_epoch, own.last_offset()) == (epoch, batch.last_offset())
            }
            None => own.base_offset <= offset && own.partition_leader_epoch <= epoch,
        };
        let own = self.seek(offset.get())?;
        if own.is_some_and(is_same) {
            return Ok(None);
        }
        if own.is_some_and(|own| own.base_offset <= offset) {
            self.verify_current()?;
        }
        // The epoch cache is no proof: it does not know where an epoch began among offsets that the log never had.
        let continues = own.is_none_or(|own| offset < own.base_offset || own.partition_leader_epoch == epoch);
        let end = log.log_end_offset();
        Ok(Some(if offset < end && continues {
            Absence::Skipped
        } else {
            Absence::DivergedAt(log.end_offset_for_epoch(epoch).map_or(end, |it| it.end_offset).min(offset))
        }))
    }

    /// Fails if the last batch is corrupt. It then proves nothing until it is repaired.
    fn verify_current(&self) -> Result<(), LogError> {
        let Some(((generation, base_offset), found)) = self.current else { return Ok(()) };
        let verify = || -> Result<(), ScanError> {
            let segment = self.log.segment_snapshot_at(base_offset);
            if segment.is_some_and(|it| it.mismatch(&found.header, None).is_some()) {
                let error = BatchError::Inconsistent("it has an unexpected leader epoch");
                return Err(ScanError::Batch { position: found.position, error });
            }
            let file = self.log.open_file(generation, base_offset, FileKind::Log)?;
            BatchWalker::batches(&*file, found.position, found.end_position()).next_batch().map(drop)
        };
        verify().map_err(|error| {
            self.log.report_suspected_corruption(found.header.base_offset);
            self.log.read_failed(base_offset, error)
        })
    }

    /// The first batch that ends at or after `offset`.
    fn seek(&mut self, offset: i64) -> Result<Option<BatchHeader>, LogError> {
        let (log, view) = (self.log, self.log.view.lock());
        let Some(segment) = choose_segment(&view.segments, offset) else { return Ok(None) };
        let (generation, offsets, size_bytes) = (view.file_generation, segment.offsets(), segment.size_bytes);
        let base_offset = offsets.start;
        drop(view);
        let find = || -> Result<Option<FoundBatch>, ScanError> {
            let position = match self.current.filter(|(key, _)| *key == (generation, base_offset)) {
                Some((_, current)) => current.position,
                None => log.position_before(generation, base_offset, size_bytes, offset.max(base_offset))?,
            };
            let file = log.open_file(generation, base_offset, FileKind::Log)?;
            let mut walker = BatchWalker::headers(&*file, position, size_bytes).within(offsets);
            while let Some(found) = walker.next_header()? {
                if offset <= found.last_offset() {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        };
        let found = find().map_err(|error| log.read_failed(base_offset, error));
        let found = found.inspect_err(|error| _ = log.request_repair(error))?;
        self.current = found.map(|found| ((generation, base_offset), found));
        Ok(found.map(|found| found.header))
    }
}
