//! State that logs share. [`LogDir`] is one log directory: its disk, its offline state, its journal, and the flags that
//! schedule checkpoints. [`Shared`] holds the caches, limits and listeners of all directories.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use chronik_disk::{Disk, DiskFile, FileSystem, OpenMode, is_disk_full};
use chronik_types::{Now, TopicId, TopicPartition};
use parking_lot::Mutex;

use crate::LogError;
use crate::active_files::ActiveFiles;
use crate::change_listener::ChangeListeners;
use crate::changes::Changes;
use crate::checkpoint::pacing::Pacing;
use crate::config::ManagerOptions;
use crate::dirs::placement::{DirId, Placement};
use crate::error::is_out_of_files;
use crate::file_cache::FileCache;
use crate::flush::{FlushQueue, SyncClass, SyncExecutor, SyncTarget};
use crate::format::CurrentFormat;
use crate::io_mutex::IoMutex;
use crate::journal::{Journal, JournalEntry, JournalEntryKind};
use crate::producer_state::limits::ProducerLimits;
use crate::removal::RemovalQueue;
use crate::set_aside::SetAside;
use crate::stats::{LogCounters, add};
use crate::synced_topics::SyncedTopics;
use crate::tail_ring::MemoryBudget;
use crate::{LogFormat, names};

/// The maximum number of queued corruption reports. Further ones are dropped; the next failed read reports them again.
const CORRUPTION_REPORTS_MAX: usize = 64;

/// With at least this many files, the whole file system is synced instead of each file. One file takes about 3 ms, so
/// 64 take 200 ms, while a file system with 10,000 new partitions takes 2 s. `syncfs` also waits for other programs'
/// data, but next to a program that writes constantly, each single sync waits for part of that too.
const FILE_SYSTEM_SYNC_FILES_MIN: usize = 64;

/// A callback that signals urgent work or an event.
pub(crate) type Waker = Box<dyn Fn() + Send + Sync>;

/// The state that all log directories of a broker share.
pub(crate) struct Shared {
    pub(crate) options: ManagerOptions,
    pub(crate) files: FileCache,
    pub(crate) active_files: ActiveFiles,
    pub(crate) tail_memory: Arc<MemoryBudget>,
    pub(crate) read_ahead: MemoryBudget,
    pub(crate) counters: LogCounters,
    pub(crate) producer_limits: ProducerLimits,
    pub(crate) waker: OnceLock<Waker>,
    pub(crate) executor: OnceLock<Arc<dyn SyncExecutor>>,
    /// Weak, because the queue holds logs.
    pub(crate) flush_queue: OnceLock<Weak<FlushQueue>>,
    pub(crate) offline_listener: OnceLock<Waker>,
    pub(crate) loss_listener: OnceLock<Waker>,
    /// See [`LogManager::logs_with_losses`](crate::LogManager::logs_with_losses).
    pub(crate) losses: Mutex<BTreeSet<TopicPartition>>,
    /// Offsets at which readers suspect corruption, queued for the scrubber.
    corruption_reports: Mutex<VecDeque<(TopicPartition, i64)>>,
    pub(crate) scrub_waker: OnceLock<Waker>,
    /// See [`LogDirs::set_waker`](crate::LogDirs::set_waker).
    pub(crate) dir_waker: OnceLock<Waker>,
    pub(crate) change_listeners: ChangeListeners,
    pub(crate) set_aside: SetAside,
    pub(crate) placement: Placement,
    /// Held while a log's config is replaced.
    pub(crate) synced_topics: Mutex<SyncedTopics>,
    pub(crate) format: CurrentFormat,
    /// Whether any log has lost records that it had when the previous process exited.
    has_lost_records: AtomicBool,
    /// The source of file generations, which keep a cached file of a deleted log from being mistaken for one of its
    /// successor.
    next_file_generation: AtomicU64,
    renamed_count: AtomicU64,
}

