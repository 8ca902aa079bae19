//! Measures a model of a cluster in virtual time.

use std::collections::VecDeque;
use std::ops::Range;

use super::*;
use crate::payload::Times;
use crate::schedule::micros;

const STEP: Duration = Duration::from_millis(10);

pub(crate) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// A cluster that acknowledges records at a limited rate, and a consumer that reads them after a fixed time.
pub(crate) struct Model {
    /// The records per second at each time.
    capacity: Box<dyn Fn(Duration) -> u64>,
    pub(crate) read_delay: Duration,
    pub(crate) stop_at: Duration,
    /// The records that the producer's buffer holds.
    buffer_count: u64,
    /// Whether to time each record, which takes long at high rates.
    is_timed: bool,
    now: Duration,
    counts: Counts,
    schedule: Schedule,
    next_index: u64,
    /// The unused capacity, in hundredths of a record.
    credit: u64,
    buffered: VecDeque<Times>,
    /// When records become readable, and how many.
    written: VecDeque<(Duration, u64)>,
    is_paused: bool,
    recorded_from: Duration,
    histograms: Histograms,
}

impl Model {
    pub(crate) fn new(capacity: impl Fn(Duration) -> u64 + 'static) -> Self {
        Self {
            capacity: Box::new(capacity),
            read_delay: Duration::ZERO,
            stop_at: Duration::MAX,
            buffer_count: 100_000,
            is_timed: false,
            now: Duration::ZERO,
            counts: Counts::default(),
            schedule: Schedule::default(),
            next_index: 0,
            credit: 0,
            buffered: VecDeque::new(),
            written: VecDeque::new(),
            is_paused: false,
            recorded_from: Duration::MAX,
            histograms: Histograms::default(),
        }
    }

    pub(crate) fn with_stall(capacity: u64, stall: Range<Duration>) -> Self {
        Self::new(move |now| if stall.contains(&now) { 0 } else { capacity })
    }

    fn step(&mut self) {
        let is_sending = self.now < self.schedule.end && !self.is_stopped();
        self.now += STEP;
        let due = if is_sending { self.schedule.count_before(self.now) - self.next_index } else { 0 };
        let sent = due.min(self.buffer_count - (self.counts.sent - self.counts.acknowledged));
        if self.is_timed {
            self.buffered.extend((self.next_index..self.next_index + sent).map(|index| Times {
                scheduled_us: micros(self.schedule.time_of(index).unwrap()),
                sent_us: micros(self.now),
            }));
        }
        self.next_index += sent;
        self.counts.sent += sent;
        self.credit = self.credit % 100 + (self.capacity)(self.now);
        let acknowledged = (self.credit / 100).min(self.counts.sent - self.counts.acknowledged);
        self.counts.acknowledged += acknowledged;
        let timed_count = self.buffered.len().min(acknowledged.try_into().unwrap());
        for times in self.buffered.drain(..timed_count) {
            if micros(self.recorded_from) <= times.scheduled_us {
                self.histograms.publish.record(times, micros(self.now));
            }
        }
        self.written.push_back((self.now + self.read_delay, acknowledged));
        // The consumer is at most five times as fast as the producer.
        for _ in 0..if self.is_paused { 0 } else { 5 } {
            self.counts.read +=
                self.written.pop_front_if(|(time, _)| *time <= self.now).map_or(0, |(_, count)| count);
        }
    }
}

impl Load for Model {
    fn sample(&self) -> (Duration, Counts) {
        (self.now, self.counts)
    }

    fn is_stopped(&self) -> bool {
        self.stop_at <= self.now
    }

    fn offer(&mut self, schedule: Schedule) {
        if std::mem::replace(&mut self.schedule, schedule).start != schedule.start {
            self.next_index = 0;
        }
    }

    fn record_from(&mut self, start: Duration) {
        (self.recorded_from, self.histograms) = (start, Histograms::default());
    }

    fn take_histograms(&mut self) -> Histograms {
        std::mem::take(&mut self.histograms)
    }

    fn take_busy_percent(&mut self) -> u64 {
        0
    }

