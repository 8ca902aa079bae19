//! Recovers the logs at startup, one by one, and tracks those whose recovery failed.

pub(crate) mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_disk::Disk;
use chronik_types::{MonotonicMs, Now, TopicId, TopicPartition};
use parking_lot::Mutex;

use crate::dir::LogDir;
use crate::dirs::LogDirs;
use crate::manager::{ConfigSource, LogManager};
use crate::recovery::{LastWriter, PriorState, recover};
use crate::{Log, LogConfig, LogError, ManagerOptions};
use listing::Task;

/// Log directories that are locked and listed, but whose partitions are not recovered yet.
///
/// Several threads may call [`recover_next`](Self::recover_next) until it returns false.
pub struct StartingLogManager {
    config_for: Arc<ConfigSource>,
    dirs: LogDirs,
    tasks: Vec<Mutex<Option<Task>>>,
    next_task: AtomicUsize,
    recovered: Mutex<Recovered>,
}

#[derive(Default)]
pub(crate) struct Recovered {
    pub(crate) logs: BTreeMap<TopicPartition, Arc<Log>>,
    /// Partitions that failed to recover. They are tracked so that no empty log replaces them.
    pub(crate) failed: BTreeMap<TopicPartition, FailedLog>,
    /// Directories that are named like partitions but contain no partition files.
    pub(crate) others: BTreeSet<TopicPartition>,
    /// Logs with records whose directories have none of their files left.
    pub(crate) emptied: BTreeMap<TopicPartition, TopicId>,
}

/// The free space required to retry a recovery that failed on a full disk. It covers indexes and small files.
const RECOVERY_FREE_BYTES_MIN: u64 = 64 << 20;

/// Whether the directory has enough free space for a recovery.
pub(crate) fn has_space(dir: &LogDir) -> bool {
    dir.disk.space(&dir.path).map_or(true, |space| RECOVERY_FREE_BYTES_MIN <= space.usable_bytes)
}

/// The backoff after a recovery fails on a full disk, in milliseconds. An attempt reads the whole log, which can take
/// minutes, and disk space is rarely freed within seconds.
const RETRY_BACKOFF_MS: u64 = 30_000;

/// The state of the next attempt to recover a failed log.
#[derive(Clone, Copy)]
enum Attempt {
    /// The attempt starts as soon as there is disk space.
    WhenSpaceIsFree,
    /// The last attempt failed. The backoff starts at the next check.
    AfterBackoff,
    /// The attempt starts after this time, as soon as there is disk space.
    NotBefore(MonotonicMs),
    /// An attempt is running and has exclusive use of the directory.
    InProgress,
    /// The log was deleted during an attempt. Its directory is removed when the attempt ends, and no other follows.
    Deleted,
}

/// A log that could not be recovered.
#[derive(Clone)]
pub(crate) struct FailedLog {
    /// The error of the last attempt.
    pub(crate) error: LogError,
    dir: Arc<LogDir>,
    /// The prior state, for the next attempt or the next process. Nothing else writes to the partition's directory, so
    /// this stays valid however other logs change.
    prior: PriorState,
    /// The topic id, if the log should have records.
    pub(crate) expected: Option<TopicId>,
    is_waiting: bool,
    config: Arc<LogConfig>,
    now: Now,
    attempt: Attempt,
}

impl FailedLog {
    /// Whether maintenance has work for this log: retrying now that the disk is no longer full, or removing its deleted
    /// directory. Called in every maintenance run.
    pub(crate) fn is_due(&mut self, now: Now, has_space: bool) -> bool {
        let is_time = match self.attempt {
            Attempt::WhenSpaceIsFree => true,
            Attempt::NotBefore(at) => at <= now.monotonic,
            Attempt::AfterBackoff => {
                self.attempt = Attempt::NotBefore(now.monotonic.plus_ms(RETRY_BACKOFF_MS));
                false
            }
            Attempt::InProgress => false,
            Attempt::Deleted => return true,
        };
        is_time && matches!(self.error, LogError::DiskFull { .. }) && has_space
    }

    /// Whether the recovery failed only for lack of disk space, so that any data loss is still unknown. While this is
    /// true, the directory's checkpoint is not replaced, so the next process starts from the same state.
    pub(crate) fn is_waiting_for_space(&self) -> bool {
        self.is_waiting && matches!(self.error, LogError::DiskFull { .. })
    }

