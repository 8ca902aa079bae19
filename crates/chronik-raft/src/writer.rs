//! Passes a node's writes to another thread, and their results back.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::store::{Write, Written};

/// Runs a node's disk writes, so that the thread that drives the node does not wait for the disk. See
/// [`RaftDriver::write_in_background`](crate::RaftDriver::write_in_background).
#[derive(Clone)]
pub struct RaftWriter(Arc<Shared>);

/// No lock is held during a disk operation.
struct Shared {
    queued: Mutex<Option<Write>>,
    written: Mutex<Option<Written>>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl RaftWriter {
    pub(crate) fn new(wake: Box<dyn Fn() + Send + Sync>) -> Self {
        Self(Arc::new(Shared { queued: Mutex::default(), written: Mutex::default(), wake }))
    }

    /// Runs the pending write, and blocks for as long as the disk does. Returns whether there was one; the driver must
    /// then be polled, and reports any error.
    pub fn run(&self) -> bool {
        let Some(write) = self.0.queued.lock().take() else { return false };
        let written = write.run();
        *self.0.written.lock() = Some(written);
        true
    }

    pub(crate) fn submit(&self, write: Write) {
        *self.0.queued.lock() = Some(write);
        (self.0.wake)();
    }

    pub(crate) fn take_written(&self) -> Option<Written> {
        self.0.written.lock().take()
    }
}