    fn pause_consumers(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    fn wait(&mut self, until: Duration, _: Phase) {
        while self.now < until && !self.is_stopped() {
            self.step();
        }
    }

    fn drain(&mut self, _: Phase) {
        while self.counts.read < self.counts.sent && !self.is_stopped() {
            self.step();
        }
    }
}

fn window(rate: u64, duration_s: u64) -> Window {
    Window { rate, record_bytes: 100, warm_up: seconds(2), backlog_count: 0, duration: seconds(duration_s) }
}

#[test]
fn a_stall_counts_for_every_record_that_it_delays() {
    let mut model =
        Model { buffer_count: 20, is_timed: true, ..Model::with_stall(10_000, seconds(15)..seconds(18)) };
    let measured = measure(&mut model, window(1_000, 30), None).unwrap();
    let latency = measured.total.latency;
    let (scheduled, sent) = (latency.publish.unwrap(), latency.publish_from_send.unwrap());
    assert_eq!(
        (scheduled.record_count, measured.is_sustained, measured.unsent_count),
        (30_000, Some(true), 0)
    );
    // A tenth of the records is due during the stall, but only the 20 in the buffer were sent before it.
    assert!((2_700.0..3_100.0).contains(&scheduled.p99_ms), "{scheduled:?}");
    assert!(sent.p999_ms < 20.0 && 2_900.0 < sent.max_ms, "{sent:?}");
    let has_stall = measured.intervals.iter().map(|it| 100.0 < it.latency.publish.unwrap().max_ms);
    assert_eq!(has_stall.collect::<Vec<_>>(), [false, true, false]);
}

#[test]
fn a_rate_above_the_capacity_reports_what_was_achieved_and_what_was_not_sent() {
    let mut model = Model { buffer_count: 500, ..Model::new(|_| 1_000) };
    let measured = measure(&mut model, window(1_500, 10), None).unwrap();
    let total = &measured.total;
    assert_eq!((total.produced_records_per_second, total.produced_bytes_per_second), (1_000, 100_000));
    assert_eq!(
        (measured.is_sustained, total.backlog_count, measured.unsent_count),
        (Some(false), 6_000, 5_510)
    );
}

#[test]
fn a_constant_latency_is_sustained_and_one_percent_too_much_is_not() {
    for (rate, is_sustained) in [(10_000, true), (10_100, false)] {
        let mut model = Model { read_delay: Duration::from_millis(400), ..Model::new(|_| 10_000) };
        assert_eq!(measure(&mut model, window(rate, 20), None).unwrap().is_sustained, Some(is_sustained));
    }
}

#[test]
fn consumers_catch_up_with_a_backlog_during_the_measurement() {
    let catch_up_ms = |duration_s| {
        let window = Window { backlog_count: 20_000, ..window(1_000, duration_s) };
        measure(&mut Model::new(|_| 10_000), window, None).unwrap().catch_up_ms
    };
    assert_eq!([catch_up_ms(10), catch_up_ms(3)], [Some(5_000), None]);
}

#[test]
fn a_long_measurement_has_longer_intervals() {
    let measured = measure(&mut Model::new(|_| 100), window(10, 3_700), None).unwrap();
    assert_eq!((measured.intervals.len(), measured.intervals[0].duration_ms), (185, 20_000));
}

#[test]
fn a_stopped_measurement_has_its_figures_but_no_verdict() {
    let stopped = |at| measure(&mut Model { stop_at: at, ..Model::new(|_| 1_000) }, window(100, 60), None);
    assert!(stopped(seconds(1)).is_none());
    let measured = stopped(Duration::from_millis(7_050)).unwrap();
    assert_eq!((measured.is_sustained, measured.total.duration_ms), (None, 5_000));
}

#[test]
fn a_measurement_that_stops_during_a_stall_omits_the_delayed_records() {
    for (stop_s, expected) in [(9, (0, false)), (14, (401, true)), (20, (0, false))] {
        let mut model =
            Model { stop_at: seconds(stop_s), ..Model::with_stall(1_000, seconds(10)..seconds(15)) };
        let measured = measure(&mut model, window(100, 60), None).unwrap();
        assert_eq!((measured.untimed_count, measured.omits_delayed_records()), expected);
    }
}
