//! Restores a lost cluster from its bucket.
//!
//! 1. Each node checks the bucket, and waits until the lost cluster has evidently stopped.
//! 2. The controller claims the next generation, and records which checkpoints it imports.
//! 3. It imports them in batches. A new controller continues from the image.
//! 4. It records the end, and the nodes admit clients.

use chronik_controller::{META_TOPIC, Placer};
use chronik_metadata::{
    Command, DeleteTopic, MetadataImage, RemoteState, RestoreSource, SetRemoteState, SetSecured,
};
use chronik_remote::restore::{
    Place, Source, SourceError, check_cluster_id, has_user_topics, next_batch, settings_batches,
};
use chronik_remote::takeover::{Activity, TakeoverError};
use chronik_remote::{RemoteError, Store};
use chronik_types::{Term, TopicId};

use super::admission::Admission;
use super::{RemoteControl, own_claim, replace_claim};
use crate::remote::Failure;

/// How long the controller waits for the listed nodes. Replicas are added on those that come later.
const NODES_AWAITED_MS: u64 = 30_000;
/// How long it waits for more brokers in a cluster with dedicated controllers, which lists none.
const BROKERS_AWAITED_MS: u64 = 3_000;

struct Placement(Placer);

impl Place for Placement {
    fn place(
        &mut self,
        topic_id: TopicId,
        first: i32,
        count: i32,
        replication_factor: i32,
    ) -> Option<Vec<Command>> {
        let factor = self.0.clamp_factor(replication_factor);
        let replicas = self.0.place_topic(count, factor).ok()?;
        Some(self.0.assignment_commands(topic_id, first, &replicas, None))
    }
}

impl RemoteControl {
    /// Whether this node's settings ask for a restore that has not begun and is possible.
    pub(super) fn wants_restore(&self, image: &MetadataImage) -> bool {
        let claimed = image.remote_state().map(|state| state.location.as_str());
        self.cluster.config.remote.restore.is_some()
            && self.remote.store().is_some_and(|store| claimed != Some(store.location()))
            && !has_user_topics(image)
    }

    /// Checks whether the bucket can be restored from. It retries while the bucket fails.
    pub(super) async fn survey(&self, store: &Store) -> Admission {
        let id = self.cluster.config.remote.restore.as_deref().unwrap_or_default();
        loop {
            let intact =
                async { check_cluster_id(store, id).await.and(Source::choose(store).await.map(drop)) };
            let error = match intact.await {
                Ok(()) => match self.wait_for_silence(store, None).await {
                    Ok(activity) => return Admission::Restorable(activity),
                    Err(TakeoverError::Remote(error)) => error,
                    Err(refusal) => return self.refuse_restore(store, &refusal),
                },
                Err(SourceError::Remote(error)) => error,
                Err(refusal) => return self.refuse_restore(store, &refusal),
            };
            if matches!(error, RemoteError::UnknownVersion { .. }) {
                return self.refuse_restore(store, &error);
            }
            self.remote.report_failure("read the cluster to restore", error);
            self.pause().await;
        }
    }

    fn refuse_restore(&self, store: &Store, cause: &dyn std::fmt::Display) -> Admission {
        let id = self.cluster.config.remote.restore.as_deref().unwrap_or_default();
        Admission::Refused(format!("cannot restore cluster {id} from {}: {cause}", store.location()))
    }

