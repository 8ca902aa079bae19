//! Periodic work for all logs (retention, producer expiry, checkpoints, timed flushes and file removal), and the clean
//! shutdown.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::OpenMode;
use chronik_types::{MonotonicMs, Now, TopicPartition};

use crate::checkpoint::{self, CheckpointWriter, SYNCED_INTERVAL_MS};
use crate::flush::sync_together;
use crate::log::Log;
use crate::manager::{LogManager, ManagedDir};
use crate::retention::delete_old_segments;
use crate::stats::add;
use crate::{LogError, ManagerOptions, journal, kafka_checkpoint, names};

/// The maximum interval between maintenance runs, which bounds the delay of new `flush.ms` and removal deadlines.
const PASS_MS_MAX: u64 = 1_000;

/// The minimum number of files that syncing a log involves: its segment, its leader epochs, its topic id and its
/// directory.
const SYNCED_FILES_MIN: usize = 4;

/// The times at which the periodic tasks are next due.
pub(crate) struct Schedule {
    checkpoint: MonotonicMs,
    synced_checkpoint: MonotonicMs,
    retention: MonotonicMs,
}

impl Schedule {
    pub(crate) fn first(options: &ManagerOptions, now: Now) -> Self {
        Self {
            checkpoint: now.monotonic.plus_ms(options.checkpoint_interval_ms),
            synced_checkpoint: now.monotonic,
            retention: now.monotonic.plus_ms(options.retention_check_interval_ms.min(30_000)),
        }
    }
}

pub(crate) fn run(manager: &LogManager, now: Now) -> MonotonicMs {
    let mut due = manager.maintenance.lock();
    let options = &manager.shared.options;
    manager.recover_waiting(now);
    let logs = manager.logs();
    let holds_deletions = manager.are_deletions_paused();
    let retention_is_due = due.retention <= now.monotonic && !holds_deletions;
    if retention_is_due {
        due.retention = now.monotonic.plus_ms(options.retention_check_interval_ms);
    }
    for managed_dir in &manager.dirs {
        if managed_dir.dir.check_online().is_err() {
            continue;
        }
        let starts_moved = managed_dir.dir.take_start_moved();
        if retention_is_due || starts_moved {
            // `DeleteRecords` on one log must not trigger time or size retention on the others.
            delete_old_segments(&managed_dir.dir, &logs, retention_is_due, now);
        }
        if retention_is_due {
            for log in logs.iter().filter(|log| Arc::ptr_eq(&log.dir, &managed_dir.dir)) {
                log.expire_producers(now);
            }
        }
        managed_dir.dir.removals.remove_due(&*manager.disk, now.monotonic);
        // Write deferred entries before anything else takes the freed space.
        write_deferred_entries(manager, managed_dir);
        if due.checkpoint <= now.monotonic || managed_dir.dir.checkpoint_is_due() {
            let synced = due.synced_checkpoint <= now.monotonic;
            match write_checkpoint(manager, managed_dir, synced, None) {
                Ok(true) if synced => {
                    due.synced_checkpoint = now.monotonic.plus_ms(SYNCED_INTERVAL_MS);
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(dir = %managed_dir.dir.path.display(), %error, "cannot write the checkpoint; will retry");
                }
            }
        }
    }
    if due.checkpoint <= now.monotonic {
        due.checkpoint = now.monotonic.plus_ms(options.checkpoint_interval_ms);
        for log in &logs {
            log.release_idle(now, options.tail_idle_ms);
        }
    }
    let mut next = now.monotonic.plus_ms(PASS_MS_MAX).min(due.checkpoint);
    if !holds_deletions {
        next = next.min(due.retention);
    }
    for log in &logs {
        match log.needs_flush(now) {
            FlushDecision::Now => {
                manager.flush_queue().request(log, log.log_end_offset(), None);
            }
            FlushDecision::At(at) => next = next.min(at),
            FlushDecision::None => {}
        }
    }
    let removal = manager.dirs.iter().filter_map(|managed_dir| managed_dir.dir.removals.next_due()).min();
    removal.map_or(next, |removal| next.min(removal.max(now.monotonic.plus_ms(1))))
}

