//! Tracks quota usage and computes throttle times.
//!
//! Usage is measured in time: a 500-byte request uses half a second of a 1,000 bytes/s quota. A meter stores the time
//! up to which the quota is used. Each request advances that time, starting from now if it is in the past. Kafka
//! averages over ten one-second windows, so an idle client can use ten seconds of quota in one burst. To match that,
//! the throttle time is the amount by which the meter is more than ten seconds ahead of now.
//!
//! If the rate is raised, the debt is converted to the new rate: 900 s at 1 kB/s becomes 9 ms at 100 MB/s. If it is
//! lowered, the time stays the same, so that a client is not charged again for bytes that were within its quota.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::QuotaEntity;

/// The burst allowance of byte rate and request quotas, in milliseconds (`quota.window.num` − 1 windows).
pub const BURST_MS: u64 = 10_000;

const NS_PER_MS: u64 = 1_000_000;
const NS_PER_S: f64 = 1e9;

/// The type of a client quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaKind {
    /// Bytes produced per second.
    Produce,
    /// Bytes fetched per second.
    Fetch,
    /// Broker thread time, as a percentage of one thread.
    Request,
    /// Partitions created or deleted per second.
    Mutation,
}

impl QuotaKind {
    /// All quota types that apply to users and client ids.
    pub const ALL: [Self; 4] = [Self::Produce, Self::Fetch, Self::Request, Self::Mutation];

    /// Kafka's config key for this quota.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Request => "request_percentage",
            Self::Mutation => "controller_mutation_rate",
        }
    }
}

/// The config key of the IP quota: new connections per second.
pub const CONNECTION_RATE: &str = "connection_creation_rate";

/// Tracks the time up to which one quota is used.
#[derive(Debug, Default)]
pub struct QuotaMeter(Mutex<Usage>);

#[derive(Debug, Default)]
struct Usage {
    until_ns: u64,
    /// The rate at which `until_ns` was calculated.
    rate: f64,
}

impl QuotaMeter {
    /// Charges `amount` against a quota of `rate` per second, and returns the throttle time in milliseconds.
    pub fn spend(&self, now_ms: u64, amount: f64, rate: f64, burst_ms: u64) -> u64 {
        let now = now_ms.saturating_mul(NS_PER_MS);
        let mut usage = self.at_rate(now, rate);
        usage.until_ns = usage.until_ns.max(now).saturating_add(cost_ns(amount, rate));
        ahead_ms(usage.until_ns, now, burst_ms)
    }

    /// Charges `amount` only if that causes no throttling. Otherwise returns the time to wait, in milliseconds.
    pub fn try_spend(&self, now_ms: u64, amount: f64, rate: f64, burst_ms: u64) -> Result<(), u64> {
        let now = now_ms.saturating_mul(NS_PER_MS);
        let mut usage = self.at_rate(now, rate);
        let until_ns = usage.until_ns.max(now).saturating_add(cost_ns(amount, rate));
        match ahead_ms(until_ns, now, burst_ms) {
            0 => {
                usage.until_ns = until_ns;
                Ok(())
            }
            wait_ms => Err(wait_ms),
        }
    }

    /// Returns the current throttle time, in milliseconds.
    pub fn debt_ms(&self, now_ms: u64, rate: f64, burst_ms: u64) -> u64 {
        let now = now_ms.saturating_mul(NS_PER_MS);
        ahead_ms(self.at_rate(now, rate).until_ns, now, burst_ms)
    }

    /// Whether the meter has no outstanding usage, so that it can be dropped or replaced.
    pub fn is_idle(&self, now_ms: u64) -> bool {
        self.lock().until_ns <= now_ms.saturating_mul(NS_PER_MS)
    }

