//! The cluster's proposals and timers as futures, for background work that an executor runs.

use std::sync::Arc;

use chronik_metadata::{Command, CommandBatch, MetadataImage, ProposeError};
use chronik_types::Term;
use futures_channel::oneshot;

use super::Cluster;

/// Returns a callback, and a future of the value that it is called with. That is `None` if the callback is dropped.
pub(crate) fn callback<T: Send + 'static>() -> (Box<dyn FnOnce(T) + Send>, impl Future<Output = Option<T>>) {
    let (sender, receiver) = oneshot::channel();
    (Box::new(move |value| drop(sender.send(value))), async move { receiver.await.ok() })
}

impl Cluster {
    /// Proposes commands, and completes once this node has applied them.
    pub(crate) async fn propose(&self, commands: Vec<Command>) -> Result<(), ProposeError> {
        let (done, applied) = callback();
        self.metadata.propose(CommandBatch::new(commands), done);
        applied.await.unwrap_or(Err(ProposeError::NotLeader { leader: None })).map(drop)
    }

    /// Like [`propose`](Self::propose), but succeeds only if this node is the controller of `term`.
    pub(crate) async fn propose_in(&self, term: Term, commands: Vec<Command>) -> Result<(), ProposeError> {
        let (done, applied) = callback();
        self.metadata.propose_as_leader(term, CommandBatch::new(commands), done);
        applied.await.unwrap_or(Err(ProposeError::LeadershipLost)).map(drop)
    }

    /// Returns an image that includes every change that any node has acknowledged.
    pub(crate) async fn current_image(&self) -> Result<Arc<MetadataImage>, ProposeError> {
        let (done, image) = callback();
        self.metadata.barrier(done);
        image.await.unwrap_or(Err(ProposeError::NotLeader { leader: None }))
    }

    /// Completes after a delay. It never completes once the broker is stopping.
    pub(crate) async fn sleep_ms(&self, delay_ms: u64) {
        if self.is_stopping() {
            return std::future::pending().await;
        }
        let (done, expired) = callback();
        self.timers.run_at(self.clock.now().monotonic.plus_ms(delay_ms), done);
        expired.await;
    }
}
