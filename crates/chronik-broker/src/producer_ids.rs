//! Allocates producer ids from blocks that the metadata log reserves (KIP-730).

use std::sync::Arc;

use chronik_metadata::{AllocateProducerIds, CommandBatch, CommandOutput, ProposeError};
use chronik_types::{ErrorCode, ProducerId};
use parking_lot::Mutex;

use crate::cluster::Cluster;

/// The number of ids per block. A restart skips the rest of a block, which is harmless with 63-bit ids.
const BLOCK_COUNT: i32 = 1_000;

/// The error while no id is available. `COORDINATOR_NOT_AVAILABLE` would make the Java producer look up a transaction
/// coordinator, although it has no transactional id.
const TRY_AGAIN: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

type IdDone = Box<dyn FnOnce(Result<ProducerId, ErrorCode>) + Send>;

/// The current block, and the requests that wait for the next.
pub(crate) struct ProducerIds {
    cluster: Arc<Cluster>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next: i64,
    end: i64,
    /// Requests that wait for a block: at most one for each request that is in flight on a connection.
    waiting: Vec<IdDone>,
    is_fetching: bool,
}

impl ProducerIds {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, state: Mutex::default() }
    }

    /// Calls `done` with an unused producer id, at once or after the next block is reserved.
    pub(crate) fn allocate(self: &Arc<Self>, done: IdDone) {
        let mut state = self.state.lock();
        // Mirrored records may have the ids of a block from before the first link.
        if self.cluster.metadata.image().producer_id_floor() <= state.next && state.next < state.end {
            let id = ProducerId(state.next);
            state.next += 1;
            drop(state);
            done(Ok(id));
            return;
        }
        state.waiting.push(done);
        if state.is_fetching {
            return;
        }
        state.is_fetching = true;
        drop(state);
        let image = self.cluster.metadata.image();
        let Some(registration) = image.broker(self.cluster.node_id()) else {
            self.fetched(Err(TRY_AGAIN));
            return;
        };
        let command = AllocateProducerIds::new(self.cluster.node_id(), registration.epoch, BLOCK_COUNT);
        let ids = Arc::clone(self);
        self.cluster.metadata.propose(
            CommandBatch::new(vec![command.into()]),
            Box::new(move |outcome| {
                let block = outcome.map_err(|error| refused(&error)).and_then(|applied| {
                    let block = applied.outputs.into_iter().find_map(|output| match output {
                        CommandOutput::ProducerIdsAllocated { first, count } => {
                            Some((first.get(), i64::from(count)))
                        }
                        CommandOutput::Done | CommandOutput::BrokerRegistered { .. } => None,
                    });
                    block.ok_or(ErrorCode::UnknownServerError)
                });
                ids.fetched(block);
            }),
        );
    }

    fn fetched(&self, block: Result<(i64, i64), ErrorCode>) {
        let (waiting, allocated) = {
            let mut state = self.state.lock();
            state.is_fetching = false;
            let waiting = std::mem::take(&mut state.waiting);
            let allocated = block.map(|(first, count)| {
                // Serve the waiting requests first. Any beyond the block's size must retry.
                let served = count.min(i64::try_from(waiting.len()).unwrap_or(i64::MAX));
                state.next = first.saturating_add(served);
                state.end = first.saturating_add(count);
                (first, served)
            });
            (waiting, allocated)
        };
        for (position, done) in (0_i64..).zip(waiting) {
            done(match allocated {
                Ok((first, served)) if position < served => Ok(ProducerId(first.saturating_add(position))),
                Ok(_) => Err(TRY_AGAIN),
                Err(error) => Err(error),
            });
        }
    }
}

/// Logs a failed reservation, and returns a retriable error because such failures are transient.
fn refused(error: &ProposeError) -> ErrorCode {
    let cause = std::error::Error::source(error).map_or_default(|cause| format!(": {cause}"));
    tracing::warn!("cannot allocate a block of producer ids: {error}{cause}");
    TRY_AGAIN
}
