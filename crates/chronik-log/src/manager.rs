//! [`LogManager`] owns all logs of a broker. It creates and deletes them, and retries the recovery of logs that failed
//! at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_disk::Disk;
use chronik_types::{MonotonicMs, Now, TopicId, TopicPartition};
use parking_lot::RwLock;

use crate::changes::Visitor;
use crate::dir::{LogDir, Shared};
use crate::dirs::{Impairment, LogDirDescription, LogDirs, MoveError};
use crate::io_mutex::IoMutex;
use crate::journal::JournalEntryKind;
use crate::log::{LogParts, replace_unsynced};
use crate::maintenance::DirSchedule;
use crate::recovery::PriorState;
use crate::startup::{FailedLog, Recovered, StartingLogManager};
use crate::stats::LogStats;
use crate::topic_id_sync::PendingTopicIdSync;
use crate::{
    FlushQueue, Log, LogConfig, LogError, LogFormat, ManagerOptions, SyncClass, SyncExecutor,
    kafka_checkpoint, names, partition_metadata,
};

/// Provides a topic's settings, at startup and when a log is created.
pub type ConfigSource = dyn Fn(&str) -> Arc<LogConfig> + Send + Sync;

/// All logs of this broker.
///
/// All methods are thread-safe. Only one thread at a time, the server's maintenance thread, should call
/// [`maintain`](Self::maintain).
pub struct LogManager {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) dirs: LogDirs,
    logs: RwLock<BTreeMap<TopicPartition, Arc<Log>>>,
    failed: RwLock<BTreeMap<TopicPartition, FailedLog>>,
    /// Directories that are named like partitions but contain no partition files.
    others: BTreeSet<TopicPartition>,
    /// Held while a log is deleted, marked as stray or released. Taken before `creating`.
    removing: IoMutex<()>,
    /// Held while a log is created, marked as stray or released, while an unrecovered log is deleted, and while a
    /// recovery starts or ends. It is never held during a recovery.
    creating: IoMutex<()>,
    flush_queue: Arc<FlushQueue>,
    /// See [`LogManager::pause_deletions`].
    holds_deletions: AtomicBool,
}

impl LogManager {
    /// Locks the directories, creating them if needed, reads their checkpoints and lists their partitions. `config_for`
    /// provides each topic's settings.
    #[expect(clippy::needless_pass_by_value, reason = "callers build the list for this call")]
    pub fn open(
        disk: Arc<dyn Disk>,
        log_dirs: Vec<PathBuf>,
        options: ManagerOptions,
        config_for: Arc<ConfigSource>,
        now: Now,
    ) -> Result<StartingLogManager, LogError> {
        StartingLogManager::open(disk, &log_dirs, options, config_for, now)
    }

    pub(crate) fn new(dirs: LogDirs, recovered: Recovered, now: Now) -> Self {
        let (disk, shared) = (Arc::clone(&dirs.disk), Arc::clone(&dirs.shared));
        for managed_dir in &dirs.managed {
            *managed_dir.schedule.lock() = DirSchedule::first(&shared.options, now);
        }
        let flush_queue = Arc::default();
        shared.flush_queue.get_or_init(|| Arc::downgrade(&flush_queue));
        Self {
            disk,
            shared,
            dirs,
            logs: RwLock::new(recovered.logs),
            failed: RwLock::new(recovered.failed),
            others: recovered.others,
            removing: IoMutex::default(),
            creating: IoMutex::default(),
            flush_queue,
            holds_deletions: AtomicBool::new(false),
        }
    }

    /// The log directories.
    pub fn dirs(&self) -> &LogDirs {
        &self.dirs
    }

    /// Suspends time and size retention and compaction until [`Self::resume_deletions`]. Use this while
    /// the logs' settings may be stale.
    pub fn pause_deletions(&self) {
        self.holds_deletions.store(true, Ordering::Release);
    }

    /// Resumes retention and compaction. Call this once the settings of all logs are current.
    pub fn resume_deletions(&self) {
        self.holds_deletions.store(false, Ordering::Release);
        self.shared.wake_maintenance();
    }

    /// Whether retention and compaction are suspended.
    pub fn are_deletions_paused(&self) -> bool {
        self.holds_deletions.load(Ordering::Acquire)
    }

