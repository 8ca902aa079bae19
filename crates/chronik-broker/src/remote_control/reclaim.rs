//! Continues with a bucket that is not the one in the cluster's claim, or is no longer in the state that the cluster left:
//! after all nodes got another URL, and for `chronik remote reclaim`. The heads stay, and the leaders check their objects.

use chronik_metadata::{Command, ConfigResource, MetadataImage, RemoteState, SetConfig, SetRemoteState};
use chronik_remote::evidence::{Doubt, Examiner};
use chronik_remote::flush::{FlushResult, RECLAIM_CONFIG, RESULT_CONFIG};
use chronik_remote::owner::{self, Owner};
use chronik_remote::rollback::unknown_topics;
use chronik_remote::takeover::TakeoverError;
use chronik_remote::{RemoteError, Store, checkpoint};
use chronik_types::Term;

use super::RemoteControl;
use super::admission::owned_by_another;
use crate::remote::Failure;

/// The request of `chronik remote reclaim` in progress, which is a random number.
pub(super) fn reclaim_request(image: &MetadataImage) -> Option<&str> {
    image.config(&ConfigResource::BrokerDefault, RECLAIM_CONFIG)
}

impl RemoteControl {
    /// Serves a request once, and publishes the result. A request that its sender has withdrawn changes no metadata.
    pub(super) async fn reclaim(&self, term: Term, request: String) -> Result<(), Failure> {
        let (mut commands, causes) = match self.plan_reclaim(Some(&request)).await {
            Ok(command) => (vec![command], Vec::new()),
            Err(cause) => (Vec::new(), vec![cause.to_string()]),
        };
        if reclaim_request(&self.image()) != Some(&request) {
            return Ok(());
        }
        let (all, is_reclaimed) = (ConfigResource::BrokerDefault, causes.is_empty());
        let result = FlushResult { id: request.parse().unwrap_or(0), checkpoint: None, causes };
        commands.push(SetConfig::new(&all, RECLAIM_CONFIG, None).expecting(Some(&request)).into());
        commands.push(SetConfig::new(&all, RESULT_CONFIG, Some(result.to_string())).into());
        self.cluster.propose_in(term, commands).await?;
        if is_reclaimed {
            tracing::info!(
                "This cluster has reclaimed its bucket in generation {}",
                self.image().remote_generation()
            );
            self.log_kept_topics(None);
        }
        Ok(())
    }

    /// Claims a new generation of this node's bucket, unless another cluster uses it. Returns the command that records it.
    async fn plan_reclaim(&self, request: Option<&str>) -> Result<Command, Failure> {
        let (image, store) =
            (self.image(), self.remote.store().ok_or("the controller has no remote.storage.url")?);
        let (own, location) = (Owner::of(&image), store.location());
        let state = image.remote_state().ok_or("the cluster has never claimed this bucket")?;
        let other =
            image.registrations().find(|it| !it.fenced && image.remote_location_of(it.id) != Some(location));
        if let Some(node) = other {
            return Err(format!(
                "node {} has another remote.storage.url; set the same one on all nodes",
                node.id
            )
            .into());
        } else if state.restore.is_some() {
            return Err("a restore is in progress".into());
        }
        let owners = owner::all(store).await?;
        if let Some(newest) = owners.last() {
            if owners.iter().all(|owner| owner.identity != own.identity) {
                return Err(owned_by_another(store, newest).into());
            }
            match self.wait_for_silence(store, None).await {
                // No cluster writes checkpoints without its owner object.
                Ok(_) | Err(TakeoverError::Remote(RemoteError::Corrupt { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let last_used = checkpoint::list(store).await?.pop().map(|id| id.generation);
        let last = owner::generations(store).await?.pop().max(last_used).unwrap_or(0).max(own.generation);
        if reclaim_request(&self.image()) != request {
            return Err("the request has changed".into());
        }
        let owner = owner::create(store, last.saturating_add(1), &own.identity).await?;
        if owner.identity != own.identity {
            return Err(TakeoverError::Taken(owner.cluster_id().to_owned()).into());
        }
        let state = Some(self.new_claim(store, owner.generation).await?);
        Ok(SetRemoteState { expected_generation: own.generation, state }.into())
    }

    /// A claim in a new generation. It keeps the topics that only the bucket knows, which may be another cluster's.
    pub(super) async fn new_claim(&self, store: &Store, generation: u64) -> Result<RemoteState, Failure> {
        let kept = unknown_topics(store, &self.image()).await?;
        let kept_topics = kept.iter().map(|id| id.0.to_be_bytes().into()).collect();
        Ok(RemoteState {
            location: store.location().to_owned(),
            generation,
            kept_topics,
            ..RemoteState::default()
        })
    }

    /// Moves the claim to the location that all nodes report, unless that may lack evicted records.
    pub(super) async fn move_claim(&self, term: Term, store: &Store) -> Result<(), Failure> {
        let barrier = async { self.cluster.current_image().await.ok() };
        let doubt = Examiner::default().examine(store, &self.image(), true, barrier).await?;
        let image = self.image();
        let Some(state) = image.remote_state() else { return Ok(()) };
        let (old, new) = (&state.location, store.location());
        let command = match doubt {
            Some(Doubt::Unrecognized | Doubt::Outdated) => {
                let Some(topic) = topic_with_evictable_records(&image) else {
                    return self.claim(term, store).await;
                };
                return Err(format!(
                    "{new} is not a complete copy of {old}, which may have the only copy of records of topic '{topic}'; \
                     copy all objects, or set remote.storage.url back; if they are lost, run 'chronik remote reclaim'"
                )
                .into());
            }
            None | Some(Doubt::Ahead) if !state.is_contested => {
                let moved = RemoteState { location: new.to_owned(), ..RemoteState::clone(state) };
                SetRemoteState { expected_generation: state.generation, state: Some(moved) }.into()
            }
            // The other cluster's objects were copied too, but it does not write here.
            _ => self.plan_reclaim(None).await?,
        };
        self.cluster.propose_in(term, vec![command]).await?;
        tracing::info!("This cluster now uses {new}, which is a copy of {old}");
        Ok(())
    }
}

fn topic_with_evictable_records(image: &MetadataImage) -> Option<&str> {
    let mut evictable = image
        .remote_heads()
        .filter(|(_, head)| head.is_tiered && head.start_offset < head.checkpointed_end_offset);
    evictable.find_map(|(key, _)| image.topic_by_id(key.topic_id)).map(|topic| &*topic.name)
}
