//! Decides when a broker without a quorum lease sends a client to another broker for its lookups (ADR 98).
//!
//! A lookup is a `Metadata` or `FindCoordinator` request. A client repeats it until it has a leader that serves it.

use chronik_types::MonotonicMs;

use super::Connection;

/// How long a client is throttled, in milliseconds. Clients repeat a lookup at least once per second, so this covers the
/// lookups at two other brokers that are cut off too.
const THROTTLE_MS: u16 = 3_000;
/// How long a client may repeat its lookups before it is throttled, in milliseconds. A client that starts needs several.
const GRACE_MS_MIN: u64 = 500;
/// The grace period doubles up to this, because a throttle also delays the partitions that this broker still serves.
const GRACE_MS_MAX: u64 = 8_000;
/// A lookup after a longer pause than this is a periodic refresh, and repeats no earlier one.
const PAUSE_MS_MAX: u64 = 10_000;

/// What a broker does besides responding to a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Referral {
    /// The response has this throttle time, in milliseconds.
    Throttle(u16),
    /// The client has ignored its throttle time, so its connection is closed after the response.
    Disconnect,
}

/// A series of lookups on one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lookups {
    last_at: MonotonicMs,
    /// When the series began, or when its latest throttle ends.
    grace_from: MonotonicMs,
    grace_ms: u64,
}

impl Connection {
    /// Counts a lookup that this broker answers from metadata that may be stale.
    pub(crate) fn count_stale_lookup(&self, now: MonotonicMs) -> Option<Referral> {
        let mut stored = self.stale_lookups.lock();
        let repeated = stored.take().filter(|it| now.since_ms(it.last_at) <= PAUSE_MS_MAX);
        let first = Lookups { last_at: now, grace_from: now, grace_ms: GRACE_MS_MIN };
        let lookups = stored.insert(Lookups { last_at: now, ..repeated.unwrap_or(first) });
        if now < lookups.grace_from {
            return Some(Referral::Disconnect);
        }
        if now.since_ms(lookups.grace_from) < lookups.grace_ms {
            return None;
        }
        lookups.grace_from = now.plus_ms(THROTTLE_MS.into());
        lookups.grace_ms = (2 * lookups.grace_ms).min(GRACE_MS_MAX);
        Some(Referral::Throttle(THROTTLE_MS))
    }
}