    /// Uses this format from now on, unless a later one is in use.
    pub fn raise_format(&self, format: LogFormat) {
        self.shared.format.raise(format);
    }

    /// The partition's log, if there is one.
    pub fn get(&self, partition: &TopicPartition) -> Option<Arc<Log>> {
        self.logs.read().get(partition).cloned()
    }

    /// Returns the partition's log, creating it if needed. The [executor](Self::set_sync_executor), if there is one,
    /// creates its directory in the background.
    ///
    /// Fails with `InconsistentTopicId` if the directory belongs to another topic with the same name; retire that log
    /// first. If the log failed to recover, returns that error until [`maintain`](Self::maintain) has recovered it.
    pub fn get_or_create(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        config: Arc<LogConfig>,
    ) -> Result<Arc<Log>, LogError> {
        let _creating = self.creating.lock();
        if let Some(log) = self.get(partition) {
            return Self::claim(log, topic_id, config);
        }
        if let Some(failed) = self.failed.read().get(partition) {
            return Err(failed.error.clone());
        }
        self.dirs.check_not_placed(partition, topic_id)?;
        self.dirs.online().try_for_each(|dir| dir.write_deferred_deletion(partition))?;
        let dir = self.dirs.choose(partition)?;
        let path = dir.partition_path(partition);
        if self.others.contains(partition) {
            return Err(LogError::NotAPartition(path));
        }
        let pending_topic_id_sync = PendingTopicIdSync::for_new_log(Arc::clone(&self.dirs.open));
        let parts = LogParts { pending_topic_id_sync, ..LogParts::default() };
        let log = Log::new(Arc::clone(&dir), partition.clone(), topic_id, config, parts);
        let log = Arc::new(log);
        let own = Arc::clone(&log);
        // If this fails, the first append tries again and reports the error.
        let create = move || {
            if let Err(error @ LogError::Directory(_)) = own.ensure_created() {
                tracing::error!(partition = %own.partition, %error, "the replica rejects all writes");
            }
        };
        if !log.execute(SyncClass::NewLog, create) {
            log.ensure_created()?;
        }
        self.insert(&log);
        Ok(log)
    }

    fn insert(&self, log: &Arc<Log>) {
        self.shared.place(|table| table.confirm(&log.partition, log.topic_id(), log.dir.id));
        let mut logs = self.logs.write();
        logs.insert(log.partition.clone(), Arc::clone(log));
        log.dir.changes.add(&log.partition);
        log.dir.mark_changed();
        drop(logs);
        log.join_synced_topic();
    }

    /// Returns an existing log if it belongs to this topic. A log without a topic id is adopted, unless it is
    /// unclaimed.
    fn claim(log: Arc<Log>, topic_id: TopicId, config: Arc<LogConfig>) -> Result<Arc<Log>, LogError> {
        let found = log.topic_id();
        if found == TopicId::ZERO && !log.is_unclaimed() {
            let path = log.path().join(names::PARTITION_METADATA);
            replace_unsynced(&log.dir, &path, partition_metadata::format(topic_id).as_bytes())?;
            // A checkpoint must not see the new id without its pending sync.
            let _writer = log.writer.lock();
            log.adopt_topic_id(topic_id);
            log.dir.shared.place(|table| table.confirm(&log.partition, topic_id, log.dir.id));
            log.mark_topic_id_unsynced();
            log.mark_changed();
            log.dir.require_synced_checkpoint();
        } else if found != topic_id {
            return Err(LogError::InconsistentTopicId { found, expected: topic_id });
        }
        log.update_config(config);
        log.mark_claimed();
        Ok(log)
    }

    /// Closes the partition's log and renames its directory, which maintenance removes later. Returns false if there is
    /// no such log. A log that is being recovered is never served, and is deleted when the recovery ends.
    ///
    /// Other logs can be created meanwhile. This one keeps its name until the call returns.
    pub fn delete(&self, now: Now, partition: &TopicPartition) -> Result<bool, LogError> {
        let _removing = self.removing.lock();
        let creating = self.creating.lock();
        let _creating = self.get(partition).is_none().then_some(creating);
        if let Some(failed) = self.failed.write().get_mut(partition).filter(|log| log.is_being_recovered()) {
            failed.mark_deleted();
            return Ok(true);
        }
        self.delete_now(now, partition)
    }

