//! Reconciles the cluster with its bucket after the metadata has lost entries.
//!
//! The flag `is_rolled_back` stops uploads and deletions. A node sets it if its settings force a recovery, and so does a
//! new controller that finds a checkpoint ahead of its image. The controller then adopts the newer heads, and clears
//! the flag in a new generation.

use chronik_metadata::{Command, MetadataImage, RemoteState, SetRemoteState};
use chronik_remote::Store;
use chronik_remote::checkpoint::{self, Checkpoint};
use chronik_remote::keys::topic_prefix;
use chronik_remote::rollback::{adopt_heads, is_ahead, unknown_topics};
use chronik_remote::takeover::{Activity, TakeoverError};
use chronik_types::Term;

use super::admission::owned_by_another;
use super::{COMMANDS_MAX, RemoteControl, own_claim};
use crate::remote::Failure;

/// How long a node that forces a recovery keeps clients waiting for the newer heads.
const ADOPTION_AWAITED_MS: u64 = 3_000;
/// The maximum number of kept topics that are logged.
const TOPICS_LOGGED_MAX: usize = 100;

fn is_rolled_back(image: &MetadataImage) -> bool {
    image.remote_state().is_some_and(|state| state.is_rolled_back)
}

/// The command that sets the flag, if it is needed. A restore in progress has written nothing yet.
fn mark(image: &MetadataImage) -> Option<Command> {
    let state = image.remote_state().filter(|state| !state.is_rolled_back && state.restore.is_none())?;
    let marked = RemoteState { is_rolled_back: true, ..RemoteState::clone(state) };
    Some(SetRemoteState { expected_generation: state.generation, state: Some(marked) }.into())
}

/// The newest intact checkpoint of a generation or a later one.
async fn latest_checkpoint(store: &Store, generation: u64) -> Result<Option<Checkpoint>, Failure> {
    let mut ids = checkpoint::list(store).await?;
    ids.retain(|id| generation <= id.generation);
    Ok(checkpoint::read_newest(store, &ids).await?.0)
}

impl RemoteControl {
    /// Whether this node's settings accept the loss of metadata.
    pub(super) fn is_rollback_declared(&self) -> bool {
        self.cluster.config.recovers_quorum || self.cluster.config.votes_after_loss
    }

    /// Sets the flag if this node's settings ask for it.
    pub(super) async fn declare_rollback(&self) {
        if !self.is_rollback_declared() {
            return;
        }
        while let Some(command) = mark(&self.image())
            && self.remote.propose(vec![command]).await.is_err()
        {
            self.pause().await;
        }
        let deadline = self.remote.now().monotonic.plus_ms(ADOPTION_AWAITED_MS);
        self.wait_until_or(deadline, |image| !is_rolled_back(image)).await;
    }

    /// Sets the flag if the bucket is ahead of the metadata. Returns whether it is.
    pub(super) async fn detect_rollback(&self, term: Term, store: &Store) -> Result<bool, Failure> {
        let generation = self.image().remote_generation();
        let latest = latest_checkpoint(store, generation).await?;
        let image = self.image();
        let Some(latest) =
            latest.filter(|it| it.id().generation == generation && is_ahead(&it.image, &image))
        else {
            return Ok(false);
        };
        self.propose_in(term, mark(&image).into_iter().collect()).await?;
        tracing::warn!(
            "{} has changes that this cluster's metadata lacks. Uploads are suspended until the cluster has adopted them",
            latest.id()
        );
        Ok(true)
    }

    /// Adopts the bucket's newer heads, and clears the flag in a new generation.
    pub(super) async fn recover(&self, term: Term, store: &Store) -> Result<(), Failure> {
        let (own, mut activity) = (own_claim(&self.image()), Activity::read(store).await?);
        if activity.owner.identity != own.identity {
            return Err(owned_by_another(store, &activity.owner).into());
        }
        if !self.is_rollback_declared() {
            // Leaders must not reuse uploaded offsets during the wait.
            self.adopt_newer_heads(term, store).await?;
            activity = match self.wait_for_silence(store, None).await {
                Ok(activity) => activity,
                Err(TakeoverError::Remote(error)) => return Err(error.into()),
                // The original keeps the bucket, even if it has an outage later.
                Err(_) => loop {
                    let cause = "this cluster is a copy of one that still uses it; stop one of them, and restart the other";
                    self.remote.report_failure(format_args!("write to {}", store.location()), cause);
                    self.remote.sleep_ms(self.interval_ms()).await;
                },
            };
        }
        let generation = activity.take_over(store, &own.identity, own.generation).await?;
        let latest = self.adopt_newer_heads(term, store).await?;
        let kept = unknown_topics(store, &self.image()).await?;
        let (location, kept_topics) =
            (store.location().to_owned(), kept.iter().map(|id| id.0.to_be_bytes().into()).collect());
        let state = Some(RemoteState { location, generation, kept_topics, ..RemoteState::default() });
        self.propose_in(term, vec![SetRemoteState { expected_generation: own.generation, state }.into()])
            .await?;
        tracing::info!(
            "The metadata agrees with the bucket again, and uploads resume in generation {generation}"
        );
        for id in kept.into_iter().take(TOPICS_LOGGED_MAX) {
            let topic = latest.as_ref().and_then(|latest| latest.image.topic_by_id(id));
            tracing::warn!(
                "The bucket has records of {}, which this cluster does not have. They stay until you delete the prefix {}",
                topic.map_or_else(
                    || format!("the topic with id {id}"),
                    |topic| format!("topic '{}'", topic.name)
                ),
                topic_prefix(id)
            );
        }
        Ok(())
    }

    /// Returns the checkpoint that the heads came from.
    async fn adopt_newer_heads(&self, term: Term, store: &Store) -> Result<Option<Checkpoint>, Failure> {
        let Some(latest) = latest_checkpoint(store, self.image().remote_generation()).await? else {
            return Ok(None);
        };
        let partitions = adopt_heads(&latest.image, &self.image());
        for batch in partitions.chunks(COMMANDS_MAX) {
            self.propose_in(term, batch.concat()).await?;
        }
        if !partitions.is_empty() {
            tracing::info!(
                "Adopted the uploaded records of {} partitions from {}",
                partitions.len(),
                latest.id()
            );
        }
        Ok(Some(latest))
    }
}
