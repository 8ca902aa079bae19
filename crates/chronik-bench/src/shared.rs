//! The state that the threads of a run share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use chronik_admin::AdminError;
use chronik_client::{Client, ClientError};
use chronik_types::TimestampMs;
use parking_lot::{Condvar, Mutex};

use crate::latency::Histograms;
use crate::leaders::LeaderTable;
use crate::ledger::Ledger;
use crate::measure::Counts;
use crate::payload::Payloads;
use crate::plan::Plan;
use crate::schedule::{Schedule, millis};
use crate::topic::Topic;

/// The longest time for which a producer or consumer waits before it checks the shared state.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(10);
/// The time between attempts after a failure.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// No thread holds two of its locks at once.
#[derive(Debug)]
pub(crate) struct Shared<'a> {
    pub(crate) client: &'a Client,
    pub(crate) plan: &'a Plan,
    pub(crate) topic: &'a Topic,
    pub(crate) payloads: Payloads,
    /// The verifier of each partition.
    pub(crate) ledgers: Vec<Mutex<Ledger>>,
    pub(crate) leaders: LeaderTable,
    pub(crate) state: Mutex<State>,
    /// Set if the run has failed or was interrupted. The producers then end, and the consumers continue.
    is_stopped: AtomicBool,
    /// Set when all threads must end.
    is_closed: Mutex<bool>,
    closing: Condvar,
    origin: (Instant, TimestampMs),
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) schedule: Schedule,
    /// The producers that will send no more records of the schedule.
    pub(crate) finished_count: usize,
    pub(crate) is_paused: bool,
    pub(crate) counts: Counts,
    pub(crate) retry_count: u64,
    pub(crate) commit_count: u64,
    /// The latencies of the records that were due from `recorded_from_us` on.
    pub(crate) histograms: Histograms,
    pub(crate) recorded_from_us: u64,
    /// The time for which each producer, and then each consumer, has waited.
    pub(crate) idle: Vec<Duration>,
    pub(crate) has_faults: bool,
    /// The latest error that is being retried, and its time.
    pub(crate) problem: Option<(Duration, String)>,
    /// The warnings for the observer, which takes them at each tick.
    pub(crate) warnings: Vec<String>,
    /// The first error that has stopped the run.
    pub(crate) failure: Option<AdminError>,
}

impl<'a> Shared<'a> {
    /// The consumers start at `positions`, which has an offset for each partition.
    #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
    pub(crate) fn new(
        client: &'a Client,
        plan: &'a Plan,
        topic: &'a Topic,
        payloads: Payloads,
        (leaders, positions): (LeaderTable, Vec<i64>),
        now: TimestampMs,
    ) -> Self {
        let ledgers =
            positions.iter().map(|position| Mutex::new(Ledger::new(plan.producer_count, *position)));
        let idle = vec![Duration::ZERO; plan.producer_count + plan.consumer_count];
        Self {
            client,
            plan,
            topic,
            payloads,
            ledgers: ledgers.collect(),
            leaders,
            state: Mutex::new(State { idle, recorded_from_us: u64::MAX, ..State::default() }),
            is_stopped: AtomicBool::new(false),
            is_closed: Mutex::new(false),
            closing: Condvar::new(),
            origin: (Instant::now(), now),
        }
    }

    /// Returns the time since the start of the run.
    pub(crate) fn now(&self) -> Duration {
        self.origin.0.elapsed()
    }

    pub(crate) fn timestamp(&self, time: Duration) -> TimestampMs {
        TimestampMs(self.origin.1.0.saturating_add_unsigned(millis(time)))
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self) {
        self.stop();
        *self.is_closed.lock() = true;
        self.closing.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.is_closed.lock()
    }

    /// Sleeps, unless the run closes. Returns whether it is still open.
    pub(crate) fn pause(&self, span: Duration) -> bool {
        let mut is_closed = self.is_closed.lock();
        self.closing.wait_while_for(&mut is_closed, |is_closed| !*is_closed, span);
        !*is_closed
    }

    /// Stops the run with an error.
    pub(crate) fn fail(&self, error: AdminError) {
        self.state.lock().failure.get_or_insert(error);
        self.stop();
    }

    /// Notes an error after which the caller retries, or returns it if a retry is pointless.
    pub(crate) fn retry(&self, error: AdminError) -> Result<(), AdminError> {
        // A node that starts may refuse a valid user.
        if !error.is_unavailable() && !matches!(error, AdminError::Client(ClientError::NotLetIn { .. })) {
            return Err(error);
        }
        // A closed connection's own message suspects the settings, which have worked.
        let problem = if let AdminError::Client(ClientError::Closed { address, .. }) = &error {
            format!("{address} closed the connection")
        } else {
            error.to_string()
        };
        self.state.lock().problem = Some((self.now(), problem));
        Ok(())
    }

    /// Lists the offsets of partitions at `START` or `END`. Returns `None` if the caller should retry.
    pub(crate) fn offsets(
        &self,
        partitions: impl Iterator<Item = usize> + Clone,
        timestamp: i64,
    ) -> Option<Vec<i64>> {
        let listed = self.leaders.offsets(self.client, self.topic, partitions, timestamp, self.plan.timeout);
        listed.map_err(|error| self.retry(error).unwrap_or_else(|error| self.fail(error))).ok()
    }
}