    /// The caller holds `removing` if the log is recovered, and otherwise `creating`.
    fn delete_now(&self, now: Now, partition: &TopicPartition) -> Result<bool, LogError> {
        let delay_ms = self.get(partition).map_or(0, |log| log.config().file_delete_delay_ms);
        if self.forget_unavailable(partition) || self.discard_uncreated(partition) {
            return Ok(true);
        }
        let Some((dir, path)) = self.rename_dir(now, partition, names::DELETE_DIR)? else {
            return Ok(false);
        };
        dir.removals.push_dir(now.monotonic.plus_ms(delay_ms), path);
        Ok(true)
    }

    /// Closes a log that is missing from the metadata and renames its directory to `…-stray`, which is kept for an
    /// operator to inspect. Returns false if there is no such log.
    pub fn retire_stray(&self, now: Now, partition: &TopicPartition) -> Result<bool, LogError> {
        let _locks = (self.removing.lock(), self.creating.lock());
        if let Some(failed) = self.failed.read().get(partition).filter(|log| log.is_being_recovered()) {
            return Err(failed.error.clone());
        }
        if self.forget_unavailable(partition) || self.discard_uncreated(partition) {
            return Ok(true);
        }
        let Some((_, path)) = self.rename_dir(now, partition, names::STRAY_DIR)? else { return Ok(false) };
        tracing::warn!(%partition, path = %path.display(), "no topic owns this partition; renamed its directory as stray and kept the data");
        self.shared.set_aside.add_stray(path);
        self.shared.wake_dir_listener();
        Ok(true)
    }

    /// Closes the partition's log. If it has no directory, also removes it and returns true.
    fn discard_uncreated(&self, partition: &TopicPartition) -> bool {
        let Some(log) = self.get(partition) else { return false };
        log.close();
        let is_uncreated = !log.is_created();
        if is_uncreated {
            self.remove(partition);
        }
        is_uncreated
    }

    /// If the partition is offline or lost, removes it without touching its files and returns true.
    fn forget_unavailable(&self, partition: &TopicPartition) -> bool {
        let is_unavailable = self.dirs.unavailable_entry(partition).is_some();
        if is_unavailable {
            if let Some(log) = self.get(partition) {
                log.close();
            }
            self.dirs.void_missing(partition);
            self.remove(partition);
        }
        is_unavailable
    }

    /// Gives up a replica whose directory is offline or missing, so that an empty one can take its place. Its files
    /// are kept. Does nothing if the partition is available, or belongs to another topic.
    pub fn release(&self, now: Now, partition: &TopicPartition, topic_id: TopicId) {
        let _locks = (self.removing.lock(), self.creating.lock());
        if topic_id == TopicId::ZERO {
            self.dirs.retire_duplicates(partition, now);
        }
        let is_recovering = self.failed.read().get(partition).is_some_and(FailedLog::is_being_recovered);
        if !is_recovering
            && self.dirs.unavailable_entry(partition).is_some_and(|entry| entry.topic_id == topic_id)
        {
            self.forget_unavailable(partition);
        }
    }

    fn remove(&self, partition: &TopicPartition) {
        self.failed.write().remove(partition);
        self.shared.place(|table| table.set(partition, None));
        // Last, because it frees the name for a new log.
        self.logs.write().remove(partition);
    }

    /// The log must be closed, and not being recovered.
    fn rename_dir(
        &self,
        now: Now,
        partition: &TopicPartition,
        suffix: &str,
    ) -> Result<Option<(Arc<LogDir>, PathBuf)>, LogError> {
        let dir = match self.get(partition) {
            Some(log) => Arc::clone(&log.dir),
            None => match self.dir_of_failed(partition) {
                Some(dir) => dir,
                None => return Ok(None),
            },
        };
        let to = dir.retire_partition(partition, &self.shared.unique_name(now, partition, suffix))?;
        self.remove(partition);
        dir.changes.add(partition);
        // A later topic with the same name must not inherit the cleaner offset.
        dir.mark_cleaner_offsets_changed();
        Ok(Some((dir, to)))
    }

