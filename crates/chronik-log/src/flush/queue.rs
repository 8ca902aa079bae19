//! Schedules the syncs of logs.
//!
//! Requests wait in their log. One job at a time serves all that are waiting with one sync, so a log's callbacks run in
//! request order. Only a request that finds no job queued or running touches shared state.
//!
//! If a log's directory was deleted, its requests wait until its files are restored. So a callback gets an error only if
//! the log is closed or offline.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use chronik_types::Offset;
use parking_lot::Mutex;

use super::SyncClass;
use crate::dir::Waker;
use crate::{Log, LogError};

/// Called when a requested sync has succeeded or failed.
pub type FlushDone = Box<dyn FnOnce(Result<Offset, LogError>) + Send>;

/// Called when a log's topic id is durable, so that appends need no sync, or when syncing it has failed.
pub type TopicIdSyncDone = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// The requests of one kind for one log.
pub(crate) struct Requests<Done> {
    callbacks: Vec<Done>,
    up_to: Offset,
    /// The most urgent class among the waiting requests, if there are any.
    class: Option<SyncClass>,
    is_running: bool,
}

impl<Done> Default for Requests<Done> {
    fn default() -> Self {
        Self { callbacks: Vec::new(), up_to: Offset::ZERO, class: None, is_running: false }
    }
}

impl<Done> Requests<Done> {
    /// Adds a request, and returns whether it needs a job. It does not wait for a queued job of a less urgent class.
    fn push(&mut self, class: SyncClass, up_to: Offset, done: Option<Done>) -> bool {
        self.callbacks.extend(done);
        self.up_to = self.up_to.max(up_to);
        let is_most_urgent = self.class.is_none_or(|waiting| class < waiting);
        if is_most_urgent {
            self.class = Some(class);
        }
        is_most_urgent && !self.is_running
    }

    /// Takes the waiting requests, unless another job is running or has served them.
    fn begin(&mut self) -> Option<Self> {
        (self.class.is_some() && !self.is_running)
            .then(|| std::mem::replace(self, Self { is_running: true, ..Self::default() }))
    }

    /// Puts a job's requests back, before those that have arrived in the meantime.
    fn put_back(&mut self, taken: Self) {
        self.callbacks.splice(..0, taken.callbacks);
        self.up_to = self.up_to.max(taken.up_to);
        self.class = self.class.into_iter().chain(taken.class).min();
    }

    /// Ends a job, and returns the class of the next one if requests have arrived in the meantime.
    fn end(&mut self) -> Option<SyncClass> {
        self.is_running = false;
        self.class
    }
}

/// The queue of logs to sync.
///
/// Jobs go to the [executor](crate::LogManager::set_sync_executor). Without one they wait for
/// [`sync_batch`](Self::sync_batch), which runs them in order. The work in flight bounds the queue: a callback belongs
/// to a client request, and a job to a log.
#[derive(Default)]
pub struct FlushQueue {
    flushes: Mutex<Vec<Arc<Log>>>,
    /// Logs whose first batch is waiting for the topic id to be synced.
    topic_ids: Mutex<Vec<Arc<Log>>>,
    /// Logs whose requests wait for deleted files. Their jobs count as running, so each is here at most once.
    suspended: Mutex<Vec<Arc<Log>>>,
    waker: OnceLock<Waker>,
}

/// The result of one round of syncs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncedBatch {
    /// Logs that were synced.
    pub log_count: usize,
    /// Logs whose sync failed.
    pub failed_count: usize,
}

impl FlushQueue {
    /// Queues a sync of `log` up to `up_to`, exclusive. `done` runs on a sync thread and receives the new recovery
    /// point. Returns whether the request needed a new job.
    pub fn request(&self, log: &Arc<Log>, up_to: Offset, done: Option<FlushDone>) -> bool {
        let is_established = log.was_flushed.load(Ordering::Relaxed) || Offset::ZERO < log.recovery_point();
        let class = if is_established { SyncClass::Flush } else { SyncClass::NewLog };
        self.request_as(class, log, up_to, done)
    }

    pub(crate) fn request_as(
        &self,
        class: SyncClass,
        log: &Arc<Log>,
        up_to: Offset,
        done: Option<FlushDone>,
    ) -> bool {
        let needs_job = log.flush_requests.lock().push(class, up_to, done);
        if needs_job {
            self.schedule_flush(log, class);
        }
        needs_job
    }

