//! Finds the highest rate at which the backlog does not grow.
//!
//! Short trials multiply the rate until one fails, and then bisect. The lowest failed rate is tried once more, because a
//! cold broker or a stall may have failed it. The measurement then checks the result for longer, and lowers it if needed.

use std::time::Duration;

use serde::Serialize;

use crate::measure::{Load, Measurement, Phase, Window, measure};
use crate::plan::{Plan, RATE_MAX};

const TRIAL_DURATION: Duration = Duration::from_secs(3);
/// The rate of the first trial.
const FIRST_BYTES_PER_S: u64 = 1024 * 1024;
/// The factor between trials until one has passed and one has failed.
const GROWTH: u64 = 4;
/// The search ends once the passed and the failed rate differ by at most this fraction.
const PRECISION_DIVISOR: u64 = 20;
const TRIALS_MAX: usize = 40;
/// The measurements after the search. Each is at least a tenth below the previous one.
const MEASUREMENTS_MAX: usize = 5;

/// A rate that the search has tried.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Trial {
    /// The rate of the schedule.
    pub offered_records_per_second: u64,
    /// The rate of records that were read.
    pub consumed_records_per_second: u64,
    /// The length of the trial.
    pub duration_ms: u64,
    /// Whether the backlog did not grow.
    pub is_sustained: bool,
    /// The share of the time in which the tool's busiest producer or consumer did not wait for the cluster.
    pub tool_busy_percent: u64,
}

impl Trial {
    fn of(measurement: &Measurement) -> Option<Self> {
        Some(Self {
            offered_records_per_second: measurement.offered_records_per_second,
            consumed_records_per_second: measurement.total.consumed_records_per_second,
            duration_ms: measurement.total.duration_ms,
            is_sustained: measurement.is_sustained?,
            tool_busy_percent: measurement.tool_busy_percent,
        })
    }
}

/// Returns the trials, and the last measurement unless the run stopped before it.
pub(crate) fn highest_rate(load: &mut dyn Load, plan: &Plan) -> (Vec<Trial>, Option<Measurement>) {
    let mut trials = Vec::new();
    let mut next = Some(FIRST_BYTES_PER_S.div_ceil(plan.record_bytes as u64));
    while let Some(rate) = next {
        let window = Window { warm_up: Duration::ZERO, duration: TRIAL_DURATION, ..plan.window(rate) };
        let trial = measure(load, window, Some(Phase::Searching(rate))).as_ref().and_then(Trial::of);
        let Some(trial) = trial else { return (trials, None) };
        trials.push(trial);
        next = next_rate(&trials).filter(|_| trials.len() < TRIALS_MAX);
    }
    let (mut rate, trial_count) = (highest_passed(&trials).max(1), trials.len());
    loop {
        let measurement = measure(load, plan.window(rate), None);
        let failed = measurement.as_ref().and_then(Trial::of).filter(|trial| !trial.is_sustained);
        let has_next = rate > 1 && trials.len() + 1 < trial_count + MEASUREMENTS_MAX && !load.is_stopped();
        let Some(failed) = failed.filter(|_| has_next) else { return (trials, measurement) };
        trials.push(failed);
        rate = (failed.consumed_records_per_second * 19 / 20).clamp(rate / 2, rate * 9 / 10);
    }
}

fn highest_passed(trials: &[Trial]) -> u64 {
    trials
        .iter()
        .filter(|trial| trial.is_sustained)
        .map(|trial| trial.offered_records_per_second)
        .max()
        .unwrap_or(0)
}

/// Returns the rate of the next trial, or `None` if the search has ended.
fn next_rate(trials: &[Trial]) -> Option<u64> {
    let passed = highest_passed(trials);
    let above = || trials.iter().map(|trial| trial.offered_records_per_second).filter(|rate| passed < *rate);
    let Some(failed) = above().min() else {
        return (passed < RATE_MAX).then(|| RATE_MAX.min(passed * GROWTH));
    };
    if failed - passed <= (passed / PRECISION_DIVISOR).max(1) {
        return (above().filter(|rate| *rate == failed).count() == 1).then_some(failed);
    }
    Some(if passed == 0 { failed / GROWTH } else { (passed * failed).isqrt() }.max(passed + 1))
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::Compression;

    use super::*;
    use crate::measure::tests::{Model, seconds};

    fn search(mut model: Model) -> (Vec<Trial>, Option<Measurement>) {
        let plan = Plan {
            producer_count: 1,
            consumer_count: 1,
            record_bytes: 1024,
            batch_bytes: 1024,
            linger: Duration::ZERO,
            compression: Compression::None,
            rate: None,
            backlog_bytes: 0,
            warm_up: seconds(5),
            duration: seconds(20),
            timeout: seconds(10),
            stall_max: seconds(120),
        };
        highest_rate(&mut model, &plan)
    }

    /// Checks that the result is sustained and at most a tenth below `capacity`. Returns the number of trials.
    #[track_caller]
    fn expect_found(model: Model, capacity: u64) -> usize {
        let (trials, measurement) = search(model);
        let measurement = measurement.unwrap();
        let rate = measurement.offered_records_per_second;
        assert!(
            (capacity * 89 / 100..=capacity * 101 / 100).contains(&rate),
            "{rate} of {capacity}: {trials:#?}"
        );
        assert_eq!(measurement.is_sustained, Some(true));
        trials.len()
    }

    #[test]
    fn capacities_of_any_magnitude_are_found_in_few_trials() {
        for capacity in [40, 900, 1_024, 5_000, 77_000, 260_000, 3_000_000] {
            let trial_count = expect_found(Model::new(move |_| capacity), capacity);
            assert!(trial_count <= 14, "{trial_count} trials for {capacity}");
        }
    }

    #[test]
    fn a_distant_cluster_is_not_taken_for_a_slow_one() {
        let mut model = Model::new(|_| 50_000);
        model.read_delay = Duration::from_millis(500);
        expect_found(model, 50_000);
    }

    #[test]
    fn a_stall_in_one_trial_does_not_limit_the_search() {
        expect_found(Model::with_stall(300_000, seconds(4)..seconds(8)), 300_000);
    }

    #[test]
    fn a_rate_that_only_lasts_for_the_trials_is_lowered() {
        expect_found(Model::new(|now| if now < seconds(45) { 100_000 } else { 60_000 }), 60_000);
    }

    #[test]
    fn a_cluster_that_keeps_slowing_down_ends_the_search_without_a_sustained_rate() {
        let (trials, measurement) =
            search(Model::new(|now| (100_000_000 >> (now.as_secs() / 10).min(20)).max(100)));
        assert!(trials.len() < TRIALS_MAX + MEASUREMENTS_MAX);
        assert_eq!(measurement.unwrap().is_sustained, Some(false));
    }

    #[test]
    fn a_stopped_search_has_no_measurement() {
        let mut model = Model::new(|_| 100_000);
        model.stop_at = seconds(8);
        let (trials, measurement) = search(model);
        assert_eq!((trials.len(), measurement.is_none()), (2, true));
    }
}
