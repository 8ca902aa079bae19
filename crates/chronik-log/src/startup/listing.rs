//! Opens one log directory: locks it, reads its checkpoint and journals, and lists its partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Disk, DiskLock};
use chronik_types::{Now, TopicId, TopicPartition};

use crate::checkpoint::{self, Checkpoint, PartitionCheckpoint};
use crate::dir::{LogDir, Shared};
use crate::dirs::ManagedDir;
use crate::dirs::placement::DirId;
use crate::journal::{self, JournalEntry, JournalEntryKind};
use crate::recovery::{LastWriter, PriorState};
use crate::{LogError, kafka_checkpoint, names};

/// One partition to recover.
pub(crate) struct Task {
    pub(crate) dir: Arc<LogDir>,
    pub(crate) partition: TopicPartition,
    pub(crate) prior: PriorState,
    /// The topic id of the log, if it is known to have had records that no power loss can have taken.
    pub(crate) expected: Option<TopicId>,
}

impl Task {
    /// Whether the directory has only the files that precede a log's first batch.
    pub(crate) fn is_unwritten(&self) -> bool {
        let entries = self.dir.disk.read_dir(&self.dir.partition_path(&self.partition));
        let has_no_records = |name: &str| names::is_partition_file(name) && names::parse_file(name).is_none();
        entries.is_ok_and(|entries| entries.iter().all(|entry| has_no_records(&entry.name)))
    }

    /// Returns the topic id of an expected log whose directory has none of its files.
    pub(crate) fn emptied(&self) -> Option<TopicId> {
        let (disk, path) = (&self.dir.disk, self.dir.partition_path(&self.partition));
        let has_files = || {
            disk.exists(&path.join(names::PARTITION_METADATA)).unwrap_or(true)
                || disk
                    .read_dir(&path)
                    .map_or(true, |all| all.iter().any(|it| names::is_partition_file(&it.name)))
        };
        self.expected.filter(|_| !has_files())
    }
}

/// A directory that was just opened.
pub(crate) struct Listing {
    pub(crate) dir: ManagedDir,
    pub(crate) tasks: Vec<Task>,
    /// The partitions with records that the directory should have, but lacks.
    pub(crate) missing: BTreeMap<TopicPartition, TopicId>,
    /// Whether it had neither a checkpoint nor a journal.
    pub(crate) was_blank: bool,
}

