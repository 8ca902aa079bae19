//! The times at which records are due. They do not depend on the cluster, so a stall counts for each record that it delays.

use std::time::Duration;

const SECOND_NS: u128 = 1_000_000_000;

/// Evenly spaced records. Times count from the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub(crate) start: Duration,
    /// No record is due at this time or later.
    pub(crate) end: Duration,
    /// The records per second.
    pub(crate) rate: u64,
}

impl Schedule {
    /// Returns when a record is due, or `None` if it is beyond the end.
    pub(crate) fn time_of(&self, index: u64) -> Option<Duration> {
        let ns = (u128::from(index) * SECOND_NS).checked_div(self.rate.into())?;
        Some(self.start + Duration::from_nanos(ns.try_into().ok()?)).filter(|time| *time < self.end)
    }

    /// Returns the number of records that are due before `time`.
    pub(crate) fn count_before(&self, time: Duration) -> u64 {
        count_in(time.min(self.end).saturating_sub(self.start), self.rate)
    }
}

/// Returns the number of records in `span` at `rate` per second, rounded up.
pub(crate) fn count_in(span: Duration, rate: u64) -> u64 {
    span.as_nanos().saturating_mul(rate.into()).div_ceil(SECOND_NS).try_into().unwrap_or(u64::MAX)
}

/// Returns the records per second, rounded.
pub(crate) fn rate_of(count: u64, span: Duration) -> u64 {
    let ns = span.as_nanos().max(1);
    ((u128::from(count) * SECOND_NS + ns / 2) / ns).try_into().unwrap_or(u64::MAX)
}

pub(crate) fn millis(span: Duration) -> u64 {
    span.as_millis().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn micros(span: Duration) -> u64 {
    span.as_micros().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_equals_the_number_of_records_that_have_a_time() {
        for rate in [0, 1, 3, 7, 1_000, 33_333] {
            let schedule =
                Schedule { start: Duration::from_secs(5), end: Duration::from_millis(7_300), rate };
            let timed = (0..).map_while(|index| schedule.time_of(index)).count();
            assert_eq!(timed as u64, schedule.count_before(Duration::MAX), "{rate}");
            assert_eq!(timed as u64, (rate * 23).div_ceil(10));
        }
    }
}
