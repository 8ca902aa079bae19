//! Starts the threads of a run, watches their progress, and ends them.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Duration;

use chronik_admin::{AdminError, format_span};
use chronik_client::{Client, Deadline};
use chronik_types::TimestampMs;

use crate::commits::Commits;
use crate::latency::Histograms;
use crate::leaders::{END, LeaderTable};
use crate::ledger::Verification;
use crate::measure::{Counts, Load, Measurement, Phase};
use crate::payload::Payloads;
use crate::plan::Plan;
use crate::schedule::{Schedule, micros, millis, rate_of};
use crate::search::Trial;
use crate::shared::{RETRY_BACKOFF, Shared, WAIT_MAX};
use crate::topic::Topic;
use crate::{Report, consumer, disk_guard, leaders, producer};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The wait before records count as lost at the end of a log. A new leader's high watermark may be behind for a moment.
const LOSS_GRACE: Duration = Duration::from_secs(3);

/// The state of a run in the last second.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The time since it began.
    pub elapsed_ms: u64,
    /// What it is doing.
    pub phase: Phase,
    /// The rate of acknowledged records.
    pub produced_records_per_second: u64,
    /// The rate of records that were read.
    pub consumed_records_per_second: u64,
    /// Whether a record has been skipped, duplicated, reordered or changed so far.
    pub has_faults: bool,
    /// An error that is being retried.
    pub problem: Option<String>,
}

/// The caller's view of a run.
pub trait Observer {
    /// Returns whether to stop the run early.
    fn is_interrupted(&mut self) -> bool;
    /// Receives the state about once a second.
    fn progress(&mut self, progress: &Progress);
    /// Receives a warning on which the user may want to act before the run ends.
    fn warn(&mut self, warning: String);
}

pub(crate) fn thread_error(cause: impl Display) -> AdminError {
    AdminError::Invalid(format!("cannot run the benchmark's threads: {cause}"))
}

/// Starts the producers and consumers, lets `drive` schedule and measure their work, and verifies the records.
pub(crate) fn with_load(
    client: &Client,
    plan: &Plan,
    topic: &Topic,
    now: TimestampMs,
    observer: &mut dyn Observer,
    drive: impl FnOnce(&mut dyn Load) -> (Vec<Trial>, Option<Measurement>),
) -> (Report, Option<AdminError>) {
    let start = Payloads::new(plan.record_bytes).map_err(thread_error);
    let shared =
        match start.and_then(|payloads| Ok((payloads, await_leaders(client, plan, topic, observer)?))) {
            Ok((payloads, Some(logs))) => Shared::new(client, plan, topic, payloads, logs, now),
            Ok((_, None)) => return (Report::default(), None),
            Err(error) => return (Report::default(), Some(error)),
        };
    let shared = &shared;
    let commits: Vec<Commits> = std::iter::repeat_with(Commits::default).take(plan.consumer_count).collect();
    let ((search, measurement), is_at_end) = thread::scope(|scope| {
        let mut load = Threads::new(shared, observer);
        spawn(scope, shared, "bench-leaders", || leaders::run(shared));
        spawn(scope, shared, "bench-disks", || disk_guard::run(shared));
        for (index, commits) in commits.iter().enumerate() {
            load.consumers
                .push(spawn(scope, shared, "bench-consumer", move || consumer::run(shared, index, commits)));
            if let Some(group) = &topic.group {
                spawn(scope, shared, "bench-commits", || commits.run(shared, group));
            }
        }
        for index in 0..plan.producer_count {
            load.producers.push(spawn(scope, shared, "bench-producer", move || producer::run(shared, index)));
        }
        load.drain(Phase::Preparing);
        let results = if load.is_stopped() { (Vec::new(), None) } else { drive(&mut load) };
        (results, load.is_at_end)
    });
    let verification = conclude(shared, is_at_end);
    let mut state = shared.state.lock();
    let (retry_count, commit_count) = (state.retry_count, state.commit_count);
    (Report { search, measurement, verification, retry_count, commit_count }, state.failure.take())
}

