//! Runs the maintenance of each of several directories as a job of the executor, so that a slow disk delays no other.

use std::sync::Arc;

use chronik_types::{MonotonicMs, Now};
use parking_lot::MutexGuard;

use super::{PASS_MS_MAX, run_dir};
use crate::{LogManager, SyncClass};

/// The state of a directory's job.
#[derive(Default)]
pub(crate) struct Job {
    is_in_flight: bool,
    /// The time of the latest request that no run has served yet.
    requested: Option<Now>,
    /// When the directory needs its next request.
    next: MonotonicMs,
}

/// Requests a run for the directory at `position`, and returns when to request the next one. A run that finds an
/// earlier deadline wakes maintenance. If the executor takes no job, the calling thread does the work.
pub(super) fn request(manager: &Arc<LogManager>, position: usize, now: Now) -> Option<MonotonicMs> {
    let managed_dir = manager.dirs.managed.get(position)?;
    let mut job = managed_dir.job.lock();
    job.requested = Some(now);
    if job.next <= now.monotonic {
        job.next = now.monotonic.plus_ms(PASS_MS_MAX);
    }
    if !std::mem::replace(&mut job.is_in_flight, true) {
        MutexGuard::unlocked(&mut job, || {
            let own = Arc::clone(manager);
            let work = Box::new(move || serve(&own, position));
            if !managed_dir.dir.execute(SyncClass::Maintenance, &Arc::default(), work) {
                serve(manager, position);
            }
        });
    }
    Some(job.next)
}

fn serve(manager: &LogManager, position: usize) {
    let Some(managed_dir) = manager.dirs.managed.get(position) else { return };
    let mut job = managed_dir.job.lock();
    // A job makes one run, so that an executor can stop however slow the disk is.
    if let Some(now) = job.requested.take() {
        let next = MutexGuard::unlocked(&mut job, || run_dir(manager, managed_dir, now));
        if next < std::mem::replace(&mut job.next, next) || job.requested.is_some() {
            manager.shared.wake_maintenance();
        }
    }
    job.is_in_flight = false;
}
