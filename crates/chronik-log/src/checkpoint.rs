//! The checkpoint of a log directory: the state that a restart needs to open its partitions without scanning them.
//!
//! A checkpoint is written every few seconds while anything changes ([`pacing`]). Most hold only the changes
//! ([`delta`]). A full checkpoint replaces one of two files. One file is synced. The other is not, and is written only
//! while the directory has a log that failed to recover. A restart uses the newest intact file:
//!
//! - After a process crash, that is the last one written, synced or not.
//! - After a power loss, the unsynced file may be torn, but the synced one is intact. Both record each log's recovery
//!   point, and recovery trusts nothing above it.
//!
//! Layout: magic, generation, boot id, clean-shutdown flag, partition count, the partitions, and a CRC-32C of all that.

pub(crate) mod delta;
pub(crate) mod pacing;

use std::io;
use std::path::{Path, PathBuf};

use chronik_disk::{Disk, OpenMode, SpaceReservation, overwrite};
use chronik_types::{Offset, TopicId, TopicPartition};

use crate::bytes_io::{ByteReader, put_i32, put_i64, put_str, put_u32, put_u64, put_u128};
use crate::epoch_cache::{EpochCache, EpochEntry};
use crate::index::{Index, OffsetEntry, TimeEntry};
use crate::log::{Log, View};
use crate::open_transactions::EndedTransactions;
use crate::producer_state::{Encoding, ProducerState};
use crate::segment::Segment;
use crate::{LogFormat, names};

/// "CHRNKCP" and the version of the format.
const MAGIC: u64 = u64::from_be_bytes(*b"CHRNKCP1");
/// The name of the synced file.
const SYNCED: &str = "chronik-checkpoint";
/// The name of the unsynced file.
const RECENT: &str = "chronik-checkpoint.recent";

/// Whether `name` is the name of a checkpoint file.
pub(crate) fn is_name(name: &str) -> bool {
    name == SYNCED || name == RECENT || name == delta::NAME
}

/// The interval between synced checkpoints while the logs change. An unsynced checkpoint costs recovery time after a
/// power loss, but never data, whereas each sync slows down appends.
pub(crate) const SYNCED_INTERVAL_MS: u64 = 60_000;
/// The maximum number of producers that a checkpoint stores for one log. With more, recovery loads the last snapshot
/// and replays the later batches, as Kafka does.
pub(crate) const PRODUCERS_MAX: usize = 1000;
/// Flags that say whether a partition's producer state follows. Any other value means the encoding of earlier versions.
const WITHOUT_PRODUCERS: u8 = 0;
const WITH_PRODUCERS: u8 = 2;
/// A flag that is added if transaction state follows: the transactions whose markers may be uncommitted, and the number
/// of transaction index entries of each segment. Earlier versions can read checkpoints without this flag.
const WITH_TRANSACTIONS: u8 = 4;
/// A flag that is added if each of those numbers is followed by the checksum of the entries. 0.6.0 cannot read it.
const WITH_ABORT_CHECKSUMS: u8 = 8;
/// A flag that is added if the holes follow. 0.6.0 cannot read it either.
const WITH_HOLES: u8 = 16;
/// A flag that is added if the cleaner's offset follows those, from format 21.
const WITH_CLEANED: u8 = 32;

/// One partition in a checkpoint.
#[derive(Clone, Debug)]
pub(crate) struct PartitionCheckpoint {
    pub(crate) partition: TopicPartition,
    pub(crate) topic_id: TopicId,
    /// Whether the topic id comes from a delta, which may not be durable, and was not synced either.
    pub(crate) is_id_unsynced: bool,
    pub(crate) log_start_offset: i64,
    pub(crate) log_end_offset: i64,
    pub(crate) high_watermark: i64,
    /// The offset below which the log was synced.
    pub(crate) recovery_point: i64,
    pub(crate) segments: Vec<Segment>,
    pub(crate) epochs: EpochCache,
    /// The producers as of `log_end_offset`, unless there were too many.
    pub(crate) producers: Option<ProducerState>,
    /// A copy of the `hole` file, which has no checksum.
    pub(crate) holes: Vec<i64>,
    /// A copy of the offset in the cleaner's file, which has none either. It is 0 for a compacted log that was never cleaned.
    pub(crate) cleaned_up_to: Option<i64>,
}

/// A decoded checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Checkpoint {
    pub(crate) generation: u64,
    pub(crate) boot_id: String,
    /// Whether a clean shutdown wrote it, after it had synced everything.
    pub(crate) clean: bool,
    pub(crate) partitions: Vec<PartitionCheckpoint>,
    /// How much of this generation's journal the deltas cover.
    pub(crate) journal_bytes: u64,
}

