//! The controller's main loop, and its changes of the cluster's claim on a bucket.
//!
//! | claim | the registered nodes report | step |
//! |---|---|---|
//! | none | one location | claim it |
//! | some | no location | end the claim, unless a topic is tiered |
//! | some | one other location | move the claim |
//! | some | anything else | write checkpoints and clean up |

use chronik_metadata::{MetadataImage, RemoteState, SetRemoteState};
use chronik_remote::{Store, owner};
use chronik_types::Term;

use super::admission::owned_by_another;
use super::{RemoteControl, own_claim};
use crate::remote::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Claim,
    End,
    Move,
    /// In this generation.
    Maintain(u64),
}

impl RemoteControl {
    /// Does the controller's work, until it is cancelled.
    pub(super) async fn lead(&self, term: Term) {
        loop {
            let step = self.next_step(&self.image());
            let is_next = |image: &MetadataImage| self.next_step(image) == step;
            let (work, result) = match (step, self.remote.store()) {
                (Step::End, _) => ("end the use of remote storage", self.end_claim(term).await),
                (Step::Wait, _) | (_, None) => {
                    self.wait_until(|image| !is_next(image)).await;
                    continue;
                }
                (Step::Claim, Some(store)) => ("claim the bucket", self.claim(term, store).await),
                (Step::Move, Some(store)) => ("move to another bucket", self.move_claim(term, store).await),
                (Step::Maintain(_), Some(store)) => {
                    self.run_while(is_next, self.write_checkpoints(term, store)).await;
                    continue;
                }
            };
            if let Err(cause) = result {
                self.remote.report_failure(work, cause);
                self.pause().await;
            }
        }
    }

    fn next_step(&self, image: &MetadataImage) -> Step {
        let own = self.remote.store().map(Store::location);
        let is_agreed = image.registration(self.cluster.node_id()).is_some()
            && image.registrations().all(|node| image.remote_location_of(node.id) == own);
        match (image.remote_state(), own) {
            (None, Some(_)) if is_agreed => Step::Claim,
            (Some(_), None) if is_agreed => Step::End,
            (Some(state), Some(own)) if is_agreed && state.location != own => Step::Move,
            _ => self.remote.writable_generation(image).map_or(Step::Wait, Step::Maintain),
        }
    }

    /// Claims a bucket that has no other owner. An earlier claim ends, and its heads are removed.
    async fn claim(&self, term: Term, store: &Store) -> Result<(), Failure> {
        let own = own_claim(&self.image());
        let owner = owner::claim(store, &own.identity, own.generation).await?;
        if owner.identity != own.identity {
            return Err(owned_by_another(store, &owner).into());
        }
        let (location, generation) = (store.location(), owner.generation);
        let state = RemoteState { location: location.to_owned(), generation, ..RemoteState::default() };
        let end = (own.generation != 0)
            .then_some(SetRemoteState { expected_generation: own.generation, state: None });
        let begin = SetRemoteState { expected_generation: 0, state: Some(state) };
        self.propose_in(term, end.into_iter().chain([begin]).map(Into::into).collect()).await?;
        tracing::info!("This cluster owns {location} in generation {generation}");
        Ok(())
    }

    async fn end_claim(&self, term: Term) -> Result<(), Failure> {
        let image = self.image();
        if let Some(topic) = image.topics().find(|topic| self.remote.settings(&image, &topic.name).is_tiered)
        {
            let name = &topic.name;
            return Err(format!(
                "no node has remote.storage.url, but topic '{name}' is tiered; set the URL again"
            )
            .into());
        }
        let end = SetRemoteState { expected_generation: image.remote_generation(), state: None };
        self.propose_in(term, vec![end.into()]).await?;
        tracing::info!("This cluster no longer uses remote storage. The bucket keeps its objects");
        Ok(())
    }

    async fn move_claim(&self, term: Term, store: &Store) -> Result<(), Failure> {
        let own = own_claim(&self.image());
        let is_copy = owner::read(store, own.generation).await?.as_ref() == Some(&own);
        let image = self.image();
        let Some(state) = image.remote_state() else { return Ok(()) };
        let (old, new) = (&state.location, store.location());
        if is_copy {
            let state = Some(RemoteState { location: new.to_owned(), ..RemoteState::clone(state) });
            self.propose_in(term, vec![SetRemoteState { expected_generation: own.generation, state }.into()])
                .await?;
            tracing::info!("This cluster now uses {new}, which is a copy of {old}");
            return Ok(());
        }
        let mut evictable = image
            .remote_heads()
            .filter(|(_, head)| head.is_tiered && head.start_offset < head.checkpointed_end_offset);
        let topic = evictable.find_map(|(key, _)| image.topic_by_id(key.topic_id));
        drop(evictable);
        match topic {
            None => self.claim(term, store).await,
            Some(topic) => Err(format!(
                "{new} is not a copy of {old}, which may have the only copy of records of topic '{}'; copy all objects, \
                 or set remote.storage.url back",
                topic.name
            )
            .into()),
        }
    }
}
