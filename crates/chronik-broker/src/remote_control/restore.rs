//! Restores a lost cluster from its bucket.
//!
//! 1. Each node checks the bucket, and waits until the lost cluster has evidently stopped.
//! 2. The controller claims the next generation, and records which checkpoints it imports.
//! 3. It imports them in batches. A new controller continues from the image.
//! 4. It records the end, and the nodes admit clients.

use std::sync::Arc;

use chronik_controller::{META_TOPIC, Placer};
use chronik_metadata::{
    CONSISTENT_RESTORE_FORMAT, Command, DeleteTopic, MetadataImage, RemoteState, RestoreSource,
    SetRemoteState, SetSecured,
};
use chronik_remote::owner::Owner;
use chronik_remote::restore::{
    Place, Request, Source, SourceError, check_agreement, check_cluster_id, format_time, has_user_topics,
    next_batch, settings_batches,
};
use chronik_remote::takeover::{Activity, TakeoverError};
use chronik_remote::{RemoteError, Store};
use chronik_types::{NodeId, Term, TopicId};
use futures_util::future::join3;

use super::admission::Admission;
use super::{RemoteControl, replace_claim};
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

/// Whether a node has reported this bucket. Any other could not download the records of its partitions.
fn has_bucket(image: &MetadataImage, node: NodeId, store: &Store) -> bool {
    image.remote_location_of(node) == Some(store.location())
}

/// Whether a listed node has yet to report its settings. One that has not asked for the restore is not expected to.
fn is_awaited(image: &MetadataImage, node: NodeId, store: &Store) -> bool {
    let has_reported = if image.format_version() < CONSISTENT_RESTORE_FORMAT {
        has_bucket(image, node, store)
    } else {
        image.retention_settings_of(node).is_some()
            && (has_bucket(image, node, store) || Request::of(image, node).is_none())
    };
    !has_reported || image.broker(node).is_none_or(|broker| !broker.is_active())
}

impl RemoteControl {
    /// Does every node's part in this cluster's restore, and in a later one from its checkpoints.
    pub(super) async fn support_restores(self: Arc<Self>) {
        let (node, incarnation) = (self.cluster.node_id(), self.cluster.incarnation);
        self.wait_until(|image| image.registration(node).is_some_and(|own| own.incarnation == incarnation))
            .await;
        join3(
            self.report_retention_settings(),
            self.watch_restore_requests(),
            self.remind_of_assumed_retention(),
        )
        .await;
    }

    /// Whether this node's settings ask for a restore that has not begun and is possible.
    pub(super) fn wants_restore(&self, image: &MetadataImage) -> bool {
        self.cluster.config.restore_request().is_some_and(|request| request.is_open(image))
    }

    /// Why the restore that this node has waited for can no longer begin, if so.
    pub(super) fn preempted_restore(&self) -> Option<String> {
        let (image, location) = (self.image(), self.remote.store()?.location());
        let has_begun = image.remote_state().is_some_and(|state| state.location == location);
        (!has_begun && has_user_topics(&image)).then(|| {
            format!(
                "cannot restore from {location}: topics were created through a node with other settings; start all \
                 nodes with empty data directories, and the same remote.storage.url and restore (CHRONIK_RESTORE)"
            )
        })
    }

    async fn choose_source(&self, store: &Store) -> Result<Source, SourceError> {
        Source::choose_at(store, self.cluster.config.remote.restore_time_ms).await
    }

    /// Checks whether the bucket can be restored from. It retries while the bucket fails.
    pub(super) async fn survey(&self, store: &Store) -> Admission {
        let id = self.cluster.config.restore.as_deref().unwrap_or_default();
        let work = "read the cluster to restore";
        let store = &self.retrying(store, work);
        loop {
            let intact = async {
                check_cluster_id(store, id).await?;
                self.choose_source(store).await.map(drop)
            };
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
            self.remote.report_failure(work, error);
            self.pause().await;
        }
    }

    fn refuse_restore(&self, store: &Store, cause: &dyn std::fmt::Display) -> Admission {
        let id = self.cluster.config.restore.as_deref().unwrap_or_default();
        Admission::Refused(format!("cannot restore cluster {id} from {}: {cause}", store.location()))
    }

