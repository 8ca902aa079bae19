//! Periodic work for the logs (retention, producer expiry, checkpoints, timed syncs and file removal), and the clean
//! shutdown. A run visits only the logs that have changed or reached a deadline. Each directory is maintained
//! on its own.

mod jobs;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::OpenMode;
use chronik_types::{MonotonicMs, Now, TopicPartition};

use crate::changes::Visitor;
use crate::checkpoint::delta::DeltaFile;
use crate::checkpoint::pacing::CheckpointTimer;
use crate::checkpoint::{self, CheckpointWriter, SYNCED_INTERVAL_MS};
use crate::dir::LogDir;
use crate::dirs::ManagedDir;
use crate::flush::{BackgroundSyncs, SyncClass, sync_together};
use crate::log::{Log, View, Writer};
use crate::manager::LogManager;
use crate::partition_queue::PartitionQueue;
use crate::retention::delete_old_segments;
use crate::stats::add;
use crate::{LogError, ManagerOptions, journal, kafka_checkpoint, names};
pub(crate) use jobs::Job;

/// The maximum interval between maintenance runs, which bounds the delay of new `flush.ms` and removal deadlines.
const PASS_MS_MAX: u64 = 1_000;

/// The minimum number of files that syncing a log involves: its segment, its leader epochs, its topic id and its
/// directory.
const SYNCED_FILES_MIN: usize = 4;

/// The times at which a directory and its unchanged logs need maintenance.
#[derive(Default)]
pub(crate) struct DirSchedule {
    /// When the intervals of the checkpoints and of retention end.
    next_checkpoint: MonotonicMs,
    next_retention: MonotonicMs,
    checkpoint: CheckpointTimer,
    synced_checkpoint: MonotonicMs,
    /// When `flush.ms` ends.
    flushes: PartitionQueue<MonotonicMs>,
    background: BackgroundSyncs,
    /// When a log becomes idle.
    releases: PartitionQueue<MonotonicMs>,
    /// When a segment or producer expires, by the wall clock.
    expiries: PartitionQueue<i64>,
}

impl DirSchedule {
    pub(crate) fn first(options: &ManagerOptions, now: Now) -> Self {
        Self {
            next_checkpoint: now.monotonic.plus_ms(options.checkpoint_interval_ms),
            next_retention: now.monotonic.plus_ms(options.retention_check_interval_ms.min(30_000)),
            ..Self::default()
        }
    }

    /// Deletes old segments and expires producers.
    fn apply_retention(&mut self, manager: &LogManager, dir: &Arc<LogDir>, now: Now) {
        let visited = manager.take_changed(dir, Visitor::Retention, self.expiries.pop_up_to(now.wall.get()));
        let logs: Vec<Arc<Log>> = visited.iter().filter_map(|(_, log)| log.clone()).collect();
        delete_old_segments(dir, &logs, true, now);
        for (partition, log) in visited {
            let next =
                log.and_then(|log| log.expire_producers(now).into_iter().chain(log.next_deletion(now)).min());
            self.expiries.set(&partition, next);
        }
    }

    /// Requests the syncs that are due, and frees the memory of idle logs.
    fn visit_active(&mut self, manager: &LogManager, dir: &Arc<LogDir>, now: Now) {
        let sync_at = now.monotonic.plus_ms(dir.shared.options.background_sync_interval_ms);
        let due = [self.flushes.pop_up_to(now.monotonic), self.releases.pop_up_to(now.monotonic)].concat();
        for (partition, log) in manager.take_changed(dir, Visitor::Activity, due) {
            let Some(log) = log else {
                self.flushes.set(&partition, None);
                self.background.remove(&partition);
                continue;
            };
            log.check_active_file(now);
            let flush_ms = log.config().flush_ms;
            let mut writer = log.writer.lock();
            log.count_appended(&mut writer);
            let release_at = log.release_idle(&mut writer, now);
            let mut flush_at =
                writer.unsynced_since.zip(flush_ms).map(|(since, flush_ms)| since.plus_ms(flush_ms));
            let has_rolled = writer.unsynced.len() > 1;
            let demand = log.sync_demand(&writer);
            drop(writer);
            self.background.update(&partition, demand, sync_at);
            if flush_at.take_if(|at| *at <= now.monotonic).is_some() {
                manager.flush_queue().request(&log, log.log_end_offset(), None);
            } else if has_rolled {
                // Recovery after a power loss need not scan a synced segment.
                manager.flush_queue().request_as(SyncClass::Background, &log, log.log_end_offset(), None);
            }
            self.flushes.set(&partition, flush_at);
            self.releases.set(&partition, release_at);
        }
        self.background.start_round(manager, dir, now.monotonic);
    }
}

