//! Offers one rate, and measures what the cluster makes of it.

#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use serde::Serialize;

use crate::latency::{Histograms, Latency};
use crate::schedule::{Schedule, count_in, millis, rate_of};

/// The time between samples of the backlog.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The time for the producers to notice a new schedule.
const LEAD_TIME: Duration = Duration::from_millis(50);
/// The length of a report's intervals, or a multiple of it if there would be more than `INTERVALS_MAX`.
const INTERVAL_S: u64 = 10;
const INTERVALS_MAX: u64 = 360;
/// A sustained rate's backlog may grow by the records of this time, and of this fraction of the measurement.
const GROWTH_ALLOWED: Duration = Duration::from_millis(20);
const GROWTH_DIVISOR: u32 = 300;
/// The consumers have caught up once their backlog is within the records of this time of what it was before their pause.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(100);
/// A run that ends early omits the records in flight. They are those of the median latency, and at most of this much more.
const IN_FLIGHT_EXTRA_MS: f64 = 100.0;

/// What a run is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It waits for the topic's leaders, or for a first record of each producer in each partition.
    Preparing,
    /// It tries this rate.
    Searching(u64),
    /// It offers this rate without measuring.
    WarmingUp(u64),
    /// The consumers pause until this many more records are written.
    BuildingBacklog(u64),
    /// It measures, for this much longer.
    Measuring(Duration),
    /// The consumers read the remaining records.
    Verifying,
}

/// The records since the start of the run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) acknowledged: u64,
    pub(crate) read: u64,
}

/// Producers and consumers at work. Times count from the start of the run.
pub(crate) trait Load {
    /// Returns the time and the counts.
    fn sample(&self) -> (Duration, Counts);
    /// Returns whether the run has failed or was interrupted.
    fn is_stopped(&self) -> bool;
    /// Starts a schedule after a drain, or changes the end of the current one.
    fn offer(&mut self, schedule: Schedule);
    /// Discards the latencies so far, and records those of the records that are due from `start` on.
    fn record_from(&mut self, start: Duration);
    /// Returns the latencies since the last call.
    fn take_histograms(&mut self) -> Histograms;
    /// Returns the share of the time since the last call in which the busiest producer or consumer did not wait.
    fn take_busy_percent(&mut self) -> u64;
    fn pause_consumers(&mut self, is_paused: bool);
    /// Waits until a time, unless the run stops first.
    fn wait(&mut self, until: Duration, phase: Phase);
    /// Waits until the sent records are acknowledged and read. The schedule has ended, or the run has stopped.
    fn drain(&mut self, phase: Phase);
}

/// What to measure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) rate: u64,
    pub(crate) record_bytes: u64,
    pub(crate) warm_up: Duration,
    pub(crate) backlog_count: u64,
    pub(crate) duration: Duration,
}

/// The throughput and latency of a period.
#[derive(Clone, Debug, Serialize)]
pub struct Interval {
    /// Its start, since the start of the measurement.
    pub start_ms: u64,
    /// Its length.
    pub duration_ms: u64,
    /// The rate of acknowledged records.
    pub produced_records_per_second: u64,
    /// The uncompressed size of their values.
    pub produced_bytes_per_second: u64,
    /// The rate of records that were read.
    pub consumed_records_per_second: u64,
    /// The uncompressed size of their values.
    pub consumed_bytes_per_second: u64,
    /// The records that were due but not read at its end.
    pub backlog_count: u64,
    /// The latencies of the records that were acknowledged or read in it. The last period includes the records in flight.
    pub latency: Latency,
}

/// The result of offering one rate.
#[derive(Clone, Debug, Serialize)]
pub struct Measurement {
    /// The rate of the schedule.
    pub offered_records_per_second: u64,
    /// Whether the backlog did not grow, or `None` if the run ended early.
    pub is_sustained: Option<bool>,
    /// The records that were due, but were not sent before the end. The latencies omit them.
    pub unsent_count: u64,
    /// The records that were due, but were not both acknowledged and read. They include the unsent ones.
    pub untimed_count: u64,
    /// The time in which the consumers caught up after their pause, or `None` if they did not pause or catch up.
    pub catch_up_ms: Option<u64>,
    /// The share of the time in which the tool's busiest producer or consumer did not wait for the cluster.
    pub tool_busy_percent: u64,
    /// The whole measurement.
    #[serde(flatten)]
    pub total: Interval,
    /// Its parts.
    pub intervals: Vec<Interval>,
}

impl Measurement {
    /// Returns whether the latencies omit more records than are usually in flight, as after an end during a stall.
    pub fn omits_delayed_records(&self) -> bool {
        let usual_ms = self.total.latency.end_to_end.map_or(0.0, |it| it.p50_ms) + IN_FLIGHT_EXTRA_MS;
        count_in(Duration::from_secs_f64(usual_ms / 1_000.0), self.offered_records_per_second)
            < self.untimed_count
    }
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    time: Duration,
    counts: Counts,
    backlog_count: u64,
}

/// Compares the smallest backlog in the second fifth of a measurement with that in the last fifth. So neither a constant
/// latency nor a short stall counts as growth.
#[derive(Debug, Default)]
struct Trend {
    early: Option<u64>,
    late: Option<u64>,
}

impl Trend {
    fn add(&mut self, elapsed: Duration, backlog_count: u64, duration: Duration) {
        let lower = |least: &mut Option<u64>| *least = Some(least.unwrap_or(u64::MAX).min(backlog_count));
        let fifth = duration / 5;
        if fifth * 4 <= elapsed {
            lower(&mut self.late);
        } else if fifth <= elapsed && (elapsed <= fifth * 2 || self.early.is_none()) {
            lower(&mut self.early);
        }
    }

