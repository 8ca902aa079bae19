//! Reconciles the cluster with its bucket after the metadata has lost entries.
//!
//! The flag `is_rolled_back` stops uploads and deletions. A node sets it if its settings force a recovery, and so does a
//! new controller that finds a checkpoint ahead of its image. The controller then adopts the newer heads, and clears
//! the flag in a new generation.

use chronik_metadata::{Command, MetadataImage, REMOTE_TRUST_FORMAT, RemoteState, SetRemoteState};
use chronik_remote::Store;
use chronik_remote::checkpoint::{self, Checkpoint};
use chronik_remote::evidence::Doubt;
use chronik_remote::keys::topic_prefix;
use chronik_remote::owner::Owner;
use chronik_remote::rollback::{
    adopt_heads, is_ahead, is_from_copy, is_from_other_directories, pause_leaders,
};
use chronik_remote::takeover::{Activity, TakeoverError};
use chronik_types::{Term, TopicId};

use super::admission::owned_by_another;
use super::reclaim::reclaim_request;
use super::{COMMANDS_MAX, RemoteControl};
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
        self.cluster.config.recovers_quorum || self.cluster.config.vote_after_loss
    }

    /// Sets the flag if this node's settings ask for it.
    pub(super) async fn declare_rollback(&self) {
        if !self.is_rollback_declared() {
            return;
        }
        while let Some(command) = mark(&self.image())
            && self.cluster.propose(vec![command]).await.is_err()
        {
            self.pause().await;
        }
        let deadline = self.remote.now().monotonic.plus_ms(ADOPTION_AWAITED_MS);
        self.wait_until_or(deadline, |image| !is_rolled_back(image)).await;
    }

    /// Sets the flag if the latest checkpoint is ahead of the metadata, which its header may not show. Returns whether it is.
    pub(super) async fn detect_rollback(&self, term: Term, store: &Store) -> Result<bool, Failure> {
        let generation = self.image().remote_generation();
        let latest = latest_checkpoint(store, generation).await?;
        let is_lost =
            latest.is_some_and(|it| it.id().generation == generation && is_ahead(&it.image, &self.image()));
        // The uploads of a copy are never adopted.
        if !is_lost || self.examine(store).await? == Some(Doubt::Forked) {
            return Ok(false);
        }
        self.suspend(term).await.map(|()| true)
    }

    /// Sets the flag.
    pub(super) async fn suspend(&self, term: Term) -> Result<(), Failure> {
        self.cluster.propose_in(term, mark(&self.image()).into_iter().collect()).await?;
        tracing::warn!(
            "The bucket has changes that this cluster's metadata lacks. Uploads are suspended until the cluster has \
             adopted them"
        );
        Ok(())
    }

    /// Leaves the bucket to the other copy of this cluster, even if that one has an outage later.
    async fn concede(&self, term: Term, store: &Store) -> Result<(), Failure> {
        let cause = "another copy of this cluster uses it; stop this one, or give it the URL of a copy of the \
                     prefix, or stop the other one and run 'chronik remote reclaim'";
        tracing::error!("Cannot write to {}: {cause}", store.location());
        while self.image().format_version() < REMOTE_TRUST_FORMAT {
            if reclaim_request(&self.image()).is_some() {
                return Ok(());
            }
            self.remote.proof.concede(self.image().remote_generation());
            self.remote.report_failure(format_args!("write to {}", store.location()), cause);
            self.pause().await;
        }
        self.change_state(term, |state| (state.is_contested, state.is_undecided) = (true, false)).await
    }

    async fn change_state(&self, term: Term, change: impl FnOnce(&mut RemoteState)) -> Result<(), Failure> {
        let mut state = self
            .image()
            .remote_state()
            .map(|state| RemoteState::clone(state))
            .ok_or("the claim has ended")?;
        change(&mut state);
        let command = SetRemoteState { expected_generation: state.generation, state: Some(state) };
        Ok(self.cluster.propose_in(term, vec![command.into()]).await?)
    }

    /// Adopts the newer heads once their writer has stopped, unless that is a copy of this cluster, or keeps running.
    /// Meanwhile, no leader reuses their offsets.
    async fn decide(&self, term: Term, store: &Store) -> Result<Option<Activity>, Failure> {
        // Until then, the image has the address of this node's former incarnation.
        let is_current = |image: &MetadataImage| self.cluster.epoch_in(image).is_some();
        self.wait_until(is_current).await;
        let image = self.image();
        if image.format_version() < REMOTE_TRUST_FORMAT {
            self.adopt_newer_heads(term, store).await?;
        } else if let Some(latest) = latest_checkpoint(store, image.remote_generation()).await? {
            if self.has_same_directory() && is_from_other_directories(&latest.image, &image)
                || is_from_copy(store, &latest.image, &image, self.cluster.node_id()).await?
            {
                return Ok(None);
            }
            let commands = pause_leaders(&latest.image, &image);
            for batch in commands.chunks(COMMANDS_MAX) {
                self.change_state(term, |state| state.is_undecided = true).await?;
                self.cluster.propose_in(term, batch.to_vec()).await?;
            }
        }
        let activity = match self.wait_for_silence(store, None).await {
            Ok(activity) => activity,
            Err(TakeoverError::Remote(error)) => return Err(error.into()),
            Err(_) => return Ok(None),
        };
        // The leaders continue even if this cluster may not write to the bucket.
        if self.image().is_adoption_undecided() {
            self.adopt_newer_heads(term, store).await?;
            self.change_state(term, |state| state.is_undecided = false).await?;
        }
        Ok(Some(activity))
    }

    /// Adopts the bucket's newer heads, and clears the flag in a new generation.
    pub(super) async fn recover(&self, term: Term, store: &Store) -> Result<(), Failure> {
        let (own, mut activity) = (Owner::of(&self.image()), Activity::read(store).await?);
        if activity.owner.identity != own.identity {
            return Err(owned_by_another(store, &activity.owner).into());
        }
        if !self.is_rollback_declared() {
            let Some(silent) = self.decide(term, store).await? else {
                return self.concede(term, store).await;
            };
            activity = silent;
        }
        let generation = activity.take_over(store, &own.identity, own.generation).await?;
        let latest = self.adopt_newer_heads(term, store).await?;
        let state = Some(self.new_claim(store, generation).await?);
        self.cluster
            .propose_in(term, vec![SetRemoteState { expected_generation: own.generation, state }.into()])
            .await?;
        tracing::info!(
            "The metadata agrees with the bucket again, and uploads resume in generation {generation}"
        );
        self.log_kept_topics(latest.as_ref());
        Ok(())
    }

    /// Logs the prefixes that the cleanup leaves to the operator, with the names that a checkpoint has for them.
    pub(super) fn log_kept_topics(&self, latest: Option<&Checkpoint>) {
        let Some(state) = self.image().remote_state().cloned() else { return };
        let id = |bytes: &Vec<u8>| Some(TopicId(u128::from_be_bytes(bytes[..].try_into().ok()?)));
        for id in state.kept_topics.iter().filter_map(id).take(TOPICS_LOGGED_MAX) {
            let topic = latest.and_then(|latest| latest.image.topic_by_id(id));
            tracing::warn!(
                "The bucket has records of {}, which this cluster does not have. They stay until you delete the prefix {}",
                topic.map_or_else(
                    || format!("the topic with id {id}"),
                    |topic| format!("topic '{}'", topic.name)
                ),
                topic_prefix(id)
            );
        }
    }

    /// Returns the checkpoint that the heads came from.
    async fn adopt_newer_heads(&self, term: Term, store: &Store) -> Result<Option<Checkpoint>, Failure> {
        let Some(latest) = latest_checkpoint(store, self.image().remote_generation()).await? else {
            return Ok(None);
        };
        let partitions = adopt_heads(&latest.image, &self.image());
        for batch in partitions.chunks(COMMANDS_MAX) {
            self.cluster.propose_in(term, batch.concat()).await?;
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