    /// Locks the meter and converts its debt if `rate` is higher than the last one.
    fn at_rate(&self, now: u64, rate: f64) -> MutexGuard<'_, Usage> {
        let mut usage = self.lock();
        if usage.rate < rate && now < usage.until_ns {
            let debt = amount_of(usage.until_ns.saturating_sub(now), usage.rate);
            usage.until_ns = now.saturating_add(cost_ns(debt, rate));
        }
        usage.rate = rate;
        usage
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[expect(clippy::cast_precision_loss, reason = "nanoseconds do not matter in a debt of months")]
fn amount_of(time_ns: u64, rate: f64) -> f64 {
    time_ns as f64 / NS_PER_S * rate
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "float casts saturate, and amounts and rates are not negative"
)]
fn cost_ns(amount: f64, rate: f64) -> u64 {
    (amount / rate * NS_PER_S) as u64
}

/// Returns how far `until` is beyond `now` plus the burst allowance, in milliseconds, rounded up.
fn ahead_ms(until: u64, now: u64, burst_ms: u64) -> u64 {
    until.saturating_sub(now).saturating_sub(burst_ms.saturating_mul(NS_PER_MS)).div_ceil(NS_PER_MS)
}

/// Returns the quota entities that match a client, in Kafka's order of precedence. The first one that has a quota
/// applies.
pub fn matching_entities(user: &str, client_id: &str) -> [QuotaEntity; 8] {
    let named = |name: &str| Some(crate::QuotaName::from(Some(name)));
    let default = || Some(crate::QuotaName::Default);
    let entity = |user, client_id| QuotaEntity { user, client_id, ip: None };
    [
        entity(named(user), named(client_id)),
        entity(named(user), default()),
        entity(named(user), None),
        entity(default(), named(client_id)),
        entity(default(), default()),
        entity(default(), None),
        entity(None, named(client_id)),
        entity(None, default()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_second_burst_is_allowed_and_further_usage_is_throttled() {
        let meter = QuotaMeter::default();
        let spend = |now, amount| meter.spend(now, amount, 1_000.0, BURST_MS);
        assert_eq!((spend(5_000, 10_000.0), spend(5_000, 500.0)), (0, 500));
        assert_eq!((spend(5_500, 0.0), spend(5_500, 1.0), spend(15_501, 1.0)), (0, 1, 0));
        assert_eq!(
            (meter.debt_ms(5_500, 1_000.0, BURST_MS), meter.is_idle(15_500), meter.is_idle(15_502)),
            (2, false, true)
        );
    }

    #[test]
    fn a_raised_rate_shortens_the_debt_and_a_lowered_rate_keeps_it() {
        let meter = QuotaMeter::default();
        assert_eq!(meter.spend(0, 900_000.0, 1_000.0, BURST_MS), 890_000);
        assert_eq!(meter.debt_ms(0, 2_000.0, BURST_MS), 440_000);
        assert_eq!(meter.debt_ms(0, 10.0, BURST_MS), 440_000);
        assert_eq!(meter.spend(0, 10.0, 10.0, BURST_MS), 441_000);
        assert_eq!(meter.debt_ms(0, 1e8, BURST_MS), 0);
    }

    #[test]
    fn amount_over_the_quota_is_not_charged() {
        let meter = QuotaMeter::default();
        let spend = |now, amount| meter.try_spend(now, amount, 10.0, BURST_MS);
        assert_eq!((spend(0, 60.0), spend(0, 60.0), spend(0, 40.0)), (Ok(()), Err(2_000), Ok(())));
        assert_eq!((spend(0, 1.0), spend(100, 1.0)), (Err(100), Ok(())));
    }

    /// As with Kafka's windows, a client that honors its throttle times gets the configured rate over any period, plus
    /// the ten-second burst.
    #[test]
    fn client_that_honors_throttling_gets_the_configured_rate() {
        for chunk in [1.0, 130.0, 5_000.0, 90_000.0] {
            let (meter, mut now, mut amount) = (QuotaMeter::default(), 0_u64, 0.0);
            while now < 100_000 {
                amount += chunk;
                now += meter.spend(now, chunk, 1_000.0, BURST_MS);
            }
            let allowed = 10_000.0 + f64::from(u32::try_from(now).unwrap());
            assert!((amount - allowed).abs() <= chunk.max(2_000.0), "{chunk}: {amount} of {allowed}");
        }
    }
}
