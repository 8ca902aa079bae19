//! Log compaction, which retains the latest record for each key at its original offset.
//!
//! A [`Cleaner`] compacts the logs of a [`LogManager`]. Each of its [`CleanerWorker`]s cleans one log at a time,
//! dirtiest first. [`CleanerWorker::step`] does a small amount of work and returns the time of the next step. The
//! cleaner never sleeps, and during disk I/O it holds no lock that appends or reads need.
//!
//! | Module | Role |
//! |---|---|
//! | `choose` | selects the range to clean |
//! | `pass` | drives one cleaning of one log |
//! | `key_map` | maps each key to its latest offset |
//! | `transactions` | identifies aborted records and obsolete markers |
//! | `replicas` | protects tombstones and markers that other replicas still need |
//! | `filter` | keeps, rewrites or removes a batch |
//! | `output` | writes the cleaned segment |
//! | `swap` | replaces the old segments with the cleaned one |

mod choose;
mod filter;
mod key_map;
mod output;
mod pass;
mod replicas;
mod swap;
mod transactions;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_config::{DEFAULTS, Settings};
use chronik_types::{MonotonicMs, Now, Offset, TopicId, TopicPartition};
use parking_lot::{Mutex, RwLock};

use crate::changes::Visitor;
use crate::partition_queue::PartitionQueue;
use crate::remote::Cleaning;
use crate::stats::add;
use crate::throttle::Throttle;
use crate::{Log, LogError, LogManager};
use choose::CleanableRange;
use pass::{CleanError, Pass};
pub use replicas::{CompactedOffsetDone, OtherReplicas};
use replicas::{QUERY_WAIT_MS, RemovalBound, Retained};

/// How often a pass that waits for other replicas checks for their responses, in milliseconds.
const POLL_MS: u64 = 2;

/// The minimum and maximum backoff before an uncleanable log is retried, in milliseconds. It doubles with each failure.
const RETRY_MS_MIN: u64 = 5_000;
const RETRY_MS_MAX: u64 = 600_000;

/// The broker's compaction settings. They can change at any time; a running pass keeps the memory that it has.
#[derive(Clone, Debug, PartialEq)]
pub struct CleanerOptions {
    /// `log.cleaner.threads`: how many workers share the memory.
    pub thread_count: usize,
    /// `log.cleaner.dedupe.buffer.size`: the maximum total size of all key maps, in bytes. A pass allocates only as
    /// much as its log needs, up to its worker's share.
    pub dedupe_buffer_bytes: usize,
    /// `log.cleaner.io.buffer.load.factor`: how full a key map may become, from 0 to 1.
    pub dedupe_buffer_load_factor: f64,
    /// `log.cleaner.io.buffer.size`: how much all workers together read in one step, in bytes.
    pub io_buffer_bytes: usize,
    /// `log.cleaner.io.max.bytes.per.second`: the maximum combined read and write rate of all workers.
    pub io_max_bytes_per_second: f64,
    /// `log.cleaner.backoff.ms`: how long to wait if no log needs cleaning.
    pub backoff_ms: u64,
    /// The key of the hash function, chosen at random when the process starts.
    pub hash_secret: [u64; 2],
}

impl From<&Settings> for CleanerOptions {
    fn from(settings: &Settings) -> Self {
        Self {
            thread_count: settings.log_cleaner_threads,
            dedupe_buffer_bytes: usize::try_from(settings.log_cleaner_dedupe_buffer_size)
                .unwrap_or(usize::MAX),
            dedupe_buffer_load_factor: settings.log_cleaner_io_buffer_load_factor,
            io_buffer_bytes: settings.log_cleaner_io_buffer_size,
            io_max_bytes_per_second: settings.log_cleaner_io_max_bytes_per_second,
            backoff_ms: settings.log_cleaner_backoff_ms,
            hash_secret: [0, 0],
        }
    }
}

impl Default for CleanerOptions {
    fn default() -> Self {
        Self::from(&*DEFAULTS)
    }
}

impl CleanerOptions {
    /// The maximum size of one worker's key map.
    fn map_bytes(&self) -> usize {
        self.dedupe_buffer_bytes / self.thread_count.max(1)
    }

    /// The number of bytes that one worker reads per step.
    fn step_bytes(&self) -> u64 {
        (self.io_buffer_bytes / self.thread_count.max(1)) as u64
    }
}

/// Cleans the compacted logs of a manager.
pub struct Cleaner {
    manager: Arc<LogManager>,
    replicas: Option<Arc<dyn OtherReplicas>>,
    options: RwLock<Arc<CleanerOptions>>,
    state: Mutex<State>,
    throttle: Mutex<Throttle>,
}