/// Builds a checkpoint's bytes.
pub(crate) struct CheckpointWriter {
    out: Vec<u8>,
    count: u32,
    count_at: usize,
}

impl CheckpointWriter {
    pub(crate) fn new(generation: u64, boot_id: &str, clean: bool) -> Self {
        let mut out = Vec::new();
        put_u64(&mut out, MAGIC);
        put_u64(&mut out, generation);
        put_str(&mut out, boot_id);
        out.push(u8::from(clean));
        let count_at = out.len();
        put_u32(&mut out, 0);
        Self { out, count: 0, count_at }
    }

    /// Adds a log. The caller holds its `segments_lock`.
    pub(crate) fn add(&mut self, log: &Log, view: &View, producers: &ProducerState) {
        put_log(&mut self.out, log, &view.segments, &view.epochs, producers);
        self.count += 1;
    }

    /// Copies a partition from an earlier checkpoint.
    pub(crate) fn carry(&mut self, earlier: &PartitionCheckpoint) {
        let offsets = [
            earlier.log_start_offset,
            earlier.log_end_offset,
            earlier.high_watermark,
            earlier.recovery_point,
        ];
        let PartitionCheckpoint { partition, topic_id, segments, epochs, producers, .. } = earlier;
        let mut with_aborts = segments.iter().filter(|it| 0 < it.txn_index.on_disk_count());
        let safeguards = Safeguards {
            has_abort_checksums: with_aborts.all(|it| it.txn_index.has_listed_checksum()),
            holes: earlier.holes.clone(),
            cleaned_up_to: earlier.cleaned_up_to,
        };
        put_partition(
            &mut self.out,
            (partition, *topic_id),
            offsets,
            segments,
            epochs,
            producers.as_ref(),
            safeguards,
        );
        self.count += 1;
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        if let Some(slot) = self.out.get_mut(self.count_at..self.count_at + 4) {
            slot.copy_from_slice(&self.count.to_be_bytes());
        }
        let crc = chronik_types::crc32c(&self.out);
        put_u32(&mut self.out, crc);
        self.out
    }
}

fn put_log(
    out: &mut Vec<u8>,
    log: &Log,
    segments: &[Segment],
    epochs: &EpochCache,
    producers: &ProducerState,
) {
    let offsets = [log.deleted_below(), log.log_end_offset(), log.committed_below(), log.recovery_point()];
    let (id, safeguards) = ((&log.partition, log.topic_id()), Safeguards::of(log));
    put_partition(out, id, offsets.map(Offset::get), segments, epochs, Some(producers), safeguards);
}

/// What lets recovery check the files that have no checksum. Without any of it, 0.6.0 can read the checkpoint.
#[derive(Default)]
struct Safeguards {
    has_abort_checksums: bool,
    holes: Vec<i64>,
    cleaned_up_to: Option<i64>,
}

impl Safeguards {
    fn of(log: &Log) -> Self {
        let format = &log.dir.shared.format;
        if !format.includes(LogFormat::Guarantee) {
            return Self::default();
        }
        let cleaned_up_to =
            log.cleaned_up_to().map(Offset::get).or_else(|| log.config().cleanup_policy.compact.then_some(0));
        Self {
            has_abort_checksums: true,
            holes: log.holes(),
            cleaned_up_to: cleaned_up_to.filter(|_| format.includes(LogFormat::Confirmation)),
        }
    }
}

