//! Sizes the memory for uploads by the rate at which the bucket accepts them (ADR 117).
//!
//! Writes share the network, and each has a deadline. So no more bytes are in flight than were written recently: the
//! window grows while writes take less than [`RECENT_MS`], and closes if they are slow, throttled or failing.

use std::sync::Arc;

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use crate::budget::Budget;
use crate::config::RemoteConfig;

/// The time in which the count of written bytes decays. It is well below the deadline of a write.
const RECENT_MS: u64 = 10_000;

pub(super) struct UploadWindow {
    /// The memory of the uploads in flight.
    pub(super) memory: Arc<Budget>,
    bytes_min: u64,
    bytes_max: u64,
    /// The recently written bytes, and when they were counted.
    recent: Mutex<(u64, MonotonicMs)>,
}

impl UploadWindow {
    pub(super) fn new(config: &RemoteConfig) -> Self {
        let bytes_min = config.object_bytes * RemoteConfig::UPLOAD_OBJECTS_MIN;
        let bytes_max = config.object_bytes * config.upload_objects_max;
        Self { memory: Budget::new(bytes_min), bytes_min, bytes_max, recent: Mutex::default() }
    }

    pub(super) fn recent_bytes(&self) -> u64 {
        self.recent.lock().0
    }

    /// Counts the bytes that were written since the last call, and resizes the memory.
    pub(super) fn update(&self, now: MonotonicMs, written_bytes: u64) {
        let (bytes, counted_at) = &mut *self.recent.lock();
        let elapsed_ms = now.since_ms(std::mem::replace(counted_at, now));
        *bytes = *bytes * RECENT_MS.saturating_sub(elapsed_ms) / RECENT_MS + written_bytes;
        self.memory.resize(self.bytes_max.min(*bytes).max(self.bytes_min));
    }
}