/// Returns each partition's leader and end offset once all have one, or `None` after an interrupt.
fn await_leaders(
    client: &Client,
    plan: &Plan,
    topic: &Topic,
    observer: &mut dyn Observer,
) -> Result<Option<(LeaderTable, Vec<i64>)>, AdminError> {
    let (deadline, leaders) = (Deadline::after(plan.stall_max), LeaderTable::new(topic.partition_count));
    while !observer.is_interrupted() {
        let refreshed = leaders.refresh(client, topic, plan.timeout);
        match refreshed
            .and_then(|()| leaders.offsets(client, topic, 0..topic.partition_count, END, plan.timeout))
        {
            Ok(ends) => return Ok(Some((leaders, ends))),
            Err(error) if !error.is_unavailable() || !deadline.pause(RETRY_BACKOFF) => return Err(error),
            Err(error) => observer.progress(&Progress {
                elapsed_ms: millis(plan.stall_max.saturating_sub(deadline.remaining().unwrap_or_default())),
                phase: Phase::Preparing,
                produced_records_per_second: 0,
                consumed_records_per_second: 0,
                has_faults: false,
                problem: Some(error.to_string()),
            }),
        }
    }
    Ok(None)
}

/// Starts a thread whose error or panic stops the run.
fn spawn<'scope>(
    scope: &'scope Scope<'scope, '_>,
    shared: &'scope Shared<'_>,
    name: &str,
    work: impl FnOnce() -> Result<(), AdminError> + Send + 'scope,
) -> Option<ScopedJoinHandle<'scope, ()>> {
    let guarded = move || {
        if let Err(error) =
            catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(thread_error("one has panicked")))
        {
            shared.fail(error);
        }
    };
    let started = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, guarded);
    started.map_err(|error| shared.fail(thread_error(error))).ok()
}

fn has_ended(thread: Option<&ScopedJoinHandle<'_, ()>>) -> bool {
    thread.is_none_or(ScopedJoinHandle::is_finished)
}

fn conclude(shared: &Shared<'_>, is_at_end: bool) -> Verification {
    let mut total = Verification { has_checked_ends: is_at_end, ..Verification::default() };
    for (partition, ledger) in shared.ledgers.iter().enumerate() {
        ledger.lock().conclude(partition, is_at_end, &mut total);
    }
    total
}

/// The running threads. They end when it is dropped.
struct Threads<'a> {
    shared: &'a Shared<'a>,
    observer: &'a mut dyn Observer,
    producers: Vec<Option<ScopedJoinHandle<'a, ()>>>,
    consumers: Vec<Option<ScopedJoinHandle<'a, ()>>>,
    /// Whether the consumers have reached the end of every log since the last acknowledgement.
    is_at_end: bool,
    /// The time and the counts of the last progress report.
    reported: (Duration, Counts),
    /// The last measure of progress, and when it changed.
    progress: (u64, Duration),
    /// When the threads' idle times were last reset.
    idle_since: Duration,
    /// When to give up verifying, once the run has stopped.
    give_up_at: Option<Duration>,
}

impl<'a> Threads<'a> {
    fn new(shared: &'a Shared<'a>, observer: &'a mut dyn Observer) -> Self {
        Self {
            shared,
            observer,
            producers: Vec::new(),
            consumers: Vec::new(),
            is_at_end: false,
            reported: Default::default(),
            progress: Default::default(),
            idle_since: Duration::ZERO,
            give_up_at: None,
        }
    }

    /// Sleeps briefly and reports the progress. Stops the run after an interrupt, or if `progress` has not changed for long.
    fn tick(&mut self, until: Duration, phase: Phase, progress: u64) {
        let shared = self.shared;
        shared.pause(until.saturating_sub(shared.now()).min(WAIT_MAX));
        let (now, counts) = self.sample();
        let problem_since =
            |time| shared.state.lock().problem.clone().filter(|it| time <= it.0).map(|it| it.1);
        if self.progress.0 != progress {
            self.progress = (progress, now);
        } else if shared.plan.stall_max < now.saturating_sub(self.progress.1) && !shared.is_stopped() {
            let cause = problem_since(self.progress.1)
                .unwrap_or_else(|| "the cluster has returned no error".to_owned());
            shared.fail(AdminError::Unavailable {
                operation: format!(
                    "the benchmark made no progress for {}",
                    format_span(millis(shared.plan.stall_max))
                ),
                reason: format!("{cause}; run 'chronik status', or raise --max-stall"),
            });
        }
        let warnings = std::mem::take(&mut shared.state.lock().warnings);
        for warning in warnings {
            self.observer.warn(warning);
        }
        if self.observer.is_interrupted() {
            shared.stop();
        }
        let (since, before) = self.reported;
        if since + PROGRESS_INTERVAL <= now {
            let (span, has_faults) = (now.saturating_sub(since), shared.state.lock().has_faults);
            self.observer.progress(&Progress {
                elapsed_ms: millis(now),
                phase,
                produced_records_per_second: rate_of(counts.acknowledged - before.acknowledged, span),
                consumed_records_per_second: rate_of(counts.read - before.read, span),
                has_faults,
                problem: problem_since(since),
            });
            self.reported = (now, counts);
        }
    }