fn put_partition(
    out: &mut Vec<u8>,
    (partition, topic_id): (&TopicPartition, TopicId),
    offsets: [i64; 4],
    segments: &[Segment],
    epochs: &EpochCache,
    producers: Option<&ProducerState>,
    Safeguards { has_abort_checksums, holes, cleaned_up_to }: Safeguards,
) {
    put_str(out, &partition.topic);
    put_i32(out, partition.partition.get());
    put_u128(out, topic_id.0);
    for offset in offsets {
        put_i64(out, offset);
    }
    put_len(out, segments.len());
    for segment in segments {
        put_segment(out, segment);
    }
    // Omit an epoch without records. Another leader's history may replace it, and a restart can detect that only
    // from the records. Recovery also finds an epoch that starts here from its records.
    let [_, log_end_offset, ..] = offsets;
    let with_records = || epochs.entries().iter().filter(|entry| entry.start_offset < log_end_offset);
    put_len(out, with_records().count());
    for entry in with_records() {
        put_i32(out, entry.epoch);
        put_i64(out, entry.start_offset);
    }
    let producers = producers.filter(|producers| producers.len() <= PRODUCERS_MAX);
    let has_ended = producers.is_some_and(|producers| !producers.ended().is_empty());
    let has_aborts = segments.iter().any(|segment| segment.txn_index.on_disk_count() > 0);
    let transactions = if has_ended || has_aborts { WITH_TRANSACTIONS } else { 0 };
    let checksums = if has_aborts && has_abort_checksums { WITH_ABORT_CHECKSUMS } else { 0 };
    let flags = transactions | checksums | if holes.is_empty() { 0 } else { WITH_HOLES };
    let flags = flags | if cleaned_up_to.is_some() { WITH_CLEANED } else { 0 };
    out.push(flags | if producers.is_some() { WITH_PRODUCERS } else { WITHOUT_PRODUCERS });
    if let Some(producers) = producers {
        producers.encode(out);
    }
    if transactions != 0 {
        producers.map_or(&EndedTransactions::default(), ProducerState::ended).encode(out);
        for segment in segments {
            put_u32(out, segment.txn_index.on_disk_count());
            if checksums != 0 {
                put_u32(out, segment.txn_index.checksum());
            }
        }
    }
    if !holes.is_empty() {
        put_len(out, holes.len());
        for hole in holes {
            put_i64(out, hole);
        }
    }
    if let Some(offset) = cleaned_up_to {
        put_i64(out, offset);
    }
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    put_u32(out, u32::try_from(len).unwrap_or(u32::MAX));
}

fn put_segment(out: &mut Vec<u8>, segment: &Segment) {
    put_i64(out, segment.base_offset);
    put_i64(out, segment.next_offset);
    put_u64(out, segment.size_bytes);
    put_i64(out, segment.max_timestamp);
    put_i64(out, segment.offset_of_max_timestamp);
    put_i64(out, segment.first_timestamp);
    put_i64(out, segment.created_ms);
    put_i64(out, segment.last_append_ms);
    put_u64(out, segment.bytes_since_index);
    // Count only the entries in the index files. `bytes_since_index` shows whether there are others.
    put_u32(out, segment.offset_index.on_disk_count());
    put_u32(out, segment.time_index.on_disk_count());
    let last = segment.offset_index.last_on_disk();
    put_u32(out, last.map_or(0, |entry| entry.relative_offset));
    put_u32(out, last.map_or(0, |entry| entry.position));
    let last = segment.time_index.last_on_disk();
    put_i64(out, last.map_or(-1, |entry| entry.timestamp));
    put_u32(out, last.map_or(0, |entry| entry.relative_offset));
}

fn read_segment(reader: &mut ByteReader<'_>) -> Option<Segment> {
    let mut segment = Segment::new(reader.read_i64()?, 0);
    segment.next_offset = reader.read_i64()?;
    segment.size_bytes = reader.read_u64()?;
    segment.max_timestamp = reader.read_i64()?;
    segment.offset_of_max_timestamp = reader.read_i64()?;
    segment.first_timestamp = reader.read_i64()?;
    segment.created_ms = reader.read_i64()?;
    segment.last_append_ms = reader.read_i64()?;
    segment.bytes_since_index = reader.read_u64()?;
    let (offset_count, time_count) = (reader.read_u32()?, reader.read_u32()?);
    let last = OffsetEntry { relative_offset: reader.read_u32()?, position: reader.read_u32()? };
    segment.offset_index = Index::on_disk(offset_count, (offset_count > 0).then_some(last));
    let last = TimeEntry { timestamp: reader.read_i64()?, relative_offset: reader.read_u32()? };
    segment.time_index = Index::on_disk(time_count, (time_count > 0).then_some(last));
    Some(segment)
}

