//! The journal of a log directory, which records the partitions that changed since the last full checkpoint.
//!
//! A partition gets an entry before its first append after a full checkpoint, and before each truncation. After a process
//! crash, recovery uses the entries to limit its work:
//!
//! - Without an entry, it takes the partition from the checkpoint.
//! - After an append, it validates the data beyond the checkpoint.
//! - After a truncation, it validates from the recovery point.
//!
//! The file name contains the checkpoint generation. Most entries are not synced: they protect against a process crash,
//! which the page cache survives, and are not trusted after a reboot. Entries for truncation and compaction are synced,
//! because they invalidate data that was synced earlier. A new log start offset is synced before segments are deleted,
//! because their absence would otherwise look like data loss. The end of an append with a gap is synced with its batches.
//!
//! Each entry has the topic id. A power loss may drop a deletion entry and keep earlier ones, which must not be applied
//! to the next topic with the same name.
//!
//! Entry layout: kind (1 byte), offset (8 bytes), topic id (16 bytes), length (2 bytes) and name of the partition
//! directory, and a CRC-32C of all that.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, OpenMode, SpaceReservation};
use chronik_types::{TopicId, TopicPartition};

use crate::bytes_io::{ByteReader, put_i64, put_str, put_u32, put_u128};

const PREFIX: &str = "chronik-journal-";

/// The disk space to reserve beyond the end of the journal, if available. A truncation must be journaled even on a full
/// disk, and a follower that cannot truncate never learns which records it may delete. An entry takes about 60 bytes.
const RESERVED_BYTES: u64 = 1 << 20;
const RESERVE_STEP_BYTES: u64 = 128 << 10;

/// The change that is about to be made to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum JournalEntryKind {
    /// Batches are appended. From format 21, the offset is their end if one follows a gap. Otherwise it is 0.
    Append = 1,
    /// The log is truncated to the entry's offset.
    Truncate = 2,
    /// The log is emptied and restarts at the entry's offset.
    TruncateFully = 3,
    /// The log start offset advances to the entry's offset.
    LogStart = 4,
    /// The partition is deleted.
    Delete = 5,
    /// Cleaned segments replace the segments below the entry's offset, all of which are synced. If a crash interrupts
    /// the swap, the last such entry gives the end of the replaced range.
    Clean = 6,
    /// The swap that the last [`Clean`](Self::Clean) entry announced is complete, and the new segment starts at this
    /// entry's offset. Between the two entries, recovery cannot know which segments to expect. The pair also lists a
    /// synced segment that the checkpoint lacks.
    Cleaned = 7,
    /// The offset after the last batch that the announced swap keeps. Without it, a shortened file would look like one
    /// whose last records compaction has removed. It is written with the [`Clean`](Self::Clean) entry, from format 20.
    KeptEnd = 8,
}

impl JournalEntryKind {
    const ALL: [Self; 8] = [
        Self::Append,
        Self::Truncate,
        Self::TruncateFully,
        Self::LogStart,
        Self::Delete,
        Self::Clean,
        Self::Cleaned,
        Self::KeptEnd,
    ];

    /// Whether the entry must always survive a power loss.
    pub(crate) const fn is_synced(self) -> bool {
        match self {
            Self::Truncate | Self::TruncateFully | Self::Clean | Self::Cleaned | Self::KeptEnd => true,
            Self::Append | Self::LogStart | Self::Delete => false,
        }
    }
}

/// One entry of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JournalEntry {
    pub(crate) kind: JournalEntryKind,
    pub(crate) offset: i64,
    /// Zero for deletions and for logs without a topic id.
    pub(crate) topic_id: TopicId,
    /// The name of the partition's directory.
    pub(crate) partition: String,
}

impl JournalEntry {
    /// The offset from which the change drops records, if it is a truncation.
    pub(crate) fn truncation_offset(&self) -> Option<i64> {
        match self.kind {
            JournalEntryKind::Truncate => Some(self.offset),
            JournalEntryKind::TruncateFully => Some(i64::MIN),
            JournalEntryKind::Append
            | JournalEntryKind::LogStart
            | JournalEntryKind::Delete
            | JournalEntryKind::Clean
            | JournalEntryKind::Cleaned
            | JournalEntryKind::KeptEnd => None,
        }
    }

    /// The entry's offset, limited to `cut`, the lowest truncation after it. Lowers `cut` for the entries before it.
    pub(crate) fn surviving_offset(&self, cut: &mut i64) -> i64 {
        let offset = self.offset.min(*cut);
        *cut = self.truncation_offset().map_or(*cut, |offset| offset.min(*cut));
        offset
    }
}

/// The journal that is currently being written.
pub(crate) struct Journal {
    dir: PathBuf,
    generation: u64,
    file: Option<Arc<dyn DiskFile>>,
    len_bytes: u64,
    reservation: SpaceReservation,
}