    /// The log directory that holds a partition which could not be recovered, if there is one.
    pub(crate) fn dir_of_failed(&self, partition: &TopicPartition) -> Option<Arc<LogDir>> {
        let dir = Arc::clone(self.failed.read().get(partition)?.dir());
        dir.disk.exists(&dir.partition_path(partition)).unwrap_or(false).then_some(dir)
    }

    /// All logs, sorted by partition.
    pub fn logs(&self) -> Vec<Arc<Log>> {
        self.logs.read().values().cloned().collect()
    }

    /// The first log after `partition` in sort order, or the first of all for `None`.
    pub(crate) fn log_after(&self, partition: Option<&TopicPartition>) -> Option<Arc<Log>> {
        let logs = self.logs.read();
        let from = partition.map_or(Bound::Unbounded, Bound::Excluded);
        logs.range::<TopicPartition, _>((from, Bound::Unbounded)).next().map(|(_, log)| Arc::clone(log))
    }

    /// Sets the callback that wakes the [`Scrubber`](crate::Scrubber) when corruption is reported. It may be called
    /// from any thread. Only the first call has an effect.
    pub fn set_scrub_waker(&self, waker: Box<dyn Fn() + Send + Sync>) {
        let is_first = self.shared.scrub_waker.set(waker).is_ok();
        debug_assert!(is_first, "the scrub waker is set only once");
    }

    /// Takes the next corruption report for the scrubber.
    pub(crate) fn take_corruption_report(&self) -> Option<(Arc<Log>, i64)> {
        loop {
            let (partition, offset) = self.shared.take_corruption_report()?;
            if let Some(log) = self.get(&partition) {
                return Some((log, offset));
            }
        }
    }

    /// Partitions whose logs could not be recovered, with the reason.
    pub fn failed(&self) -> Vec<(TopicPartition, LogError)> {
        self.failed.read().iter().map(|(partition, log)| (partition.clone(), log.error.clone())).collect()
    }

    /// Whether the partition's log could not be recovered, or is offline or lost.
    pub fn is_failed(&self, partition: &TopicPartition) -> bool {
        self.failed.read().contains_key(partition) || self.dirs.is_unavailable(partition)
    }

    /// The number of replicas for which [`is_failed`](Self::is_failed) holds.
    pub fn offline_count(&self) -> usize {
        let mut offline = self.failed_partitions();
        let impaired = self.impaired().into_iter().filter(|(_, _, it)| *it != Impairment::Full);
        offline.extend(impaired.map(|(partition, _, _)| partition));
        offline.len()
    }

    fn failed_partitions(&self) -> BTreeSet<TopicPartition> {
        self.failed.read().keys().cloned().collect()
    }

    /// The replicas that cannot be written while the broker serves others. A topic id is zero if it is unknown.
    pub fn impaired(&self) -> Vec<(TopicPartition, TopicId, Impairment)> {
        self.dirs.impaired(&self.failed_partitions())
    }

    /// Changes whenever [`impaired`](Self::impaired) does. `None` while that is empty.
    pub fn impaired_version(&self) -> Option<u64> {
        let failed_count = self.failed.read().len();
        self.dirs.impaired_version(failed_count)
    }

    /// The topic id of a partition's log, even if its directory is offline or lost.
    pub fn topic_id_of(&self, partition: &TopicPartition) -> Option<TopicId> {
        let placed = || self.dirs.unavailable_entry(partition).map(|entry| entry.topic_id);
        self.get(partition).map(|log| log.topic_id()).or_else(placed)
    }

    /// Describes each directory and its partitions.
    pub fn describe_dirs(&self) -> Vec<LogDirDescription> {
        self.dirs.describe(&self.logs())
    }

    /// Requests that a [`Mover`](crate::Mover) moves a log to the directory at `path`. Naming its current directory
    /// cancels a move.
    pub fn request_move(&self, partition: &TopicPartition, path: &Path) -> Result<(), MoveError> {
        let target = self.dirs.online_at(path)?;
        if self.is_failed(partition) {
            return Err(MoveError::Offline);
        }
        self.dirs.request_move(partition, self.get(partition).as_deref(), target)
    }

    /// Whether any partition failed to recover only because the disk is full. It is not known yet whether such a
    /// partition has lost records. [`LogManager::maintain`] recovers it once there is space.
    pub fn is_waiting_for_space(&self) -> bool {
        self.failed.read().values().any(FailedLog::is_waiting_for_space)
    }

