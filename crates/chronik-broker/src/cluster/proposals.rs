//! Optimistic metadata proposals: planned on an image, and replanned on the newest one after a conflict.

use std::sync::Arc;

use chronik_metadata::{Command, CommandBatch, MetadataImage, ProposalDone, ProposeError};
use chronik_types::Term;

use super::Cluster;

/// The maximum number of times that a proposal is replanned.
const PLANS_MAX: u32 = 10;
/// The pause before a proposal with an unknown outcome is repeated, in milliseconds.
const SETTLE_PAUSE_MS: u64 = 250;

/// The commands to propose, and the outcome to report once they are applied.
pub(crate) struct Planned<T> {
    pub(crate) commands: Vec<Command>,
    pub(crate) outcome: T,
}

/// Plans a proposal on an image. The flag is true on the last attempt.
pub(crate) type Plan<T> = Box<dyn FnMut(&MetadataImage, bool) -> Planned<T> + Send>;

/// Receives the outcome of the applied plan, or the error.
pub(crate) type Done<T> = Box<dyn FnOnce(Result<T, ProposeError>) + Send>;

impl Cluster {
    /// Plans on `image` and proposes the commands. A rejected command means that another proposal came first, so the
    /// plan is repeated. A plan without commands completes at once. With `term`, the proposal succeeds only if this
    /// node is the Raft leader of that term.
    pub(crate) fn propose_planned<T: Send + 'static>(
        self: &Arc<Self>,
        term: Option<Term>,
        image: &MetadataImage,
        plan: Plan<T>,
        done: Done<T>,
    ) {
        self.propose_within(PLANS_MAX, term, image, plan, done);
    }

    /// Repeats a proposal whose outcome is unknown, until it is applied or rejected, or the broker stops. The partition
    /// epochs in its commands keep it from taking effect twice.
    pub(crate) fn settle_proposal(
        self: &Arc<Self>,
        commands: Vec<Command>,
        settled: Box<dyn FnOnce(bool) + Send>,
    ) {
        let cluster = Arc::downgrade(self);
        self.timers.run_at(self.clock.now().monotonic.plus_ms(SETTLE_PAUSE_MS), move |_| {
            let Some(cluster) = cluster.upgrade().filter(|it| !it.is_stopping()) else {
                return settled(false);
            };
            let (batch, again) = (CommandBatch::new(commands.clone()), Arc::clone(&cluster));
            let done: ProposalDone = Box::new(move |outcome| match outcome {
                Ok(_) | Err(ProposeError::Refused { .. } | ProposeError::Stopped { .. }) => {
                    settled(outcome.is_ok());
                }
                Err(_) => again.settle_proposal(commands, settled),
            });
            cluster.metadata.propose(batch, done);
        });
    }

    fn propose_within<T: Send + 'static>(
        self: &Arc<Self>,
        plans_left: u32,
        term: Option<Term>,
        image: &MetadataImage,
        mut plan: Plan<T>,
        done: Done<T>,
    ) {
        let Planned { commands, outcome } = plan(image, plans_left == 0);
        if commands.is_empty() {
            return done(Ok(outcome));
        }
        let cluster = Arc::clone(self);
        let applied: ProposalDone = Box::new(move |applied| match applied {
            Ok(_) => done(Ok(outcome)),
            Err(ProposeError::Refused { .. }) if plans_left > 0 => {
                let image = cluster.metadata.image();
                cluster.propose_within(plans_left - 1, term, &image, plan, done);
            }
            Err(error) => done(Err(error)),
        });
        let batch = CommandBatch::new(commands);
        match term {
            Some(term) => self.metadata.propose_as_leader(term, batch, applied),
            None => self.metadata.propose(batch, applied),
        }
    }
}
