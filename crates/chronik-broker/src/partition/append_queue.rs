//! Decides which thread writes a partition's queued batches. It knows no log, so tests can search its interleavings.
//!
//! The thread that gets the append lock writes all of them, or delegates that if it must not wait (ADR 84). No batch is
//! stranded, because of one rule: a thread that ends a reason to hold the queue drains it afterwards. The reasons are the
//! append lock, a delegation and a pause. Each is read after the queue's own lock was taken, which orders the threads.

use chronik_replication::RoleView;
use smallvec::SmallVec;

use crate::sync::{IoMutex, Mutex};

/// The jobs that are written together, usually just one.
pub(super) type Jobs<J> = SmallVec<J, 1>;

/// The partition of a queue.
pub(super) trait Host {
    type Job;
    type Written;

    /// Must not block.
    fn role(&self) -> RoleView;
    /// Whether this thread must leave the write to another one. Called with the append lock.
    fn must_delegate(&self, may_wait: bool) -> bool;
    /// Has another thread call [`AppendQueue::run_delegated`]. Returns false if those threads have stopped.
    fn delegate(&self) -> bool;
    /// Writes or refuses the jobs. Called with the append lock.
    fn write(&self, role: RoleView, jobs: Jobs<Self::Job>) -> Self::Written;
    /// Completes them, without any lock.
    fn settle(&self, written: Self::Written);
}

/// The jobs that wait in memory. Their number is bounded by the requests in flight.
pub(super) struct Backlog<J> {
    pub(super) jobs: Jobs<J>,
    /// Whether a thread has taken jobs, and has not written them yet.
    pub(super) is_writing: bool,
    /// Whether a disk thread or a sync thread will drain the queue.
    pub(super) is_delegated: bool,
}

pub(super) struct AppendQueue<J> {
    /// Held while the log changes, or is prepared for a new role. Drain the queue after releasing it.
    pub(super) appending: IoMutex<()>,
    pub(super) backlog: Mutex<Backlog<J>>,
}

impl<J> Default for AppendQueue<J> {
    fn default() -> Self {
        let backlog = Backlog { jobs: Jobs::new(), is_writing: false, is_delegated: false };
        Self { appending: IoMutex::default(), backlog: Mutex::new(backlog) }
    }
}

impl<J> AppendQueue<J> {
    /// Writes the queued jobs, unless another thread will. Returns whether it has left some because of a pause.
    pub(super) fn drain(&self, host: &impl Host<Job = J>) -> bool {
        self.write_queued(host, false)
    }

    /// Drains the queue on a thread that may wait. It writes only once, so that the partitions of a slow disk take turns.
    pub(super) fn run_delegated(&self, host: &impl Host<Job = J>) -> bool {
        self.write_queued(host, true);
        self.backlog.lock().is_delegated = false;
        self.drain(host)
    }

    fn write_queued(&self, host: &impl Host<Job = J>, mut may_wait: bool) -> bool {
        loop {
            let (backlog, role) = (self.backlog.lock(), host.role());
            if backlog.jobs.is_empty() || role.holds_appends() {
                return !backlog.jobs.is_empty();
            }
            // A refusal needs no disk.
            if role.is_leading() && backlog.is_delegated && !may_wait {
                return false;
            }
            drop(backlog);
            let Some(appending) = self.appending.try_lock() else { return false };
            if host.role().is_leading() && host.must_delegate(may_wait) {
                drop(appending);
                let is_delegated = std::mem::replace(&mut self.backlog.lock().is_delegated, true);
                may_wait = !is_delegated && !host.delegate();
                if may_wait {
                    self.backlog.lock().is_delegated = false;
                }
                continue;
            }
            let Some((role, jobs)) = self.begin_write(host) else { continue };
            let written = host.write(role, jobs);
            self.backlog.lock().is_writing = false;
            drop(appending);
            may_wait = false;
            host.settle(written);
        }
    }

    /// A pause either prevents the write, or finds it in progress.
    fn begin_write(&self, host: &impl Host<Job = J>) -> Option<(RoleView, Jobs<J>)> {
        let (mut backlog, role) = (self.backlog.lock(), host.role());
        backlog.is_writing = !backlog.jobs.is_empty() && !role.holds_appends();
        backlog.is_writing.then(|| (role, std::mem::take(&mut backlog.jobs)))
    }
}