    /// Returns the recovery error that keeps a directory's checkpoint from being replaced, if any.
    pub(crate) fn checkpoint_blocker(&self, dir: &Arc<LogDir>) -> Option<LogError> {
        let failed = self.failed.read();
        let waiting =
            failed.values().find(|failed| failed.needs_checkpoint() && Arc::ptr_eq(failed.dir(), dir));
        waiting.map(|failed| failed.error.clone())
    }

    /// Returns the prior state of a directory's failed logs for its next checkpoint, and copies their entries to the
    /// new journal. The copy is atomic with respect to deletions, whose entry comes before or after all copied entries.
    pub(crate) fn carry_failed(&self, dir: &Arc<LogDir>) -> Result<Vec<PriorState>, LogError> {
        let mut carried = Vec::new();
        {
            let _creating = self.creating.lock();
            let failed = self.failed.read();
            for (partition, failed) in failed.iter().filter(|(_, failed)| Arc::ptr_eq(failed.dir(), dir)) {
                dir.copy_journal_entries(partition, &failed.prior().journal_entries)?;
                carried.push(failed.prior().clone());
            }
        }
        // Some of the entries may have been durable, so sync their copies. No lock is held, so this blocks no other
        // thread.
        if carried
            .iter()
            .any(|prior| prior.journal_entries.iter().any(|entry| entry.kind != JournalEntryKind::Append))
        {
            dir.sync_journal_now()?;
        }
        Ok(carried)
    }

    /// Retries the recovery of a directory's logs that failed on a full disk, if there is space now. No checkpoint of
    /// the directory may run meanwhile: it could miss a log that is no longer failed, and was not listed yet.
    pub(crate) fn recover_waiting(&self, dir: &Arc<LogDir>, now: Now) {
        let is_here = |failed: &FailedLog| Arc::ptr_eq(failed.dir(), dir);
        if !self.failed.read().values().any(is_here) {
            return;
        }
        // Query the free space without holding a lock, because fetches read `failed` too.
        let has_space = crate::startup::has_space(dir);
        let due = |(partition, failed): (&TopicPartition, &mut FailedLog)| {
            (is_here(failed) && failed.is_due(now, has_space)).then(|| partition.clone())
        };
        let due: Vec<TopicPartition> = self.failed.write().iter_mut().filter_map(due).collect();
        for partition in due {
            self.retry_recovery(now, &partition);
        }
    }

    /// Retries the recovery of a log, or removes it if it was deleted during a recovery.
    fn retry_recovery(&self, now: Now, partition: &TopicPartition) {
        let attempt = {
            let _creating = self.creating.lock();
            let mut failed = self.failed.write();
            let Some(failed) = failed.get_mut(partition) else { return };
            failed.begin_attempt()
        };
        // No lock is held, because this can take minutes.
        let recovered = attempt.map(|attempt| attempt.recover(partition));
        let _creating = self.creating.lock();
        if self.failed.read().get(partition).is_some_and(FailedLog::is_deleted) {
            if let Some(Ok(log)) = recovered {
                log.close();
            }
            match self.delete_now(now, partition) {
                Ok(_) => drop(self.failed.write().remove(partition)),
                Err(error) => tracing::warn!(%partition, %error, "cannot delete the log; will retry"),
            }
            return;
        }
        match recovered {
            Some(Ok(log)) => {
                log.dir.sync_recovery();
                tracing::info!(%partition, "recovered the partition");
                let log = Arc::new(log);
                self.insert(&log);
                self.failed.write().remove(partition);
                // The next checkpoint deletes the journal with this log's copied entries, which may have been durable.
                log.dir.require_synced_checkpoint();
                self.shared.wake_dir_listener();
            }
            Some(Err(error)) => {
                tracing::debug!(%partition, %error, "cannot recover the partition yet");
                if !matches!(error, LogError::DiskFull { .. }) {
                    self.shared.report_data_loss();
                }
                let failed = self.failed.read().get(partition).cloned();
                if failed.is_some_and(|failed| self.dirs.check_removed(partition, &failed)) {
                    self.failed.write().remove(partition);
                    self.shared.wake_dir_listener();
                } else if let Some(failed) = self.failed.write().get_mut(partition) {
                    failed.end_attempt(error);
                }
            }
            None => {}
        }
    }

