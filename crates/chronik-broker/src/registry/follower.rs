//! Follows the committed log of the registry's topic, and publishes its state.
//!
//! One task fetches: periodically, and whenever a request waits. A fetch serves only the requests that were waiting
//! before it began. The state is loaded again if the log no longer continues it: after a truncation, or if compaction has
//! removed records that this node has not seen, since they may have been tombstones. A load may pass such records only
//! for `delete.retention.ms`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use chronik_protocol::messages::{SchemaRegistryFetchRequest, SchemaRegistryFetchResponse};
use chronik_protocol::records::{BatchError, BatchIter, RecordIter};
use chronik_registry::{Losses, State};
use chronik_types::{ErrorCode, LeaderEpoch, Limit, MonotonicMs, Usage};
use parking_lot::Mutex;

use super::topic::Leadership;
use super::{RETRY_MS, Registry, WAIT_MS_MAX, unless};
use crate::audit::sanitize;
use crate::cluster::callback;

/// How often an idle node fetches. It bounds how long a deleted schema is still served by its id.
const POLL_MS: u64 = 500;
/// How long one fetch may take, including the wait for current metadata.
const FETCH_MS_MAX: u64 = 2_500;
/// The size of a decompressed batch, in bytes.
const INFLATED_BYTES_MAX: usize = 256 << 20;
/// How many skipped records of one load are logged, and how much of each cause.
const LOGGED_SKIPS_MAX: u64 = 20;
const LOGGED_CHARS_MAX: usize = 500;
/// As a fetch offset, the start of the log.
pub(super) const LOG_START: i64 = -1;

/// Why the registry's current contents are unknown.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unavailable(pub(crate) String);

/// The registry's contents, and the place in the log that they reflect.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    pub(super) state: Arc<State>,
    /// The leader that has confirmed them, and its high watermark. `None` if there is no topic.
    pub(super) end: Option<(Leadership, i64)>,
}

/// A request that waits for current contents.
struct Waiter {
    deadline: MonotonicMs,
    done: Box<dyn FnOnce(Result<Snapshot, Unavailable>) + Send>,
}

#[derive(Default)]
struct Waiters {
    /// Bounded by the requests in flight and the parked batches.
    waiting: Vec<Waiter>,
    /// Ends the task's pause.
    wake: Option<Box<dyn FnOnce(()) + Send>>,
}

/// The part of the follower that other threads use.
pub(super) struct Follower {
    published: ArcSwap<State>,
    waiters: Mutex<Waiters>,
    usage: Mutex<Usage>,
    is_started: AtomicBool,
    is_current: AtomicBool,
}

impl Follower {
    pub(super) fn new(limit: &Arc<Limit>) -> Self {
        let mut usage = Usage::default();
        usage.attach(limit);
        Self {
            published: ArcSwap::default(),
            waiters: Mutex::default(),
            usage: Mutex::new(usage),
            is_started: AtomicBool::new(false),
            is_current: AtomicBool::new(false),
        }
    }

    pub(super) fn is_started(&self) -> bool {
        self.is_started.load(Ordering::Acquire)
    }

    pub(super) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Relaxed)
    }
}

/// The records that the task has replayed.
#[derive(Default)]
struct Replay {
    state: Arc<State>,
    /// Identifies the log.
    losses: Losses,
    /// `None` before the first fetch.
    next_offset: Option<i64>,
    /// The epoch of the batch that ends at `next_offset`.
    last_batch_epoch: Option<LeaderEpoch>,
    /// The leader epoch in which the log last continued these records.
    confirmed_in: Option<LeaderEpoch>,
    /// Whether the replay has reached the high watermark once.
    is_loaded: bool,
    /// When the fetch of the first records began.
    began_at: MonotonicMs,
    /// How long the last load had run when it started over. The next may take twice as long, so that one completes.
    abandoned_ms: u64,
}

impl Replay {
    fn restart(&mut self) {
        *self = Self { losses: self.losses.clone(), abandoned_ms: self.abandoned_ms, ..Self::default() };
    }

    /// Decides whether to continue although compaction has removed records that were not replayed.
    fn may_skip(&mut self, now: MonotonicMs, delete_retention_ms: u64) -> bool {
        let load_ms = now.since_ms(self.began_at);
        let is_in_time = load_ms <= delete_retention_ms.max(self.abandoned_ms.saturating_mul(2));
        if !is_in_time || self.is_loaded {
            self.abandoned_ms = if self.is_loaded { 0 } else { load_ms };
        }
        is_in_time && !self.is_loaded
    }

