//! The disk threads and pools of a process (ADR 84). Each job is an event with a seeded delay, so jobs overtake each
//! other, and elections and faults happen while they are queued. A kill drops them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_broker::node::Task as NodeTask;
use chronik_broker::{Pool, Pools};
use chronik_log::{SyncClass, SyncExecutor, SyncJob};
use parking_lot::Mutex;

use super::effects::{Effect, Effects, Incarnation, Task};
use super::event::Event;
use super::planted_bugs::PlantedBug;
use super::world::World;
use crate::rng::Rng;

/// The longest usual delay of a job that neither syncs nor appends.
const SHORT_MS_MAX: u64 = 2;
/// While faults are injected, this percentage of jobs may wait long enough for an election.
const STRAGGLER_PERCENT: u64 = 1;
const STRAGGLER_MS_MAX: u64 = 300;
/// The task whose latency and stalls also apply to the disk threads.
const DISK_TASK: Task = Task::Node(NodeTask::Sync);

/// A [`SyncClass`], or one of the [`Pools`]. The disk threads stop in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobKind {
    ReadAhead,
    Task,
    NewLog,
    Request,
    Flush,
    Background,
    Password,
    Schema,
    Payload,
    Link,
    Remote,
    Table,
}

impl JobKind {
    const ALL: [Self; 12] = [
        Self::ReadAhead,
        Self::Task,
        Self::NewLog,
        Self::Request,
        Self::Flush,
        Self::Background,
        Self::Password,
        Self::Schema,
        Self::Payload,
        Self::Link,
        Self::Remote,
        Self::Table,
    ];

    /// Whether the job may write on a disk thread.
    fn writes(self) -> bool {
        matches!(self, Self::Task | Self::NewLog | Self::Request | Self::Flush | Self::Background)
    }
}

/// The threads of a process, as its node sees them.
pub(super) struct Threads {
    incarnation: Incarnation,
    effects: Effects,
    rng: Mutex<Rng>,
    /// The percentage of appends to warm logs that go to a disk thread. All appends to cold logs do.
    offloaded_percent: u64,
    is_stopped: AtomicBool,
}

impl Threads {
    fn submit(&self, kind: JobKind, job: SyncJob) -> bool {
        let is_running = !self.is_stopped.load(Ordering::Relaxed);
        if is_running {
            self.effects.push(Effect::Job { incarnation: self.incarnation, kind, job });
        }
        is_running
    }
}

impl SyncExecutor for Threads {
    fn execute(&self, class: SyncClass, _topic: &Arc<str>, job: SyncJob) -> bool {
        let kind = match class {
            SyncClass::ReadAhead => JobKind::ReadAhead,
            SyncClass::Task | SyncClass::Maintenance => JobKind::Task,
            SyncClass::NewLog => JobKind::NewLog,
            SyncClass::Request { .. } => JobKind::Request,
            SyncClass::Flush => JobKind::Flush,
            SyncClass::Background => JobKind::Background,
        };
        self.submit(kind, job)
    }

    fn may_caller_append(&self) -> bool {
        !self.rng.lock().chance(self.offloaded_percent)
    }
}

/// The queued jobs of a process.
pub(super) struct Jobs {
    pub(super) threads: Arc<Threads>,
    queued: BTreeMap<(JobKind, u64), SyncJob>,
    last_serial: u64,
}

impl Jobs {
    pub(super) fn new(process_seed: u64, incarnation: Incarnation, effects: Effects) -> Self {
        let mut rng = Rng::new(process_seed ^ 0x70b5_d15c);
        let offloaded_percent = [0, 10, 50, 100][rng.index(4)];
        let threads =
            Threads { incarnation, effects, rng: rng.into(), offloaded_percent, is_stopped: false.into() };
        Self { threads: Arc::new(threads), queued: BTreeMap::new(), last_serial: 0 }
    }

    pub(super) fn pools(&self) -> Pools {
        let pool = |kind| -> Pool {
            let threads = Arc::clone(&self.threads);
            Box::new(move |job| threads.submit(kind, job))
        };
        Pools {
            passwords: pool(JobKind::Password),
            schemas: pool(JobKind::Schema),
            payloads: pool(JobKind::Payload),
            links: pool(JobKind::Link),
            remote: pool(JobKind::Remote),
            tables: pool(JobKind::Table),
        }
    }

    pub(super) fn queued_count(&self) -> u64 {
        self.queued.len() as u64
    }

