//! Moves logs between log directories, one at a time, while they stay in use.
//!
//! | Step | A crash leaves |
//! |---|---|
//! | 1. Copy the segments to a `-future` directory, until little remains | that directory, which is removed; the move starts over |
//! | 2. Lock the log. Copy and sync the rest, and give the copy the partition's name | two equal copies; the new one is removed, and the move starts over |
//! | 3. Sync the new placement entry, which commits the move | two equal copies; the old one is removed |
//! | 4. Switch the log to the new directory, rename the old copy for deletion, and unlock | the new copy |
//!
//! A move writes nothing to the old directory before step 4, so it can relieve a full disk.

mod copy;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_types::{MonotonicMs, Now, TopicId, TopicPartition};

use super::placement::{DirId, Entry};
use super::{LogDirs, ManagedDir};
use crate::creation::DirOwner;
use crate::dir::LogDir;
use crate::journal::JournalEntryKind;
use crate::throttle::Throttle;
use crate::{Log, LogError, LogManager, names};
use copy::{LogCopy, Progress};

/// The most that one step copies.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// The longest pause during a move, in milliseconds, so that a cancellation or a new rate takes effect soon.
const PAUSE_MS_MAX: u64 = 250;
/// The maximum number of directories remembered for partitions without a log. Further requests replace others.
const PREFERRED_MAX: usize = 100_000;

/// Why a move was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The target is not in `log.dirs`.
    #[error("the directory is not in log.dirs")]
    UnknownDir,
    /// The source or the target is offline.
    #[error("the current or the requested log directory is offline")]
    Offline,
    /// The target is cordoned.
    #[error("the directory is in cordoned.log.dirs")]
    Cordoned,
    /// Only the first directory may be used yet.
    #[error("the upgrade is not finalized; run 'chronik upgrade finalize'")]
    NotFinalized,
    /// The log does not fit.
    #[error("the directory has less free space than the partition needs")]
    NoSpace,
    /// There is no such log. If it is created before a restart, it gets the requested directory.
    #[error("the partition has no log on this broker")]
    NoLog,
}

impl LogDirs {
    /// Looks up the target of a move.
    pub(crate) fn online_at(&self, path: &Path) -> Result<&Arc<LogDir>, MoveError> {
        let is_named = |dir: &Path| std::path::absolute(dir).is_ok_and(|dir| dir == path) || dir == path;
        let is_configured = self.open.iter().any(|dir| is_named(&dir.path))
            || self.unusable.iter().any(|(dir, _)| is_named(dir));
        let error = if is_configured { MoveError::Offline } else { MoveError::UnknownDir };
        self.online().find(|dir| is_named(&dir.path)).ok_or(error)
    }

    /// See [`LogManager::request_move`].
    pub(crate) fn request_move(
        &self,
        partition: &TopicPartition,
        log: Option<&Log>,
        target: &Arc<LogDir>,
    ) -> Result<(), MoveError> {
        let rules = self.rules();
        if !log.is_some_and(|log| Arc::ptr_eq(&log.dir, target)) {
            if rules.is_cordoned(&target.path) {
                return Err(MoveError::Cordoned);
            }
            if !self.allowed(&rules).any(|dir| Arc::ptr_eq(dir, target)) {
                return Err(MoveError::NotFinalized);
            }
            let Some(log) = log else {
                self.prefer(partition, target.id);
                return Err(MoveError::NoLog);
            };
            if !fits(log, target) {
                return Err(MoveError::NoSpace);
            }
        }
        let retarget =
            |entry: Entry| Entry { target: Some(target.id).filter(|id| *id != entry.dir), ..entry };
        self.shared.place(|table| table.update(partition, retarget));
        self.shared.wake_maintenance();
        self.shared.wake_scrubber();
        Ok(())
    }

    /// Makes the requested moves survive a crash. If that fails, maintenance tries again.
    pub fn sync_move_requests(&self) {
        drop(self.shared.sync_placement(None));
    }

    fn prefer(&self, partition: &TopicPartition, dir: DirId) {
        let mut preferred = self.preferred.lock();
        if PREFERRED_MAX <= preferred.len() {
            preferred.pop_first();
        }
        preferred.insert(partition.clone(), dir);
    }

    /// Ends the move of a partition to `target`, unless it was redirected.
    fn cancel_move(&self, partition: &TopicPartition, target: DirId) {
        let cancel = |entry: Entry| Entry { target: entry.target.filter(|id| *id != target), ..entry };
        self.shared.place(|table| table.update(partition, cancel));
    }

    fn move_target(&self, partition: &TopicPartition) -> Option<DirId> {
        self.shared.placement.table().get(partition)?.target
    }
}

