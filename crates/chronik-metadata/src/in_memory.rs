//! An in-memory metadata log for tests. It applies proposals immediately, on the caller's thread, and persists nothing.

use std::sync::Arc;

use arc_swap::ArcSwap;
use chronik_types::{LogIndex, NodeId, Term};
use parking_lot::Mutex;

use crate::log::{
    Applied, BarrierDone, MetadataListener, MetadataLog, ProposalDone, ProposeError, QuorumState,
};
use crate::{ApplyResult, BatchOutcome, CommandBatch, Delta, MetadataImage};

/// This log holds no elections, so it has a single term.
const ONLY_TERM: Term = Term(1);

/// A [`MetadataLog`] in memory, always the leader.
pub struct InMemoryMetadata {
    node_id: NodeId,
    image: ArcSwap<MetadataImage>,
    /// Locked while a batch is applied, which serializes batches.
    listener: Mutex<Option<MetadataListener>>,
}

impl InMemoryMetadata {
    /// Creates an empty log for `node_id`. Its listener must not propose: that would deadlock.
    pub fn new(node_id: NodeId) -> Self {
        let image = ArcSwap::from_pointee(MetadataImage::default());
        Self { node_id, image, listener: Mutex::new(None) }
    }
}

impl MetadataLog for InMemoryMetadata {
    fn propose(&self, mut batch: CommandBatch, done: ProposalDone) {
        let outcome = {
            let listener = self.listener.lock();
            let image = self.image.load_full();
            batch.format_version = image.format_version();
            let index = LogIndex(image.applied_index().get().saturating_add(1));
            match image.apply(index, ONLY_TERM, &batch) {
                Ok(ApplyResult { image, delta, outcome, first_index }) => {
                    let image = Arc::new(image);
                    self.image.store(Arc::clone(&image));
                    if let Some(listener) = listener.as_ref() {
                        listener(&image, &delta);
                    }
                    match outcome {
                        BatchOutcome::Applied(outputs) => Ok(Applied { index: first_index, outputs }),
                        BatchOutcome::Refused { command_position, error } => {
                            Err(ProposeError::Refused { command_position, error })
                        }
                    }
                }
                Err(error) => Err(ProposeError::CannotApply(Arc::new(error))),
            }
        };
        done(outcome);
    }

    fn propose_as_leader(&self, term: Term, batch: CommandBatch, done: ProposalDone) {
        if term == ONLY_TERM {
            self.propose(batch, done);
        } else {
            done(Err(ProposeError::NotLeader { leader: Some(self.node_id) }));
        }
    }

    fn barrier(&self, done: BarrierDone) {
        done(Ok(self.image.load_full()));
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    fn subscribe(&self, listener: MetadataListener) {
        let mut slot = self.listener.lock();
        let image = self.image.load_full();
        listener(&image, &Delta::between(&MetadataImage::default(), &image));
        *slot = Some(listener);
    }

    fn quorum(&self) -> QuorumState {
        let applied_index = self.image.load().applied_index();
        QuorumState {
            is_leader: true,
            leader: Some(self.node_id),
            term: ONLY_TERM,
            commit_index: applied_index,
            applied_index,
            leader_applied_index: LogIndex(0),
            voters: vec![self.node_id],
            learners: Vec::new(),
            replicas: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use chronik_types::TopicId;

    use super::*;
    use crate::{Command, CreateTopic, DeleteTopic};

    #[test]
    fn a_proposal_is_visible_when_its_callback_runs() {
        let created_count = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&created_count);
        let log = Arc::new(InMemoryMetadata::new(NodeId(7)));
        log.subscribe(Box::new(move |_, delta| {
            counter.fetch_add(delta.topics_created.len(), Ordering::Relaxed);
        }));
        let create = Command::from(CreateTopic::new("orders", TopicId(5), 1, 1));
        let (reader, reported) = (Arc::clone(&log), Arc::clone(&created_count));
        log.propose(
            CommandBatch::new(vec![create.clone()]),
            Box::new(move |outcome| {
                assert_eq!(outcome.unwrap().index, LogIndex(1));
                assert!(reader.image().topic("orders").is_some());
                assert_eq!(reported.load(Ordering::Relaxed), 1);
            }),
        );
        let refused = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&refused);
        log.propose(
            CommandBatch::new(vec![DeleteTopic::new(TopicId(5)).into(), create]),
            Box::new(move |outcome| *slot.lock() = Some(outcome)),
        );
        let error = refused.lock().take().expect("the callback ran").unwrap_err();
        assert!(matches!(error, ProposeError::Refused { command_position: 1, .. }), "{error:?}");
        assert!(log.image().topic("orders").is_some(), "the whole batch was rejected");
        assert!(log.is_leader());
        log.subscribe(Box::new(|image, delta| {
            assert_eq!(
                (image.topic_count(), delta.topics_created.len()),
                (1, 1),
                "a new listener first receives the current state"
            );
        }));
        assert_eq!(log.quorum().leader, Some(NodeId(7)));
    }
}