    /// Stops the threads for a graceful shutdown. As in the server, only the disk threads complete their jobs.
    pub(super) fn stop(&mut self) {
        self.threads.is_stopped.store(true, Ordering::Relaxed);
        for ((kind, _), job) in std::mem::take(&mut self.queued) {
            if kind.writes() {
                job();
            }
        }
    }
}

impl World {
    fn jobs_of(&mut self, incarnation: Incarnation) -> Option<&mut Jobs> {
        let process = self.nodes[incarnation.node].process.as_mut()?;
        (process.incarnation == incarnation).then_some(&mut process.jobs)
    }

    /// Whether a fault may delay an acknowledgement now. It must not if only the bucket fails.
    pub(super) fn may_delay_writes(&self) -> bool {
        self.network.is_faulty && self.plan.remote.as_ref().is_none_or(|remote| !remote.is_quiet)
    }

    pub(super) fn queue_job(&mut self, incarnation: Incarnation, kind: JobKind, job: SyncJob) {
        let may_straggle = self.may_delay_writes();
        if self.bug == Some(PlantedBug::DropAppendJobs) && kind == JobKind::Request && may_straggle {
            return;
        }
        let (latency_ms, usual_ms_max) = match kind {
            JobKind::NewLog | JobKind::Flush | JobKind::Background => {
                (self.disk_latency_ms(DISK_TASK), self.plan.sync_ms_max)
            }
            JobKind::Request => (0, self.plan.sync_ms_max),
            _ => (0, SHORT_MS_MAX),
        };
        let Some(jobs) = self.jobs_of(incarnation) else { return };
        let delay_ms = {
            let mut rng = jobs.threads.rng.lock();
            let straggles = may_straggle && rng.chance(STRAGGLER_PERCENT);
            latency_ms + rng.below(1 + if straggles { STRAGGLER_MS_MAX } else { usual_ms_max })
        };
        jobs.last_serial += 1;
        let serial = jobs.last_serial;
        jobs.queued.insert((kind, serial), job);
        self.counts.jobs.deferred[kind as usize] += 1;
        self.at(self.now_ms + delay_ms, Event::Job { incarnation, kind, serial });
    }

    pub(super) fn run_job(&mut self, incarnation: Incarnation, kind: JobKind, serial: u64) {
        if let Some(retry_ms) = self.stall_retry_ms(incarnation.node, DISK_TASK).filter(|_| kind.writes()) {
            self.at(retry_ms, Event::Job { incarnation, kind, serial });
        } else if let Some(job) =
            self.jobs_of(incarnation).and_then(|jobs| jobs.queued.remove(&(kind, serial)))
        {
            job();
        }
    }

    /// Handles a request, sometimes in the middle of a disk thread's append. That job then runs early, and calls `handle`
    /// from its write. It holds its log's locks, so the request must be one that never waits for them.
    pub(super) fn overlap_with_append(&mut self, incarnation: Incarnation, handle: SyncJob) {
        let is_stalled = self.stall_retry_ms(incarnation.node, DISK_TASK).is_some();
        let job = self.jobs_of(incarnation).and_then(|jobs| {
            let key = *jobs.queued.keys().find(|(kind, _)| *kind == JobKind::Request)?;
            let overlaps = !is_stalled && jobs.threads.rng.lock().chance(50);
            overlaps.then(|| jobs.queued.remove(&key))?
        });
        let Some(job) = job else { return handle() };
        match self.nodes[incarnation.node].disk_faults.interrupt_write(job, handle) {
            Some(handle) => handle(),
            None => self.counts.jobs.overlapped += 1,
        }
    }
}

/// The jobs of the disk threads and pools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobCounts {
    deferred: [u64; JobKind::ALL.len()],
    /// Jobs that were queued when their process was killed.
    pub dropped: u64,
    /// Appends during whose write a request arrived.
    pub overlapped: u64,
}

impl AddAssign for JobCounts {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.deferred.iter_mut().zip(other.deferred) {
            *count += more;
        }
        self.dropped += other.dropped;
        self.overlapped += other.overlapped;
    }
}

impl fmt::Display for JobCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = JobKind::ALL.map(|kind| format!("{kind:?} {}", self.deferred[kind as usize]));
        write!(
            f,
            "{}; {} dropped by a kill, {} overlapped by a request",
            each.join(", "),
            self.dropped,
            self.overlapped
        )
    }
}