fn fits(log: &Log, dir: &LogDir) -> bool {
    dir.disk.space(&dir.path).map_or(true, |space| log.size_bytes() < space.usable_bytes)
}

/// Carries out the requested moves.
pub struct Mover {
    manager: Arc<LogManager>,
    copy: Option<LogCopy>,
    throttle: Throttle,
    /// The rate of the last step, and the earliest time of the next one at that rate.
    pace: (u64, MonotonicMs),
}

impl Mover {
    /// Creates a mover, which does nothing until it is stepped. The manager's scrub waker signals new work.
    pub fn new(manager: Arc<LogManager>) -> Self {
        Self { manager, copy: None, throttle: Throttle::default(), pace: (0, MonotonicMs(0)) }
    }

    /// Does a small amount of work, and returns the time of the next step if a move is pending. Blocks on the disk.
    pub fn step(&mut self, now: Now, bytes_per_second: u64) -> Option<MonotonicMs> {
        let Some(mut copy) = self.copy.take() else { return self.begin(now) };
        let (manager, log, target) =
            (Arc::clone(&self.manager), Arc::clone(&copy.log), Arc::clone(&copy.target));
        let partition = &log.partition;
        if self.pace.0 != bytes_per_second {
            (self.throttle, self.pace) = (Throttle::default(), (bytes_per_second, now.monotonic));
        }
        let later = now.monotonic.plus_ms(PAUSE_MS_MAX);
        let outcome = match log.check_usable().and_then(|()| target.check_online()) {
            Ok(()) if manager.dirs.move_target(partition) != Some(target.id) => Err(LogError::Closed),
            Ok(()) if now.monotonic < self.pace.1 || log.is_being_cleaned() => {
                self.copy = Some(copy);
                return Some(if now.monotonic < self.pace.1 { later.min(self.pace.1) } else { later });
            }
            Ok(()) => copy.step((bytes_per_second / 10).clamp(1, STEP_BYTES_MAX)),
            Err(error) => Err(error),
        };
        let is_moved = outcome.and_then(|progress| match progress {
            Progress::Copied(bytes) => {
                self.pace.1 = self.throttle.spend_at(now.monotonic, bytes, bytes_per_second);
                Ok(false)
            }
            Progress::NearlyComplete => switch(&manager, &mut copy, now),
        });
        let progress =
            matches!(is_moved, Ok(false)).then(|| (partition.clone(), target.id, copy.size_bytes()));
        *manager.dirs.progress.lock() = progress;
        match is_moved {
            Ok(false) => self.copy = Some(copy),
            Ok(true) => tracing::info!("Moved {partition} to {}", target.path.display()),
            Err(LogError::Closed) => copy.discard(now),
            Err(error) => {
                give_up(&manager, partition, target.id, &error);
                // If the log's own disk has failed, the copy may be all that is left of it.
                if log.dir.check_online().is_ok() {
                    copy.discard(now);
                }
            }
        }
        Some(now.monotonic)
    }

    fn begin(&mut self, now: Now) -> Option<MonotonicMs> {
        let manager = &self.manager;
        let partition = manager.shared.placement.table().moving().first()?.clone();
        let Some(id) = manager.dirs.move_target(&partition) else { return Some(now.monotonic) };
        let begun = match (manager.get(&partition), manager.dirs.open.iter().find(|dir| dir.id == id)) {
            (Some(log), Some(target)) if fits(&log, target) => {
                // The entry shows after a crash that a second copy is redundant.
                let synced = log.check_usable().and_then(|()| manager.shared.sync_placement(None));
                synced.and_then(|()| LogCopy::begin(log, Arc::clone(target), now))
            }
            (Some(_), Some(_)) => Err(LogError::directory(MoveError::NoSpace)),
            (None, _) | (_, None) => Err(LogError::directory(MoveError::Offline)),
        };
        self.copy = begun.inspect_err(|error| give_up(manager, &partition, id, error)).ok();
        Some(now.monotonic)
    }
}

fn give_up(manager: &LogManager, partition: &TopicPartition, target: DirId, error: &LogError) {
    tracing::error!(%partition, %error, "cannot move the partition to another log directory; it stays where it is. Request the move again once the cause is fixed");
    manager.dirs.cancel_move(partition, target);
}

