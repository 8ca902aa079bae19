//! Proposals that are planned on an image. Where the metadata has changed meanwhile they are planned again, on the newest one.

use std::sync::Arc;

use chronik_metadata::{Command, CommandBatch, MetadataImage, ProposalDone, ProposeError};
use chronik_types::Term;

use super::Cluster;

/// How often a proposal is planned anew at the most.
const PLANS_MAX: u32 = 10;

/// What is to be proposed, and what it comes to once it is applied.
pub(crate) struct Planned<T> {
    pub(crate) commands: Vec<Command>,
    pub(crate) outcome: T,
}

/// Plans on an image; it is told whether this is the last attempt.
type Plan<T> = Box<dyn FnMut(&MetadataImage, bool) -> Planned<T> + Send>;

/// Hears what has been applied, or why nothing was.
type Done<T> = Box<dyn FnOnce(Result<T, ProposeError>) + Send>;

impl Cluster {
    /// Proposes what `plan` makes of `image`. Where a command is refused, another proposal has come first, and it is planned
    /// again. A plan without commands is done at once. With a term, only this node may propose, as the leader of that term.
    pub(crate) fn propose_planned<T: Send + 'static>(
        self: &Arc<Self>,
        term: Option<Term>,
        image: &MetadataImage,
        plan: Plan<T>,
        done: Done<T>,
    ) {
        self.propose_within(PLANS_MAX, term, image, plan, done);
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
