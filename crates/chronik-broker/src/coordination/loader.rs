//! Creates the coordinators of one internal topic and loads them in the background: sequentially, in turns that a
//! timer starts on a disk thread.
//!
//! A turn reads at most [`TURN_BYTES_MAX`], so a shutdown or a more urgent load waits briefly, however large the log
//! is. Requests never wait for a load; they fail with `COORDINATOR_LOAD_IN_PROGRESS`.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use chronik_coordinator::Coordinator;
use chronik_types::{ErrorCode, MonotonicMs, Now, Offset};
use parking_lot::{Mutex, RwLock};

use crate::audit::DETAIL_EVENT;
use crate::partitions::Partitions;
use crate::timers::Expire;

use super::ActionRunner;
use super::load::{CHUNK_BYTES_MAX, Load, LoadError, Progress};
use super::shard::Shard;
use super::topic_deletions::TopicDeletions;

/// The bytes read per turn.
const TURN_BYTES_MAX: usize = CHUNK_BYTES_MAX;
/// The cost of opening a log, in bytes of a turn. Its files may have to be created.
const OPEN_COST_BYTES: usize = 64 * 1024;
/// The pause between two turns.
const TURN_PAUSE_MS: u64 = 1;
/// The polling interval while the rest of a log is uncommitted. Followers normally catch up within milliseconds.
const NOT_COMMITTED_PAUSE_MS: u64 = 20;
/// The longest delay before a failed load is retried. A failure that lasts this long needs an operator.
const RETRY_MS: u64 = 10_000;
/// The delay after the first failure, which may be a transient read error. It doubles with each further failure, up to
/// [`RETRY_MS`].
const FIRST_RETRY_MS: u64 = 100;

/// Creates and loads the coordinators of one internal topic.
pub(super) struct Loader<C: Coordinator> {
    partitions: Weak<Partitions>,
    /// Runs the coordinators' external actions.
    pub(super) actions: Arc<dyn ActionRunner<C>>,
    pub(super) deletions: TopicDeletions,
    /// The current settings.
    config: RwLock<C::Config>,
    queue: Mutex<Queue<C>>,
    /// Held during a turn.
    turning: Mutex<()>,
}

/// The shards being loaded. Bounded by the topic's partition count, because each partition has one shard.
struct Queue<C: Coordinator> {
    waiting: VecDeque<Job<C>>,
    /// The time of the earliest scheduled turn.
    armed: Option<MonotonicMs>,
}

struct Job<C: Coordinator> {
    shard: Arc<Shard<C>>,
    /// `None` until its first turn.
    load: Option<Load<C>>,
    /// The load pauses until this time.
    not_before: MonotonicMs,
    started: Now,
    /// How long to wait after the next failure, in milliseconds.
    next_retry_ms: u64,
}

impl<C: Coordinator> Loader<C> {
    pub(super) fn new(
        partitions: Weak<Partitions>,
        config: C::Config,
        actions: Arc<dyn ActionRunner<C>>,
    ) -> Self {
        let queue = Queue { waiting: VecDeque::new(), armed: None };
        Self {
            partitions,
            actions,
            deletions: TopicDeletions::default(),
            config: RwLock::new(config),
            queue: Mutex::new(queue),
            turning: Mutex::new(()),
        }
    }

    /// Returns the broker's partitions, or `None` if the broker was dropped.
    pub(super) fn partitions(&self) -> Option<Arc<Partitions>> {
        self.partitions.upgrade()
    }

    pub(super) fn config(&self) -> C::Config {
        self.config.read().clone()
    }

    /// Sets the settings for coordinators created from now on.
    pub(super) fn set_config(&self, config: &C::Config) {
        self.config.write().clone_from(config);
    }

    /// Creates an empty coordinator.
    pub(super) fn new_coordinator(&self, partitions: &Partitions) -> C {
        let seed = (u64::from(partitions.cluster.random.next_u32()) << 32)
            | u64::from(partitions.cluster.random.next_u32());
        C::new(self.config(), seed)
    }