pub(crate) fn run(manager: &Arc<LogManager>, now: Now) -> MonotonicMs {
    manager.flush_queue().resume_suspended();
    manager.dirs.store();
    match manager.dirs.managed.as_slice() {
        [only] => run_dir(manager, only, now),
        several => (0..several.len())
            .filter_map(|position| jobs::request(manager, position, now))
            .fold(now.monotonic.plus_ms(PASS_MS_MAX), MonotonicMs::min),
    }
}

/// Does a directory's due work, and returns when it needs the next run.
fn run_dir(manager: &LogManager, managed_dir: &ManagedDir, now: Now) -> MonotonicMs {
    let (dir, mut schedule) = (&managed_dir.dir, managed_dir.schedule.lock());
    let options = &manager.shared.options;
    manager.recover_waiting(dir, now);
    let latest = now.monotonic.plus_ms(PASS_MS_MAX);
    if dir.check_online().is_err() {
        return latest;
    }
    let holds_deletions = manager.are_deletions_paused();
    if schedule.next_retention <= now.monotonic && !holds_deletions {
        schedule.next_retention = now.monotonic.plus_ms(options.retention_check_interval_ms);
        schedule.apply_retention(manager, dir, now);
    }
    if dir.take_start_moved() {
        let moved = manager.take_changed(dir, Visitor::MovedStart, Vec::new());
        let logs: Vec<Arc<Log>> = moved.into_iter().filter_map(|(_, log)| log).collect();
        delete_old_segments(dir, &logs, false, now);
    }
    schedule.visit_active(manager, dir, now);
    // Retention may leave hundreds of segments at once. They must not lengthen the next recovery.
    let appended_bytes_max = dir.pacing.appended_bytes().saturating_add(options.checkpoint_bytes_max);
    dir.removals
        .remove_due(&*manager.disk, now.monotonic, || appended_bytes_max <= dir.pacing.appended_bytes());
    // Write deferred entries before anything else takes the freed space.
    write_deferred_entries(manager, managed_dir);
    let has_interval_ended = schedule.next_checkpoint <= now.monotonic;
    if has_interval_ended {
        schedule.next_checkpoint = now.monotonic.plus_ms(options.checkpoint_interval_ms);
    }
    if schedule.checkpoint.poll(dir, now.monotonic, has_interval_ended) {
        let synced = schedule.synced_checkpoint <= now.monotonic;
        match write_checkpoint(manager, managed_dir, synced, None) {
            Ok(true) if synced => schedule.synced_checkpoint = now.monotonic.plus_ms(SYNCED_INTERVAL_MS),
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(dir = %dir.path.display(), %error, "cannot write the checkpoint; will retry");
            }
        }
    }
    let deadlines = [
        schedule.flushes.first_key(),
        Some(schedule.next_checkpoint),
        (!holds_deletions).then_some(schedule.next_retention),
        dir.removals.next_due().map(|due| due.max(now.monotonic.plus_ms(1))),
    ];
    deadlines.into_iter().flatten().fold(latest, MonotonicMs::min)
}

fn write_deferred_entries(manager: &LogManager, managed_dir: &ManagedDir) {
    managed_dir.dir.write_deferred_entries(|partition| {
        let log = manager.get(partition).filter(|log| Arc::ptr_eq(&log.dir, &managed_dir.dir));
        log.map_or(Ok(()), |log| log.write_deferred_start())
    });
}

