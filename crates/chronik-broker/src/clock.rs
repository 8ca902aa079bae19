//! The injected clock.

use std::sync::Arc;

use chronik_types::Now;

/// A source of time. The server supplies the real clock, and the simulator its own.
///
/// Requests carry their arrival time. This trait is for work that another thread completes later, such as an append
/// that waited for a sync.
pub trait Clock: Send + Sync {
    /// Returns the current time.
    fn now(&self) -> Now;
}

/// A shared [`Clock`].
pub type SharedClock = Arc<dyn Clock>;
