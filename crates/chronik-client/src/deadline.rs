//! How long something may take.

use std::thread;
use std::time::{Duration, Instant};

/// How long a node may take to accept a connection.
pub const CONNECT_MAX: Duration = Duration::from_secs(3);

/// How long a node may be silent when the others have answered. One that hangs must not keep back what the rest says.
const STRAGGLER_MAX: Duration = Duration::from_secs(2);

/// The moment at which somebody stops waiting.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    at: Instant,
    limit: Duration,
    /// How long who is asked with others may be silent when they have answered.
    straggler_max: Duration,
}

impl Deadline {
    /// So long from now.
    #[expect(clippy::disallowed_methods, reason = "a client waits for real answers")]
    pub fn after(limit: Duration) -> Self {
        let now = Instant::now();
        // A limit that no clock reaches is a day.
        Self {
            at: now.checked_add(limit).unwrap_or(now + Duration::from_hours(24)),
            limit,
            straggler_max: STRAGGLER_MAX,
        }
    }

    /// The same with less patience for a node that is silent when the others have answered.
    #[must_use]
    pub const fn with_stragglers(self, straggler_max: Duration) -> Self {
        Self { straggler_max, ..self }
    }

    /// How long a node may be silent when the others have answered.
    pub const fn straggler_max(&self) -> Duration {
        self.straggler_max
    }

    /// What is left; `None` when the time is up.
    #[expect(clippy::disallowed_methods, reason = "a client waits for real answers")]
    pub fn remaining(&self) -> Option<Duration> {
        self.at.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
    }

    /// Waits for a moment before another try; whether there is time for one.
    #[expect(clippy::disallowed_methods, reason = "somebody else has to do something meanwhile")]
    pub fn pause(&self, moment: Duration) -> bool {
        let is_time = self.remaining().is_some_and(|left| left > moment);
        if is_time {
            thread::sleep(moment);
        }
        is_time
    }

    /// Whether both belong to the same question.
    pub(crate) fn is_same(&self, other: Self) -> bool {
        self.at == other.at
    }

    /// The time that was given, for messages.
    pub const fn limit(&self) -> Duration {
        self.limit
    }

    /// This deadline, or one that is so long from now, whichever comes first.
    #[must_use]
    pub fn at_most(self, limit: Duration) -> Self {
        let sooner = Self::after(limit).with_stragglers(self.straggler_max);
        if sooner.at < self.at { sooner } else { self }
    }
}