impl Shared {
    pub(crate) fn new(options: ManagerOptions, placement: Placement) -> Self {
        Self {
            files: FileCache::new(options.open_files_max),
            active_files: ActiveFiles::new(options.active_files_max),
            tail_memory: Arc::new(MemoryBudget::new(options.tail_memory_bytes_max)),
            read_ahead: MemoryBudget::new(crate::reader::QUEUED_BYTES_MAX),
            format: CurrentFormat::new(options.format),
            options,
            counters: LogCounters::default(),
            producer_limits: ProducerLimits::default(),
            waker: OnceLock::new(),
            executor: OnceLock::new(),
            flush_queue: OnceLock::new(),
            offline_listener: OnceLock::new(),
            loss_listener: OnceLock::new(),
            losses: Mutex::default(),
            corruption_reports: Mutex::default(),
            scrub_waker: OnceLock::new(),
            dir_waker: OnceLock::new(),
            change_listeners: ChangeListeners::default(),
            set_aside: SetAside::default(),
            placement,
            synced_topics: Mutex::default(),
            has_lost_records: AtomicBool::new(false),
            next_file_generation: AtomicU64::new(0),
            renamed_count: AtomicU64::new(0),
        }
    }

    /// Whether the broker cannot run without a log directory: it is the only one, or contains the placement file.
    pub(crate) fn is_essential(&self, path: &Path) -> bool {
        !self.placement.has_several_dirs()
            || self.options.dirs.placement_dir.as_ref().is_some_and(|dir| dir.starts_with(path))
    }

    pub(crate) fn flush_queue(&self) -> Option<Arc<FlushQueue>> {
        self.flush_queue.get()?.upgrade()
    }

    /// A name for a partition's directory that ends in `suffix`, and that no other directory has.
    pub(crate) fn unique_name(&self, now: Now, partition: &TopicPartition, suffix: &str) -> String {
        let count = self.renamed_count.fetch_add(1, Ordering::Relaxed);
        let unique = (u128::from(now.wall.get().unsigned_abs()) << 64) | u128::from(count);
        names::renamed_dir(partition, unique, suffix)
    }

    pub(crate) fn next_file_generation(&self) -> u64 {
        self.next_file_generation.fetch_add(1, Ordering::Relaxed)
    }

    /// Reports that a log has lost records that it had when the previous process exited. Call this before recovery
    /// changes the evidence.
    pub(crate) fn report_data_loss(&self) {
        if !self.has_lost_records.swap(true, Ordering::AcqRel)
            && let Some(listener) = self.loss_listener.get()
        {
            listener();
        }
    }

    pub(crate) fn has_lost_records(&self) -> bool {
        self.has_lost_records.load(Ordering::Acquire)
    }

    /// Records that a log has a hole, and wakes the task that handles it.
    pub(crate) fn record_loss(&self, partition: &TopicPartition) {
        self.losses.lock().insert(partition.clone());
        self.wake_dir_listener();
    }

    /// Notifies the listener that a directory is offline.
    pub(crate) fn notify_offline(&self) {
        if let Some(listener) = self.offline_listener.get() {
            listener();
        }
        self.wake_dir_listener();
    }

    pub(crate) fn wake_dir_listener(&self) {
        if let Some(wake) = self.dir_waker.get() {
            wake();
        }
    }

    /// Asks the scrubber to verify the batches from `offset` on soon. Fetches call this, so it never waits: a reader
    /// of corrupt data reports it again with its next attempt.
    pub(crate) fn suspect(&self, partition: &TopicPartition, offset: i64) {
        {
            let Some(mut corruption_reports) = self.corruption_reports.try_lock() else { return };
            let is_known = corruption_reports.iter().any(|(known, at)| known == partition && *at == offset);
            if is_known || corruption_reports.len() == CORRUPTION_REPORTS_MAX {
                return;
            }
            corruption_reports.push_back((partition.clone(), offset));
        }
        self.wake_scrubber();
    }

    /// Wakes the task that scrubs and moves logs.
    pub(crate) fn wake_scrubber(&self) {
        if let Some(wake) = self.scrub_waker.get() {
            wake();
        }
    }