fn read_partition(reader: &mut ByteReader<'_>) -> Option<PartitionCheckpoint> {
    let topic = reader.read_str()?;
    let partition = TopicPartition::new(topic, reader.read_i32()?);
    let topic_id = TopicId(reader.read_u128()?);
    let [log_start_offset, log_end_offset, high_watermark, recovery_point] =
        [reader.read_i64()?, reader.read_i64()?, reader.read_i64()?, reader.read_i64()?];
    let mut segments = Vec::new();
    for _ in 0..reader.read_u32()? {
        segments.push(read_segment(reader)?);
    }
    let mut epochs = Vec::new();
    for _ in 0..reader.read_u32()? {
        epochs.push(EpochEntry { epoch: reader.read_i32()?, start_offset: reader.read_i64()? });
    }
    let kind = *reader.read_bytes(1)?.first()?;
    let mut producers = match kind & !(WITH_TRANSACTIONS | WITH_ABORT_CHECKSUMS | WITH_HOLES | WITH_CLEANED) {
        WITHOUT_PRODUCERS => None,
        WITH_PRODUCERS => Some(ProducerState::decode(reader, Encoding::Full)?),
        _ => Some(ProducerState::decode(reader, Encoding::BatchesOnly)?),
    };
    if kind & WITH_TRANSACTIONS != 0 {
        let ended = EndedTransactions::decode(reader)?;
        if let Some(producers) = &mut producers {
            producers.set_ended(ended);
        }
        for segment in &mut segments {
            let count = reader.read_u32()?;
            let checksum = if kind & WITH_ABORT_CHECKSUMS == 0 { None } else { Some(reader.read_u32()?) };
            segment.txn_index = Index::listed(count, checksum);
        }
    }
    let hole_count = if kind & WITH_HOLES == 0 { 0 } else { reader.read_u32()? };
    let holes = (0..hole_count).map(|_| reader.read_i64()).collect::<Option<_>>()?;
    let cleaned_up_to = if kind & WITH_CLEANED == 0 { None } else { Some(reader.read_i64()?) };
    Some(PartitionCheckpoint {
        partition,
        topic_id,
        is_id_unsynced: false,
        log_start_offset,
        log_end_offset,
        high_watermark,
        recovery_point,
        segments,
        epochs: EpochCache::from_entries(epochs),
        producers,
        holes,
        cleaned_up_to,
    })
}

/// Decodes a checkpoint. Returns `None` if it is incomplete or corrupt.
pub(crate) fn decode(contents: &[u8]) -> Option<Checkpoint> {
    let (covered, crc) = contents.split_last_chunk::<4>()?;
    if u32::from_be_bytes(*crc) != chronik_types::crc32c(covered) {
        return None;
    }
    let mut reader = ByteReader::new(covered);
    if reader.read_u64()? != MAGIC {
        return None;
    }
    let generation = reader.read_u64()?;
    let boot_id = reader.read_str()?.to_owned();
    let clean = *reader.read_bytes(1)?.first()? != 0;
    let mut partitions = Vec::new();
    for _ in 0..reader.read_u32()? {
        partitions.push(read_partition(&mut reader)?);
    }
    reader.rest().is_empty().then_some(Checkpoint {
        generation,
        boot_id,
        clean,
        partitions,
        journal_bytes: 0,
    })
}

/// The result of loading the two checkpoint files.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    /// The newest intact checkpoint.
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The files that are corrupt or unreadable.
    pub(crate) corrupt: Vec<PathBuf>,
}

/// Reads the newest checkpoint of a directory.
pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Loaded {
    let mut loaded = Loaded::default();
    for path in [dir.join(SYNCED), dir.join(RECENT)] {
        let contents = match disk.read_file(&path) {
            Ok(contents) => contents,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(_) => Vec::new(),
        };
        match decode(&contents) {
            None => loaded.corrupt.push(path),
            Some(found) => {
                let newer = loaded.checkpoint.as_ref().is_none_or(|best| best.generation < found.generation);
                if newer {
                    loaded.checkpoint = Some(found);
                }
            }
        }
    }
    if let Some(checkpoint) = &mut loaded.checkpoint {
        delta::load(disk, dir, checkpoint);
    }
    loaded
}

/// Replaces the synced or the unsynced checkpoint file.
pub(crate) fn store(disk: &dyn Disk, dir: &Path, contents: &[u8], synced: bool) -> io::Result<()> {
    if synced {
        disk.replace_file(&dir.join(SYNCED), contents)?;
        disk.remove_file_if_exists(&dir.join(delta::NAME))?;
        return disk.remove_file_if_exists(&dir.join(RECENT));
    }
    let temporary = dir.join(format!("{RECENT}{}", names::TMP));
    let file = disk.open(&temporary, OpenMode::Create)?;
    overwrite(&*file, contents)?;
    disk.rename(&temporary, &dir.join(RECENT))
}

/// Fails if the disk is too full for a checkpoint of `len_bytes`.
pub(crate) fn require_space(disk: &dyn Disk, dir: &Path, len_bytes: u64) -> io::Result<()> {
    let file = disk.open(&dir.join(format!("{RECENT}{}", names::TMP)), OpenMode::Create)?;
    file.truncate(0)?;
    SpaceReservation::default().require(&*file, len_bytes)?;
    file.truncate(0)
}