fn write_deferred_entries(manager: &LogManager, managed_dir: &ManagedDir) {
    managed_dir.dir.write_deferred_entries(|partition| {
        let log = manager.get(partition).filter(|log| Arc::ptr_eq(&log.dir, &managed_dir.dir));
        log.map_or(Ok(()), |log| log.write_deferred_start())
    });
}

/// Whether a log needs a sync that no caller has requested.
enum FlushDecision {
    None,
    Now,
    At(MonotonicMs),
}

impl Log {
    /// Decides when to sync the log. `flush.ms` limits the age of unsynced data. A rolled segment is always synced, so
    /// that recovery after a power loss need not scan it.
    fn needs_flush(&self, now: Now) -> FlushDecision {
        let flush_ms = self.config().flush_ms;
        let writer = self.writer.lock();
        if writer.unsynced.len() > 1 {
            return FlushDecision::Now;
        }
        let (Some(flush_ms), Some(since)) = (flush_ms, writer.unsynced_since) else {
            return FlushDecision::None;
        };
        let at = since.plus_ms(flush_ms);
        if at <= now.monotonic { FlushDecision::Now } else { FlushDecision::At(at) }
    }

    /// Writes the log's deferred log start entry, if any. A closed log skips it, because the entry would apply to the
    /// next log with the same name.
    fn write_deferred_start(&self) -> Result<(), LogError> {
        let _writer = self.writer.lock();
        match self.check_usable() {
            Ok(()) => {
                self.dir.write_deferred_start(&self.partition, self.topic_id(), self.log_start_offset().get())
            }
            Err(LogError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn expire_producers(&self, now: Now) {
        let expiration_ms = self.dir.shared.options.producer_id_expiration_ms;
        let mut writer = self.writer.lock();
        self.dir.shared.producer_limits.count(&mut writer.producers);
        if !writer.producers.is_empty() && writer.producers.expire(now.wall, expiration_ms) > 0 {
            self.dir.mark_changed();
        }
    }

    /// Frees the tail ring and closes the active file if the log is idle.
    fn release_idle(&self, now: Now, idle_ms: u64) {
        let mut writer = self.writer.lock();
        let holds_something = writer.active_file.is_some() || self.view.lock().ring.is_some();
        if holds_something && now.monotonic.since_ms(writer.last_append) >= idle_ms {
            writer.active_file = None;
            self.view.lock().ring = None;
        }
    }

    /// Adds this log to a checkpoint, after writing its pending index entries so that a restart finds them.
    fn add_to_checkpoint(&self, checkpoint: &mut CheckpointWriter) -> Result<(), LogError> {
        let _segments_lock = self.segments_lock.lock();
        let mut writer = self.writer.lock();
        if self.check_usable().is_err() || !self.is_created() {
            return Ok(());
        }
        // Recovery from a checkpoint would not notice that the leader epoch file is out of date.
        self.write_deferred_epochs(&mut writer)?;
        let unwritten = {
            let view = self.view.lock();
            view.segments
                .last()
                .filter(|segment| segment.has_unwritten_entries())
                .map(|segment| segment.base_offset)
        };
        if let Some(base_offset) = unwritten
            && let Err(error) = self.write_indexes(base_offset)
        {
            // The entries stay in memory and are written later. Without them, reads after a restart only scan further.
            tracing::warn!(partition = %self.partition, %error, "cannot write the indexes");
        }
        let view = self.view.lock();
        checkpoint.add(
            &self.partition,
            self.topic_id(),
            [
                self.log_start_offset().get(),
                self.log_end_offset().get(),
                self.high_watermark().get(),
                self.recovery_point().get(),
            ],
            &view.segments,
            &view.epochs,
            Some(&writer.producers),
        );
        Ok(())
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
    let is_unsynced = |log: &&Arc<Log>| Arc::ptr_eq(&log.dir, dir) && !log.writer.lock().unsynced.is_empty();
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
    // From here on, logs write to the next journal. The checkpoint covers all earlier changes, because the logs,
    // including new ones, are listed only after this point. Concurrent changes may appear in both, which is harmless.
    let old_generation = dir.generation();
    let generation = old_generation + 1;
    dir.start_journal(generation);
    if let Err(error) = dir.sync_renames() {
        dir.mark_changed();
        return Err(error);
    }
    // The old journal's truncations and compactions must survive a power loss.
    let had_durable_entries = dir.take_synced_checkpoint_required();
    let synced = synced || had_durable_entries;
    managed_dir.old_journals.lock().push(old_generation);
    let logs = shutdown_logs.map_or_else(|| manager.logs(), <[_]>::to_vec);
    if clean {
        // No more entries will be written.
        dir.release_journal_reservation();
    }
    let stored = store_checkpoint(manager, managed_dir, &logs, generation, synced, clean);
    managed_dir.was_disk_full.store(matches!(stored, Err(LogError::DiskFull { .. })), Ordering::Release);
    if let Err(error) = stored {
        dir.mark_changed();
        if had_durable_entries {
            dir.require_synced_checkpoint();
        }
        return Err(error);
    }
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

fn store_checkpoint(
    manager: &LogManager,
    managed_dir: &ManagedDir,
    logs: &[Arc<Log>],
    generation: u64,
    synced: bool,
    clean: bool,
) -> Result<(), LogError> {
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
    for log in logs.iter().filter(|log| Arc::ptr_eq(&log.dir, dir)) {
        log.add_to_checkpoint(&mut checkpoint)?;
    }
    // A log created in the meantime may have the name of a deleted one.
    dir.sync_renames()?;
    // If the directory went offline, its logs were skipped and the checkpoint is incomplete.
    dir.check_online()?;
    let contents = checkpoint.finish();
    // Write this before the journal, which records truncations, is deleted.
    manager.write_cleaner_offsets(dir)?;
    managed_dir.checkpoint_bytes.store(contents.len() as u64, Ordering::Release);
    let stored = checkpoint::store(&*manager.disk, &dir.path, &contents, synced);
    stored.map_err(|source| LogError::io("write the checkpoint of", &dir.path, source))
}

pub(crate) fn shut_down(manager: &LogManager, now: Now) -> Result<(), LogError> {
    let mut first_error = None;
    // Complete the queued syncs first. Any failure surfaces again below.
    manager.flush_queue().sync_batch();
    // A log without a directory is empty, and has nothing to persist.
    let (logs, uncreated): (Vec<_>, Vec<_>) =
        manager.logs().into_iter().partition(|log| log.ensure_created().is_ok());
    for log in uncreated {
        log.close();
    }
    for managed_dir in &manager.dirs {
        let dir = &managed_dir.dir;
        let mut result = dir.check_online().and_then(|()| prepare_together(manager, managed_dir, &logs));
        for log in logs.iter().filter(|log| Arc::ptr_eq(&log.dir, dir)) {
            let prepared = log.prepare_shutdown();
            result = result.and(prepared);
        }
        dir.removals.remove_due(&*manager.disk, now.monotonic);
        write_deferred_entries(manager, managed_dir);
        let result = result.and_then(|()| {
            manager.checkpoint_blocker(dir).map_or(Ok(()), Err)?;
            // Write these first: if they disagree with a clean checkpoint, the next startup assumes that Kafka wrote
            // them.
            write_kafka_files(manager, managed_dir, &logs)?;
            write_checkpoint(manager, managed_dir, true, Some(&logs)).map(|_| ())
        });
        if let Err(error) = result {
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
        (names::HIGH_WATERMARK_CHECKPOINT, offsets(|log| log.high_watermark().get())),
        (names::LOG_START_CHECKPOINT, offsets(|log| log.log_start_offset().get())),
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