/// Completes and commits a move. Returns false if the log has changed too much, so that the copying continues.
fn switch(manager: &LogManager, copy: &mut LogCopy, now: Now) -> Result<bool, LogError> {
    let (log, source, target) = (Arc::clone(&copy.log), Arc::clone(&copy.log.dir), Arc::clone(&copy.target));
    let partition = &log.partition;
    let index = manager.dirs.open.iter().position(|dir| Arc::ptr_eq(dir, &target)).ok_or(LogError::Closed)?;
    // The switch closes the files from which a deleted segment can be copied back.
    log.check_files(now);
    // No checkpoint or retention run may see the log in between.
    let is_involved = |it: &&ManagedDir| Arc::ptr_eq(&it.dir, &source) || Arc::ptr_eq(&it.dir, &target);
    let _schedules: Vec<_> =
        manager.dirs.managed.iter().filter(is_involved).map(|it| it.schedule.lock()).collect();
    {
        let (_segments_lock, _sync_lock) = (log.segments_lock.lock(), log.sync_lock.lock());
        let mut writer = log.writer.lock();
        log.check_usable()?;
        if !copy.complete()? {
            return Ok(false);
        }
        let entry = Entry { leftover: Some(source.id), ..Entry::new(log.topic_id(), target.id) };
        let committed = publish(copy).and_then(|()| manager.shared.sync_placement(Some((partition, entry))));
        if let Err(error) = committed {
            if manager.shared.placement.has_failed() {
                // Either copy may count after a restart, so neither may change.
                source.take_offline(&error);
            } else if target.owner(partition, log.topic_id()).ok().is_none_or(|it| it == DirOwner::Partition)
            {
                remove_copy(&target, partition, now, 0);
            } else {
                // The entries for the copy must not apply to a later log. A failure takes the directory offline.
                drop(target.journal_or_defer(partition, TopicId::ZERO, JournalEntryKind::Delete, 0));
            }
            return Err(error);
        }
        log.switch_dir(&manager.dirs.open, index);
        writer.active_file = None;
        // Until the next checkpoint, only this entry shows that the directory has a log with records.
        let has_records = log.log_start_offset() < log.log_end_offset();
        writer.journal_generation =
            has_records.then(|| log.write_journal_entry(JournalEntryKind::Append, 0).ok()).flatten();
        // The target's checkpoint has nothing that a delta could extend.
        writer.checkpointed = crate::checkpoint::delta::Checkpointed::default();
        writer.producers.mark_all_changed();
        log.recovery_point.fetch_max(log.log_end_offset().get(), Ordering::AcqRel);
        log.invalidate_cached_files(&mut log.view.lock());
        remove_copy(&source, partition, now, log.config().file_delete_delay_ms);
    }
    // The replica may have left a full disk.
    manager.shared.wake_dir_listener();
    if source.sync_renames(None).is_ok() {
        manager.shared.place(|table| table.update(partition, |entry| Entry { leftover: None, ..entry }));
    }
    Ok(true)
}

/// Gives a complete copy the partition's name, durably. The journal entries void what the directory knows of an earlier
/// log of that name, and stand in for its checkpoint: they keep the log start offset, list the segments, and show that
/// all records are synced, so that a gap between them is no loss.
fn publish(copy: &LogCopy) -> Result<(), LogError> {
    let (log, target) = (&copy.log, &copy.target);
    target.write_deferred_deletion(&log.partition)?;
    target.write_journal_entry(&log.partition, TopicId::ZERO, JournalEntryKind::Delete, 0)?;
    let start = log.deleted_below().get();
    target.write_journal_entry(&log.partition, log.topic_id(), JournalEntryKind::LogStart, start)?;
    let mut segments: Vec<_> = {
        let view = log.view.lock();
        let segments = view.segments.iter().filter(|it| 0 < it.size_bytes);
        segments.map(|it| (it.base_offset..it.next_offset, it.next_offset)).collect()
    };
    // Both branches sync the journal.
    let end = log.log_end_offset().get();
    if let Some((_, replaced_end)) = segments.last_mut() {
        *replaced_end = end;
        target.journal_segments(&log.partition, log.topic_id(), segments)?;
    } else {
        target.write_journal_entry(&log.partition, log.topic_id(), JournalEntryKind::Clean, end)?;
    }
    let path = target.partition_path(&log.partition);
    target.take_name(&log.partition, log.topic_id(), || {
        target
            .disk
            .rename(&copy.path, &path)
            .map_err(|source| target.write_failed("rename", &copy.path, source))
    })?;
    target.disk.sync_dir(&target.path).map_err(|source| target.sync_failed(&target.path, source))
}

/// Removes the copy that is not current from under the partition's name, or else takes its directory offline.
fn remove_copy(dir: &LogDir, partition: &TopicPartition, now: Now, delay_ms: u64) {
    match dir.retire_partition(partition, &dir.shared.unique_name(now, partition, names::DELETE_DIR)) {
        Ok(path) => dir.removals.push_dir(now.monotonic.plus_ms(delay_ms), path),
        // A full disk may have no room for the new name.
        Err(error)
            if error.is_transient() && dir.disk.remove_dir_all(&dir.partition_path(partition)).is_ok() =>
        {
            dir.mark_renamed();
        }
        Err(error) => dir.take_offline(&error),
    }
}
