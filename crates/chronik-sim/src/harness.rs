//! The harness shared by the simulations of a single coordinator.
//!
//! The harness plays the broker around a [`Coordinator`]. It keeps the coordinator's log, fails appends at random,
//! fires timers, and fails over to a new coordinator, which may lose the uncommitted end of the log.
//!
//! To simulate another coordinator, embed a [`Harness`] in a type that holds the clients and checkers, and implement
//! [`Simulation`] for that type. A seed's history depends on the order of random draws, so adding or reordering a draw
//! changes every history.

use std::collections::VecDeque;

use chronik_coordinator::{Completion, Coordinator, Effects, Record, RequestContext, RequestId, Write};
use chronik_types::{ErrorCode, MonotonicMs, Offset};

use crate::clock::VirtualClock;
use crate::rng::Rng;
use crate::trace::Trace;
use crate::violation::{RunResult, with_trace};

/// The errors that a failed append can return.
pub(crate) const APPEND_ERRORS: [ErrorCode; 3] =
    [ErrorCode::NotEnoughReplicas, ErrorCode::KafkaStorageError, ErrorCode::NotLeaderOrFollower];

/// A coordinator and its simulated environment.
pub(crate) struct Harness<C: Coordinator> {
    pub(crate) rng: Rng,
    pub(crate) clock: VirtualClock,
    pub(crate) trace: Trace,
    /// Whether faults are still being injected.
    pub(crate) faults: bool,
    pub(crate) config: C::Config,
    pub(crate) coordinator: C,
    /// The number of failovers so far, which identifies the current coordinator.
    pub(crate) incarnation: u64,
    /// The committed records.
    pub(crate) log: Vec<Record>,
    /// The writes that are appended but not yet committed.
    pub(crate) appended: VecDeque<Write>,
    /// Planted bug: report each write as committed as soon as it is appended.
    pub(crate) reports_commit_early: bool,
    /// Planted bug: omit the last record when replaying the log for comparison.
    pub(crate) skips_replayed_record: bool,
    last_request_id: u64,
}

impl<C: Coordinator> Harness<C> {
    /// Creates a coordinator with an empty log. It serves requests after [`Simulation::finish_loading`].
    pub(crate) fn new(rng: Rng, config: C::Config, coordinator_seed: u64, is_traced: bool) -> Self {
        Self {
            rng,
            clock: VirtualClock::default(),
            trace: Trace::new(is_traced),
            faults: true,
            coordinator: C::new(config.clone(), coordinator_seed),
            config,
            incarnation: 0,
            log: Vec::new(),
            appended: VecDeque::new(),
            reports_commit_early: false,
            skips_replayed_record: false,
            last_request_id: 0,
        }
    }

    /// Returns true with a probability of `percent` while faults are injected. Afterwards it draws no random number.
    pub(crate) fn injects_fault(&mut self, percent: u64) -> bool {
        self.faults && self.rng.chance(percent)
    }

    /// Allocates a request id.
    pub(crate) fn next_request_id(&mut self) -> RequestId {
        self.last_request_id += 1;
        RequestId(self.last_request_id)
    }

    /// The offset of the next committed record.
    pub(crate) fn end_offset(&self) -> Offset {
        Offset(i64::try_from(self.log.len()).expect("a history is short"))
    }

    /// Loads a second coordinator from the committed log, for comparison with the active one.
    pub(crate) fn load_replica(&self, seed: u64) -> Result<C, String> {
        let length = self.log.len().saturating_sub(usize::from(self.skips_replayed_record));
        let mut replica = self.replay(&self.log[..length], seed)?;
        drop(replica.loaded(self.clock.now()));
        Ok(replica)
    }

    /// Replays `log` into a new coordinator, which does not serve requests yet.
    pub(crate) fn replay(&self, log: &[Record], seed: u64) -> Result<C, String> {
        let mut coordinator = C::new(self.config.clone(), seed);
        for (offset, record) in (0..).map(Offset).zip(log) {
            coordinator
                .replay(offset, None, record)
                .map_err(|error| format!("REPLAY: the coordinator cannot read its own record: {error}"))?;
        }
        Ok(coordinator)
    }

    fn trace_time(&mut self) {
        let MonotonicMs(now_ms) = self.clock.now().monotonic;
        self.trace.record(format_args!("time: {now_ms} ms"));
    }
}

/// The response type of a simulation's coordinator.
type Response<S> = <<S as Simulation>::Coordinator as Coordinator>::Response;

/// The clients and checkers around a [`Harness`]. An `Err` describes a violation, and starts with the checker's name.
pub(crate) trait Simulation: Sized {
    /// The coordinator under test.
    type Coordinator: Coordinator;
    /// The number of random steps before the faults end.
    const STEPS: u64;
    /// Whether the trace shows the time at which each timer fires.
    const TRACES_TIMERS: bool;

    /// The embedded harness.
    fn harness(&mut self) -> &mut Harness<Self::Coordinator>;

    /// The seed of the coordinator that takes over in the given failover.
    fn coordinator_seed(incarnation: u64) -> u64;

    /// Performs one random step.
    fn step(&mut self) -> Result<(), String>;

    /// Lets the clients recover after the faults have ended, and checks the final state.
    fn recover_and_check(&mut self) -> Result<(), String>;

