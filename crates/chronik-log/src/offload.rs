//! Moves work that would wait for the disk to the executor's threads (ADR 84). Without an executor, all work stays on
//! its thread.
//!
//! The kernel must read a file's last page before it can append to it. A log whose last page has left the page cache is
//! *cold*.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_disk::OpenMode;
use chronik_types::Now;
use parking_lot::Mutex;

use crate::changes::Visitor;
use crate::log::Writer;
use crate::{Log, LogManager, SyncClass, names, wait_for_lock};

/// For this long after an append, the last page is taken to be cached.
const WARM_MS: u64 = 500;
/// For this long after a cold log was found, the closed files of its directory are taken to be cold. Opening one to
/// check may itself wait for the disk.
const COLD_DIR_MS: u64 = 5_000;

impl LogManager {
    /// Runs a job on another thread, or at once if there is none. Each caller bounds its queued jobs.
    pub fn offload(&self, job: impl FnOnce() + Send + 'static) {
        let Some(executor) = self.shared.executor.get() else { return job() };
        let job = Arc::new(Mutex::new(Some(job)));
        let run = move || job.lock().take().map_or((), |job| job());
        if !executor.execute(SyncClass::Task, &Arc::default(), Box::new(run.clone())) {
            run();
        }
    }
}

impl Log {
    /// Queues a job for the threads of this log's directory. Returns false, and drops the job, if there are none.
    pub fn offload(&self, job: impl FnOnce() + Send + 'static) -> bool {
        self.execute(SyncClass::Request { dir: self.dir.position.load(Ordering::Relaxed) }, job)
    }

    /// Whether the calling thread should [offload](Self::offload) an append.
    pub fn should_offload_append(&self, now: Now) -> bool {
        self.dir.shared.executor.get().is_some_and(|it| !it.may_caller_append())
            || self.would_append_wait(now)
    }

    /// Whether the log is cold, or another thread is changing it. Always false without an executor.
    pub fn would_append_wait(&self, now: Now) -> bool {
        self.dir.shared.executor.get().is_some()
            && self.writer.try_lock().is_none_or(|mut writer| self.is_cold(&mut writer, now))
    }

    /// Waits until no other thread is changing the log. Returns false if that takes longer than `timeout`.
    pub fn wait_for_writer(&self, timeout: Duration) -> bool {
        !self.writer.is_locked() || wait_for_lock(|| self.writer.try_lock_for(timeout)).is_some()
    }

    /// Reads the last page. Until its next append, the log does not count as cold.
    pub fn warm_up(&self) {
        if let Some((base_offset, position)) = self.last_byte() {
            let file = self.dir.open(&self.file_path(base_offset, names::LOG), OpenMode::Read);
            // The append reports any error.
            drop(file.and_then(|file| file.read_at(&mut [0], position)));
        }
        self.writer.lock().warmed_at = Some(self.log_end_offset());
    }

    fn is_cold(&self, writer: &mut Writer, now: Now) -> bool {
        if now.monotonic.since_ms(writer.last_append) < WARM_MS
            || writer.warmed_at == Some(self.log_end_offset())
            || self.check_usable().is_err()
        {
            return false;
        }
        let Some((base_offset, position)) = self.last_byte() else { return false };
        let is_cached = if let Some(active) = &writer.active_file {
            active.file.is_cached(position, 1)
        } else if now.monotonic.0 < self.dir.cold_until_ms.load(Ordering::Relaxed) {
            return true;
        } else {
            let Ok(file) = self.open_active_file(writer, base_offset) else { return false };
            // Maintenance closes the file if nothing is appended after all.
            self.mark_for(&[Visitor::Activity]);
            file.is_cached(position, 1)
        };
        if !is_cached {
            self.dir.cold_until_ms.store(now.monotonic.plus_ms(COLD_DIR_MS).0, Ordering::Relaxed);
        }
        !is_cached
    }

    /// The base offset of the active segment, and the position of its last byte.
    fn last_byte(&self) -> Option<(i64, u64)> {
        let view = self.view.lock();
        let active = view.segments.last()?;
        Some((active.base_offset, active.size_bytes.checked_sub(1)?))
    }
}