    /// Queues `shard` for loading.
    pub(super) fn load(self: &Arc<Self>, partitions: &Partitions, now: Now, shard: Arc<Shard<C>>) {
        let not_before = now.monotonic;
        self.queue.lock().waiting.push_back(Job {
            shard,
            load: None,
            not_before,
            started: now,
            next_retry_ms: FIRST_RETRY_MS,
        });
        self.arm(partitions, not_before);
    }

    /// Moves `shard` to the front of the queue, because a request needs it. An empty log, as in a new topic, is loaded
    /// at once, so that the first request needs no retry.
    pub(super) fn prioritize(self: &Arc<Self>, partitions: &Partitions, shard: &Arc<Shard<C>>) {
        if let Some(job) = self.take_unstarted(shard) {
            self.begin_first(partitions, job);
        }
    }

    /// Like [`Loader::prioritize`], but calls `interleaved` while the job is out of the queue.
    #[cfg(test)]
    pub(super) fn prioritize_around(
        self: &Arc<Self>,
        partitions: &Partitions,
        shard: &Arc<Shard<C>>,
        interleaved: impl FnOnce(),
    ) {
        let job = self.take_unstarted(shard).expect("the load has not started");
        interleaved();
        self.begin_first(partitions, job);
    }

    fn begin_first(self: &Arc<Self>, partitions: &Partitions, mut job: Job<C>) {
        if job.begin(self, partitions).is_ok_and(|load| load.is_empty()) {
            job.finish(partitions);
        } else {
            let not_before = job.not_before;
            self.queue.lock().waiting.push_front(job);
            // The scheduled turn may have run while the job was out of the queue.
            self.arm(partitions, not_before);
        }
    }

    fn take_unstarted(&self, shard: &Arc<Shard<C>>) -> Option<Job<C>> {
        let mut queue = self.queue.lock();
        let position =
            queue.waiting.iter().position(|job| job.load.is_none() && Arc::ptr_eq(&job.shard, shard))?;
        queue.waiting.remove(position)
    }

    /// Schedules a turn at `deadline`, unless an earlier one is scheduled.
    fn arm(self: &Arc<Self>, partitions: &Partitions, deadline: MonotonicMs) {
        {
            let mut queue = self.queue.lock();
            if queue.armed.is_some_and(|armed| armed <= deadline) {
                return;
            }
            queue.armed = Some(deadline);
        }
        partitions.cluster.timers.arm(deadline, Arc::clone(self) as Arc<dyn Expire>);
    }

    /// Runs one turn of the loads that are due. Returns when to continue.
    fn turn(self: &Arc<Self>, partitions: &Partitions, now: Now) -> Option<MonotonicMs> {
        let mut read_bytes = 0_usize;
        let job_count = self.queue.lock().waiting.len();
        for _ in 0..job_count {
            let Some(mut job) = self.queue.lock().waiting.pop_front() else { break };
            if job.not_before > now.monotonic {
                self.queue.lock().waiting.push_back(job);
                continue;
            }
            loop {
                if TURN_BYTES_MAX <= read_bytes {
                    // Keep the job at the front, so that shards become available one by one.
                    self.queue.lock().waiting.push_front(job);
                    return Some(now.monotonic.plus_ms(TURN_PAUSE_MS));
                }
                if job.load.is_none() {
                    read_bytes = read_bytes.saturating_add(OPEN_COST_BYTES);
                }
                match job.step(self, partitions, now) {
                    Ok(Progress::More(bytes)) => read_bytes = read_bytes.saturating_add(bytes.max(1)),
                    Ok(Progress::NotCommitted) => {
                        job.not_before = now.monotonic.plus_ms(NOT_COMMITTED_PAUSE_MS);
                        self.queue.lock().waiting.push_back(job);
                        break;
                    }
                    Ok(Progress::Done) => {
                        job.finish(partitions);
                        break;
                    }
                    Err(Abandoned { retry_ms }) => {
                        job.load = None;
                        job.not_before = now.monotonic.plus_ms(retry_ms);
                        if job.shard.is_loading(now) {
                            self.queue.lock().waiting.push_back(job);
                        }
                        break;
                    }
                }
            }
        }
        self.queue.lock().waiting.iter().map(|job| job.not_before).min()
    }
}

