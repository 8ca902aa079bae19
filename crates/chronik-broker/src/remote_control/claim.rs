//! The controller's main loop, and its changes of the cluster's claim on a bucket.
//!
//! | claim | the registered nodes report | step |
//! |---|---|---|
//! | none | one location | claim it, or restore from it |
//! | restoring | anything | import the checkpoints |
//! | rolled back | anything | adopt the newer heads, unless a copy of the cluster was running |
//! | some | no location | end the claim, unless a topic is tiered |
//! | some | one other location | move the claim |
//! | some | anything else | write checkpoints and clean up |
//!
//! A request of `chronik remote reclaim` precedes all of these.

use chronik_metadata::{MetadataImage, RestoreSource, SetRemoteState};
use chronik_remote::Store;
use chronik_remote::evidence::Doubt;
use chronik_remote::owner::{self, Owner};
use chronik_remote::takeover::Activity;
use chronik_types::Term;
use futures_util::future::join3;

use super::admission::{Admission, owned_by_another};
use super::reclaim::reclaim_request;
use super::{RemoteControl, replace_claim};
use crate::remote::Failure;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Claim,
    End,
    Move,
    Restore(Activity),
    Import(RestoreSource),
    /// The bucket is ahead of the metadata.
    Suspend,
    Recover,
    Reclaim(String),
    /// In this generation.
    Maintain(u64),
}

impl RemoteControl {
    /// Does the controller's work, until it is cancelled.
    pub(super) async fn lead(&self, term: Term) {
        loop {
            let step = self.next_step(&self.image());
            let is_next = |image: &MetadataImage| self.next_step(image) == step;
            let (work, result) = match (&step, self.remote.store()) {
                (Step::End, _) => ("end the use of remote storage", self.end_claim(term).await),
                (Step::Reclaim(request), _) => {
                    ("reclaim the bucket", self.reclaim(term, request.clone()).await)
                }
                (Step::Suspend, _) => ("suspend uploads", self.suspend(term).await),
                (Step::Wait, _) | (_, None) => {
                    self.wait_until(|image| !is_next(image)).await;
                    continue;
                }
                (Step::Claim, Some(store)) => ("claim the bucket", self.claim(term, store).await),
                (Step::Move, Some(store)) => ("move to another bucket", self.move_claim(term, store).await),
                (Step::Restore(silent), Some(store)) => {
                    ("restore", self.begin_restore(term, store, silent).await)
                }
                (Step::Import(source), Some(store)) => ("restore", self.import(term, store, *source).await),
                (Step::Recover, Some(store)) => ("resume uploads", self.recover(term, store).await),
                (Step::Maintain(_), Some(store)) => {
                    self.run_while(is_next, self.maintain(term, store)).await;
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
        if let Some(request) = reclaim_request(image) {
            return Step::Reclaim(request.to_owned());
        }
        let own = self.remote.store().map(Store::location);
        let is_registered = image.registration(self.cluster.node_id()).is_some();
        let is_agreed =
            is_registered && image.registrations().all(|node| image.remote_location_of(node.id) == own);
        let state = image.remote_state();
        if let Some(state) = state.filter(|state| Some(&*state.location) == own) {
            let evidence = self.remote.proof.evidence();
            return match state.restore {
                Some(source) => Step::Import(source),
                None if state.is_contested => Step::Wait,
                None if state.is_rolled_back => Step::Recover,
                None if (evidence.generation, evidence.doubt) == (state.generation, Some(Doubt::Ahead)) => {
                    Step::Suspend
                }
                None => self.remote.writable_generation(image).map_or(Step::Wait, Step::Maintain),
            };
        }
        match (&*self.admission.lock(), state, own) {
            (Admission::Restorable(activity), ..) if is_registered && self.wants_restore(image) => {
                Step::Restore(activity.clone())
            }
            (Admission::Pending | Admission::Refused(_), ..) => Step::Wait,
            (_, None, Some(_)) if is_agreed => Step::Claim,
            (_, Some(_), None) if is_agreed => Step::End,
            (_, Some(_), Some(_)) if is_agreed => Step::Move,
            _ => Step::Wait,
        }
    }

    async fn maintain(&self, term: Term, store: &Store) {
        loop {
            match self.detect_rollback(term, store).await {
                Ok(true) => return,
                Ok(false) => break,
                Err(cause) => self.remote.report_failure("read the latest checkpoint", cause),
            }
            self.pause().await;
        }
        join3(self.write_checkpoints(term, store), self.clean_up(store), self.complete_flushes(term, store))
            .await;
    }

    /// Claims a bucket that has no other owner. An earlier claim ends, and its heads are removed.
    pub(super) async fn claim(&self, term: Term, store: &Store) -> Result<(), Failure> {
        let own = Owner::of(&self.image());
        if owner::newest(store).await?.is_some_and(|owner| owner.identity == own.identity) {
            // This cluster may be a copy of the owner.
            self.wait_for_silence(store, None).await?;
        }
        let owner = owner::claim(store, &own.identity, own.generation).await?;
        if owner.identity != own.identity {
            return Err(owned_by_another(store, &owner).into());
        }
        let (location, generation) = (store.location(), owner.generation);
        let state = self.new_claim(store, generation).await?;
        self.cluster.propose_in(term, replace_claim(&self.image(), state)).await?;
        tracing::info!("This cluster owns {location} in generation {generation}");
        self.log_kept_topics(None);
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
        self.cluster.propose_in(term, vec![end.into()]).await?;
        tracing::info!("This cluster no longer uses remote storage. The bucket keeps its objects");
        Ok(())
    }
}