impl Journal {
    pub(crate) fn new(dir: PathBuf, generation: u64) -> Self {
        Self {
            dir,
            generation,
            file: None,
            len_bytes: 0,
            reservation: SpaceReservation::new(RESERVED_BYTES, RESERVE_STEP_BYTES),
        }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    pub(crate) fn path(&self) -> PathBuf {
        path(&self.dir, self.generation)
    }

    /// Creates the file if needed, and reserves disk space for it.
    pub(crate) fn open(&mut self, disk: &dyn Disk) -> io::Result<Arc<dyn DiskFile>> {
        let is_new = self.file.is_none();
        let file = if let Some(file) = &self.file {
            Arc::clone(file)
        } else {
            let file = disk.open(&self.path(), OpenMode::Create)?;
            self.len_bytes = file.len_bytes()?;
            Arc::clone(self.file.insert(file))
        };
        let mut kept = self.reservation.reserve_ahead(&*file, self.len_bytes);
        if kept.is_err() && is_new {
            self.release_older_reservations(disk);
            kept = self.reservation.reserve_ahead(&*file, self.len_bytes);
        }
        if let Err(error) = kept {
            tracing::debug!(path = %self.path().display(), %error, "cannot reserve more disk space for the journal");
        }
        Ok(file)
    }

    /// Fails if the disk is too full to keep the whole reservation.
    pub(crate) fn require_reservation(&mut self) -> io::Result<()> {
        let wanted_bytes = self.len_bytes + RESERVED_BYTES;
        self.file.as_ref().map_or(Ok(()), |file| self.reservation.require(&**file, wanted_bytes))
    }

    /// Releases the reserved disk space.
    pub(crate) fn release_reservation(&mut self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| self.reservation.release(&**file, self.len_bytes, u64::MAX))
    }

    /// Appends entries in one write, and returns the file. The caller syncs it if they must survive a power loss.
    pub(crate) fn append(
        &mut self,
        disk: &dyn Disk,
        partition: &TopicPartition,
        topic_id: TopicId,
        entries: &[(JournalEntryKind, i64)],
    ) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.open(disk)?;
        let encode = |&(kind, offset): &(JournalEntryKind, i64)| {
            let mut entry = vec![kind as u8];
            put_i64(&mut entry, offset);
            put_u128(&mut entry, topic_id.0);
            put_str(&mut entry, &partition.to_string());
            let crc = chronik_types::crc32c(&entry);
            put_u32(&mut entry, crc);
            entry
        };
        let entries: Vec<u8> = entries.iter().flat_map(encode).collect();
        if let Err(error) = file.write_all_at(&entries, self.len_bytes) {
            // A shorter write would otherwise be followed by some of these entries.
            if file.len_bytes().is_ok_and(|len_bytes| self.len_bytes < len_bytes) {
                drop(file.truncate(self.len_bytes));
            }
            return Err(error);
        }
        self.len_bytes += entries.len() as u64;
        Ok(file)
    }

    /// Releases the space reserved by older journals: those of earlier processes, and those left by checkpoints that
    /// failed on a full disk.
    pub(crate) fn release_older_reservations(&self, disk: &dyn Disk) {
        let older =
            disk.read_dir(&self.dir).unwrap_or_default().into_iter().filter(|entry| {
                parse_name(&entry.name).is_some_and(|generation| generation < self.generation)
            });
        for entry in older {
            let path = self.dir.join(&entry.name);
            let truncated =
                disk.open(&path, OpenMode::ReadWrite).and_then(|file| file.truncate(file.len_bytes()?));
            if let Err(error) = truncated {
                tracing::debug!(path = %path.display(), %error, "cannot release the reserved disk space of an older journal");
            }
        }
    }

    /// The file, if there is one.
    pub(crate) fn file(&self) -> Option<Arc<dyn DiskFile>> {
        self.file.clone()
    }
}

/// The path of the journal of a generation.
pub(crate) fn path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{generation}"))
}

/// Parses the generation from a journal's file name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// Decodes a journal's entries in order. The flag is false if the file ends in a corrupt entry. Recovery then detects
/// the affected partition from its file sizes.
pub(crate) fn read(contents: &[u8]) -> (Vec<JournalEntry>, bool) {
    let mut journal_entries = Vec::new();
    let mut rest = contents;
    while !rest.is_empty() {
        let Some((entry, after)) = read_entry(rest) else { return (journal_entries, false) };
        journal_entries.push(entry);
        rest = after;
    }
    (journal_entries, true)
}

/// Like [`read`], for a journal whose first `covered_bytes` a checkpoint includes. A log journals only its first append
/// or truncation before it grows, so the covered entries are returned as appends, ahead of the later ones.
pub(crate) fn read_after(contents: &[u8], covered_bytes: u64) -> ([Vec<JournalEntry>; 2], bool) {
    // After a power loss, the journal may be shorter than the checkpoint says.
    let at = usize::try_from(covered_bytes).unwrap_or(usize::MAX).min(contents.len());
    let (covered, rest) = contents.split_at(at);
    let (later, is_complete) = read(rest);
    let (mut appends, mut cuts) = (read(covered).0, BTreeMap::new());
    for entry in appends.iter_mut().rev() {
        entry.offset = entry.surviving_offset(cuts.entry(entry.partition.clone()).or_insert(i64::MAX));
        entry.kind = JournalEntryKind::Append;
    }
    ([appends, later], is_complete)
}

fn read_entry(bytes: &[u8]) -> Option<(JournalEntry, &[u8])> {
    let mut reader = ByteReader::new(bytes);
    let code = *reader.read_bytes(1)?.first()?;
    let kind = JournalEntryKind::ALL.into_iter().find(|&kind| kind as u8 == code)?;
    let offset = reader.read_i64()?;
    let topic_id = TopicId(reader.read_u128()?);
    let partition = reader.read_str()?.to_owned();
    let covered = bytes.get(..bytes.len() - reader.rest().len())?;
    if reader.read_u32()? != chronik_types::crc32c(covered) {
        return None;
    }
    Some((JournalEntry { kind, offset, topic_id, partition }, reader.rest()))
}