    /// Whether startup or a delayed recovery has detected data loss; see [`StartingLogManager::set_loss_listener`].
    pub fn has_lost_records(&self) -> bool {
        self.shared.has_lost_records()
    }

    /// Sets the callback for a directory going offline, after which its unsynced data may be lost undetectably. The
    /// callback runs on the thread that hit the failure, possibly with a log's locks held, or immediately if a
    /// directory is already offline. Only the first call has an effect.
    pub fn set_offline_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        let is_first = self.shared.offline_listener.set(listener).is_ok();
        debug_assert!(is_first, "the offline listener is set only once");
        if self.dirs.open.iter().any(|dir| dir.check_online().is_err()) || self.dirs.has_failed() {
            self.shared.notify_offline();
        }
    }

    /// Sets the threads that sync and create logs. Only the first call has an effect.
    pub fn set_sync_executor(&self, executor: Arc<dyn SyncExecutor>) {
        let executor = self.shared.executor.get_or_init(|| executor);
        for (position, dir) in self.dirs.open.iter().map(Arc::clone).enumerate() {
            dir.position.store(position, Ordering::Relaxed);
            // Otherwise the first new log waits for these syncs. A failure takes the directory offline.
            executor.execute(
                SyncClass::Background,
                &Arc::default(),
                Box::new(move || drop(dir.sync_renames(None))),
            );
        }
    }

    /// The queue of logs to sync.
    pub fn flush_queue(&self) -> &Arc<FlushQueue> {
        &self.flush_queue
    }

    /// A snapshot of the counters, for metrics.
    pub fn stats(&self) -> LogStats {
        self.shared.counters.snapshot()
    }

    /// Bytes of recent batches in memory.
    pub fn tail_memory_bytes(&self) -> u64 {
        self.shared.tail_memory.used_bytes()
    }

    /// Sets the callback that requests an early maintenance run, for example after many bytes were appended since the
    /// last checkpoint. It must be fast, because appends call it. Only the first call has an effect.
    pub fn set_maintenance_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        // There is only one maintenance thread.
        drop(self.shared.waker.set(wake));
    }

    /// Runs the tasks that are due: checkpoints, retention, `flush.ms`, removal of deleted files, producer expiry and
    /// freeing idle memory. Returns the time of the next run. With several directories, the
    /// [executor](Self::set_sync_executor) runs the tasks of each.
    pub fn maintain(self: &Arc<Self>, now: Now) -> MonotonicMs {
        crate::maintenance::run(self, now)
    }

    /// Writes a directory's `cleaner-offset-checkpoint` if it is out of date.
    pub(crate) fn write_cleaner_offsets(&self, dir: &Arc<LogDir>) -> Result<(), LogError> {
        let mut known = dir.cleaner_offsets.lock();
        if !dir.take_cleaner_offsets_changed() {
            return Ok(());
        }
        for (partition, log) in self.take_changed(dir, Visitor::CleanerCheckpoint, Vec::new()) {
            match log.and_then(|log| log.cleaned_up_to()) {
                Some(offset) => known.insert(partition, offset.get()),
                None => known.remove(&partition),
            };
        }
        let of_failed = |(partition, failed): (&TopicPartition, &FailedLog)| {
            let is_here = Arc::ptr_eq(failed.dir(), dir);
            Some((partition.clone(), failed.prior().cleaned_up_to.filter(|_| is_here)?))
        };
        let failed: Vec<(TopicPartition, i64)> = self.failed.read().iter().filter_map(of_failed).collect();
        let mut offsets = known.clone();
        offsets.extend(failed);
        let path = dir.path.join(names::CLEANER_CHECKPOINT);
        dir.disk.replace_file(&path, kafka_checkpoint::format(&offsets).as_bytes()).map_err(|source| {
            dir.mark_cleaner_offsets_changed();
            LogError::io("write", &path, source)
        })
    }

    /// Syncs all logs, writes the final checkpoint and the clean-shutdown marker, and unlocks the directories. After a
    /// failure it continues with the remaining work, and returns the first error.
    pub fn shutdown(&self, now: Now) -> Result<(), LogError> {
        crate::maintenance::shut_down(self, now)
    }
}