    /// Returns whether the consumers can no longer be expected to reach the end.
    fn gives_up(&mut self) -> bool {
        let now = self.shared.now();
        self.shared.is_stopped()
            && (*self.give_up_at.get_or_insert(now + self.shared.plan.timeout) <= now
                || self.consumers.iter().map(Option::as_ref).any(has_ended))
    }

    /// Returns whether a producer may still receive an acknowledgement, which it also does until it notices a stop.
    fn is_producing(&self) -> bool {
        if self.shared.is_stopped() {
            return !self.producers.iter().map(Option::as_ref).all(has_ended);
        }
        let state = self.shared.state.lock();
        state.finished_count < self.shared.plan.producer_count
            || state.counts.acknowledged < state.counts.sent
    }

    /// Waits until the consumers have reached the logs' current ends. Returns those, unless it gives up.
    fn await_ends(&mut self, phase: Phase) -> Option<Vec<i64>> {
        let (shared, mut ends) = (self.shared, None::<Vec<i64>>);
        while !self.gives_up() {
            ends = ends.or_else(|| shared.offsets(0..shared.ledgers.len(), END));
            let unread = ends.as_ref().map_or(u64::MAX, |ends| {
                let unread = ends
                    .iter()
                    .zip(&shared.ledgers)
                    .map(|(end, ledger)| end.saturating_sub(ledger.lock().position()));
                unread.map(|count| count.max(0).unsigned_abs()).fold(0, u64::saturating_add)
            });
            if unread == 0 {
                return ends;
            }
            self.tick(Duration::MAX, phase, unread);
        }
        None
    }
}

impl Drop for Threads<'_> {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl Load for Threads<'_> {
    fn sample(&self) -> (Duration, Counts) {
        let counts = self.shared.state.lock().counts;
        (self.shared.now(), counts)
    }

    fn is_stopped(&self) -> bool {
        self.shared.is_stopped()
    }

    fn offer(&mut self, schedule: Schedule) {
        let mut state = self.shared.state.lock();
        if std::mem::replace(&mut state.schedule, schedule).start != schedule.start {
            state.finished_count = 0;
        }
    }

    fn record_from(&mut self, start: Duration) {
        let mut state = self.shared.state.lock();
        (state.recorded_from_us, state.histograms) = (micros(start), Histograms::default());
    }

    fn take_histograms(&mut self) -> Histograms {
        std::mem::take(&mut self.shared.state.lock().histograms)
    }

    fn take_busy_percent(&mut self) -> u64 {
        let now = self.shared.now();
        let span = now.saturating_sub(std::mem::replace(&mut self.idle_since, now));
        let idle = self.shared.state.lock().idle.iter_mut().map(std::mem::take).min().unwrap_or_default();
        micros(span.saturating_sub(idle)) * 100 / micros(span).max(1)
    }

    fn pause_consumers(&mut self, is_paused: bool) {
        self.shared.state.lock().is_paused = is_paused;
    }

    fn wait(&mut self, until: Duration, phase: Phase) {
        while !self.is_stopped() {
            let (now, counts) = self.sample();
            if until <= now {
                return;
            }
            self.tick(until, phase, counts.acknowledged + counts.read);
        }
    }

    fn drain(&mut self, phase: Phase) {
        let shared = self.shared;
        // A record that is acknowledged after the ends were listed could remain unread, and would count as lost.
        while self.is_producing() && !self.gives_up() {
            self.tick(Duration::MAX, phase, self.sample().1.acknowledged);
        }
        let ends = self.await_ends(phase);
        self.is_at_end = ends.is_some();
        let Some(ends) = ends else { return };
        // A consumer beyond the end finds out with its next fetch that the log was truncated.
        let is_beyond = ends.iter().zip(&shared.ledgers).any(|(end, ledger)| *end < ledger.lock().position());
        if is_beyond || conclude(shared, false).unverified_count > 0 {
            shared.pause(LOSS_GRACE.min(shared.plan.timeout / 2));
            self.is_at_end = self.await_ends(phase).is_some();
        }
    }
}