#[derive(Default)]
struct State {
    in_progress: BTreeMap<TopicPartition, Cleaning>,
    /// Logs whose last pass failed, until one succeeds or they are deleted.
    uncleanable: BTreeMap<TopicPartition, Failures>,
    retained: BTreeMap<TopicPartition, Retained>,
    /// Logs whose cleaning is postponed, with the time of the next attempt.
    deferred: BTreeMap<TopicPartition, MonotonicMs>,
    /// The logs that need cleaning, by the bits of their dirty ratio, which sort like the ratio.
    due: PartitionQueue<Reverse<u64>>,
    /// The wall-clock times at which unchanged logs may need cleaning.
    lag_ends: PartitionQueue<i64>,
    disk_failures: crate::RepeatedWarning,
}

struct Failures {
    topic_id: TopicId,
    count: u32,
}

impl Cleaner {
    /// Creates a cleaner for logs without other replicas. It does nothing until one of its workers is stepped.
    pub fn new(manager: Arc<LogManager>, options: CleanerOptions) -> Arc<Self> {
        Self::build(manager, options, None)
    }

    /// A cleaner that keeps tombstones and transaction markers for as long as another replica may need them.
    pub fn with_replicas(
        manager: Arc<LogManager>,
        options: CleanerOptions,
        replicas: Arc<dyn OtherReplicas>,
    ) -> Arc<Self> {
        Self::build(manager, options, Some(replicas))
    }

    fn build(
        manager: Arc<LogManager>,
        options: CleanerOptions,
        replicas: Option<Arc<dyn OtherReplicas>>,
    ) -> Arc<Self> {
        for managed_dir in &manager.dirs.managed {
            managed_dir.dir.changes.reset(Visitor::Cleaner);
        }
        Arc::new(Self {
            manager,
            replicas,
            options: RwLock::new(Arc::new(options)),
            state: Mutex::default(),
            throttle: Mutex::default(),
        })
    }

    /// Creates a worker, to be run on its own thread.
    pub fn worker(self: &Arc<Self>) -> CleanerWorker {
        CleanerWorker { cleaner: Arc::clone(self), pass: None }
    }

    /// The current settings.
    pub fn options(&self) -> Arc<CleanerOptions> {
        Arc::clone(&self.options.read())
    }

    /// Replaces the settings and returns whether they changed. If so, the caller must wake the workers, because their
    /// backoff or throttling may no longer apply.
    pub fn update_options(&self, options: CleanerOptions) -> bool {
        let mut current = self.options.write();
        if **current == options {
            return false;
        }
        *current = Arc::new(options);
        // Drop the delay that accumulated under the old rate.
        *self.throttle.lock() = Throttle::default();
        true
    }

    /// The logs whose last pass failed. They are retried at growing intervals.
    pub fn uncleanable(&self) -> Vec<TopicPartition> {
        self.state.lock().uncleanable.keys().cloned().collect()
    }

    /// Requests new removal bounds for the logs that wait for a replica, once per backoff. Returns whether responses
    /// are pending.
    fn refresh_removal_bounds(&self, now: MonotonicMs, backoff_ms: u64) -> bool {
        let mut is_pending = false;
        self.state.lock().retained.retain(|partition, retained| {
            let is_current =
                |log: &Arc<Log>| log.topic_id() == retained.topic_id && log.config().cleanup_policy.compact;
            let Some(log) = self.manager.get(partition).filter(is_current) else { return false };
            let is_stale = |bound: &RemovalBound| {
                bound.offset() <= retained.offset && backoff_ms.max(QUERY_WAIT_MS) <= bound.age_ms(now)
            };
            if retained.bound.as_ref().is_none_or(is_stale) {
                retained.bound = Some(RemovalBound::request(self.replicas.as_ref(), &log, now));
            }
            is_pending |= retained.bound.as_ref().is_some_and(|bound| bound.is_pending(now));
            true
        });
        is_pending
    }

    /// The removal bound for a new pass. Reuses the bound that triggered the pass, if any. Otherwise a replica that
    /// always responds too late would cause an endless series of useless passes.
    fn removal_bound(&self, log: &Log, now: MonotonicMs) -> RemovalBound {
        let known = self.state.lock().retained.get_mut(log.topic_partition()).and_then(|retained| {
            let offset = retained.offset;
            retained.bound.take_if(|bound| offset < bound.offset())
        });
        known.unwrap_or_else(|| RemovalBound::request(self.replicas.as_ref(), log, now))
    }