    /// Claims the bucket, which has stayed in the state `silent`, and records the checkpoints to import.
    pub(super) async fn begin_restore(
        &self,
        term: Term,
        store: &Store,
        silent: &Activity,
    ) -> Result<(), Failure> {
        let store = &self.retrying(store, "restore");
        self.wait_for_nodes(store).await;
        check_agreement(&self.image())?;
        let identity = Owner::of(&self.image()).identity;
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
        let source = self.choose_source(store).await?;
        if self.cluster.config.remote.restore_time_ms.is_some() {
            let last_ms = Source::choose(store).await?.newest.info.taken_at_ms;
            tracing::info!(
                "The bucket's last state stays restorable for remote.checkpoint.retention.ms from now, with \
                 CHRONIK_RESTORE_TIME={}",
                format_time(last_ms)
            );
        }
        if let Some(newest) = source.skipped.first() {
            tracing::warn!("Restoring from the older checkpoint {}, because {newest}", source.newest.id());
        }
        let state = RemoteState {
            location: store.location().to_owned(),
            generation,
            restore: Some(source.ids()),
            kept_topics: source.newest.image.remote_state().map_or_default(|old| old.kept_topics.clone()),
            ..RemoteState::default()
        };
        let image = self.image();
        if !self.wants_restore(&image) {
            return Ok(());
        }
        check_agreement(&image)?;
        // Clients of a cluster that was started by mistake may have caused internal topics.
        let internal = image.topics().filter(|topic| &*topic.name != META_TOPIC);
        let mut commands: Vec<Command> = internal.map(|topic| DeleteTopic::new(topic.id).into()).collect();
        commands.extend(Request::remove_all(&image));
        commands.extend(replace_claim(&image, state));
        Ok(self.cluster.propose_in(term, commands).await?)
    }

    async fn wait_for_broker(&self, store: &Store) {
        let has_one =
            |image: &MetadataImage| image.active_brokers().any(|it| has_bucket(image, it.id, store));
        while !self.wait_until_or(self.remote.now().monotonic.plus_ms(NODES_AWAITED_MS), has_one).await {
            let cause = "no running broker has reported the bucket; start the brokers with the same remote.storage.url \
                         and restore (CHRONIK_RESTORE)";
            self.remote.report_failure("restore", cause);
        }
    }

    /// Logs what the operator has to do after the restore.
    fn log_warnings(&self, store: &Store, source: &Source) {
        let (image, config) = (self.image(), &self.cluster.config);
        for text in source.warnings() {
            tracing::warn!("The restored cluster needs attention: {text}");
        }
        for broker in image.brokers().filter(|broker| !has_bucket(&image, broker.id, store)) {
            tracing::warn!(
                "Node {} gets no restored replicas until it runs with CHRONIK_REMOTE_STORAGE_URL={}",
                broker.id,
                store.location()
            );
        }
        if let (Some(wanted), Some(id)) = (config.cluster_id.as_deref(), image.cluster_id())
            && wanted != id
        {
            tracing::warn!(
                "This cluster has the id {id} instead of {wanted}, because a node without CHRONIK_RESTORE bootstrapped \
                 it. To keep the id, restore again with that setting on all nodes"
            );
        }
    }

    async fn wait_for_nodes(&self, store: &Store) {
        let after = |delay_ms| self.remote.now().monotonic.plus_ms(delay_ms);
        let missing = |image: &MetadataImage| {
            let mut nodes = self.cluster.nodes(image);
            nodes.retain(|node| is_awaited(image, *node, store));
            nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        self.wait_for_broker(store).await;
        let image = self.image();
        if image.brokers().count() < image.registrations().count() {
            self.cluster.sleep_ms(BROKERS_AWAITED_MS).await;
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
        let source = Source::read(&self.retrying(store, "restore"), ids).await?;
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
            self.cluster.propose_in(term, batch).await?;
        }
        self.carry_over_retention(term, old).await?;
        loop {
            self.wait_for_broker(store).await;
            let image = self.image();
            let placer = Placer::including_cordoned(&image).only_on(|node| has_bucket(&image, node, store));
            let batch = next_batch(&source, &image, &mut Placement(placer));
            match batch.ok_or("no broker can hold the partitions")? {
                batch if batch.is_empty() => break,
                batch => self.cluster.propose_in(term, batch).await?,
            }
        }
        self.log_warnings(store, &source);
        let image = self.image();
        let state =
            image.remote_state().map(|state| RemoteState { restore: None, ..RemoteState::clone(state) });
        let mut commands =
            vec![SetRemoteState { expected_generation: image.remote_generation(), state }.into()];
        // Nodes without a secret then stop, instead of serving the records to everyone.
        if old.is_secured() && self.cluster.config.security.secured_flag != Some(false) {
            commands.push(SetSecured::new(true).into());
        }
        self.cluster.propose_in(term, commands).await?;
        tracing::info!(
            "Restored cluster {old_id}. Each partition is available once its leader has its records"
        );
        Ok(())
    }
}
