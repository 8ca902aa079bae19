//! How much of a quota is spent.
//!
//! A request of 500 bytes takes half a second of a quota of 1,000 bytes a second. A meter is the time until which the quota is spent: each
//! request moves it on from there, or from now where it lies in the past. Kafka averages over ten windows of one second, which lets a
//! client spend ten seconds at once after a rest; so here what lies further ahead than that is how long the client has to wait.
//!
//! If the rate is raised, the debt is converted to the new rate: 900 s at 1 kB/s become 9 ms at 100 MB/s. If it is lowered, the time
//! stays the same, so that a client is not charged again for bytes that were within its quota.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::QuotaEntity;

/// How much of the future may be spent of rates of bytes and of time, in milliseconds (`quota.window.num` − 1 windows).
pub const BURST_MS: u64 = 10_000;
/// The same for changes of the metadata (`controller.quota.window.num` windows).
pub const MUTATION_BURST_MS: u64 = 11_000;

const NS_PER_MS: u64 = 1_000_000;
const NS_PER_S: f64 = 1e9;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaKind {
    /// Bytes written, in a second.
    Produce,
    /// Bytes read, in a second.
    Fetch,
    /// Time on the broker's threads, in hundredths of one thread.
    Request,
    /// Partitions made or deleted, in a second.
    Mutation,
}

impl QuotaKind {
    /// All that users and client ids have.
    pub const ALL: [Self; 4] = [Self::Produce, Self::Fetch, Self::Request, Self::Mutation];

    /// Kafka's name of the quota.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Request => "request_percentage",
            Self::Mutation => "controller_mutation_rate",
        }
    }
}

/// The quota of addresses: connections that are opened in a second.
pub const CONNECTION_RATE: &str = "connection_creation_rate";

/// The time until which a quota is spent.
#[derive(Debug, Default)]
pub struct QuotaMeter(Mutex<Spent>);

#[derive(Debug, Default)]
struct Spent {
    until_ns: u64,
    /// The rate at which `until_ns` was calculated.
    rate: f64,
}

impl QuotaMeter {
    /// Spends `amount` of `rate` in a second. Says how long the client has to wait, in milliseconds.
    pub fn spend(&self, now_ms: u64, amount: f64, rate: f64, burst_ms: u64) -> u64 {
        let now = now_ms.saturating_mul(NS_PER_MS);
        let mut spent = self.at_rate(now, rate);
        spent.until_ns = spent.until_ns.max(now).saturating_add(cost_ns(amount, rate));
        ahead_ms(spent.until_ns, now, burst_ms)
    }

    /// Spends it if the client need not wait for it; otherwise says how long it has to.
    pub fn spend_if_free(&self, now_ms: u64, amount: f64, rate: f64, burst_ms: u64) -> Result<(), u64> {
        let now = now_ms.saturating_mul(NS_PER_MS);
        let mut spent = self.at_rate(now, rate);
        let until_ns = spent.until_ns.max(now).saturating_add(cost_ns(amount, rate));
        match ahead_ms(until_ns, now, burst_ms) {
            0 => {
                spent.until_ns = until_ns;
                Ok(())
            }
            wait_ms => Err(wait_ms),
        }
    }

    /// How long a client has to wait that has spent more than it may, in milliseconds.
    pub fn debt_ms(&self, now_ms: u64, rate: f64, burst_ms: u64) -> u64 {
        let now = now_ms.saturating_mul(NS_PER_MS);
        ahead_ms(self.at_rate(now, rate).until_ns, now, burst_ms)
    }

    /// Whether nothing is spent, so that another meter may take its place.
    pub fn is_free(&self, now_ms: u64) -> bool {
        self.lock().until_ns <= now_ms.saturating_mul(NS_PER_MS)
    }

    /// Locks the meter and converts its debt if `rate` is higher than the last one.
    fn at_rate(&self, now: u64, rate: f64) -> MutexGuard<'_, Spent> {
        let mut spent = self.lock();
        if spent.rate < rate && now < spent.until_ns {
            let debt = amount_of(spent.until_ns.saturating_sub(now), spent.rate);
            spent.until_ns = now.saturating_add(cost_ns(debt, rate));
        }
        spent.rate = rate;
        spent
    }

    fn lock(&self) -> MutexGuard<'_, Spent> {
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
    reason = "a cast from a float stops at the ends of the integer, and amounts and rates are not negative"
)]
fn cost_ns(amount: f64, rate: f64) -> u64 {
    (amount / rate * NS_PER_S) as u64
}

/// How far `until` lies beyond what may be spent ahead of `now`, in milliseconds and rounded up.
fn ahead_ms(until: u64, now: u64, burst_ms: u64) -> u64 {
    until.saturating_sub(now).saturating_sub(burst_ms.saturating_mul(NS_PER_MS)).div_ceil(NS_PER_MS)
}

/// The entities whose quota a client's may be, the first one with a quota counting, as in Kafka.
pub fn entities_of(user: &str, client_id: &str) -> [QuotaEntity; 8] {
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
    fn ten_seconds_may_be_spent_at_once_and_no_more_than_the_rate_after_that() {
        let meter = QuotaMeter::default();
        let spend = |now, amount| meter.spend(now, amount, 1_000.0, BURST_MS);
        assert_eq!((spend(5_000, 10_000.0), spend(5_000, 500.0)), (0, 500));
        assert_eq!((spend(5_500, 0.0), spend(5_500, 1.0), spend(15_501, 1.0)), (0, 1, 0));
        assert_eq!(
            (meter.debt_ms(5_500, 1_000.0, BURST_MS), meter.is_free(15_500), meter.is_free(15_502)),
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
    fn what_does_not_fit_is_not_spent() {
        let meter = QuotaMeter::default();
        let spend = |now, amount| meter.spend_if_free(now, amount, 10.0, BURST_MS);
        assert_eq!((spend(0, 60.0), spend(0, 60.0), spend(0, 40.0)), (Ok(()), Err(2_000), Ok(())));
        assert_eq!((spend(0, 1.0), spend(100, 1.0)), (Err(100), Ok(())));
    }

    /// Whoever waits as it is told gets the rate, over any time, and ten seconds of it before; so it is with Kafka's windows.
    #[test]
    fn who_waits_as_told_gets_the_rate() {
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
