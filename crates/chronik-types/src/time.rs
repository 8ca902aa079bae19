//! Time values. Core code never reads a clock: the caller passes the current time as an argument.

use std::fmt;

/// Wall-clock milliseconds since 1970-01-01 UTC, as used in record timestamps. −1 means no timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimestampMs(pub i64);

impl TimestampMs {
    /// Kafka's sentinel for a missing timestamp.
    pub const NONE: Self = Self(-1);

    /// The raw integer used on the wire and on disk.
    #[inline]
    pub const fn get(self) -> i64 {
        self.0
    }
}

impl fmt::Display for TimestampMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Milliseconds on a monotonic clock with an arbitrary origin. Used for timeouts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonotonicMs(pub u64);

impl MonotonicMs {
    /// The time `delay_ms` later.
    #[inline]
    #[must_use]
    pub const fn plus_ms(self, delay_ms: u64) -> Self {
        Self(self.0.saturating_add(delay_ms))
    }

    /// Milliseconds elapsed since `earlier`, or 0 if `earlier` is in the future.
    #[inline]
    pub const fn since_ms(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// One reading of both clocks, which the caller passes to core code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For timeouts and deadlines.
    pub monotonic: MonotonicMs,
    /// For timestamps and retention.
    pub wall: TimestampMs,
}
