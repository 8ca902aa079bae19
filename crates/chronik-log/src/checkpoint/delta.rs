//! Checkpoints that hold only the changed logs, and of those only the changed segments and producers.
//!
//! Deltas are appended to one file, and extend the last full checkpoint. The journal continues across them, and each
//! records how much of it it covers. So the full checkpoint, the journal and any prefix of the deltas are consistent: a
//! torn, corrupt or ignored delta only makes recovery scan more. A process never appends to another's deltas.
//!
//! Layout of a delta: its length, magic, the generation of the full checkpoint, the covered length of the journal, the
//! entries, and a CRC-32C of all but the length. An entry starts with flags. For a deleted log, its name follows.
//! Otherwise the number of unchanged segments follows, then the removed producer ids, and the rest of the log in the
//! layout of a full checkpoint.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use chronik_disk::{Disk, OpenMode};
use chronik_types::TopicPartition;

use super::{Checkpoint, PRODUCERS_MAX, PartitionCheckpoint, put_len, put_log, read_partition};
use crate::bytes_io::{ByteReader, put_i32, put_i64, put_str, put_u32, put_u64};
use crate::dir::LogDir;
use crate::log::{Log, View, Writer};

pub(super) const NAME: &str = "chronik-checkpoint.delta";
/// "CHRNKCD" and the version of the format.
const MAGIC: u64 = u64::from_be_bytes(*b"CHRNKCD1");

/// The flags of an entry.
const DELETED: u8 = 1;
const KEEPS_OTHER_PRODUCERS: u8 = 2;
const ID_UNSYNCED: u8 = 4;

/// The approximate size of each log, segment and producer in a full checkpoint.
const ITEM_BYTES: u64 = 100;
/// The deltas and the journal may grow to this many full checkpoints, plus [`SLACK_BYTES`].
const GROWTH_MAX: u64 = 3;
const SLACK_BYTES: u64 = 1 << 20;
/// A full checkpoint is negligible after appends of this many times its size.
const NEGLIGIBLE_RATIO: u64 = 1_000;

/// What the checkpoint holds of one log.
#[derive(Default)]
pub(crate) struct Checkpointed {
    /// The file generation, the truncation count and the first base offset. While they stay, so do the closed segments.
    segments_version: (u64, u64, i64),
    closed_count: usize,
    end_offset: i64,
    pub(super) producer_count: usize,
    /// The producers that have changed since, and already count toward the next checkpoint.
    pub(super) counted_producer_count: usize,
    item_count: u64,
}

impl Checkpointed {
    fn of(writer: &Writer, view: &View) -> Self {
        let first_base = view.segments.first().map_or(-1, |segment| segment.base_offset);
        let producer_count = writer.producers.len();
        let stored_count = if producer_count <= PRODUCERS_MAX { producer_count } else { 0 };
        Self {
            segments_version: (view.file_generation, view.truncation_count, first_base),
            closed_count: view.segments.len().saturating_sub(1),
            end_offset: view.segments.last().map_or(0, |segment| segment.next_offset),
            producer_count,
            counted_producer_count: 0,
            item_count: (1 + view.segments.len() + stored_count) as u64,
        }
    }

    /// Whether the checkpoint is known to list all records below this offset.
    pub(crate) fn lists(&self, view: &View, end_offset: i64) -> bool {
        let (_, truncation_count, _) = self.segments_version;
        truncation_count == view.truncation_count && end_offset <= self.end_offset
    }
}

/// The deltas after one full checkpoint. After a failure, the next checkpoint must be a full one.
#[derive(Default)]
pub(crate) struct DeltaFile {
    len_bytes: u64,
    /// The logs, segments and producers that a full checkpoint would hold, including those of deleted logs.
    item_count: u64,
    /// The bytes appended to logs since the full checkpoint.
    pub(crate) appended_bytes: u64,
    /// The entries of the next delta.
    entries: Vec<u8>,
}

impl DeltaFile {
    /// Whether a full checkpoint should replace the deltas: to bound their size, or, if it is synced anyway and costs
    /// little, to bound a recovery without them.
    pub(crate) fn is_full_due(&self, journal_bytes: u64, is_synced: bool) -> bool {
        let full_bytes = self.item_count * ITEM_BYTES;
        GROWTH_MAX * full_bytes + SLACK_BYTES < self.len_bytes + journal_bytes
            || is_synced && NEGLIGIBLE_RATIO * full_bytes < self.appended_bytes
    }

    /// Records that the checkpoint holds the log's current state.
    pub(crate) fn mark_stored(&mut self, writer: &mut Writer, view: &View) {
        writer.producers.mark_checkpointed();
        writer.checkpointed = Checkpointed::of(writer, view);
        self.item_count += writer.checkpointed.item_count;
    }

    /// Adds a log's changes to the next delta. The caller holds its `segments_lock`.
    pub(crate) fn add(&mut self, log: &Log, writer: &mut Writer, view: &View) {
        let (before, after) = (&writer.checkpointed, Checkpointed::of(writer, view));
        let is_extended = before.segments_version == after.segments_version;
        let kept_count = if is_extended { before.closed_count.min(after.closed_count) } else { 0 };
        let delta = writer.producers.delta();
        let (flags, producers, removed) = match &delta {
            Some((changed, removed)) => (KEEPS_OTHER_PRODUCERS, changed, removed.as_slice()),
            None => (0, &writer.producers, [].as_slice()),
        };
        let out = &mut self.entries;
        out.push(if log.pending_topic_id_sync.is_done() { flags } else { flags | ID_UNSYNCED });
        put_len(out, kept_count);
        put_len(out, removed.len());
        for &producer_id in removed {
            put_i64(out, producer_id);
        }
        put_log(out, log, view.segments.split_at(kept_count).1, &view.epochs, producers);
        self.item_count = self.item_count.saturating_sub(before.item_count);
        self.mark_stored(writer, view);
    }

