//! Deadlines for operations that may span several requests.

use std::thread;
use std::time::{Duration, Instant};

/// The connect timeout.
pub const CONNECT_MAX: Duration = Duration::from_secs(3);

/// How long to wait for a node after the others have responded. A hung node must not delay their results.
const STRAGGLER_MAX: Duration = Duration::from_secs(2);

/// The time at which an operation gives up.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    at: Instant,
    limit: Duration,
    /// How long a concurrent request waits for a node after the others have responded.
    straggler_max: Duration,
}

impl Deadline {
    /// Creates a deadline `limit` from now.
    #[expect(clippy::disallowed_methods, reason = "the client waits in real time")]
    pub fn after(limit: Duration) -> Self {
        let now = Instant::now();
        // If the limit overflows the clock, use one day.
        Self {
            at: now.checked_add(limit).unwrap_or(now + Duration::from_hours(24)),
            limit,
            straggler_max: STRAGGLER_MAX,
        }
    }

    /// Sets how long to wait for a node after the others have responded.
    #[must_use]
    pub const fn with_stragglers(self, straggler_max: Duration) -> Self {
        Self { straggler_max, ..self }
    }

    /// Returns how long to wait for a node after the others have responded.
    pub const fn straggler_max(&self) -> Duration {
        self.straggler_max
    }

    /// Returns the remaining time, or `None` if the deadline has passed.
    #[expect(clippy::disallowed_methods, reason = "the client waits in real time")]
    pub fn remaining(&self) -> Option<Duration> {
        self.at.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
    }

    /// Sleeps before a retry. Returns false without sleeping if the deadline would pass first.
    #[expect(clippy::disallowed_methods, reason = "retry backoff sleeps in real time")]
    pub fn pause(&self, moment: Duration) -> bool {
        let is_time = self.remaining().is_some_and(|left| left > moment);
        if is_time {
            thread::sleep(moment);
        }
        is_time
    }

    /// Returns whether both deadlines belong to the same operation.
    pub(crate) fn is_same(&self, other: Self) -> bool {
        self.at == other.at
    }

    /// Returns the original timeout, for error messages.
    pub const fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns the earlier of this deadline and `limit` from now.
    #[must_use]
    pub fn at_most(self, limit: Duration) -> Self {
        let sooner = Self::after(limit).with_stragglers(self.straggler_max);
        if sooner.at < self.at { sooner } else { self }
    }
}