    pub(crate) fn take_corruption_report(&self) -> Option<(TopicPartition, i64)> {
        self.corruption_reports.lock().pop_front()
    }

    pub(crate) fn wake_maintenance(&self) {
        if let Some(wake) = self.waker.get() {
            wake();
        }
    }
}

/// One log directory.
pub(crate) struct LogDir {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
    pub(crate) id: DirId,
    /// Its place among the open directories, which selects its threads in the executor.
    pub(crate) position: AtomicUsize,
    /// The monotonic time until which its closed files are taken to be uncached.
    pub(crate) cold_until_ms: AtomicU64,
    /// See [`LogDirs::set_full`](crate::LogDirs::set_full).
    pub(crate) is_full: AtomicBool,
    pub(crate) shared: Arc<Shared>,
    /// The file system, if it can be synced as a whole. It is opened with the directory, so that it reports all
    /// writeback errors since then.
    file_system: Option<Arc<dyn FileSystem>>,
    offline: OnceLock<Arc<str>>,
    /// The first failed sync. It is set at once, whereas `offline` waits for the failed-sync marker.
    sync_failure: OnceLock<LogError>,
    journal: IoMutex<Journal>,
    /// The generation of `journal`, readable without its lock. A log whose last entry is from an older generation
    /// writes a new entry before it appends.
    generation: AtomicU64,
    /// Whether partition directories may have been renamed without a sync, so that a power loss could undo the rename.
    has_unsynced_renames: AtomicBool,
    /// Closed journals whose deletion entries must be synced together with the renames.
    unsynced_journals: Mutex<Vec<(PathBuf, Arc<dyn DiskFile>)>>,
    /// Held while renames are synced, so that a thread that acquires it knows that earlier renames are durable. Lock
    /// order: before `journal`.
    syncing_renames: Mutex<()>,
    pub(crate) pacing: Pacing,
    pub(crate) changes: Changes,
    /// Whether a log start offset has advanced, so that segments can be deleted.
    start_moved: AtomicBool,
    /// Whether anything changed since the last checkpoint.
    changed: AtomicBool,
    /// Whether the journal has received an entry that must survive a power loss since the last synced checkpoint. If
    /// so, the next checkpoint is synced too, because it deletes the journal, and the older checkpoint is wrong without
    /// it.
    has_durable_entries: AtomicBool,
    /// Whether recovery has journaled a truncation that must be synced before any append.
    has_unsynced_truncations: AtomicBool,
    /// Whether the cleaner checkpoint file is out of date.
    cleaner_offsets_changed: AtomicBool,
    /// The offsets in the cleaner checkpoint file. Held while it is written.
    pub(crate) cleaner_offsets: Mutex<BTreeMap<TopicPartition, i64>>,
    /// Journal entries that could not be written because the disk was full. They are written once space is available.
    /// Lock order: after a log's `writer` and before `journal`.
    deferred_entries: Mutex<BTreeSet<(TopicPartition, JournalEntryKind)>>,
    /// Held while a directory gets a partition's name.
    pub(crate) naming: IoMutex<()>,
    pub(crate) removals: RemovalQueue,
}