    /// Selects the dirtiest log that needs cleaning, and marks it as in progress.
    fn choose(&self, now: Now) -> Option<(Arc<Log>, CleanableRange)> {
        let mut state = self.state.lock();
        let mut waiting = state.lag_ends.pop_up_to(now.wall.get());
        waiting.extend(state.deferred.keys().chain(state.retained.keys()).cloned());
        state.deferred.retain(|_, until| now.monotonic < *until);
        state.uncleanable.retain(|partition, failures| {
            self.manager.get(partition).is_some_and(|log| log.topic_id() == failures.topic_id)
        });
        let counters = &self.manager.shared.counters;
        counters.uncleanable_count.store(state.uncleanable.len() as u64, Ordering::Relaxed);
        counters.retaining_count.store(state.retained.len() as u64, Ordering::Relaxed);
        for managed_dir in &self.manager.dirs.managed {
            let waiting = std::mem::take(&mut waiting);
            for (partition, _) in self.manager.take_changed(&managed_dir.dir, Visitor::Cleaner, waiting) {
                let ratio = self
                    .examine(&mut state, &partition, now)
                    .map(|(_, range)| Reverse(range.ratio.to_bits()));
                state.due.set(&partition, ratio);
            }
        }
        loop {
            let partition = state.due.pop()?;
            let cleaning = self.manager.get(&partition).map(Log::begin_cleaning);
            if let Some((dirtiest, cleaning)) = self.examine(&mut state, &partition, now).zip(cleaning) {
                state.in_progress.insert(partition, cleaning);
                return Some(dirtiest);
            }
        }
    }

    /// Returns the partition's log and range if it needs cleaning, and schedules its next examination.
    fn examine(
        &self,
        state: &mut State,
        partition: &TopicPartition,
        now: Now,
    ) -> Option<(Arc<Log>, CleanableRange)> {
        state.lag_ends.set(partition, None);
        let log = self.manager.get(partition)?;
        let config = log.config();
        let is_skipped = !config.cleanup_policy.compact
            || log.is_unclaimed()
            || log.is_awaiting_repair()
            || log.check_usable().is_err()
            || state.in_progress.contains_key(partition)
            || state.deferred.contains_key(partition);
        if is_skipped {
            return None;
        }
        if let Err(error) = log.roll_overdue(&config, now) {
            tracing::warn!(%partition, %error, "cannot roll the active segment for compaction");
            log.mark_for(&[Visitor::Cleaner]);
        }
        state.lag_ends.set(partition, log.next_lag_end(&config, now));
        // The pause is checked last, so that an upload that it misses sees a last stable offset beyond the range.
        let range = log.cleanable_range(&config, now).filter(|_| !log.is_cleaning_paused())?;
        let is_removable = state.retained.get(partition).is_some_and(|retained| {
            let bound = retained.bound.as_ref().map_or(0, RemovalBound::offset);
            retained.offset < bound.min(range.upper_bound)
        });
        (range.is_due(&config) || is_removable).then_some((log, range))
    }

    /// Releases a log after a pass, and schedules a retry if the pass failed.
    fn release(&self, log: &Log, now: Now, outcome: Result<(), &CleanError>) {
        let partition = log.topic_partition();
        let mut state = self.state.lock();
        state.in_progress.remove(partition);
        // By name, because a new log may have replaced this one during the pass.
        state.lag_ends.set(partition, Some(i64::MIN));
        let counters = &self.manager.shared.counters;
        let Err(error) = outcome else {
            add(&counters.clean_count, 1);
            state.uncleanable.remove(partition);
            return;
        };
        let until = now.monotonic.plus_ms(self.options().backoff_ms);
        match error {
            CleanError::Changed => {}
            // A full disk or an offline directory (which is already reported) does not make the log uncleanable.
            CleanError::Log(LogError::DiskFull { .. } | LogError::Offline { .. } | LogError::Closed) => {
                if let Some(unlogged) = state.disk_failures.admit(now.monotonic) {
                    tracing::warn!(%partition, %error, "cannot clean the log; will retry{unlogged}");
                }
                state.deferred.insert(partition.clone(), until);
            }
            CleanError::Batch { .. }
            | CleanError::Read { .. }
            | CleanError::TooLarge(_)
            | CleanError::TransactionIndex { .. }
            | CleanError::Log(_) => {
                let first = Failures { topic_id: log.topic_id(), count: 0 };
                let failures = state.uncleanable.entry(partition.clone()).or_insert(first);
                let retry_ms = (RETRY_MS_MIN << failures.count.min(8)).min(RETRY_MS_MAX);
                failures.count = failures.count.saturating_add(1);
                state.deferred.insert(partition.clone(), now.monotonic.plus_ms(retry_ms));
                tracing::error!(
                    %partition, %error, retry_ms,
                    "compaction failed, and the log will grow until a retry succeeds. A corrupt batch is \
                     repaired from another replica. If the error persists, rebuild this replica or delete the \
                     affected records"
                );
            }
        }
    }

