//! Reads Kafka's metadata log: the newest snapshot, and then the segments from its end.
//!
//! As in Kafka's recovery, the log ends at a torn batch in its last segment. Unlike there, a corrupt batch that valid
//! ones follow is an error: dropping those could remove topics or revive ACLs.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::{Disk, DiskFile, OpenMode};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchHeader, RecordIter};
use chronik_types::NodeId;

use crate::Refusal;
use crate::logs::base_offset;
use crate::records::{decode, decode_voters};
use crate::state::State;

/// The directory of the metadata log.
pub const METADATA_LOG: &str = "__cluster_metadata-0";
/// Up to Kafka 4.3, the records from the format step. From 4.4 on they are in the snapshot at offset 0.
const BOOTSTRAP: &str = "bootstrap.checkpoint";

/// The largest batch. Kafka's Raft client writes at most 8 MiB.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The size of a read.
const READ_BYTES: usize = 1 << 20;
/// How much of the log's end a fingerprint covers.
const FINGERPRINT_BYTES: usize = 4096;

/// The keys of control records: version 0, and the type.
const SNAPSHOT_FOOTER: &[u8] = &[0, 0, 0, 4];
const VOTERS: &[u8] = &[0, 0, 0, 6];

type Failure = Box<dyn Error>;

/// How far Kafka had come when its metadata was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The end offset of the metadata log.
    pub end_offset: i64,
    /// The incarnation of the broker's last registration; empty if it has never registered.
    pub incarnation: String,
    /// The name, size and final bytes' checksum of the log's last segment.
    pub fingerprint: String,
}

/// Whether Kafka's broker has run since `then`, so that its partitions may have changed.
///
/// The controller alone does not count. It starts before the broker takes the directory's lock, so it also appends to
/// the metadata log if Kafka is started by mistake beside Chronik.
pub fn has_broker_run_since(
    disk: &dyn Disk,
    dir: &Path,
    node: NodeId,
    then: &Position,
) -> Result<bool, Refusal> {
    if fingerprint(disk, &Files::list(disk, dir)?)? == then.fingerprint {
        return Ok(false);
    }
    Ok(read(disk, dir, node)?.1.incarnation != then.incarnation)
}

/// Replays the metadata in `dir`, which contains [`METADATA_LOG`].
pub(crate) fn read(disk: &dyn Disk, dir: &Path, node: NodeId) -> Result<(State, Position), Refusal> {
    let files = Files::list(disk, dir)?;
    let fingerprint = fingerprint(disk, &files)?;
    let mut state = State::default();
    let mut next = 0;
    if let Some((end_offset, path)) = &files.snapshot {
        read_snapshot(disk, path, &mut state)?;
        next = *end_offset;
    }
    // The first controller writes the bootstrap records to the log, so they count only until it has.
    let bootstrap = (next == 0).then(|| {
        let mut fresh = State::default();
        fresh.voters.clone_from(&state.voters);
        std::mem::replace(&mut state, fresh)
    });
    let first = files.segments.iter().rposition(|(base_offset, _)| *base_offset <= next).unwrap_or(0);
    for (at, (_, path)) in files.segments.iter().enumerate().skip(first) {
        let is_last = at + 1 == files.segments.len();
        read_segment(disk, path, is_last, &mut next, &mut state)
            .map_err(|cause| Refusal::unreadable(path, &cause))?;
    }
    if let Some(bootstrap) = bootstrap.filter(|_| state.features.is_empty() && state.brokers.is_empty()) {
        let unknown_records = std::mem::replace(&mut state, bootstrap).unknown_records;
        state.unknown_records.0.extend(unknown_records.0);
        let path = dir.join(BOOTSTRAP);
        if state.features.is_empty() && disk.exists(&path).unwrap_or(true) {
            read_snapshot(disk, &path, &mut state)?;
        }
    }
    let incarnation = state.brokers.get(&node.get()).map_or_default(|it| it.incarnation.to_string());
    Ok((state, Position { end_offset: next, incarnation, fingerprint }))
}

/// The files of the log, each with the offset in its name.
struct Files {
    snapshot: Option<(i64, PathBuf)>,
    segments: Vec<(i64, PathBuf)>,
}

impl Files {
    fn list(disk: &dyn Disk, dir: &Path) -> Result<Self, Refusal> {
        let dir = dir.join(METADATA_LOG);
        let mut entries = match disk.read_dir(&dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(|error| Refusal::unreadable(&dir, &error))?,
        };
        entries.sort();
        let with = |suffix: &str| -> Vec<_> {
            let named = entries.iter().filter(|entry| entry.name.ends_with(suffix));
            named.filter_map(|entry| Some((base_offset(&entry.name)?, dir.join(&entry.name)))).collect()
        };
        Ok(Self { snapshot: with(".checkpoint").pop(), segments: with(".log") })
    }
}

fn fingerprint(disk: &dyn Disk, files: &Files) -> Result<String, Refusal> {
    let Some((base_offset, path)) = files.segments.last() else { return Ok(String::new()) };
    let read = || -> Result<String, Failure> {
        let mut file = Batches::open(disk, path)?;
        let len_bytes = file.len_bytes;
        file.position = len_bytes.saturating_sub(FINGERPRINT_BYTES as u64);
        Ok(format!("{base_offset}:{len_bytes}:{:08x}", chronik_types::crc32c(file.peek(FINGERPRINT_BYTES)?)))
    };
    read().map_err(|cause| Refusal::unreadable(path, &cause))
}