    /// Commits the first `count` appended writes with [`Self::persist`], and notifies the coordinator.
    fn commit(&mut self, count: usize) -> Result<(), String>;

    /// Checks a response and delivers it to its client.
    fn on_response(&mut self, completion: Completion<Response<Self>>) -> Result<(), String>;

    /// Passes a newly committed record to the checkers.
    fn on_record(&mut self, record: &Record) -> Result<(), String>;

    /// Breaks the connections that have a request in flight to the crashed coordinator.
    fn on_coordinator_crash(&mut self);

    /// Runs during a failover, just before the new coordinator replays the log.
    fn before_replay(&mut self);

    /// Runs after each set of effects has been applied.
    fn after_effects(&mut self) {}

    /// Runs the whole history.
    fn run(mut self, seed: u64) -> RunResult {
        let outcome = (0..Self::STEPS).try_for_each(|_| self.step()).and_then(|()| {
            self.harness().faults = false;
            self.harness().trace.record(format_args!("the faults end"));
            self.recover_and_check()
        });
        with_trace(seed, outcome, &self.harness().trace)
    }

    /// Notifies the coordinator that the log has been replayed, so that it starts serving requests.
    fn finish_loading(&mut self) -> Result<(), String> {
        let harness = self.harness();
        let effects = harness.coordinator.loaded(harness.clock.now());
        self.apply_effects(effects)
    }

    /// Delivers the coordinator's responses and appends its writes. Some appends fail.
    fn apply_effects(&mut self, effects: Effects<Response<Self>>) -> Result<(), String> {
        for completion in effects.completions {
            self.on_response(completion)?;
        }
        for write in effects.writes {
            let harness = self.harness();
            let (id, now) = (write.id, harness.clock.now());
            if harness.injects_fault(4) {
                let error = APPEND_ERRORS[harness.rng.index(APPEND_ERRORS.len())];
                harness.trace.record(format_args!("write {} fails: {error}", id.0));
                let effects = harness.coordinator.failed(now, id, error);
                self.apply_effects(effects)?;
                continue;
            }
            harness.trace.record(format_args!("write {} of {} records", id.0, write.records().len()));
            harness.appended.push_back(write);
            if harness.reports_commit_early {
                let effects = harness.coordinator.committed(now, id, harness.end_offset());
                self.apply_effects(effects)?;
            }
        }
        self.after_effects();
        Ok(())
    }

    /// Adds a write's records to the committed log.
    fn persist(&mut self, write: &Write) -> Result<(), String> {
        for record in write.records() {
            self.on_record(record)?;
            self.harness().log.push(record.clone());
        }
        Ok(())
    }

    /// Commits a random prefix of the appended writes.
    fn commit_some(&mut self) -> Result<(), String> {
        let harness = self.harness();
        let count = harness.rng.index(harness.appended.len() + 1);
        self.commit(count)
    }

    /// Commits all appended writes, and all writes that result from them.
    fn commit_all(&mut self) -> Result<(), String> {
        while let count @ 1.. = self.harness().appended.len() {
            self.commit(count)?;
        }
        Ok(())
    }

    /// Advances the clock by `ms`, firing each of the coordinator's timers at its deadline.
    fn advance(&mut self, ms: u64) -> Result<(), String> {
        let end = self.harness().clock.now().monotonic.plus_ms(ms);
        while let Some(deadline) = self.harness().coordinator.next_deadline()
            && deadline <= end
        {
            let harness = self.harness();
            harness.clock.advance_to(deadline);
            if Self::TRACES_TIMERS {
                harness.trace_time();
            }
            let effects = harness.coordinator.poll(harness.clock.now());
            self.apply_effects(effects)?;
        }
        self.harness().clock.advance_to(end);
        self.harness().trace_time();
        Ok(())
    }

    /// Replaces the coordinator. A random prefix of the uncommitted writes survives.
    ///
    /// A coordinator that loses leadership rejects its pending requests. One that crashes never responds to them.
    fn fail_over(&mut self, crashes: bool) -> Result<(), String> {
        if crashes {
            self.on_coordinator_crash();
        } else {
            let effects = self.harness().coordinator.unload();
            self.apply_effects(effects)?;
        }
        let harness = self.harness();
        let appended = std::mem::take(&mut harness.appended);
        let count = appended.len();
        let surviving = harness.rng.index(count + 1);
        let how = if crashes { "crashes" } else { "loses leadership" };
        harness.trace.record(format_args!("the coordinator {how}; {surviving} of {count} writes survive"));
        for write in appended.iter().take(surviving) {
            self.persist(write)?;
        }
        self.before_replay();
        let harness = self.harness();
        harness.incarnation += 1;
        harness.coordinator = harness.replay(&harness.log, Self::coordinator_seed(harness.incarnation))?;
        self.finish_loading()
    }
}

/// The context of a client's request.
pub(crate) fn request_context(request_id: RequestId, api_version: i16, connection: u64) -> RequestContext {
    RequestContext {
        request_id,
        api_version,
        client_id: "client".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        connection,
    }
}

/// Decodes the error code of a response.
pub(crate) fn error(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).expect("the coordinator returns only Kafka's error codes")
}