/// Opens a directory.
pub(crate) fn open(
    disk: &Arc<dyn Disk>,
    shared: &Arc<Shared>,
    path: &Path,
    id: DirId,
    now: Now,
) -> Result<Listing, LogError> {
    let disk = Arc::clone(disk);
    let failed = |attempt, path: &Path| {
        let path = path.to_owned();
        move |source| LogError::io(attempt, &path, source)
    };
    make_dir(&*disk, path).map_err(failed("create the log directory", path))?;
    let lock = lock_dir(&*disk, path)?;
    let entries = disk.read_dir(path).map_err(failed("list", path))?;
    let loaded = checkpoint::load(&*disk, path);
    for corrupt in &loaded.corrupt {
        tracing::warn!(path = %corrupt.display(), "the checkpoint is corrupt; recovering its state from the logs");
    }
    let mut journals: Vec<u64> =
        entries.iter().filter_map(|entry| journal::parse_name(&entry.name)).collect();
    journals.sort_unstable();
    // Only a checkpoint replaces the first journal.
    let had_checkpoint = !loaded.corrupt.is_empty() || journals.first().is_some_and(|first| 1 < *first);
    // Without a checkpoint the logs' previous lengths are unknown, so assume data loss.
    let has_lost_checkpoint = loaded.checkpoint.is_none() && had_checkpoint;
    if has_lost_checkpoint {
        tracing::warn!(dir = %path.display(), "the checkpoint is lost, so the logs may lack records");
        shared.report_data_loss();
    }
    let read_kafka = |name| {
        disk.read_file(&path.join(name)).ok().as_deref().and_then(kafka_checkpoint::parse).unwrap_or_default()
    };
    let mut kafka_log_start = read_kafka(names::LOG_START_CHECKPOINT);
    let mut kafka_high_watermark = read_kafka(names::HIGH_WATERMARK_CHECKPOINT);
    let cleaned_up_to = read_kafka(names::CLEANER_CHECKPOINT);
    // Chronik also writes these files at shutdown, and they then match its checkpoint. If they are ahead of it,
    // Kafka has run on this directory since, and the checkpoint is stale. They have no checksum, so the segments must
    // confirm that, and so must the file without which Kafka does not start.
    let is_formatted_for_kafka = entries.iter().any(|entry| entry.name == names::KAFKA_META_PROPERTIES);
    let was_opened_by_kafka = loaded.checkpoint.as_ref().is_some_and(|checkpoint| {
        checkpoint.clean
            && is_formatted_for_kafka
            && ahead_of_checkpoint(&kafka_log_start, &kafka_high_watermark, checkpoint).any(
                |(partition, entry)| has_other_segments(&*disk, &path.join(partition.to_string()), entry),
            )
    });
    let is_first_startup = loaded.checkpoint.is_none() && !had_checkpoint;
    let has_kafka_files = !kafka_high_watermark.is_empty() || is_formatted_for_kafka;
    let is_written_by_kafka = was_opened_by_kafka || is_first_startup && has_kafka_files;
    if !is_written_by_kafka {
        kafka_log_start.clear();
        kafka_high_watermark.clear();
    }
    let clean_file = path.join(names::CLEAN_SHUTDOWN);
    let has_clean_file = entries.iter().any(|entry| entry.name == names::CLEAN_SHUTDOWN);
    if has_clean_file {
        disk.remove_file(&clean_file).map_err(failed("remove", &clean_file))?;
        // Make the removal durable: the clean checkpoint must not be trusted again after a later power loss.
        disk.sync_dir(path).map_err(failed("sync", path))?;
    }
    let last_writer = match (is_written_by_kafka, has_clean_file) {
        (true, true) => LastWriter::KafkaClean,
        (true, false) => LastWriter::Kafka,
        (false, _) => LastWriter::Chronik,
    };
    let known_generation = loaded.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.generation);
    let checkpoint = loaded.checkpoint.filter(|_| !was_opened_by_kafka).unwrap_or_default();
    let boot_id = &shared.options.boot_id;
    let rebooted = boot_id.is_empty() || checkpoint.boot_id != *boot_id;
    // The marker is unnecessary after a reboot, but a reboot cannot always be distinguished from a first startup.
    let has_failed_sync = entries.iter().any(|entry| entry.name == names::SYNC_FAILED);
    if has_failed_sync {
        tracing::warn!(dir = %path.display(), "a sync failed before the restart; rewriting all data that may not be on disk");
    }
    let dir = Arc::new(LogDir::new(Arc::clone(&disk), path.to_owned(), id, Arc::clone(shared)));
    let mut checkpointed: BTreeMap<String, PartitionCheckpoint> =
        checkpoint.partitions.into_iter().map(|entry| (entry.partition.to_string(), entry)).collect();
    let mut journal_entries: BTreeMap<String, Vec<JournalEntry>> = BTreeMap::new();
    let generation = journals.iter().copied().fold(known_generation, u64::max);
    // The partitions whose files are known to have existed at the end of the previous process.
    let (mut expected, mut deleted) = (BTreeMap::new(), BTreeSet::new());
    for &found in journals.iter().filter(|&&found| known_generation <= found) {
        let covered_bytes = if found == known_generation { checkpoint.journal_bytes } else { 0 };
        let is_of_this_boot = !rebooted || shared.options.dirs.is_same_boot && found == generation;
        let [covered, later] = read_journal(&*disk, path, found, covered_bytes);
        // The checkpoint shows which of these logs still exist.
        for entry in covered {
            journal_entries.entry(entry.partition.clone()).or_default().push(entry);
        }
        for entry in later {
            if entry.kind == JournalEntryKind::Delete {
                expected.remove(&entry.partition);
                deleted.insert(entry.partition.clone());
            } else if entry.kind == JournalEntryKind::Append && is_of_this_boot {
                expected.insert(entry.partition.clone(), entry.topic_id);
            }
            journal_entries.entry(entry.partition.clone()).or_default().push(entry);
        }
    }
    // Until this boot has a checkpoint, the next process trusts only the newest journal.
    let carried = if rebooted { expected.clone() } else { BTreeMap::new() };
    for (name, entry) in &checkpointed {
        // A power loss may take a directory that was never synced.
        let is_durable = !rebooted || checkpoint.clean || entry.log_start_offset < entry.recovery_point;
        if is_durable && 0 < entry.log_end_offset && !deleted.contains(name) {
            expected.entry(name.clone()).or_insert(entry.topic_id);
        }
    }
    // Always start a new journal, so that entries are never appended after the torn end of an old one.
    dir.start_journal(generation + 1);
    // The old journals stay until the next checkpoint, which this process may not reach either.
    dir.release_older_journal_reservations();
    shared.set_aside.load(&*disk, path, &entries);
    let mut tasks = Vec::new();
    for entry in entries.iter().filter(|entry| entry.is_dir) {
        if entry.name.ends_with(names::DELETE_DIR) {
            dir.removals.push_dir(now.monotonic, path.join(&entry.name));
        }
        let Some(partition) = names::parse_partition_dir(&entry.name) else { continue };
        if let Some(topic_id) = carried.get(&entry.name) {
            // A failure other than a full disk takes the directory offline.
            drop(dir.write_journal_entry(&partition, *topic_id, JournalEntryKind::Append, 0));
        }
        let prior = PriorState {
            checkpoint: checkpointed.remove(&entry.name),
            has_lost_checkpoint,
            journal_entries: journal_entries.remove(&entry.name).unwrap_or_default(),
            rebooted,
            has_failed_sync,
            clean: checkpoint.clean && has_clean_file,
            last_writer,
            kafka_log_start: kafka_log_start.get(&partition).copied(),
            kafka_high_watermark: kafka_high_watermark.get(&partition).copied(),
            cleaned_up_to: cleaned_up_to.get(&partition).copied(),
        };
        tasks.push(Task { dir: Arc::clone(&dir), partition, prior, expected: expected.remove(&entry.name) });
    }
    let was_blank = is_first_startup && journals.is_empty();
    let (dir, mut missing) = (ManagedDir::new(dir, lock, journals), BTreeMap::new());
    let had_records = |entry: &PartitionCheckpoint| entry.log_start_offset < entry.log_end_offset;
    let listed = checkpointed.iter().filter(|(name, entry)| had_records(entry) && !deleted.contains(*name));
    let gone: BTreeSet<String> = listed.map(|(name, _)| name).chain(expected.keys()).cloned().collect();
    for name in gone {
        let Some(partition) = names::parse_partition_dir(&name) else { continue };
        let is_known = shared.placement.table().is_missing(&partition);
        if !is_known {
            shared.report_data_loss();
        }
        tracing::warn!(dir = %path.display(), %partition, "data was lost: the directory of a non-empty partition is missing");
        dir.keep_missing(checkpointed.remove(&name), &journal_entries.remove(&name).unwrap_or_default());
        missing.extend(expected.get(&name).map(|topic_id| (partition, *topic_id)));
    }
    Ok(Listing { dir, tasks, missing, was_blank })
}

