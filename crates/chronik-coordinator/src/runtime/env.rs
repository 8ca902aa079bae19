//! The context of one call to a coordinator, and the coordinator's uncommitted writes.

use std::collections::BTreeMap;

use chronik_types::{ErrorCode, Now};

use super::{Batch, Completion, Coordinator, Effects, Timers, Waiter, Write, WriteId};

/// The types that a coordinator uses with [`Env`].
pub(crate) trait CoordinatorTypes: Coordinator<Response: IntoError> {
    /// The key of a timer. Each write has a timer, which limits the wait for its commit.
    type Timer: Clone + Ord + From<WriteId>;
    /// The changes that the commit of a write applies.
    type Changes;

    /// How long a response waits for its records to be committed, in milliseconds.
    fn write_timeout_ms(config: &Self::Config) -> u64;
}

/// A response that can be converted into an error response.
pub(crate) trait IntoError {
    /// Converts the response into an error response, for example because its records could not be written.
    fn into_error(self, error: ErrorCode) -> Self;
}

/// A write that is neither committed nor failed.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrite<C, R> {
    /// Responses to send once it is committed.
    pub(crate) held: Vec<Completion<R>>,
    /// The changes that its commit applies.
    pub(crate) changes: C,
    /// Set once its commit has timed out. Any later request that would wait for it fails with this error.
    pub(crate) client_error: Option<ErrorCode>,
}

/// The uncommitted writes of a coordinator, by id.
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

/// The context of one call: the time, the settings, the timers, the pending writes and the effects.
pub(crate) struct Env<'a, P: CoordinatorTypes> {
    pub(crate) now: Now,
    pub(crate) config: &'a P::Config,
    pub(crate) timers: &'a mut Timers<P::Timer>,
    pub(crate) writes: &'a mut Writes<P::Changes, P::Response>,
    pub(crate) fx: &'a mut Effects<P::Response>,
}

impl<P: CoordinatorTypes> Env<'_, P> {
    /// Queues a batch for the log. `changes` are applied when it is committed.
    pub(crate) fn write(&mut self, batch: impl Into<Batch>, changes: impl Into<P::Changes>) -> WriteId {
        let id = WriteId(self.writes.next);
        self.writes.next += 1;
        let pending = PendingWrite { held: Vec::new(), changes: changes.into(), client_error: None };
        self.writes.pending.insert(id, pending);
        let deadline = self.now.monotonic.plus_ms(P::write_timeout_ms(self.config));
        self.timers.schedule(id.into(), deadline);
        self.fx.writes.push(Write { id, batch: batch.into() });
        id
    }

    /// Sends a response, after `write` is committed if there is one (GROUP-1).
    pub(crate) fn reply_after(&mut self, write: Option<WriteId>, waiter: Waiter, response: P::Response) {
        let completion = Completion { request_id: waiter.request_id, response };
        match write {
            Some(write) => self.hold(write, completion),
            None => self.fx.completions.push(completion),
        }
    }

    /// Holds a response until `write` is committed. The response is sent immediately if the write has already committed
    /// or failed, and fails immediately if the write has timed out.
    pub(crate) fn hold(&mut self, write: WriteId, completion: Completion<P::Response>) {
        let Some(pending) = self.writes.pending.get_mut(&write) else {
            self.fx.completions.push(completion);
            return;
        };
        match pending.client_error {
            None => pending.held.push(completion),
            Some(error) => {
                let response = completion.response.into_error(error);
                self.fx.completions.push(Completion { response, ..completion });
            }
        }
    }

    /// Fails every response that waits for `pending`.
    pub(crate) fn fail_held(
        &mut self,
        pending: &mut PendingWrite<P::Changes, P::Response>,
        error: ErrorCode,
    ) {
        for completion in pending.held.drain(..) {
            let response = completion.response.into_error(error);
            self.fx.completions.push(Completion { response, ..completion });
        }
    }
}

/// Translates an append error for the client, as Kafka does. The result makes the client retry or look up the
/// coordinator again, and never refers to the internal partition, which the client does not know.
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