impl LogDir {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf, id: DirId, shared: Arc<Shared>) -> Self {
        let journal = IoMutex::new(Journal::new(path.clone(), 0));
        let file_system = disk.file_system(&path).ok();
        Self {
            disk,
            path,
            id,
            position: AtomicUsize::new(0),
            cold_until_ms: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            shared,
            file_system,
            offline: OnceLock::new(),
            sync_failure: OnceLock::new(),
            journal,
            generation: AtomicU64::new(0),
            // The previous process may have left unsynced renames.
            has_unsynced_renames: AtomicBool::new(true),
            unsynced_journals: Mutex::default(),
            syncing_renames: Mutex::new(()),
            pacing: Pacing::default(),
            changes: Changes::default(),
            start_moved: AtomicBool::new(false),
            changed: AtomicBool::new(false),
            // The previous process may have left such entries.
            has_durable_entries: AtomicBool::new(true),
            has_unsynced_truncations: AtomicBool::new(false),
            cleaner_offsets_changed: AtomicBool::new(false),
            deferred_entries: Mutex::default(),
            cleaner_offsets: Mutex::default(),
            naming: IoMutex::default(),
            removals: RemovalQueue::default(),
        }
    }

    /// The directory of a partition.
    pub(crate) fn partition_path(&self, partition: &TopicPartition) -> PathBuf {
        self.path.join(partition.to_string())
    }

    /// The path of a partition's file.
    pub(crate) fn file_path(&self, partition: &TopicPartition, offset: i64, extension: &str) -> PathBuf {
        self.partition_path(partition).join(names::file(offset, extension))
    }

    /// Fails if the directory is offline.
    pub(crate) fn check_online(&self) -> Result<(), LogError> {
        match self.offline.get() {
            None => Ok(()),
            Some(reason) => Err(LogError::Offline { dir: self.path.clone(), reason: Arc::clone(reason) }),
        }
    }

    /// Fails if the directory is offline, or is about to go offline after a failed sync.
    pub(crate) fn check_syncs(&self) -> Result<(), LogError> {
        self.check_online()?;
        self.sync_failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Why the directory is offline, if it is.
    pub(crate) fn offline_reason(&self) -> Option<Arc<str>> {
        self.offline.get().cloned()
    }

    /// Takes the directory offline until the broker restarts (LOG-3).
    pub(crate) fn take_offline(&self, error: &LogError) {
        let reason: Arc<str> = error.to_string().into();
        if self.offline.set(reason).is_ok() {
            tracing::error!(dir = %self.path.display(), %error, "log directory is offline; its partitions reject requests until the disk is repaired and the \
             broker is restarted");
            self.shared.notify_offline();
            self.shared.change_listeners.notify_all();
        }
    }

    /// Removes the failed-sync marker. Call this once all data that the failure may have affected has been rewritten.
    pub(crate) fn clear_failed_sync_marker(&self) {
        let marker = self.path.join(names::SYNC_FAILED);
        if let Err(error) = self.disk.remove_file_if_exists(&marker) {
            tracing::warn!(path = %marker.display(), %error, "cannot remove the failed-sync marker; the next startup will rewrite unsynced data again");
        }
    }

    /// Whether the path still leads to the directory that was opened, which has a lock file.
    pub(crate) fn is_in_place(&self) -> bool {
        self.disk.exists(&self.path.join(names::LOCK)).unwrap_or(false)
    }

    /// Whether `error` means that another program has deleted a partition's directory, or a file in it, from a working
    /// disk. If so, the scrubber restores the log's files soon.
    pub(crate) fn report_deletion(&self, partition_path: &Path, error: &io::Error) -> bool {
        let name = partition_path.file_name().and_then(|name| names::parse_partition_dir(name.to_str()?));
        let deleted = name.filter(|partition| {
            error.kind() == io::ErrorKind::NotFound
                && partition_path == self.partition_path(partition)
                && self.is_in_place()
        });
        if let Some(partition) = &deleted {
            self.shared.suspect(partition, crate::missing_files::FILES_SUSPECTED);
        }
        deleted.is_some()
    }

    /// Handles a failed write. A full disk, too many open files and a deleted file of a partition are transient, so they
    /// are only reported. Any other error takes the directory offline.
    pub(crate) fn write_failed(&self, attempt: &'static str, path: &Path, source: io::Error) -> LogError {
        if path.parent().is_some_and(|parent| self.report_deletion(parent, &source)) {
            return LogError::FileDeleted(path.to_owned());
        }
        let is_transient = is_disk_full(&source) || is_out_of_files(&source);
        let error = LogError::io(attempt, path, source);
        if !is_transient {
            self.take_offline(&error);
        }
        error
    }

    /// Handles a failed step of a truncation or segment swap. The log is left half changed, so the directory goes
    /// offline.
    pub(crate) fn change_failed(&self, attempt: &'static str, path: &Path, source: io::Error) -> LogError {
        let error = LogError::io(attempt, path, source);
        self.take_offline(&error);
        error
    }

    /// Handles a failed sync. The directory goes offline even if the disk was only full, because it is unknown which
    /// data was lost (LOG-3).
    ///
    /// The kernel marks the unwritten pages clean. The next process would read them from the page cache, and its syncs
    /// would succeed without writing them. So a marker file warns the next process. The marker needs no sync, because
    /// it matters only until the machine reboots.
    pub(crate) fn sync_failed(&self, path: &Path, source: io::Error) -> LogError {
        let error = LogError::io("sync", path, source);
        self.sync_failure.get_or_init(|| error.clone());
        let marker = self.path.join(names::SYNC_FAILED);
        if let Err(error) = self.disk.open(&marker, OpenMode::Create) {
            tracing::error!(path = %marker.display(), %error, "cannot create the failed-sync marker; reboot the machine before restarting the broker");
        }
        self.take_offline(&error);
        error
    }

    /// Whether [`sync_all`](Self::sync_all) is available and faster than syncing `file_count` files individually.
    pub(crate) fn prefers_file_system_sync(&self, file_count: usize) -> bool {
        self.file_system.is_some() && FILE_SYSTEM_SYNC_FILES_MIN <= file_count
    }

    /// Syncs the whole file system that contains the directory.
    pub(crate) fn sync_all(&self) -> Result<(), LogError> {
        add(&self.shared.counters.sync_count, 1);
        let unsupported = || io::ErrorKind::Unsupported.into();
        let synced = self.file_system.as_ref().ok_or_else(unsupported).and_then(|all| all.sync());
        synced.map_err(|source| self.sync_failed(&self.path, source))
    }

    pub(crate) fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }

    /// The journal's generation. A log needs only one append entry per generation.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Journals a change that is about to be made to a partition, and returns the journal's generation.
    pub(crate) fn write_journal_entry(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        kind: JournalEntryKind,
        offset: i64,
    ) -> Result<u64, LogError> {
        self.write_journal_entries(partition, topic_id, &[(kind, offset)])
    }

    /// Does the same for several entries, with one write and at most one sync.
    pub(crate) fn write_journal_entries(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        entries: &[(JournalEntryKind, i64)],
    ) -> Result<u64, LogError> {
        let is_synced = entries.iter().any(|(kind, _)| kind.is_synced());
        if is_synced {
            self.require_synced_checkpoint();
        }
        self.mark_changed();
        let (path, generation, file) = {
            let mut journal = self.journal.lock();
            let path = journal.path();
            let appended = journal.append(&*self.disk, partition, topic_id, entries);
            let file = appended.map_err(|source| self.write_failed("write the journal", &path, source))?;
            if entries.iter().any(|(kind, _)| *kind == JournalEntryKind::Delete) {
                // Set this under the journal's lock, so that `start_journal` knows that this journal must be synced.
                self.has_unsynced_renames.store(true, Ordering::Release);
            }
            (path, journal.generation(), file)
        };
        // Sync without the lock, so that other threads can write their entries.
        if is_synced {
            self.sync_journal(&path, &*file)?;
        }
        Ok(generation)
    }

    /// Fails if the disk is full, so that the next journal entry would use the space that is reserved for truncations.
    pub(crate) fn require_journal_space(&self) -> Result<(), LogError> {
        let mut journal = self.journal.lock();
        journal
            .require_reservation()
            .map_err(|source| self.write_failed("write the journal", &journal.path(), source))
    }

    /// Durably journals that a log has synced segments with these offsets, as if the cleaner had swapped in each for
    /// the records below the offset beside it. Recovery then expects them, although no checkpoint lists them.
    pub(crate) fn journal_segments(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        segments: impl IntoIterator<Item = (Range<i64>, i64)>,
    ) -> Result<(), LogError> {
        let entries = segments.into_iter().flat_map(|(offsets, replaced_end)| {
            let cleaned = (JournalEntryKind::Cleaned, offsets.start);
            self.swap_announcement(&offsets, replaced_end).chain([cleaned])
        });
        self.write_journal_entries(partition, topic_id, &entries.collect::<Vec<_>>()).map(drop)
    }

    /// The entries that precede a swap in which a segment with these offsets replaces the records below `replaced_end`.
    pub(crate) fn swap_announcement(
        &self,
        offsets: &Range<i64>,
        replaced_end: i64,
    ) -> impl Iterator<Item = (JournalEntryKind, i64)> + use<> {
        let has_end = !offsets.is_empty() && self.shared.format.includes(LogFormat::KeptEnd);
        std::iter::once((JournalEntryKind::Clean, replaced_end))
            .chain(has_end.then_some((JournalEntryKind::KeptEnd, offsets.end)))
    }

    /// Copies a partition's entries from older journals before those are deleted. Call [`LogDir::sync_journal_now`]
    /// afterwards.
    pub(crate) fn copy_journal_entries(
        &self,
        partition: &TopicPartition,
        journal_entries: &[JournalEntry],
    ) -> Result<(), LogError> {
        let mut journal = self.journal.lock();
        let path = journal.path();
        for entry in journal_entries {
            let written =
                journal.append(&*self.disk, partition, entry.topic_id, &[(entry.kind, entry.offset)]);
            written.map_err(|source| self.write_failed("write the journal", &path, source))?;
        }
        Ok(())
    }

    /// Journals that a power loss has truncated a log. Many logs may be affected, so the entry is not synced here. Call
    /// [`sync_recovery`](Self::sync_recovery) before any append.
    pub(crate) fn journal_recovery_truncation(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        offset: i64,
    ) -> Result<(), LogError> {
        self.require_synced_checkpoint();
        self.mark_changed();
        let partition_name = partition.to_string();
        let entry =
            JournalEntry { kind: JournalEntryKind::Truncate, offset, topic_id, partition: partition_name };
        self.copy_journal_entries(partition, &[entry])?;
        self.has_unsynced_truncations.store(true, Ordering::Release);
        Ok(())
    }

    /// Syncs the journal entries that recovery has written. A failure takes the directory offline.
    pub(crate) fn sync_recovery(&self) {
        if self.has_unsynced_truncations.swap(false, Ordering::AcqRel)
            && let Err(error) = self.sync_journal_now()
        {
            tracing::error!(dir = %self.path.display(), %error, "cannot sync the journal");
        }
    }

    /// Journals a change that frees disk space. A full disk must not block such a change, so the entry is then
    /// deferred.
    pub(crate) fn journal_or_defer(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        kind: JournalEntryKind,
        offset: i64,
    ) -> Result<(), LogError> {
        let is_deferred = match self.write_journal_entry(partition, topic_id, kind, offset) {
            Ok(_) => false,
            Err(LogError::DiskFull { .. }) => true,
            Err(error) => return Err(error),
        };
        let mut deferred = self.deferred_entries.lock();
        if kind == JournalEntryKind::Delete {
            // The deleted log's deferred entries are obsolete, and must not follow the entries of a new log with the
            // same name.
            deferred.retain(|(owner, _)| owner != partition);
        }
        if is_deferred {
            deferred.insert((partition.clone(), kind));
        }
        Ok(())
    }

    /// Writes the partition's deferred deletion entry, if any. Call this before creating a log with the same name.
    pub(crate) fn write_deferred_deletion(&self, partition: &TopicPartition) -> Result<(), LogError> {
        self.write_deferred(partition, TopicId::ZERO, JournalEntryKind::Delete, 0)
    }

    /// Writes the deferred log start entry, if any. The caller holds the log's `writer`, and the log is not closed.
    pub(crate) fn write_deferred_start(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        start: i64,
    ) -> Result<(), LogError> {
        self.write_deferred(partition, topic_id, JournalEntryKind::LogStart, start)
    }

    /// Writes a deferred entry and dequeues it atomically. A duplicate deletion entry would apply to the partition's
    /// next log.
    fn write_deferred(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        kind: JournalEntryKind,
        offset: i64,
    ) -> Result<(), LogError> {
        let key = (partition.clone(), kind);
        let mut deferred = self.deferred_entries.lock();
        if deferred.contains(&key) {
            self.write_journal_entry(partition, topic_id, kind, offset)?;
            if kind == JournalEntryKind::Delete {
                // Any sync of the renames since the deletion did not include this entry.
                self.has_unsynced_renames.store(true, Ordering::Release);
            }
            deferred.remove(&key);
        }
        Ok(())
    }

    /// Writes deferred entries until one fails. `write_deferred_start` makes a log write its own log start entry.
    pub(crate) fn write_deferred_entries(
        &self,
        write_deferred_start: impl Fn(&TopicPartition) -> Result<(), LogError>,
    ) {
        let deferred: Vec<(TopicPartition, JournalEntryKind)> =
            self.deferred_entries.lock().iter().cloned().collect();
        for (partition, kind) in deferred {
            let written = if kind == JournalEntryKind::Delete {
                self.write_deferred_deletion(&partition)
            } else {
                write_deferred_start(&partition)
            };
            if let Err(error) = written {
                tracing::debug!(%partition, %error, "cannot write a deferred journal entry yet");
                return;
            }
        }
    }

    /// Syncs the journal, and makes the next checkpoint a synced one.
    pub(crate) fn sync_journal_and_next_checkpoint(&self) -> Result<(), LogError> {
        self.require_synced_checkpoint();
        self.sync_journal_now()
    }

    /// Syncs the journal.
    pub(crate) fn sync_journal_now(&self) -> Result<(), LogError> {
        let (path, file) = self.newest_journal();
        file.map_or(Ok(()), |file| self.sync_journal(&path, &*file))
    }

    pub(crate) fn journal_bytes(&self) -> u64 {
        self.journal.lock().len_bytes()
    }

    fn newest_journal(&self) -> (PathBuf, Option<Arc<dyn DiskFile>>) {
        let journal = self.journal.lock();
        (journal.path(), journal.file())
    }

    /// Syncs a journal file and the log directory.
    fn sync_journal(&self, path: &Path, file: &dyn DiskFile) -> Result<(), LogError> {
        let synced = file.sync_data().and_then(|()| self.disk.sync_dir(&self.path));
        synced.map_err(|source| self.sync_failed(path, source))
    }

    /// Starts a new journal for the upcoming checkpoint of `generation`. This syncs nothing, because appends wait for
    /// the journal's lock. If the old journal has unsynced deletion entries, [`sync_renames`](Self::sync_renames) syncs
    /// it later.
    pub(crate) fn start_journal(&self, generation: u64) {
        let mut journal = self.journal.lock();
        if self.has_unsynced_renames.load(Ordering::Acquire)
            && let Some(file) = journal.file()
        {
            self.unsynced_journals.lock().push((journal.path(), file));
        }
        *journal = Journal::new(self.path.clone(), generation);
        // If needed, the new journal takes over the reserved space of the old one, which is deleted after the
        // checkpoint.
        if let Err(error) = journal.open(&*self.disk) {
            tracing::debug!(dir = %self.path.display(), %error, "cannot create the journal; will retry with its first entry");
        }
        self.generation.store(generation, Ordering::Release);
    }

    /// Releases the space reserved by the journals of earlier processes.
    pub(crate) fn release_older_journal_reservations(&self) {
        self.journal.lock().release_older_reservations(&*self.disk);
    }

    /// Releases the journal's reserved space.
    pub(crate) fn release_journal_reservation(&self) {
        if let Err(error) = self.journal.lock().release_reservation() {
            tracing::debug!(dir = %self.path.display(), %error, "cannot release the journal's reserved disk space");
        }
    }

    /// Records that a partition directory was renamed. The next checkpoint omits that log and is synced, to protect a
    /// new log with the same name.
    pub(crate) fn mark_renamed(&self) {
        self.has_unsynced_renames.store(true, Ordering::Release);
        self.require_synced_checkpoint();
    }

    /// Journals the deletion of a partition, and renames its directory to `name` in this log directory.
    pub(crate) fn retire_partition(
        &self,
        partition: &TopicPartition,
        name: &str,
    ) -> Result<PathBuf, LogError> {
        // Mark repeatedly: a concurrent checkpoint may clear the mark before or after the journal entry.
        self.mark_renamed();
        self.journal_or_defer(partition, TopicId::ZERO, JournalEntryKind::Delete, 0)?;
        let (from, to) = (self.partition_path(partition), self.path.join(name));
        self.mark_renamed();
        match self.disk.rename(&from, &to) {
            // Another program has deleted the directory already.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.is_in_place() => {}
            renamed => renamed.map_err(|source| self.write_failed("rename", &from, source))?,
        }
        // Another thread may have synced the directory just before the rename.
        self.mark_renamed();
        Ok(to)
    }

    /// Makes directory renames and their deletion entries durable, before a new log reuses a name. Kafka's checkpoint
    /// files have no topic ids, so their offsets for a deleted log apply until a journal entry or a checkpoint
    /// overrides them. With a class, the syncs run concurrently.
    pub(crate) fn sync_renames(self: &Arc<Self>, class: Option<SyncClass>) -> Result<(), LogError> {
        let _sync_lock = self.syncing_renames.lock();
        // The sync that this thread has waited for may have failed (LOG-3).
        self.check_online()?;
        let journals = {
            // Hold the lock: a concurrent `start_journal` would otherwise drop the journal that has the entry.
            let journal = self.journal.lock();
            if !self.has_unsynced_renames.swap(false, Ordering::AcqRel) {
                return Ok(());
            }
            let older = std::mem::take(&mut *self.unsynced_journals.lock());
            older.into_iter().chain(journal.file().map(|file| (journal.path(), file)))
        };
        let files = journals.map(|(path, file)| self.sync_step(path, SyncTarget::File(Some(file))));
        let steps = files.chain([self.sync_step(self.path.clone(), SyncTarget::Directory)]).collect();
        let synced = match self.run_steps(class, &Arc::default(), steps) {
            Err(LogError::Closed) => Err(self.sync_failed(&self.path, io::ErrorKind::NotFound.into())),
            synced => synced,
        };
        if synced.is_err() {
            self.has_unsynced_renames.store(true, Ordering::Release);
        }
        synced
    }

    pub(crate) fn mark_start_moved(&self) {
        self.start_moved.store(true, Ordering::Release);
        self.shared.wake_maintenance();
    }

    pub(crate) fn take_start_moved(&self) -> bool {
        self.start_moved.swap(false, Ordering::AcqRel)
    }

    /// Makes the next checkpoint a synced one, because it replaces journal entries that must survive a power loss.
    pub(crate) fn require_synced_checkpoint(&self) {
        self.pacing.mark_urgent();
        self.sync_next_checkpoint();
    }

    /// Makes the next checkpoint a synced one, which may still be postponed.
    pub(crate) fn sync_next_checkpoint(&self) {
        self.has_durable_entries.store(true, Ordering::Release);
        self.mark_changed();
    }

    pub(crate) fn take_synced_checkpoint_required(&self) -> bool {
        self.has_durable_entries.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn mark_cleaner_offsets_changed(&self) {
        self.cleaner_offsets_changed.store(true, Ordering::Release);
        self.mark_changed();
    }

    pub(crate) fn take_cleaner_offsets_changed(&self) -> bool {
        self.cleaner_offsets_changed.swap(false, Ordering::AcqRel)
    }

    /// Records that the next checkpoint has changes to store.
    pub(crate) fn mark_changed(&self) {
        self.changed.store(true, Ordering::Release);
    }

    /// Returns whether anything changed since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        self.changed.swap(false, Ordering::AcqRel)
    }
}