    fn is_sustained(&self, window: Window) -> bool {
        let allowed = count_in(GROWTH_ALLOWED + window.duration / GROWTH_DIVISOR, window.rate);
        self.late.is_some_and(|late| late <= self.early.unwrap_or(0) + allowed)
    }
}

/// Measures a window, and drains the load. Returns `None` if the run stops before the measurement starts. `label`
/// replaces the phases in the progress.
pub(crate) fn measure(load: &mut dyn Load, window: Window, label: Option<Phase>) -> Option<Measurement> {
    let (now, before) = load.sample();
    let mut schedule = Schedule { start: now + LEAD_TIME, end: Duration::MAX, rate: window.rate };
    let sample = |load: &dyn Load, schedule: Schedule| {
        let (time, counts) = load.sample();
        Sample {
            time,
            counts,
            backlog_count: schedule.count_before(time).saturating_sub(counts.read - before.read),
        }
    };
    let mut start = schedule.start + window.warm_up;
    let begin = |load: &mut dyn Load, schedule: &mut Schedule, start: Duration| {
        schedule.end = start + window.duration;
        load.record_from(start);
        load.offer(*schedule);
    };
    if window.backlog_count == 0 {
        begin(load, &mut schedule, start);
    } else {
        load.offer(schedule);
    }
    load.wait(start, label.unwrap_or(Phase::WarmingUp(window.rate)));
    let mut caught_up_count = None;
    if window.backlog_count > 0 {
        caught_up_count =
            Some(sample(load, schedule).backlog_count + count_in(CAUGHT_UP_WITHIN, window.rate));
        start = build_backlog(load, window.backlog_count);
        begin(load, &mut schedule, start);
    }
    if load.is_stopped() {
        load.drain(Phase::Verifying);
        return None;
    }

    load.take_busy_percent();
    let first = sample(load, schedule);
    let length = Duration::from_secs(
        millis(window.duration).div_ceil(1_000 * INTERVAL_S * INTERVALS_MAX) * INTERVAL_S,
    );
    let (mut last, mut interval_first, mut interval_end) = (first, first, start + length);
    let (mut trend, mut total, mut intervals, mut catch_up) =
        (Trend::default(), Histograms::default(), Vec::new(), None);
    let describe = |from: Sample, to: Sample, histograms: &Histograms| {
        interval(first.time, from, to, histograms, window)
    };
    while last.time < schedule.end && !load.is_stopped() {
        if interval_end <= last.time {
            let histograms = load.take_histograms();
            intervals.push(describe(interval_first, last, &histograms));
            total.add(&histograms);
            (interval_first, interval_end) = (last, interval_end + length);
        }
        let phase = label.unwrap_or(Phase::Measuring(schedule.end.saturating_sub(last.time)));
        load.wait((last.time + SAMPLE_INTERVAL).min(schedule.end), phase);
        last = sample(load, schedule);
        let elapsed = last.time.saturating_sub(start);
        trend.add(elapsed, last.backlog_count, window.duration);
        if caught_up_count.is_some_and(|count| last.backlog_count <= count) {
            catch_up.get_or_insert(elapsed);
        }
    }
    let is_sustained = (schedule.end <= last.time).then(|| trend.is_sustained(window));
    let tool_busy_percent = load.take_busy_percent();

    load.drain(label.unwrap_or(Phase::Verifying));
    let histograms = load.take_histograms();
    intervals.push(describe(interval_first, last, &histograms));
    total.add(&histograms);
    let (due_count, after) = (schedule.count_before(last.time), load.sample().1);
    let timed_count = (after.acknowledged - before.acknowledged).min(after.read - before.read);
    Some(Measurement {
        offered_records_per_second: window.rate,
        is_sustained,
        unsent_count: due_count.saturating_sub(after.sent - before.sent),
        untimed_count: due_count.saturating_sub(timed_count),
        catch_up_ms: catch_up.map(millis),
        tool_busy_percent,
        total: describe(first, last, &total),
        intervals,
    })
}

/// Pauses the consumers until `count` more records are acknowledged, and returns the time at which they continue.
fn build_backlog(load: &mut dyn Load, count: u64) -> Duration {
    load.pause_consumers(true);
    let target = load.sample().1.acknowledged.saturating_add(count);
    loop {
        let (now, counts) = load.sample();
        if target <= counts.acknowledged || load.is_stopped() {
            load.pause_consumers(false);
            return now;
        }
        load.wait(now + SAMPLE_INTERVAL, Phase::BuildingBacklog(target - counts.acknowledged));
    }
}

fn interval(start: Duration, from: Sample, to: Sample, histograms: &Histograms, window: Window) -> Interval {
    let span = to.time.saturating_sub(from.time);
    let (produced, consumed) =
        (to.counts.acknowledged - from.counts.acknowledged, to.counts.read - from.counts.read);
    Interval {
        start_ms: millis(from.time.saturating_sub(start)),
        duration_ms: millis(span),
        produced_records_per_second: rate_of(produced, span),
        produced_bytes_per_second: rate_of(produced.saturating_mul(window.record_bytes), span),
        consumed_records_per_second: rate_of(consumed, span),
        consumed_bytes_per_second: rate_of(consumed.saturating_mul(window.record_bytes), span),
        backlog_count: to.backlog_count,
        latency: histograms.latency(),
    }
}