    /// Adds the deletion of a log to the next delta.
    pub(crate) fn add_deleted(&mut self, partition: &TopicPartition) {
        self.entries.push(DELETED);
        put_str(&mut self.entries, &partition.topic);
        put_i32(&mut self.entries, partition.partition.get());
    }

    /// Appends the next delta, which covers the first `journal_bytes` of the journal.
    pub(crate) fn append(&mut self, dir: &LogDir, journal_bytes: u64, is_synced: bool) -> io::Result<()> {
        let entries = std::mem::take(&mut self.entries);
        let header = [MAGIC, dir.generation(), journal_bytes].map(u64::to_be_bytes).concat();
        let crc = chronik_types::crc32c_append(chronik_types::crc32c(&header), &entries);
        let mut delta = Vec::with_capacity(header.len() + entries.len() + 12);
        put_u64(&mut delta, (header.len() + entries.len()) as u64);
        delta.extend(header);
        delta.extend(entries);
        put_u32(&mut delta, crc);
        let file = dir.open(&dir.path.join(NAME), OpenMode::Create)?;
        // A partial delta would only take space on a full disk.
        file.write_all_at(&delta, self.len_bytes).inspect_err(|_| drop(file.truncate(self.len_bytes)))?;
        self.len_bytes += delta.len() as u64;
        if is_synced {
            file.sync_data()?;
            dir.disk.sync_dir(&dir.path)?;
        }
        Ok(())
    }
}

enum Entry {
    Deleted(TopicPartition),
    Changed { flags: u8, kept_count: usize, removed: Vec<i64>, rest: Box<PartitionCheckpoint> },
}

struct Delta {
    generation: u64,
    journal_bytes: u64,
    entries: Vec<Entry>,
}

/// Applies a directory's deltas to its full checkpoint, up to the first one that is incomplete or corrupt.
pub(super) fn load(disk: &dyn Disk, dir: &Path, checkpoint: &mut Checkpoint) {
    let path = dir.join(NAME);
    let contents = match disk.read_file(&path) {
        Ok(contents) => contents,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read the checkpoint; recovering its state from the logs");
            return;
        }
    };
    let mut partitions: BTreeMap<TopicPartition, PartitionCheckpoint> =
        std::mem::take(&mut checkpoint.partitions)
            .into_iter()
            .map(|entry| (entry.partition.clone(), entry))
            .collect();
    let mut reader = ByteReader::new(&contents);
    while !reader.rest().is_empty() {
        let Some(delta) = read_delta(&mut reader) else {
            tracing::warn!(path = %path.display(), "the checkpoint ends in an incomplete or corrupt entry; recovering later changes from the logs");
            break;
        };
        // A crash or an earlier release has left the deltas of another full checkpoint.
        if delta.generation != checkpoint.generation {
            break;
        }
        checkpoint.journal_bytes = delta.journal_bytes;
        for entry in delta.entries {
            apply(&mut partitions, entry);
        }
    }
    checkpoint.partitions = partitions.into_values().collect();
}

fn apply(partitions: &mut BTreeMap<TopicPartition, PartitionCheckpoint>, entry: Entry) {
    match entry {
        Entry::Deleted(partition) => drop(partitions.remove(&partition)),
        Entry::Changed { flags, kept_count, removed, mut rest } => {
            let earlier = partitions.remove(&rest.partition);
            let (mut segments, producers) =
                earlier.map_or_default(|earlier| (earlier.segments, earlier.producers));
            segments.truncate(kept_count);
            segments.append(&mut rest.segments);
            if flags & KEEPS_OTHER_PRODUCERS != 0 {
                rest.producers = producers.zip(rest.producers.take()).map(|(mut producers, changed)| {
                    producers.apply_delta(changed, &removed);
                    producers
                });
            }
            let is_id_unsynced = flags & ID_UNSYNCED != 0;
            partitions
                .insert(rest.partition.clone(), PartitionCheckpoint { is_id_unsynced, segments, ..*rest });
        }
    }
}

fn read_delta(file: &mut ByteReader<'_>) -> Option<Delta> {
    let len = usize::try_from(file.read_u64()?).ok()?;
    let covered = file.read_bytes(len)?;
    let mut reader = ByteReader::new(covered);
    if file.read_u32()? != chronik_types::crc32c(covered) || reader.read_u64()? != MAGIC {
        return None;
    }
    let mut delta =
        Delta { generation: reader.read_u64()?, journal_bytes: reader.read_u64()?, entries: Vec::new() };
    while !reader.rest().is_empty() {
        delta.entries.push(read_entry(&mut reader)?);
    }
    Some(delta)
}

fn read_entry(reader: &mut ByteReader<'_>) -> Option<Entry> {
    let flags = *reader.read_bytes(1)?.first()?;
    if flags & DELETED != 0 {
        return Some(Entry::Deleted(TopicPartition::new(reader.read_str()?, reader.read_i32()?)));
    }
    let kept_count = usize::try_from(reader.read_u32()?).ok()?;
    let removed = (0..reader.read_u32()?).map(|_| reader.read_i64()).collect::<Option<_>>()?;
    Some(Entry::Changed { flags, kept_count, removed, rest: Box::new(read_partition(reader)?) })
}