impl Log {
    /// Writes the log's deferred log start entry, if any. A closed log skips it, because the entry would apply to the
    /// next log with the same name.
    fn write_deferred_start(&self) -> Result<(), LogError> {
        let _writer = self.writer.lock();
        match self.check_usable() {
            Ok(()) => {
                self.dir.write_deferred_start(&self.partition, self.topic_id(), self.deleted_below().get())
            }
            Err(LogError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes the expired producers, and returns when the next one expires.
    fn expire_producers(&self, now: Now) -> Option<i64> {
        let expiration_ms = self.dir.shared.options.producer_id_expiration_ms;
        let mut writer = self.writer.lock();
        let limits = &self.dir.shared.producer_limits;
        limits.count(&self.partition, &mut writer.producers, crate::ProducerUser::default());
        let is_half_used = limits.is_half_used(&writer.producers);
        if writer.producers.expire(now.wall, expiration_ms, is_half_used) {
            self.mark_changed();
        }
        writer.producers.next_expiry(now.wall, expiration_ms)
    }

    /// Frees the tail ring and closes the active file if the log is idle. Otherwise returns when it will be.
    fn release_idle(&self, writer: &mut Writer, now: Now) -> Option<MonotonicMs> {
        let mut view = self.view.lock();
        let idle_at = writer.last_append.plus_ms(self.dir.shared.options.tail_idle_ms);
        if now.monotonic < idle_at {
            return (writer.active_file.is_some() || view.ring.is_some()).then_some(idle_at);
        }
        view.ring = None;
        drop(view);
        writer.active_file = None;
        None
    }

    /// Passes this log's state to `add`, after writing the index entries that are due. Returns false if the log does not
    /// belong in a checkpoint.
    fn add_to_checkpoint(&self, add: impl FnOnce(&mut Writer, &View)) -> Result<bool, LogError> {
        let _segments_lock = self.segments_lock.lock();
        let mut writer = self.writer.lock();
        if self.check_usable().is_err() || !self.is_created() {
            return Ok(false);
        }
        // Recovery from a checkpoint would not notice that the leader epoch file is out of date.
        self.write_deferred_epochs(&mut writer)?;
        let unwritten = {
            let view = self.view.lock();
            view.segments
                .last()
                .filter(|segment| segment.are_entries_due())
                .map(|segment| segment.base_offset)
        };
        if let Some(base_offset) = unwritten
            && let Err(error) = self.write_indexes(base_offset)
        {
            if self.view.lock().segments.last().is_some_and(|last| !last.txn_index.unwritten().is_empty()) {
                // Recovery from this checkpoint would not find these aborted transactions.
                return Err(error);
            }
            // The entries stay in memory and are written later.
            tracing::warn!(partition = %self.partition, %error, "cannot write the indexes");
        }
        add(&mut writer, &self.view.lock());
        Ok(true)
    }

    /// Persists all state that the next startup would otherwise have to rebuild.
    fn prepare_shutdown(&self) -> Result<(), LogError> {
        self.sync()?;
        let Some(base_offset) = self.write_pending_state()? else { return Ok(()) };
        for extension in [names::INDEX, names::TIME_INDEX, names::TXN_INDEX] {
            let path = self.file_path(base_offset, extension);
            let file = match self.dir.open(&path, OpenMode::ReadWrite) {
                // No transaction was aborted.
                Err(error) if error.kind() == ErrorKind::NotFound && extension == names::TXN_INDEX => {
                    continue;
                }
                opened => opened.map_err(|source| self.dir.write_failed("open", &path, source))?,
            };
            file.sync_data().map_err(|source| self.dir.sync_failed(&path, source))?;
        }
        Ok(())
    }

    /// Writes the state that exists only in memory, before a shutdown. Returns the base offset of the segment whose
    /// indexes need a sync, if any.
    fn write_pending_state(&self) -> Result<Option<i64>, LogError> {
        let mut writer = self.writer.lock();
        self.check_usable()?;
        // Kafka reads this file if it is started on the directory.
        self.write_deferred_epochs(&mut writer)?;
        let log_end_offset = self.log_end_offset().get();
        if !writer.producers.is_empty() && !writer.snapshots.contains(&log_end_offset) {
            self.take_snapshot(&mut writer, log_end_offset)?;
        }
        let active = {
            let mut view = self.view.lock();
            view.segments.last_mut().and_then(|segment| {
                segment.add_time_entry();
                segment.has_unwritten_entries().then_some(segment.base_offset)
            })
        };
        if let Some(base_offset) = active {
            self.write_indexes(base_offset)?;
        }
        Ok(active)
    }
}

/// Prepares all logs of a directory for shutdown with one file system sync, if enough of them are unsynced to make that
/// faster. Fails only if the directory fails. Other errors surface when each log is prepared individually.
fn prepare_together(
    manager: &LogManager,
    managed_dir: &ManagedDir,
    logs: &[Arc<Log>],
) -> Result<(), LogError> {
    let dir = &managed_dir.dir;
    // A flush does not cover the indexes of the active segment.
    let is_unsynced = |log: &&Arc<Log>| {
        Arc::ptr_eq(&log.dir, dir)
            && (log.was_flushed.load(Ordering::Relaxed) || !log.writer.lock().unsynced.is_empty())
    };
    let unsynced: Vec<&Arc<Log>> = logs.iter().filter(is_unsynced).collect();
    let file_count = unsynced.len().saturating_mul(SYNCED_FILES_MIN);
    if !dir.prefers_file_system_sync(file_count) {
        return Ok(());
    }
    let written: Vec<&Arc<Log>> =
        unsynced.into_iter().filter(|log| log.write_pending_state().is_ok()).collect();
    // Write a checkpoint first, so that if the process is killed during the sync, the next one has nothing to scan.
    if let Err(error) = write_checkpoint(manager, managed_dir, false, None) {
        tracing::debug!(dir = %dir.path.display(), %error, "cannot write a checkpoint before the final sync");
    }
    sync_together(dir, &written)
}

/// Writes a directory's checkpoint if anything changed, and returns whether it did. On a clean shutdown,
/// `shutdown_logs` holds the prepared logs.
fn write_checkpoint(
    manager: &LogManager,
    managed_dir: &ManagedDir,
    synced: bool,
    shutdown_logs: Option<&[Arc<Log>]>,
) -> Result<bool, LogError> {
    let dir = &managed_dir.dir;
    let clean = shutdown_logs.is_some();
    if let Some(error) = manager.checkpoint_blocker(dir) {
        return if clean { Err(error) } else { Ok(false) };
    }
    let mut deltas = managed_dir.deltas.lock();
    let appended_bytes = dir.pacing.reset();
    if !dir.take_changed() && !clean {
        return Ok(false);
    }
    if managed_dir.was_disk_full.load(Ordering::Acquire)
        && !clean
        && let Err(error) = require_space(manager, managed_dir)
    {
        dir.mark_changed();
        return Err(error);
    }
    if let Some(mut file) =
        deltas.take().filter(|file| !clean && !file.is_full_due(dir.journal_bytes(), synced))
    {
        file.appended_bytes += appended_bytes;
        let stored = store_delta(manager, dir, &mut file, synced);
        managed_dir.was_disk_full.store(matches!(stored, Err(LogError::DiskFull { .. })), Ordering::Release);
        stored.inspect_err(|_| dir.require_synced_checkpoint())?;
        *deltas = Some(file);
        add(&manager.shared.counters.checkpoint_count, 1);
        return Ok(true);
    }
    // From here on, logs write to the next journal. The checkpoint covers all earlier changes, because the logs,
    // including new ones, are listed only after this point. Concurrent changes may appear in both, which is harmless.
    let old_generation = dir.generation();
    let generation = old_generation + 1;
    dir.start_journal(generation);
    if let Err(error) = dir.sync_renames(None) {
        dir.mark_changed();
        return Err(error);
    }
    // The old journal's truncations and compactions must survive a power loss.
    let had_durable_entries = dir.take_synced_checkpoint_required();
    let synced = synced || had_durable_entries;
    managed_dir.old_journals.lock().push(old_generation);
    dir.changes.reset(Visitor::Checkpoint);
    let all =
        manager.take_changed(dir, Visitor::Checkpoint, Vec::new()).into_iter().filter_map(|(_, log)| log);
    let logs = shutdown_logs.map_or_else(|| all.collect(), <[_]>::to_vec);
    if clean {
        // No more entries will be written.
        dir.release_journal_reservation();
    }
    let stored = store_checkpoint(manager, managed_dir, &logs, generation, synced, clean);
    managed_dir.was_disk_full.store(matches!(stored, Err(LogError::DiskFull { .. })), Ordering::Release);
    *deltas = stored.inspect_err(|_| {
        dir.mark_changed();
        if had_durable_entries {
            dir.require_synced_checkpoint();
        }
    })?;
    add(&manager.shared.counters.checkpoint_count, 1);
    for generation in std::mem::take(&mut *managed_dir.old_journals.lock()) {
        let path = journal::path(&dir.path, generation);
        if let Err(error) = manager.disk.remove_file_if_exists(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot remove an old journal");
        }
    }
    Ok(true)
}

/// Fails if the disk is still too full for a checkpoint. This avoids useless attempts, each of which starts a journal
/// that stays until a checkpoint succeeds.
fn require_space(manager: &LogManager, managed_dir: &ManagedDir) -> Result<(), LogError> {
    for log in manager.logs().iter().filter(|log| Arc::ptr_eq(&log.dir, &managed_dir.dir)) {
        let mut writer = log.writer.lock();
        if log.check_usable().is_ok() {
            log.write_deferred_epochs(&mut writer)?;
        }
    }
    let wanted_bytes = managed_dir.checkpoint_bytes.load(Ordering::Acquire);
    checkpoint::require_space(&*manager.disk, &managed_dir.dir.path, wanted_bytes)
        .map_err(|source| LogError::io("write the checkpoint of", &managed_dir.dir.path, source))
}

/// Appends the changed logs to the checkpoint.
fn store_delta(
    manager: &LogManager,
    dir: &Arc<LogDir>,
    file: &mut DeltaFile,
    synced: bool,
) -> Result<(), LogError> {
    // A log is marked as changed before it writes an entry, so the delta covers all entries up to here.
    let journal_bytes = dir.journal_bytes();
    let synced = dir.take_synced_checkpoint_required() || synced;
    for (partition, log) in manager.take_changed(dir, Visitor::Checkpoint, Vec::new()) {
        let is_added =
            log.map_or(Ok(false), |log| log.add_to_checkpoint(|writer, view| file.add(&log, writer, view)))?;
        if !is_added {
            file.add_deleted(&partition);
        }
    }
    prepare_store(manager, dir)?;
    file.append(dir, journal_bytes, synced)
        .map_err(|source| LogError::io("write the checkpoint of", &dir.path, source))
}

/// Persists the state that an encoded checkpoint depends on.
fn prepare_store(manager: &LogManager, dir: &Arc<LogDir>) -> Result<(), LogError> {
    // A log created in the meantime may have the name of a deleted one.
    dir.sync_renames(None)?;
    // If the directory went offline, its logs were skipped and the checkpoint is incomplete.
    dir.check_online()?;
    // Write this before the checkpoint supersedes the journal, which records truncations.
    manager.write_cleaner_offsets(dir)
}

/// Writes a full checkpoint, and returns the file for its deltas. There is none while a log has failed to recover,
/// because a delta would cover that log's journal entries.
fn store_checkpoint(
    manager: &LogManager,
    managed_dir: &ManagedDir,
    logs: &[Arc<Log>],
    generation: u64,
    synced: bool,
    clean: bool,
) -> Result<Option<DeltaFile>, LogError> {
    let mut deltas = DeltaFile::default();
    let dir = &managed_dir.dir;
    let failed = manager.carry_failed(dir)?;
    // For logs that failed to recover, the next process must still see the reboot and the unclean shutdown. This costs
    // the other logs only recovery time.
    let has_rebooted = failed.iter().any(|prior| prior.rebooted);
    let boot_id = if has_rebooted { "" } else { &manager.shared.options.boot_id };
    let mut checkpoint = CheckpointWriter::new(generation, boot_id, clean && failed.is_empty());
    for earlier in failed.iter().filter_map(|prior| prior.checkpoint.as_ref()) {
        checkpoint.carry(earlier);
    }
    let mut missing = managed_dir.missing.lock();
    missing.retain(|earlier| manager.shared.placement.table().is_missing(&earlier.partition));
    for earlier in &*missing {
        checkpoint.carry(earlier);
    }
    drop(missing);
    for log in logs.iter().filter(|log| Arc::ptr_eq(&log.dir, dir)) {
        log.add_to_checkpoint(|writer, view| {
            checkpoint.add(log, view, &writer.producers);
            deltas.mark_stored(writer, view);
        })?;
    }
    prepare_store(manager, dir)?;
    let contents = checkpoint.finish();
    managed_dir.checkpoint_bytes.store(contents.len() as u64, Ordering::Release);
    // A synced delta needs a durable full checkpoint.
    let stored = checkpoint::store(&*manager.disk, &dir.path, &contents, synced || failed.is_empty());
    stored.map_err(|source| LogError::io("write the checkpoint of", &dir.path, source))?;
    Ok((failed.is_empty() && !clean).then_some(deltas))
}

pub(crate) fn shut_down(manager: &LogManager, now: Now) -> Result<(), LogError> {
    let mut first_error = None;
    // Complete the queued syncs first. Any failure surfaces again below.
    manager.flush_queue().sync_batch();
    manager.dirs.store_next_generation();
    // A log without a directory is empty, and has nothing to persist.
    let (logs, uncreated): (Vec<_>, Vec<_>) =
        manager.logs().into_iter().partition(|log| log.ensure_created().is_ok());
    for log in uncreated {
        log.close();
    }
    // This is the last chance to copy a deleted segment back from its descriptor.
    for log in logs.iter().filter(|log| log.writer.lock().active_file.is_some()) {
        log.check_files(now);
    }
    for managed_dir in &manager.dirs.managed {
        let dir = &managed_dir.dir;
        // The broker has run without this directory, and the others are complete.
        let is_given_up = dir.check_online().is_err() && !manager.dirs.has_failed();
        let mut result = dir.check_online().and_then(|()| prepare_together(manager, managed_dir, &logs));
        for log in logs.iter().filter(|log| Arc::ptr_eq(&log.dir, dir)) {
            let prepared = log.prepare_shutdown();
            result = result.and(prepared);
        }
        dir.removals.remove_due(&*manager.disk, now.monotonic, || false);
        write_deferred_entries(manager, managed_dir);
        let result = result.and_then(|()| {
            manager.checkpoint_blocker(dir).map_or(Ok(()), Err)?;
            // Write these first: if they disagree with a clean checkpoint, the next startup assumes that Kafka wrote
            // them.
            write_kafka_files(manager, managed_dir, &logs)?;
            write_checkpoint(manager, managed_dir, true, Some(&logs)).map(|_| ())
        });
        if let Some(error) = result.err().filter(|_| !is_given_up) {
            tracing::error!(dir = %dir.path.display(), %error, "cannot shut down the log directory cleanly");
            first_error.get_or_insert(error);
        }
        for log in logs.iter().filter(|log| Arc::ptr_eq(&log.dir, dir)) {
            log.close();
        }
        drop(managed_dir.lock.lock().take());
    }
    first_error.map_or(Ok(()), Err)
}

/// Writes the checkpoint files and the clean-shutdown marker that Kafka expects in a log directory.
fn write_kafka_files(
    manager: &LogManager,
    managed_dir: &ManagedDir,
    logs: &[Arc<Log>],
) -> Result<(), LogError> {
    let dir = &managed_dir.dir;
    let offsets = |offset: fn(&Log) -> i64| -> BTreeMap<TopicPartition, i64> {
        logs.iter()
            .filter(|log| Arc::ptr_eq(&log.dir, dir))
            .map(|log| (log.topic_partition().clone(), offset(log)))
            .collect()
    };
    let files = [
        (names::RECOVERY_POINT_CHECKPOINT, offsets(|log| log.recovery_point().get())),
        (names::HIGH_WATERMARK_CHECKPOINT, offsets(|log| log.committed_below().get())),
        (names::LOG_START_CHECKPOINT, offsets(|log| log.deleted_below().get())),
    ];
    let replace = |name, contents: &[u8]| {
        let path = dir.path.join(name);
        manager.disk.replace_file(&path, contents).map_err(|source| dir.write_failed("write", &path, source))
    };
    for (name, offsets) in files {
        replace(name, kafka_checkpoint::format(&offsets).as_bytes())?;
    }
    replace(names::CLEAN_SHUTDOWN, br#"{"version":0,"brokerEpoch":-1}"#)
}