    /// Queues a sync of the log's topic id, which must precede its first batch. `done` runs on a sync thread. With
    /// neither an executor nor a [waker](Self::set_waker), the sync and `done` run on the calling thread.
    pub fn sync_topic_id(&self, log: &Arc<Log>, done: TopicIdSyncDone) {
        if self.waker.get().is_none() && log.dir.shared.executor.get().is_none() {
            return done(log.ensure_topic_id_durable());
        }
        if log.topic_id_requests.lock().push(SyncClass::NewLog, Offset::ZERO, Some(done)) {
            self.schedule_topic_id(log);
        }
    }

    /// Sets the callback that asks for a call of [`sync_batch`](Self::sync_batch). Only the first call has an effect.
    pub fn set_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        drop(self.waker.set(wake));
    }

    /// Whether no job waits for [`sync_batch`](Self::sync_batch).
    pub fn is_empty(&self) -> bool {
        self.flushes.lock().is_empty() && self.topic_ids.lock().is_empty()
    }

    /// Syncs the queued topic ids and runs their callbacks.
    pub fn sync_queued_topic_ids(&self) {
        let logs = std::mem::take(&mut *self.topic_ids.lock());
        for log in &logs {
            serve_topic_id(log);
        }
    }

    /// Drains the queue on the calling thread, syncs each file once, and runs the callbacks.
    pub fn sync_batch(&self) -> SyncedBatch {
        self.sync_queued_topic_ids();
        let logs = std::mem::take(&mut *self.flushes.lock());
        let mut synced = SyncedBatch::default();
        for log in &logs {
            // This way the first record of a new topic waits for at most one other log.
            self.sync_queued_topic_ids();
            match serve_flush(log) {
                Some(Ok(_)) => synced.log_count += 1,
                Some(Err(_)) => synced.failed_count += 1,
                None => {}
            }
        }
        synced
    }

    /// Repeats the syncs that have found their directories deleted.
    pub(crate) fn resume_suspended(&self) {
        let logs = std::mem::take(&mut *self.suspended.lock());
        for log in &logs {
            let next = log.flush_requests.lock().end();
            if let Some(class) = next {
                self.schedule_flush(log, class);
            }
        }
    }

    fn schedule_flush(&self, log: &Arc<Log>, class: SyncClass) {
        let own = Arc::clone(log);
        if !log.execute(class, move || drop(serve_flush(&own))) {
            self.keep_for_batch(&self.flushes, log);
        }
    }

    fn schedule_topic_id(&self, log: &Arc<Log>) {
        let own = Arc::clone(log);
        if !log.execute(SyncClass::NewLog, move || serve_topic_id(&own)) {
            self.keep_for_batch(&self.topic_ids, log);
        }
    }

    fn keep_for_batch(&self, logs: &Mutex<Vec<Arc<Log>>>, log: &Arc<Log>) {
        let mut logs = logs.lock();
        let was_empty = logs.is_empty();
        logs.push(Arc::clone(log));
        drop(logs);
        if was_empty && let Some(wake) = self.waker.get() {
            wake();
        }
    }
}

fn serve_flush(log: &Arc<Log>) -> Option<Result<Offset, LogError>> {
    let requests = log.flush_requests.lock().begin()?;
    let outcome = log.sync_as(requests.class, requests.up_to);
    if matches!(outcome, Err(LogError::FileDeleted(_)))
        && let Some(queue) = log.dir.shared.flush_queue()
    {
        log.flush_requests.lock().put_back(requests);
        queue.suspended.lock().push(Arc::clone(log));
        return None;
    }
    log.was_flushed.store(true, Ordering::Relaxed);
    for done in requests.callbacks {
        done(outcome.clone());
    }
    let next = log.flush_requests.lock().end();
    if let Some(class) = next
        && let Some(queue) = log.dir.shared.flush_queue()
    {
        queue.schedule_flush(log, class);
    }
    Some(outcome)
}

fn serve_topic_id(log: &Arc<Log>) {
    let Some(requests) = log.topic_id_requests.lock().begin() else { return };
    let outcome = log.sync_topic_id_as(requests.class);
    for done in requests.callbacks {
        log.pending_topic_id_sync.set_failure(outcome.as_ref().err());
        done(outcome.clone());
    }
    let next = log.topic_id_requests.lock().end();
    if next.is_some()
        && let Some(queue) = log.dir.shared.flush_queue()
    {
        queue.schedule_topic_id(log);
    }
}