fn read_snapshot(disk: &dyn Disk, path: &Path, state: &mut State) -> Result<(), Refusal> {
    let mut read = || -> Result<(), Failure> {
        let mut batches = Batches::open(disk, path)?;
        while let Some((_, batch)) = batches.next()? {
            if replay(batch, i64::MIN, state)? {
                return Ok(());
            }
        }
        Err(format!("the snapshot is corrupt or incomplete at byte {}", batches.position).into())
    };
    read().map_err(|cause| Refusal::unreadable(path, &cause))
}

/// Replays the records from offset `next` on, and advances it.
fn read_segment(
    disk: &dyn Disk,
    path: &Path,
    is_last: bool,
    next: &mut i64,
    state: &mut State,
) -> Result<(), Failure> {
    let mut batches = Batches::open(disk, path)?;
    while let Some((header, batch)) = batches.next()? {
        let end_offset = header.last_offset().map_or(i64::MAX, |last| last.get().saturating_add(1));
        if *next < header.base_offset.get() {
            return Err(
                format!("the records from offset {next} to {} are missing", header.base_offset).into()
            );
        }
        if *next < end_offset {
            replay(batch, *next, state)?;
            *next = end_offset;
        }
    }
    if batches.position < batches.len_bytes && (!is_last || batches.has_later_batch()?) {
        return Err(format!("the batch at byte {} is corrupt", batches.position).into());
    }
    Ok(())
}

/// Replays a batch's records from an offset on. Returns whether the batch ends a snapshot.
fn replay(batch: &[u8], from_offset: i64, state: &mut State) -> Result<bool, Failure> {
    let mut records = RecordIter::new(batch, BATCH_BYTES_MAX)?;
    let is_control = records.header().attributes.is_control();
    while let Some(record) = records.next_record()? {
        let (offset, value) = (record.offset.get(), record.value.unwrap_or_default());
        let invalid =
            |cause: &dyn std::fmt::Display| format!("the record at offset {offset} is invalid: {cause}");
        match record.key.filter(|_| is_control) {
            _ if offset < from_offset => {}
            Some(SNAPSHOT_FOOTER) => return Ok(true),
            Some(VOTERS) => state.voters = decode_voters(value).map_err(|error| invalid(&error))?,
            Some(_) => {}
            None => {
                let decoded = decode(value).map_err(|error| invalid(&error))?;
                state.replay(decoded).map_err(|error| invalid(&error))?;
            }
        }
    }
    Ok(false)
}

/// Reads the batches of a file through a buffer.
struct Batches {
    file: Arc<dyn DiskFile>,
    len_bytes: u64,
    position: u64,
    buffer: Vec<u8>,
    /// The position of the buffer's first byte.
    buffered_from: u64,
}

impl Batches {
    fn open(disk: &dyn Disk, path: &Path) -> Result<Self, Failure> {
        let file = disk.open(path, OpenMode::Read)?;
        Ok(Self { len_bytes: file.len_bytes()?, file, position: 0, buffer: Vec::new(), buffered_from: 0 })
    }

    /// Returns the next `count` bytes, or fewer at the end of the file.
    fn peek(&mut self, count: usize) -> Result<&[u8], Failure> {
        let left = usize::try_from(self.len_bytes.saturating_sub(self.position)).unwrap_or(usize::MAX);
        let count = count.min(left);
        if self.buffered_from + (self.buffer.len() as u64) < self.position + count as u64 {
            self.buffer = vec![0; count.max(READ_BYTES).min(left)];
            let read = self.file.read_at(&mut self.buffer, self.position)?;
            self.buffer.truncate(read);
            self.buffered_from = self.position;
        }
        let rest =
            self.buffer.get(usize::try_from(self.position - self.buffered_from)?..).unwrap_or_default();
        Ok(rest.get(..count).unwrap_or(rest))
    }

    /// Returns the next batch, or `None` at the end of the file or at an invalid batch.
    fn next(&mut self) -> Result<Option<(BatchHeader, &[u8])>, Failure> {
        let header = BatchHeader::parse(self.peek(BATCH_HEADER_BYTES)?).ok();
        let Some(header) = header.filter(|header| header.size_bytes <= BATCH_BYTES_MAX) else {
            return Ok(None);
        };
        if !is_intact(&header, self.peek(header.size_bytes)?) {
            return Ok(None);
        }
        let at = usize::try_from(self.position - self.buffered_from)?;
        self.position += header.size_bytes as u64;
        Ok(self.buffer.get(at..at + header.size_bytes).map(|batch| (header, batch)))
    }

    /// Whether an intact batch follows the invalid one at the current position.
    fn has_later_batch(&mut self) -> Result<bool, Failure> {
        let rest = self.peek(BATCH_BYTES_MAX)?;
        let mut candidates = (1..rest.len()).filter_map(|at| rest.get(at..));
        Ok(candidates.any(|bytes| BatchHeader::parse(bytes).is_ok_and(|header| is_intact(&header, bytes))))
    }
}

fn is_intact(header: &BatchHeader, bytes: &[u8]) -> bool {
    bytes.get(..header.size_bytes).is_some_and(|batch| header.check_crc(batch).is_ok())
}