    /// Claims the bucket, which has stayed in the state `silent`, and records the checkpoints to import.
    pub(super) async fn begin_restore(
        &self,
        term: Term,
        store: &Store,
        silent: &Activity,
    ) -> Result<(), Failure> {
        self.wait_for_nodes(store).await;
        let identity = own_claim(&self.image()).identity;
        let taken =
            async { self.wait_for_silence(store, Some(silent)).await?.take_over(store, &identity, 0).await };
        let generation = match taken.await {
            Ok(generation) => generation,
            Err(TakeoverError::Remote(error)) => return Err(error.into()),
            Err(refusal) => {
                *self.admission.lock() = self.refuse_restore(store, &refusal);
                return Ok(());
            }
        };
        let source = Source::choose(store).await?;
        if let Some(newest) = source.skipped.first() {
            tracing::warn!("Restoring from the older checkpoint {}, because {newest}", source.newest.id());
        }
        let state = RemoteState {
            location: store.location().to_owned(),
            generation,
            restore: Some(source.ids()),
            kept_topics: source
                .newest
                .image
                .remote_state()
                .map(|old| old.kept_topics.clone())
                .unwrap_or_default(),
            ..RemoteState::default()
        };
        let image = self.image();
        if !self.wants_restore(&image) {
            return Ok(());
        }
        // Clients of a cluster that was started by mistake may have caused internal topics.
        let internal = image.topics().filter(|topic| &*topic.name != META_TOPIC);
        let mut commands: Vec<Command> = internal.map(|topic| DeleteTopic::new(topic.id).into()).collect();
        commands.extend(replace_claim(&image, state));
        Ok(self.propose_in(term, commands).await?)
    }

    async fn wait_for_nodes(&self, store: &Store) {
        let after = |delay_ms| self.remote.now().monotonic.plus_ms(delay_ms);
        let missing = |image: &MetadataImage| {
            let mut nodes = self.cluster.nodes(image);
            nodes.retain(|node| {
                image.broker(*node).is_none_or(|broker| !broker.is_active())
                    || image.remote_location_of(*node) != Some(store.location())
            });
            nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        self.wait_until(|image| image.active_brokers().next().is_some()).await;
        let image = self.image();
        if image.brokers().count() < image.registrations().count() {
            self.remote.sleep_ms(BROKERS_AWAITED_MS).await;
        }
        if !self.wait_until_or(after(NODES_AWAITED_MS), |image| missing(image).is_empty()).await {
            tracing::warn!(
                "Restoring without the nodes {}, which get replicas when they start",
                missing(&self.image())
            );
        }
    }

    /// Imports what the image lacks of the checkpoints, and ends the restore.
    pub(super) async fn import(&self, term: Term, store: &Store, ids: RestoreSource) -> Result<(), Failure> {
        let source = Source::read(store, ids).await?;
        let (old, info) = (&source.newest.image, source.newest.info);
        let old_id = old.cluster_id().unwrap_or_default();
        let seconds_before = |later_ms: i64, earlier_ms| later_ms.saturating_sub(earlier_ms).max(0) / 1_000;
        tracing::info!(
            "Restoring cluster {old_id} from {}, which is {} s old and {}",
            source.newest.id(),
            seconds_before(self.remote.now().wall.get(), info.taken_at_ms),
            if info.is_complete {
                "complete".to_owned()
            } else {
                let older_s = seconds_before(info.taken_at_ms, source.offsets.info.taken_at_ms);
                format!("may lack the latest records; the groups' offsets are {older_s} s older")
            }
        );
        for batch in settings_batches(&source, &self.image()) {
            self.propose_in(term, batch).await?;
        }
        loop {
            self.wait_until(|image| image.active_brokers().next().is_some()).await;
            let image = self.image();
            let batch = next_batch(&source, &image, &mut Placement(Placer::new(&image)));
            match batch.ok_or("no broker can hold the partitions")? {
                batch if batch.is_empty() => break,
                batch => self.propose_in(term, batch).await?,
            }
        }
        let image = self.image();
        let state =
            image.remote_state().map(|state| RemoteState { restore: None, ..RemoteState::clone(state) });
        let mut commands =
            vec![SetRemoteState { expected_generation: image.remote_generation(), state }.into()];
        // Nodes without a secret then stop, instead of serving the records to everyone.
        if old.is_secured() && self.cluster.config.security.secured_flag != Some(false) {
            commands.push(SetSecured::new(true).into());
        }
        self.propose_in(term, commands).await?;
        tracing::info!(
            "Restored cluster {old_id}. Each partition is available once its leader has its records"
        );
        Ok(())
    }
}
