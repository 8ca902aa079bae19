//! Serves `chronik remote flush`.
//!
//! 1. Each broker checks its objects, uploads its records, and reports that.
//! 2. Once all have, each checks that it has nothing to upload, and reports a digest of the heads and leaders.
//! 3. If the digests agree, the bucket had all records of the cluster at the first of these checks. The controller
//!    records the heads, so that every checkpoint with them is complete, writes one, and publishes the result.

use chronik_metadata::{ConfigResource, MetadataImage, NoteFlush, ReportFlush, SetConfig};
use chronik_remote::Store;
use chronik_remote::flush::{
    CAUSES_MAX, FlushRequest, FlushResult, REPORT_WAIT_MS, REQUEST_CONFIG, RESULT_CONFIG,
    heads_and_leaders_digest, heads_digest,
};
use chronik_remote::hold::Hold;
use chronik_types::Term;

use super::RemoteControl;
use crate::remote::Failure;

const RECORDS_ARRIVED: &str = "records arrived or leaders changed during the flush";

fn request_of(image: &MetadataImage) -> Option<FlushRequest> {
    image.remote_state()?;
    FlushRequest::parse(image.config(&ConfigResource::BrokerDefault, REQUEST_CONFIG)?)
}

fn is_flushed(image: &MetadataImage) -> bool {
    image.remote_state().is_some_and(|state| state.flushed_digest.is_some())
}

impl RemoteControl {
    /// Does this broker's part in every flush.
    pub(super) async fn join_flushes(&self) {
        loop {
            self.run_while(|image| request_of(image).is_none(), self.watch_for_new_records()).await;
            let Some(request) = request_of(&self.image()) else { continue };
            let report = async {
                while let Err(error) = self.upload_and_report(request).await {
                    tracing::debug!("Cannot report on the flush; will retry: {error}");
                    self.pause().await;
                }
                std::future::pending::<()>().await;
            };
            self.run_while(|image| request_of(image) == Some(request), report).await;
        }
    }

    /// Ends the completeness of checkpoints when a record arrives, rather than when it is uploaded.
    async fn watch_for_new_records(&self) {
        loop {
            self.wait_until(is_flushed).await;
            self.cluster.sleep_ms(self.interval_ms().div_ceil(2)).await;
            let has_backlog = self.remote.stats().is_some_and(|stats| 0 < stats.upload_lag_bytes);
            if has_backlog
                && !self.remote.upload_all(self.remote.now().monotonic).await.is_empty()
                && let Err(error) = self.cluster.propose(vec![NoteFlush { digest: None }.into()]).await
            {
                tracing::debug!(
                    "Cannot record that records have arrived since the flush; will retry: {error}"
                );
            }
        }
    }

    async fn upload_and_report(&self, request: FlushRequest) -> Result<(), Failure> {
        let node_id = self.cluster.node_id().get();
        let mut report = ReportFlush { node_id, flush_id: request.id, ..ReportFlush::default() };
        self.remote.request_all_audits();
        self.remote.upload_all(self.remote.now().monotonic.plus_ms(request.wait_ms)).await;
        self.cluster.propose(vec![report.clone().into()]).await?;
        self.wait_until(|image| {
            image.live_brokers().all(|it| image.flush_report(it.id, request.id).is_some())
        })
        .await;
        report.digest = Some(heads_and_leaders_digest(&self.image()));
        report.missing = self.remote.upload_all(self.remote.now().monotonic).await;
        report.missing_count = report.missing.len() as u64;
        report.missing.truncate(CAUSES_MAX);
        Ok(self.cluster.propose(vec![report.into()]).await?)
    }

    /// Does the controller's part in every flush.
    pub(super) async fn complete_flushes(&self, term: Term, store: &Store) {
        loop {
            self.wait_until(|image| request_of(image).is_some()).await;
            let Some(request) = request_of(&self.image()) else { continue };
            if let Err(error) = self.complete_flush(term, store, request).await {
                tracing::debug!("Cannot complete the flush; will retry: {error}");
                self.pause().await;
            }
        }
    }

    async fn complete_flush(&self, term: Term, store: &Store, request: FlushRequest) -> Result<(), Failure> {
        let deadline = self.remote.now().monotonic.plus_ms(request.wait_ms).plus_ms(REPORT_WAIT_MS);
        let is_over = |image: &MetadataImage| {
            let has_checked =
                |node| image.flush_report(node, request.id).is_some_and(|it| it.digest.is_some());
            request_of(image) != Some(request) || image.live_brokers().all(|broker| has_checked(broker.id))
        };
        self.wait_until_or(deadline, is_over).await;
        let (image, all) = (self.image(), ConfigResource::BrokerDefault);
        if request_of(&image) != Some(request) {
            return Ok(());
        }
        let mut causes = self.why_incomplete(&image, request.id);
        self.cluster
            .propose_in(
                term,
                vec![NoteFlush { digest: causes.is_empty().then(|| heads_digest(&image)) }.into()],
            )
            .await?;
        let written = self.write_checkpoint(term, store).await;
        match &written {
            Ok((_, info)) if causes.is_empty() && !info.is_complete => {
                causes.push(RECORDS_ARRIVED.to_owned());
            }
            Ok(_) => {}
            Err(cause) => causes.insert(0, format!("cannot write a checkpoint: {cause}")),
        }
        let result = FlushResult { id: request.id, checkpoint: written.ok().map(|(id, _)| id), causes };
        let requested = image.config(&all, REQUEST_CONFIG).map(str::to_owned);
        let commands = vec![
            SetConfig::new(&all, REQUEST_CONFIG, None).expecting(requested.as_ref()).into(),
            SetConfig::new(&all, RESULT_CONFIG, Some(result.to_string())).into(),
        ];
        Ok(self.cluster.propose_in(term, commands).await?)
    }

    /// What the bucket lacks, according to the brokers' reports.
    fn why_incomplete(&self, image: &MetadataImage, flush_id: u64) -> Vec<String> {
        let (mut causes, mut unlisted_count) = (Vec::new(), 0);
        let (digest, mut has_changed) = (heads_and_leaders_digest(image), false);
        causes.extend(self.remote.proof.hold().filter(Hold::needs_operator).map(|hold| hold.to_string()));
        for broker in image.live_brokers() {
            let Some(report) = image.flush_report(broker.id, flush_id) else {
                causes.push(format!("node {} has not responded", broker.id));
                continue;
            };
            causes.extend(report.missing.iter().cloned());
            unlisted_count += report.missing_count.saturating_sub(report.missing.len() as u64);
            has_changed |= report.digest != Some(digest);
        }
        for topic in image.topics().filter(|topic| self.remote.settings(image, &topic.name).keeps_objects()) {
            let offline = topic.partitions().filter(|(_, partition)| partition.leader.is_none());
            causes.extend(offline.map(|(index, _)| format!("{}-{index} has no leader", topic.name)));
        }
        unlisted_count += causes.drain(CAUSES_MAX.min(causes.len())..).count() as u64;
        if 0 < unlisted_count {
            causes.push(format!("{unlisted_count} more partitions are not uploaded"));
        } else if has_changed && causes.is_empty() {
            causes.push(RECORDS_ARRIVED.to_owned());
        }
        causes
    }
}