    /// Records the first expired tombstone or marker that a completed pass retained for another replica.
    fn record_retained(&self, log: &Log, first_retained: Option<i64>) {
        let partition = log.topic_partition();
        let mut state = self.state.lock();
        let Some(offset) = first_retained else {
            state.retained.remove(partition);
            return;
        };
        let retained = Retained { topic_id: log.topic_id(), offset, bound: None };
        if state.retained.insert(partition.clone(), retained).is_none() {
            tracing::info!(
                %partition, offset,
                "keeping expired tombstones and transaction markers until every replica has compacted past them"
            );
        }
    }
}

/// Cleans one log at a time.
pub struct CleanerWorker {
    cleaner: Arc<Cleaner>,
    pass: Option<Pass>,
}

impl CleanerWorker {
    /// Does a small amount of work and returns the time of the next step.
    pub fn step(&mut self, now: Now) -> MonotonicMs {
        let options = self.cleaner.options();
        let Some(mut pass) = self.pass.take() else {
            let is_pending = self.cleaner.refresh_removal_bounds(now.monotonic, options.backoff_ms);
            let idle_ms = if is_pending { options.backoff_ms.min(QUERY_WAIT_MS) } else { options.backoff_ms };
            let delay_ms = if self.begin(now, &options) { 0 } else { idle_ms };
            return now.monotonic.plus_ms(delay_ms);
        };
        let outcome = pass.step(now, options.step_bytes());
        let counters = &self.cleaner.manager.shared.counters;
        match outcome {
            Ok(progress) if progress.is_waiting => {
                self.pass = Some(pass);
                now.monotonic.plus_ms(POLL_MS)
            }
            Ok(progress) => {
                add(&counters.clean_io_bytes, progress.io_bytes);
                if progress.is_done {
                    self.finish(&pass, now);
                } else {
                    self.pass = Some(pass);
                }
                let limit = options.io_max_bytes_per_second;
                self.cleaner.throttle.lock().spend(now.monotonic, progress.io_bytes, limit)
            }
            Err(error) => {
                pass.discard_output();
                if matches!(error, CleanError::Batch { .. }) {
                    // Ask the scrubber to get the batch repaired.
                    pass.log.report_suspected_corruption(Offset(pass.next_offset));
                } else if !matches!(error, CleanError::Changed) {
                    pass.log.report_missing_file();
                }
                self.cleaner.release(&pass.log, now, Err(&error));
                now.monotonic
            }
        }
    }

    /// Whether a pass is in progress.
    pub fn is_busy(&self) -> bool {
        self.pass.is_some()
    }

    /// The size of the current pass's key map, in bytes.
    pub fn map_bytes(&self) -> usize {
        self.pass.as_ref().map_or(0, Pass::map_bytes)
    }

    /// Aborts the current pass. A later pass starts over.
    pub fn abandon(&mut self, now: Now) {
        if let Some(pass) = self.pass.take() {
            pass.discard_output();
            self.cleaner.release(&pass.log, now, Err(&CleanError::Changed));
        }
    }

    fn begin(&mut self, now: Now, options: &CleanerOptions) -> bool {
        if self.cleaner.manager.are_deletions_paused() {
            return false;
        }
        let Some((log, cleanable_range)) = self.cleaner.choose(now) else { return false };
        let config = log.config();
        let bound = self.cleaner.removal_bound(&log, now.monotonic);
        match Pass::begin(Arc::clone(&log), config, cleanable_range, bound, options, now) {
            Ok(pass) => self.pass = Some(pass),
            Err(error) => self.cleaner.release(&log, now, Err(&error)),
        }
        true
    }

    /// Completes a pass by persisting the offset up to which the log is clean.
    fn finish(&self, pass: &Pass, now: Now) {
        let log = &pass.log;
        if pass.covers_clean_range() {
            log.delete_horizon.store(pass.next_horizon, Ordering::Relaxed);
        }
        log.finish_clean(pass.truncation_count, pass.end_offset());
        // The file lists all cleaned logs. While more are waiting, leave it to the directory's next checkpoint.
        let is_last = self.cleaner.state.lock().due.first_key().is_none();
        if is_last && let Err(error) = self.cleaner.manager.write_cleaner_offsets(&log.dir) {
            tracing::warn!(partition = %log.topic_partition(), %error, "cannot write the cleaner checkpoint; will retry");
        }
        tracing::info!(
            partition = %log.topic_partition(),
            cleaned_up_to = pass.end_offset(),
            read_bytes = pass.read_bytes,
            written_bytes = pass.written_bytes,
            freed_bytes = pass.replaced_bytes,
            "cleaned the log"
        );
        self.cleaner.record_retained(log, pass.first_retained);
        self.cleaner.release(log, now, Ok(()));
    }
}