/// The partitions for which Kafka's checkpoint files are ahead of `checkpoint`, with their entries in that.
fn ahead_of_checkpoint<'a>(
    log_starts: &'a BTreeMap<TopicPartition, i64>,
    high_watermarks: &'a BTreeMap<TopicPartition, i64>,
    checkpoint: &'a Checkpoint,
) -> impl Iterator<Item = (&'a TopicPartition, Option<&'a PartitionCheckpoint>)> {
    let checkpointed: BTreeMap<&TopicPartition, &PartitionCheckpoint> =
        checkpoint.partitions.iter().map(|entry| (&entry.partition, entry)).collect();
    log_starts.keys().chain(high_watermarks.keys()).filter_map(move |partition| {
        let entry = checkpointed.get(partition).copied();
        let is_ahead = entry.is_none_or(|entry| {
            Some(&entry.log_start_offset) < log_starts.get(partition)
                || Some(&entry.high_watermark) < high_watermarks.get(partition)
        });
        is_ahead.then_some((partition, entry))
    })
}

/// Whether the segments in a partition's directory differ from those in its checkpoint.
fn has_other_segments(disk: &dyn Disk, dir: &Path, checkpoint: Option<&PartitionCheckpoint>) -> bool {
    let files = disk.read_dir(dir).unwrap_or_default();
    let found = files.iter().filter_map(|file| {
        let (base_offset, extension) = names::parse_file(&file.name)?;
        (extension == names::LOG).then_some((base_offset, file.len_bytes))
    });
    let listed = checkpoint.iter().flat_map(|it| &it.segments).map(|it| (it.base_offset, it.size_bytes));
    let has_bytes = |(_, size_bytes): &(i64, u64)| 0 < *size_bytes;
    found.filter(has_bytes).collect::<BTreeSet<_>>() != listed.filter(has_bytes).collect()
}

/// Creates a log directory if needed, and syncs its parents. The durability of all its contents depends on that.
fn make_dir(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    for ancestor in path.ancestors().take_while(|ancestor| !ancestor.as_os_str().is_empty()) {
        if disk.exists(ancestor)? {
            break;
        }
        missing.push(ancestor);
    }
    disk.create_dir_all(path)?;
    for parent in missing.into_iter().filter_map(Path::parent) {
        disk.sync_dir(parent)?;
    }
    Ok(())
}

fn lock_dir(disk: &dyn Disk, path: &Path) -> Result<Box<dyn DiskLock>, LogError> {
    let file = path.join(names::LOCK);
    disk.lock(&file).map_err(|error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            LogError::Locked(path.to_owned())
        } else {
            LogError::io("lock", &file, error)
        }
    })
}

fn read_journal(disk: &dyn Disk, dir: &Path, generation: u64, covered_bytes: u64) -> [Vec<JournalEntry>; 2] {
    let path = journal::path(dir, generation);
    let (found, is_complete) = match disk.read_file(&path) {
        Ok(contents) => journal::read_after(&contents, covered_bytes),
        Err(_) => (Default::default(), false),
    };
    if !is_complete {
        tracing::warn!(path = %path.display(), "the journal ends in a corrupt entry; using the segment sizes to detect later changes");
    }
    found
}
