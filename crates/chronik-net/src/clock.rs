//! The process's clocks. The core crates never read a clock: the server passes them the time.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use chronik_types::{MonotonicMs, Now, TimestampMs};

/// Reads the wall clock and a monotonic clock that starts when this value is created.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// A clock whose monotonic zero is now.
    #[expect(clippy::disallowed_methods, reason = "the one place where the process reads a clock")]
    pub fn start() -> Self {
        Self { start: Instant::now() }
    }

    /// Returns the current time.
    #[expect(clippy::disallowed_methods, reason = "the one place where the process reads a clock")]
    pub fn now(&self) -> Now {
        self.now_at(Instant::now())
    }

    /// Like [`Clock::now`], for a caller that has just read `Instant::now`.
    #[expect(clippy::disallowed_methods, reason = "the one place where the process reads a clock")]
    pub fn now_at(&self, instant: Instant) -> Now {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now {
            monotonic: self.monotonic_at(instant),
            wall: TimestampMs(i64::try_from(wall.as_millis()).unwrap_or(i64::MAX)),
        }
    }

    /// The monotonic part of [`Clock::now`] alone.
    #[expect(clippy::disallowed_methods, reason = "the one place where the process reads a clock")]
    pub fn monotonic(&self) -> MonotonicMs {
        self.monotonic_at(Instant::now())
    }

    fn monotonic_at(&self, instant: Instant) -> MonotonicMs {
        MonotonicMs(
            u64::try_from(instant.saturating_duration_since(self.start).as_millis()).unwrap_or(u64::MAX),
        )
    }

    /// Converts a monotonic time to an `Instant`, for timers.
    pub fn instant_of(&self, moment: MonotonicMs) -> Option<Instant> {
        self.start.checked_add(std::time::Duration::from_millis(moment.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_monotonic_clock_never_goes_back_and_the_wall_clock_is_of_this_century() {
        let clock = Clock::start();
        let first = clock.now();
        let second = clock.now();
        assert!(first.monotonic <= second.monotonic);
        assert!(first.wall.0 > 1_700_000_000_000, "{:?}", first.wall);
        assert!(clock.instant_of(second.monotonic.plus_ms(5)) > clock.instant_of(first.monotonic));
    }
}
