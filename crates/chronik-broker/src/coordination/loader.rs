//! Makes the coordinators of one topic and loads them in the background: one after the other, a chunk at a time, on the
//! thread of the timers.
//!
//! A turn reads no more than [`TURN_BYTES_MAX`], so that other timers are late by milliseconds at most, however large the
//! log has become. Requests never wait for a load; they are refused with `COORDINATOR_LOAD_IN_PROGRESS`.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use chronik_coordinator::Coordinator;
use chronik_types::{ErrorCode, MonotonicMs, Now};
use parking_lot::{Mutex, RwLock};

use crate::partitions::Partitions;
use crate::timers::Expire;

use super::ActionRunner;
use super::load::{CHUNK_BYTES_MAX, Load, LoadError, Progress};
use super::shard::Shard;
use super::topic_deletions::TopicDeletions;

/// How much one turn reads, in bytes.
const TURN_BYTES_MAX: usize = CHUNK_BYTES_MAX;
/// What opening a log counts for, in bytes: its files may have to be made.
const OPEN_COST_BYTES: usize = 64 * 1024;
/// The pause between two turns, in which the other timers have theirs.
const TURN_PAUSE_MS: u64 = 1;
/// How long to wait for the rest of a log to be committed before looking again. Followers take milliseconds.
const NOT_COMMITTED_PAUSE_MS: u64 = 20;
/// The longest time after a failed load until the log is read again. A disk or a log that fails for so long is mended by a
/// human.
const RETRY_MS: u64 = 10_000;
/// The time after the first failure: bytes that were read wrongly once may be right the next time. It doubles with each
/// further failure, up to [`RETRY_MS`].
const FIRST_RETRY_MS: u64 = 100;

/// Makes and loads the coordinators of one topic.
pub(super) struct Loader<C: Coordinator> {
    partitions: Weak<Partitions>,
    /// Who does what the coordinators cannot do by their logs.
    pub(super) actions: Arc<dyn ActionRunner<C>>,
    pub(super) deletions: TopicDeletions,
    /// The settings in force.
    config: RwLock<C::Config>,
    queue: Mutex<Queue<C>>,
}

/// The shards that are being loaded. Bounded by the partitions of the topic, each of which has one shard.
struct Queue<C: Coordinator> {
    waiting: VecDeque<Job<C>>,
    /// The earliest turn that has been arranged for.
    armed: Option<MonotonicMs>,
}

struct Job<C: Coordinator> {
    shard: Arc<Shard<C>>,
    /// `None` until its first turn.
    load: Option<Load<C>>,
    /// The load does not go on before.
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
        }
    }

    /// The broker, unless it has ended.
    pub(super) fn partitions(&self) -> Option<Arc<Partitions>> {
        self.partitions.upgrade()
    }

    pub(super) fn config(&self) -> C::Config {
        self.config.read().clone()
    }

    /// Coordinators that are made from now on have these settings.
    pub(super) fn set_config(&self, config: &C::Config) {
        self.config.write().clone_from(config);
    }

    /// A coordinator that has read nothing yet.
    pub(super) fn new_coordinator(&self, partitions: &Partitions) -> C {
        let seed = (u64::from(partitions.cluster.random.next_u32()) << 32)
            | u64::from(partitions.cluster.random.next_u32());
        C::new(self.config(), seed)
    }

    /// Has `shard` loaded.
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

    /// A request needs `shard`, which is loaded before all others then. If its log is empty, as that of a new topic is, it is
    /// loaded by this call, so that the first request to a new topic need not be sent again.
    pub(super) fn prioritize(self: &Arc<Self>, partitions: &Partitions, shard: &Arc<Shard<C>>) {
        if let Some(job) = self.take_unstarted(shard) {
            self.begin_first(partitions, job);
        }
    }

    /// [`Loader::prioritize`], with something that happens while the job is out of the queue.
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
            // Its turn may have come and gone while it was out of the queue.
            self.arm(partitions, not_before);
        }
    }

    fn take_unstarted(&self, shard: &Arc<Shard<C>>) -> Option<Job<C>> {
        let mut queue = self.queue.lock();
        let position =
            queue.waiting.iter().position(|job| job.load.is_none() && Arc::ptr_eq(&job.shard, shard))?;
        queue.waiting.remove(position)
    }

    /// Arranges for a turn at `deadline`, unless there is one before that.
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

    /// Loads what is due, up to the bound of a turn, and gives when to go on.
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
                    // First in line, so that shards become ready one by one.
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

/// A load that has failed. The reason has been logged if a human has to mend it.
struct Abandoned {
    /// When to try again, in milliseconds.
    retry_ms: u64,
}

impl<C: Coordinator> Job<C> {
    /// The load, which begins with this call unless it has begun before.
    fn begin(&mut self, loader: &Loader<C>, partitions: &Partitions) -> Result<&mut Load<C>, Abandoned> {
        match &mut self.load {
            Some(load) => Ok(load),
            none => {
                let partition = self.shard.open(partitions).map_err(|error| Abandoned {
                    // The partition has not taken up yet that it leads.
                    retry_ms: if error == ErrorCode::NotLeaderOrFollower {
                        NOT_COMMITTED_PAUSE_MS
                    } else {
                        RETRY_MS
                    },
                })?;
                let end = partition.coordinator_log_end(partitions.cluster.clock.now());
                let end = end.ok_or(Abandoned { retry_ms: NOT_COMMITTED_PAUSE_MS })?;
                Ok(none.insert(Load::new(partition, loader.new_coordinator(partitions), end)))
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
        self.queue.lock().armed.take_if(|armed| *armed <= now.monotonic);
        if let Some(next) = self.turn(&partitions, now) {
            self.arm(&partitions, next);
        }
    }
}