    fn request(&self, leadership: Leadership) -> SchemaRegistryFetchRequest {
        // Committed records never change within a leader epoch.
        let unconfirmed = self.last_batch_epoch.filter(|_| self.confirmed_in != Some(leadership.epoch));
        SchemaRegistryFetchRequest {
            topic_id: leadership.topic_id,
            current_leader_epoch: leadership.epoch.get(),
            fetch_offset: self.next_offset.unwrap_or(LOG_START),
            last_fetched_epoch: unconfirmed.unwrap_or(LeaderEpoch::NONE).get(),
        }
    }

    /// Replays the batches that end at `next_offset`. Returns whether every offset had a record.
    fn apply(&mut self, topic: &str, batches: &Bytes, next_offset: i64) -> Result<bool, BatchError> {
        let first = self.next_offset.replace(next_offset).unwrap_or(0);
        let mut missing_count = next_offset - first;
        if missing_count != 0 {
            self.last_batch_epoch = None;
        }
        for batch in BatchIter::new(batches) {
            let batch = batch?;
            batch.header.check_crc(batch.bytes)?;
            missing_count -= i64::from(batch.header.record_count);
            if batch.header.last_offset().is_some_and(|last| last.next().get() == next_offset) {
                self.last_batch_epoch = Some(batch.header.partition_leader_epoch);
            }
            let mut records = RecordIter::new(batch.bytes, INFLATED_BYTES_MAX)?;
            while let Some(record) = records.next_record()?.filter(|_| !batch.header.attributes.is_control())
            {
                let (offset, state) = (record.offset.get(), Arc::make_mut(&mut self.state));
                if let Err(cause) = state.apply(offset, record.key.unwrap_or_default(), record.value)
                    && state.counts().skipped_records <= LOGGED_SKIPS_MAX
                {
                    let cause = sanitize(&cause.to_string(), LOGGED_CHARS_MAX);
                    tracing::warn!(
                        "The schema registry skips the record at offset {offset} of {topic}: {cause}"
                    );
                }
            }
        }
        Ok(missing_count == 0)
    }
}

impl Registry {
    /// The latest contents that this node has loaded, which may be outdated or empty. It takes no lock.
    pub(crate) fn state(&self) -> Arc<State> {
        self.follower.published.load_full()
    }

    /// Starts to follow the topic if this node has the registry's port. Other nodes start when they first need to.
    pub(crate) fn start(self: &Arc<Self>) {
        if self.cluster.config.schema_registry_port.is_some() {
            self.start_following();
        }
    }

    pub(super) fn start_following(self: &Arc<Self>) {
        if !self.follower.is_started.swap(true, Ordering::AcqRel) {
            self.executor.spawn(Arc::clone(self).follow());
        }
    }

    /// Calls `done` with contents that include every change that was acknowledged before this call, or with an error
    /// after 5 s. Concurrent calls share one request to the leader.
    pub(crate) fn catch_up(self: &Arc<Self>, done: Box<dyn FnOnce(Result<Arc<State>, Unavailable>) + Send>) {
        let deadline = self.now().plus_ms(WAIT_MS_MAX);
        self.wait(Waiter { deadline, done: Box::new(|result| done(result.map(|snapshot| snapshot.state))) });
    }

    /// Like [`Self::catch_up`], for the registry's own tasks.
    pub(super) async fn current(self: &Arc<Self>, deadline: MonotonicMs) -> Result<Snapshot, Unavailable> {
        let (done, result) = callback();
        self.wait(Waiter { deadline, done });
        result.await.unwrap_or_else(|| Err(Unavailable("the node is shutting down".to_owned())))
    }

    fn wait(self: &Arc<Self>, waiter: Waiter) {
        let wake = {
            let mut waiters = self.follower.waiters.lock();
            waiters.waiting.push(waiter);
            waiters.wake.take()
        };
        if let Some(wake) = wake {
            wake(());
        }
        self.start_following();
    }

    /// Ends the registry's tasks, and drops the requests that wait for them.
    pub(crate) fn close(&self) {
        self.follower.is_started.store(true, Ordering::Release);
        self.executor.cancel_all();
        let waiters = std::mem::take(&mut *self.follower.waiters.lock());
        drop(waiters);
    }