/// A failed load. The cause has been logged if it needs an operator.
struct Abandoned {
    /// The retry delay, in milliseconds.
    retry_ms: u64,
}

impl<C: Coordinator> Job<C> {
    /// Returns the load, starting it if necessary.
    fn begin(&mut self, loader: &Loader<C>, partitions: &Partitions) -> Result<&mut Load<C>, Abandoned> {
        match &mut self.load {
            Some(load) => Ok(load),
            none => {
                let partition = self.shard.open(partitions).map_err(|error| Abandoned {
                    // The partition has not applied its leadership yet.
                    retry_ms: if error == ErrorCode::NotLeaderOrFollower {
                        NOT_COMMITTED_PAUSE_MS
                    } else {
                        RETRY_MS
                    },
                })?;
                let end = partition.coordinator_log_end();
                let end = end.ok_or(Abandoned { retry_ms: NOT_COMMITTED_PAUSE_MS })?;
                let mut coordinator = loader.new_coordinator(partitions);
                let image = partitions.cluster.metadata.image();
                coordinator.set_restored_ends(image.restored_ends(partition.key()));
                if let Some(epoch) = partitions.cluster.loss_epoch(&image, partition.key()) {
                    coordinator.set_loss_offset(partition.start_of_epoch(epoch));
                }
                Ok(none.insert(Load::new(partition, coordinator, end)))
            }
        }
    }

    fn step(&mut self, loader: &Loader<C>, partitions: &Partitions, now: Now) -> Result<Progress, Abandoned> {
        if !self.shard.is_loading(now) {
            return Err(Abandoned { retry_ms: RETRY_MS });
        }
        let load = self.begin(loader, partitions)?;
        let progress = load.read_chunk().inspect_err(|error| log_failure(load, error));
        progress.map_err(|_| {
            let retry_ms = self.next_retry_ms;
            self.next_retry_ms = retry_ms.saturating_mul(2).min(RETRY_MS);
            Abandoned { retry_ms }
        })
    }

    fn finish(self, partitions: &Partitions) {
        let Some(load) = self.load else { return };
        let now = partitions.cluster.clock.now();
        if load.record_count > 0 {
            tracing::info!(
                name: DETAIL_EVENT,
                topic = &*load.partition.topic,
                partition = load.partition.index.get(),
                leader_epoch = self.shard.leader_epoch().get(),
                records = load.record_count,
                ms = now.monotonic.since_ms(self.started.monotonic),
                "loaded {}",
                C::STATE
            );
        }
        self.shard.finish_loading(now, load.partition, load.coordinator);
    }
}

fn log_failure<C: Coordinator>(load: &Load<C>, error: &LoadError) {
    if let LoadError::Batch { offset, .. } = error {
        load.partition.log().report_suspected_corruption(Offset(*offset));
    }
    let reason = std::error::Error::source(error).map(ToString::to_string);
    tracing::error!(
        topic = &*load.partition.topic,
        partition = load.partition.index.get(),
        reason,
        "cannot load {}; they have no coordinator until the log is readable: {error}",
        C::KIND
    );
}

impl<C: Coordinator> Expire for Loader<C> {
    fn expire(self: Arc<Self>, now: Now) {
        let Some(partitions) = self.partitions.upgrade() else { return };
        if partitions.cluster.is_stopping() {
            let dropped = std::mem::take(&mut self.queue.lock().waiting);
            drop(dropped);
            return;
        }
        Arc::clone(&partitions.logs).offload(move || {
            let _turning = self.turning.lock();
            self.queue.lock().armed.take_if(|armed| *armed <= now.monotonic);
            if let Some(next) = self.turn(&partitions, now) {
                self.arm(&partitions, next);
            }
        });
    }
}
