//! The surroundings of a coordinator's state during one call, and the writes that are on their way.

use std::collections::BTreeMap;

use chronik_types::{ErrorCode, Now};

use super::{Batch, Completion, Coordinator, Effects, Timers, Waiter, Write, WriteId};

/// What a coordinator fills [`Env`] with.
pub(crate) trait Parts: Coordinator<Response: Refuse> {
    /// What a timer is about. Each write has one, which ends the wait for its commit.
    type Timer: Clone + Ord + From<WriteId>;
    /// What takes place with the commit of a write.
    type Changes;

    /// How long an answer waits for its records to be committed, in milliseconds.
    fn write_timeout_ms(config: &Self::Config) -> u64;
}

/// An answer that can be turned into a refusal.
pub(crate) trait Refuse {
    /// This answer turned into a refusal, as when its records could not be written.
    fn refused(self, error: ErrorCode) -> Self;
}

/// A write that is neither committed nor failed.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrite<C, R> {
    /// Answers that are given once it is committed.
    pub(crate) held: Vec<Completion<R>>,
    /// What takes place with its commit.
    pub(crate) changes: C,
    /// Set once its commit has taken too long: every request that waits for it from now on is refused with this.
    pub(crate) refusal: Option<ErrorCode>,
}

/// The writes of a coordinator that are on their way, by id.
#[derive(Clone, Debug)]
pub(crate) struct Writes<C, R> {
    next: u64,
    pub(crate) pending: BTreeMap<WriteId, PendingWrite<C, R>>,
}

impl<C, R> Default for Writes<C, R> {
    fn default() -> Self {
        Self { next: 0, pending: BTreeMap::new() }
    }
}

/// The surroundings of a coordinator's state during one call: the time, the settings, the timers, the log, the answers.
pub(crate) struct Env<'a, P: Parts> {
    pub(crate) now: Now,
    pub(crate) config: &'a P::Config,
    pub(crate) timers: &'a mut Timers<P::Timer>,
    pub(crate) writes: &'a mut Writes<P::Changes, P::Response>,
    pub(crate) fx: &'a mut Effects<P::Response>,
}

impl<P: Parts> Env<'_, P> {
    /// Sends a batch to the log; `changes` take place when it is committed.
    pub(crate) fn write(&mut self, batch: impl Into<Batch>, changes: impl Into<P::Changes>) -> WriteId {
        let id = WriteId(self.writes.next);
        self.writes.next += 1;
        let pending = PendingWrite { held: Vec::new(), changes: changes.into(), refusal: None };
        self.writes.pending.insert(id, pending);
        let deadline = self.now.monotonic.plus_ms(P::write_timeout_ms(self.config));
        self.timers.schedule(id.into(), deadline);
        self.fx.writes.push(Write { id, batch: batch.into() });
        id
    }

    /// Gives an answer, once `write` is committed if there is one (GROUP-1).
    pub(crate) fn reply_after(&mut self, write: Option<WriteId>, waiter: Waiter, response: P::Response) {
        let answer = Completion { request_id: waiter.request_id, response };
        match write {
            Some(write) => self.hold(write, answer),
            None => self.fx.completions.push(answer),
        }
    }

    /// Keeps an answer until `write` is committed. It is given at once if the write is committed or has failed already, and
    /// refused at once if earlier answers have waited for the write in vain.
    pub(crate) fn hold(&mut self, write: WriteId, answer: Completion<P::Response>) {
        let Some(pending) = self.writes.pending.get_mut(&write) else {
            self.fx.completions.push(answer);
            return;
        };
        match pending.refusal {
            None => pending.held.push(answer),
            Some(error) => {
                let response = answer.response.refused(error);
                self.fx.completions.push(Completion { response, ..answer });
            }
        }
    }

    /// Refuses every answer that waits for `pending`.
    pub(crate) fn refuse_held(
        &mut self,
        pending: &mut PendingWrite<P::Changes, P::Response>,
        error: ErrorCode,
    ) {
        for answer in pending.held.drain(..) {
            let response = answer.response.refused(error);
            self.fx.completions.push(Completion { response, ..answer });
        }
    }
}

/// What the client is told when its records could not be written, as Kafka translates it: an error that makes
/// it look for the coordinator again or try again, never one about a partition that it does not know of.
pub(crate) fn append_error(error: ErrorCode) -> ErrorCode {
    if matches!(
        error,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::RequestTimedOut
    ) {
        ErrorCode::CoordinatorNotAvailable
    } else if matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError) {
        ErrorCode::NotCoordinator
    } else if matches!(
        error,
        ErrorCode::None
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::InvalidFetchSize
    ) {
        ErrorCode::UnknownServerError
    } else {
        error
    }
}
