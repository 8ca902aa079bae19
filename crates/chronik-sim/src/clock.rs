//! A virtual clock, which advances only when the simulation moves it.

use chronik_types::{MonotonicMs, Now, TimestampMs};

/// The wall clock time when the monotonic clock is 0, in November 2023.
const START_MS: i64 = 1_700_000_000_000;

/// A monotonic clock and a wall clock that advance together.
#[derive(Clone, Copy, Debug)]
pub struct VirtualClock(Now);

impl Default for VirtualClock {
    fn default() -> Self {
        Self(Now { monotonic: MonotonicMs(0), wall: TimestampMs(START_MS) })
    }
}

impl VirtualClock {
    /// The current time.
    pub fn now(&self) -> Now {
        self.0
    }

    /// Advances to `to`. Does nothing if that time has already passed.
    pub fn advance_to(&mut self, to: MonotonicMs) {
        let passed_ms = to.since_ms(self.0.monotonic);
        let wall_ms = self.0.wall.get().saturating_add_unsigned(passed_ms);
        self.0 = Now { monotonic: self.0.monotonic.plus_ms(passed_ms), wall: TimestampMs(wall_ms) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_advance_together_and_never_go_back() {
        let mut clock = VirtualClock::default();
        clock.advance_to(MonotonicMs(70));
        clock.advance_to(MonotonicMs(50));
        assert_eq!(clock.now().monotonic, MonotonicMs(70));
        assert_eq!(clock.now().wall, TimestampMs(START_MS + 70));
    }
}