    /// Whether the directory's checkpoint, or its absence, must be preserved for the next process. That is the case
    /// while the log waits for disk space. It is also the case if Kafka wrote the log, because Kafka's checkpoints are
    /// ignored once Chronik has written one.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.is_waiting_for_space() || self.prior.last_writer != LastWriter::Chronik
    }

    pub(crate) fn dir(&self) -> &Arc<LogDir> {
        &self.dir
    }

    pub(crate) fn prior(&self) -> &PriorState {
        &self.prior
    }

    /// Whether a recovery attempt owns the directory.
    pub(crate) fn is_being_recovered(&self) -> bool {
        matches!(self.attempt, Attempt::InProgress | Attempt::Deleted)
    }

    /// Records that the log was deleted during an attempt.
    pub(crate) fn mark_deleted(&mut self) {
        self.attempt = Attempt::Deleted;
    }

    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self.attempt, Attempt::Deleted)
    }

    /// Starts an attempt, unless the log was deleted. Returns a copy, so that the recovery can run without a lock.
    pub(crate) fn begin_attempt(&mut self) -> Option<Self> {
        if self.is_deleted() {
            return None;
        }
        self.attempt = Attempt::InProgress;
        Some(self.clone())
    }

    /// Records a failed attempt.
    pub(crate) fn end_attempt(&mut self, error: LogError) {
        self.attempt = Attempt::AfterBackoff;
        self.error = error;
    }

    /// Recovers the log from its prior state, with the topic's configuration as of startup.
    pub(crate) fn recover(self, partition: &TopicPartition) -> Result<Log, LogError> {
        recover(&self.dir, partition, &self.prior, &self.config, self.now)
    }
}

impl StartingLogManager {
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        log_dirs: &[PathBuf],
        options: ManagerOptions,
        config_for: Arc<ConfigSource>,
        now: Now,
    ) -> Result<Self, LogError> {
        let (dirs, tasks) = LogDirs::open(disk, log_dirs, options, now)?;
        let tasks = tasks.into_iter().map(|task| Mutex::new(Some(task))).collect();
        Ok(Self { config_for, dirs, tasks, next_task: AtomicUsize::new(0), recovered: Mutex::default() })
    }

    /// The log directories.
    pub fn dirs(&self) -> &LogDirs {
        &self.dirs
    }

    /// Sets the callback for data loss: records that the logs had when the previous process exited are gone, for a
    /// reason other than a power loss. That covers missing, shortened, corrupt and unreadable files. Other replicas
    /// must then not rely on this broker's copies.
    ///
    /// The callback runs once, on the thread that detects the loss. It runs before recovery changes the evidence, so
    /// that a crash in between cannot hide the loss. Only the first call of this method has an effect.
    pub fn set_loss_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        let is_first = self.dirs.shared.loss_listener.set(listener).is_ok();
        debug_assert!(is_first, "the loss listener is set only once");
        if self.dirs.shared.has_lost_records()
            && let Some(listener) = self.dirs.shared.loss_listener.get()
        {
            listener();
        }
    }

    /// The total number of partitions to recover.
    pub fn partition_count(&self) -> usize {
        self.tasks.len()
    }

    /// Recovers the next partition. Returns false if none is left to start.
    pub fn recover_next(&self, now: Now) -> bool {
        let at = self.next_task.fetch_add(1, Ordering::Relaxed);
        let Some(task) = self.tasks.get(at).and_then(|task| task.lock().take()) else { return false };
        let emptied = self.dirs.check_emptied(&task);
        let Task { dir, partition, prior, expected } = task;
        if let Some(topic_id) = emptied {
            tracing::warn!(dir = %dir.path.display(), %partition, "data was lost: all files of a non-empty partition are missing");
            self.dirs.shared.report_data_loss();
            self.recovered.lock().emptied.insert(partition, topic_id);
            return true;
        }
        let config = (self.config_for)(&partition.topic);
        let had_space = has_space(&dir);
        match recover(&dir, &partition, &prior, &config, now) {
            Ok(log) => {
                self.recovered.lock().logs.insert(partition, Arc::new(log));
            }
            Err(error @ LogError::NotAPartition(_)) => {
                tracing::warn!("{error}; ignoring it");
                self.recovered.lock().others.insert(partition);
            }
            Err(error) => {
                tracing::error!(%partition, dir = %dir.path.display(), %error, "cannot recover the partition; its files are kept");
                let is_waiting = !had_space && matches!(error, LogError::DiskFull { .. });
                if !is_waiting {
                    self.dirs.shared.report_data_loss();
                }
                // If there seemed to be enough space, back off as after any other failed attempt.
                let attempt = if is_waiting { Attempt::WhenSpaceIsFree } else { Attempt::AfterBackoff };
                let failed = FailedLog { error, dir, prior, expected, is_waiting, config, now, attempt };
                self.recovered.lock().failed.insert(partition, failed);
            }
        }
        true
    }

    /// Recovers the remaining partitions and returns the manager.
    pub fn finish(self, now: Now) -> Arc<LogManager> {
        while self.recover_next(now) {}
        let recovered = self.recovered.into_inner();
        for managed_dir in &self.dirs.managed {
            managed_dir.dir.sync_recovery();
            // Logs that failed to recover were not rewritten, so keep the marker for the next process.
            if !recovered.failed.values().any(|failed| Arc::ptr_eq(&failed.dir, &managed_dir.dir)) {
                managed_dir.dir.clear_failed_sync_marker();
            }
        }
        self.dirs.confirm(&recovered);
        Arc::new(LogManager::new(self.dirs, recovered, now))
    }
}