    async fn follow(self: Arc<Self>) {
        let (mut replay, mut served) = (Replay::default(), Vec::new());
        loop {
            served.append(&mut self.follower.waiters.lock().waiting);
            let result = self.fetch_once(&mut replay, !served.is_empty()).await;
            self.follower.is_current.store(matches!(result, Ok(Some(_))), Ordering::Relaxed);
            let (cause, pause_ms) = match result {
                Ok(Some(snapshot)) => {
                    self.follower.usage.lock().set(snapshot.state.counts().stored_bytes);
                    self.follower.published.store(Arc::clone(&snapshot.state));
                    served.drain(..).for_each(|waiter| (waiter.done)(Ok(snapshot.clone())));
                    self.maintain_log(&snapshot);
                    self.pause().await;
                    continue;
                }
                // The pause lets other timers run.
                Ok(None) => (Unavailable("this node is still loading the schemas; try again".to_owned()), 1),
                Err(cause) => (cause, RETRY_MS),
            };
            let now = self.now();
            for waiter in served.extract_if(.., |waiter| waiter.deadline <= now) {
                (waiter.done)(Err(cause.clone()));
            }
            if served.is_empty() && pause_ms == RETRY_MS && replay.is_loaded {
                self.pause().await;
            } else {
                self.cluster.sleep_ms(pause_ms).await;
            }
        }
    }

    /// Completes when a request waits, or the next periodic fetch is due.
    async fn pause(&self) {
        let (wake, woken) = callback();
        {
            let mut waiters = self.follower.waiters.lock();
            if !waiters.waiting.is_empty() {
                return;
            }
            waiters.wake = Some(wake);
        }
        self.within(POLL_MS, woken).await;
    }

    /// Fetches and replays once. Returns the contents if they have reached the high watermark.
    async fn fetch_once(
        self: &Arc<Self>,
        replay: &mut Replay,
        is_awaited: bool,
    ) -> Result<Option<Snapshot>, Unavailable> {
        let deadline = self.now().plus_ms(FETCH_MS_MAX);
        // An older image may lack the topic, or name a deposed leader.
        if is_awaited && !matches!(self.within(FETCH_MS_MAX, self.cluster.current_image()).await, Some(Ok(_)))
        {
            return Err(Unavailable("this node cannot reach a majority of the cluster's voters".to_owned()));
        }
        let image = self.cluster.metadata.image();
        if chronik_remote::restore::is_pending(&image) {
            return Err(Unavailable("the cluster is being restored from its bucket".to_owned()));
        }
        let located = self.locate(&image);
        let (name, losses) = (located.name, located.losses());
        if replay.losses != losses {
            *replay = Replay { losses, ..Replay::default() };
        }
        let Some(topic) = located.topic else { return Ok(Some(Snapshot::default())) };
        let leadership = located.leadership()?;
        let failed = |cause: &dyn std::fmt::Display| {
            Unavailable(format!(
                "the topic {name} cannot be read from its leader, node {}: {cause}",
                leadership.node
            ))
        };
        if replay.next_offset.is_none() {
            replay.began_at = self.now();
        }
        let fetched = self.fetch(leadership, replay.request(leadership));
        let response = unless(self.leader_changed(leadership, deadline.since_ms(self.now())), fetched).await;
        let response = response.flatten().ok_or_else(|| failed(&"it does not respond"))?;
        let error = ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError);
        if error == ErrorCode::OffsetOutOfRange && replay.next_offset.is_some() {
            replay.restart();
            return Ok(None);
        } else if error != ErrorCode::None {
            return Err(failed(&error));
        }
        let retention_ms = || self.cluster.log_config_of(&image, &topic.name).delete_retention_ms;
        match replay.apply(name, &response.batches, response.next_offset) {
            Ok(is_complete) if is_complete || replay.may_skip(self.now(), retention_ms()) => {
                replay.confirmed_in = Some(leadership.epoch);
            }
            result => {
                replay.restart();
                return result.map(|_| None).map_err(|error| failed(&error));
            }
        }
        let is_current = response.high_watermark <= response.next_offset;
        replay.is_loaded |= is_current;
        let end = Some((leadership, response.next_offset));
        Ok(is_current.then(|| Snapshot { state: Arc::clone(&replay.state), end }))
    }

    async fn fetch(
        self: &Arc<Self>,
        leadership: Leadership,
        request: SchemaRegistryFetchRequest,
    ) -> Option<SchemaRegistryFetchResponse> {
        if leadership.node == self.cluster.node_id() {
            return Some(self.serve_fetch(&request));
        }
        let (done, response) = callback();
        self.fetch_channel.send_twice(leadership.node, request, 0, |_, response| done(response));
        response.await.flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_that_outlasts_the_tombstones_starts_over_with_more_time() {
        let mut replay = Replay::default();
        assert!(replay.may_skip(MonotonicMs(500), 500) && !replay.may_skip(MonotonicMs(600), 500));
        replay.restart();
        assert!(replay.may_skip(MonotonicMs(1_200), 500));
        replay.is_loaded = true;
        assert!(!replay.may_skip(MonotonicMs(0), 500));
        replay.restart();
        assert!(!replay.may_skip(MonotonicMs(600), 500));
    }
}
