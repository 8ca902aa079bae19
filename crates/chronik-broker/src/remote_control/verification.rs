//! Each node examines its bucket in every interval, and reports to the cluster which one it sees.

use std::sync::atomic::Ordering;

use chronik_metadata::{
    Command, MetadataImage, PartitionKey, REMOTE_FORMAT, REMOTE_TRUST_FORMAT, ReportBucket, SetRemoteLocation,
};
use chronik_remote::Store;
use chronik_remote::evidence::{Doubt, ExamineError};
use chronik_remote::hold::Evidence;

use super::{RETRY_MS_MAX, RemoteControl};
use crate::config::{RemoteSettings, TopicOverrides};

impl RemoteControl {
    /// Keeps this node's location and report in the metadata up to date.
    pub(super) async fn report_bucket(&self) {
        loop {
            self.wait_until(|image| self.next_report(image).is_some()).await;
            let Some(command) = self.next_report(&self.image()) else { continue };
            self.has_new_directory.fetch_or(!self.has_same_directory(), Ordering::AcqRel);
            if let Err(error) = self.cluster.propose(vec![command]).await {
                tracing::debug!("Cannot report this node's bucket; will retry: {error}");
                self.pause().await;
            }
        }
    }

    /// Whether this node has started in the data directory that it reported last, as opposed to a copy.
    pub(super) fn has_same_directory(&self) -> bool {
        let reported = self.image().bucket_report(self.cluster.node_id()).directory_fingerprint;
        reported == self.cluster.config.remote.directory_fingerprint
            && !self.has_new_directory.load(Ordering::Acquire)
    }

    fn next_report(&self, image: &MetadataImage) -> Option<Command> {
        let (node, own) = (self.cluster.node_id(), self.remote.store().map(Store::location));
        let is_claimed = image.remote_state().is_some_and(|state| Some(&*state.location) == own);
        // Once all nodes have left the claimed location, the cluster may forget its uploads.
        if REMOTE_FORMAT <= image.format_version()
            && image.remote_location_of(node) != own
            && (is_claimed || self.has_all_uploaded_records(image))
        {
            let location = own.unwrap_or_default().to_owned();
            return Some(SetRemoteLocation { node_id: node.get(), location }.into());
        }
        let (former, evidence) = (image.bucket_report(node), self.remote.proof.evidence());
        let defaults = RemoteSettings::resolve(&TopicOverrides::new(), &self.cluster.configs.values());
        let mut report = ReportBucket { backs_up: defaults.is_backed_up, ..former };
        if evidence.generation == image.remote_generation() {
            report.is_other_bucket = evidence.doubt.as_ref().is_some_and(Doubt::is_other_bucket);
            if is_claimed && evidence.doubt.is_none() {
                report.directory_fingerprint = self.cluster.config.remote.directory_fingerprint;
            }
        }
        (REMOTE_TRUST_FORMAT <= image.format_version() && report != former).then(|| report.into())
    }

    /// Whether all replicas on this node reach the end of their uploaded records.
    fn has_all_uploaded_records(&self, image: &MetadataImage) -> bool {
        let is_replica = |key: PartitionKey| {
            let partition = image.topic_by_id(key.topic_id).and_then(|topic| topic.partition(key.index));
            partition.is_some_and(|partition| partition.replicas.contains(&self.cluster.node_id()))
        };
        image.remote_heads().filter(|(key, head)| head.contents.is_some() && is_replica(*key)).all(
            |(key, head)| {
                self.partitions
                    .log_of(image, key)
                    .is_some_and(|log| head.end_offset() <= log.log_end_offset().get())
            },
        )
    }

    /// Keeps this node's evidence fresh, as the cluster's claim changes.
    pub(super) async fn watch_bucket(&self) {
        let Some(store) = self.remote.store() else { return };
        loop {
            self.wait_until(|image| image.remote_state().is_some()).await;
            let Some(state) = self.image().remote_state().cloned() else { continue };
            let is_same = |image: &MetadataImage| {
                image
                    .remote_state()
                    .is_some_and(|now| (now.generation, &now.location) == (state.generation, &state.location))
            };
            if state.restore.is_some() || self.image().bucket_report(self.cluster.node_id()).is_other_bucket {
                self.remote.request_all_audits();
            }
            self.run_while(is_same, self.watch_claim(store, &state.location)).await;
            self.remote.proof.replace(Evidence::default());
            self.remote.request_all_audits();
        }
    }

    async fn watch_claim(&self, store: &Store, location: &str) {
        let work = format!("write to {}", store.location());
        loop {
            if store.location() != location {
                let cause =
                    format!("the cluster uses {location}; set the same remote.storage.url on all nodes");
                self.remote.report_failure(&work, cause);
                self.pause().await;
                continue;
            }
            match self.examine(store).await {
                Ok(_) => self.wait_for_next_examination().await,
                Err(ExamineError::OutdatedImage) => self.pause().await,
                Err(ExamineError::Remote(error)) => {
                    self.remote.report_failure(&work, error);
                    self.pause().await;
                }
            }
        }
    }

    /// The controller's examinations before its checkpoints postpone the next one.
    async fn wait_for_next_examination(&self) {
        loop {
            self.pause().await;
            let (proof, now) = (&self.remote.proof, self.remote.now().monotonic);
            let evidence = proof.evidence();
            // The right bucket may return at any moment.
            let is_awaited =
                proof.is_contradicted() || evidence.doubt.as_ref().is_some_and(Doubt::is_other_bucket);
            let slack_ms = self.controller_term().map_or(0, |_| RETRY_MS_MAX);
            if is_awaited || self.interval_ms().saturating_add(slack_ms) <= now.since_ms(evidence.at) {
                return;
            }
        }
    }

    /// Renews this node's evidence.
    pub(super) async fn examine(&self, store: &Store) -> Result<Option<Doubt>, ExamineError> {
        let mut examiner = self.examiner.lock().await;
        let (image, at) = (self.image(), self.remote.now().monotonic);
        let barrier = async { self.cluster.current_image().await.ok() };
        let doubt = examiner.examine(store, &image, self.controller_term().is_some(), barrier).await?;
        let generation = image.remote_generation();
        let former = self.remote.proof.replace(Evidence { generation, at, doubt: doubt.clone() });
        if (former.generation, &former.doubt) == (generation, &doubt) {
            return Ok(doubt);
        }
        let location = store.location();
        match &doubt {
            None if former.doubt.is_some() => tracing::info!("{location} is this cluster's bucket again"),
            None | Some(Doubt::Ahead) => {}
            Some(doubt) => {
                tracing::error!("Nothing is evicted, or deleted from {location}: {doubt}");
                // The latest uploads may have gone to another bucket.
                self.remote.request_all_audits();
            }
        }
        self.wake_waiters();
        Ok(doubt)
    }
}
