//! The metadata thread: drives the Raft node on proposals, messages and timers. A second thread runs its disk writes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chronik_disk::DiskLock;
use chronik_net::Clock;
use chronik_raft::{RaftDriver, RaftError, RaftHandle};
use chronik_types::Now;

use super::OnFailure;
use super::worker::{OnPanic, Waker, Worker};
use crate::health::Health;
use crate::os::system::small_thread;

/// The state that the metadata thread owns.
pub struct MetadataThread {
    /// The Raft node.
    pub driver: RaftDriver,
    /// Its handle, on which this thread waits.
    pub handle: RaftHandle,
    /// The clock.
    pub clock: Clock,
    /// Notified of every iteration, for the liveness check.
    pub health: Arc<Health>,
    /// The directory lock, released when the thread ends.
    pub lock: Box<dyn DiskLock>,
    /// Shuts the process down after a forced quorum recovery on another node, which is not a fault of this node.
    pub on_superseded: OnFailure,
}

/// Starts the metadata thread. A failure of the metadata log is unrecoverable: it is reported like a panic, and the
/// process shuts down.
pub fn start_metadata(mut thread: MetadataThread, on_panic: OnPanic) -> io::Result<Worker> {
    let writer = start_writer(&mut thread, Arc::clone(&on_panic))?;
    let stop = Arc::new(AtomicBool::new(false));
    let stopping = Arc::clone(&stop);
    let liveness = thread.handle.clone();
    thread.health.set_metadata_waker(Box::new(move || liveness.wake()));
    let waiting = thread.handle.clone();
    let waker = waiting.clone();
    Worker::run(
        "metadata",
        move || {
            let MetadataThread { mut driver, handle, clock, health, lock, on_superseded } = thread;
            // Declared after the lock, so that the last write ends before the lock is released, also after an error.
            let writer_thread = writer;
            while !stopping.load(Ordering::Acquire) {
                let now = clock.monotonic();
                let next = match driver.poll(now) {
                    Ok(next) => next,
                    // The driver has already logged the remedy.
                    Err(error) if matches!(*error, RaftError::Superseded) => {
                        on_superseded();
                        break;
                    }
                    Err(error) => return Err(error.to_string()),
                };
                health.record_metadata_iteration(now);
                let at_most =
                    next.map(|deadline| Duration::from_millis(deadline.since_ms(clock.monotonic())));
                handle.wait(at_most);
            }
            drop(driver);
            drop(writer_thread);
            drop(lock);
            Ok(())
        },
        move || {
            stop.store(true, Ordering::Release);
            waker.wake();
        },
        on_panic,
    )
}

fn start_writer(thread: &mut MetadataThread, on_panic: OnPanic) -> io::Result<Worker> {
    let waker = Waker::new();
    let (queued, handle) = (waker.clone(), thread.handle.clone());
    let writer = thread.driver.write_in_background(Box::new(move || queued.wake()));
    let write = move |_: Now| {
        if writer.run() {
            handle.wake();
        }
        None
    };
    Worker::start_on(small_thread(), "metadata-write", thread.clock, waker, write, on_panic)
}
