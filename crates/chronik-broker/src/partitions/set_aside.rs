//! Decides which of the records that this broker's replicas have set aside are lost, and deletes the others (ADR 95).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_log::{Absence, Dropped, Evidence, LogError, SetAsideFile};
use chronik_metadata::{
    GUARANTEE_FORMAT, MetadataImage, PartitionImage, PartitionKey, RECOVERY_FORMAT, RemoteHead,
};
use chronik_types::{LeaderEpoch, MonotonicMs, Now, Offset, TopicId, TopicPartition};
use parking_lot::Mutex;

use super::{Partitions, topic_of_log};

/// How often pending files are checked.
const SETTLE_MS: u64 = 500;
/// How long a removed replica's records stay while their partition has a leader. By then, the other replicas have
/// written them to their disks, or have reported their loss.
const GRACE_MS: u64 = 300_000;
/// The most requests that wait for a disk thread to list, read or discard files.
const REQUESTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct SetAsideJobs {
    /// Each queued or running job holds a reference to one of these two.
    settling: Arc<()>,
    requests: Arc<()>,
    /// The progress of each pending file.
    progress: Mutex<BTreeMap<PathBuf, Progress>>,
    /// The checks that pending files wait for, and that have not begun. Each file has at most one.
    bucket_checks: Mutex<Vec<BucketCheck>>,
}

#[derive(Clone, Default)]
struct Progress {
    /// When the grace period began.
    served_since: Option<MonotonicMs>,
    /// The last untrusted leader epoch, whose log has all of the file's records.
    compared_with: Option<LeaderEpoch>,
    bucket_check: Option<BucketCheck>,
}

/// The search for the objects that have the records of a pending file.
#[derive(Clone)]
pub(crate) struct BucketCheck {
    pub(crate) key: PartitionKey,
    pub(crate) offsets: Range<i64>,
    /// Once it is known, the offset up to which the bucket has them. The check has failed if it is dropped before that.
    pub(crate) found_end: Arc<Mutex<Option<Offset>>>,
}

/// Everything that shows whether the records of a pending file are lost.
struct Verdict<'a> {
    state: &'a PartitionImage,
    head: Option<&'a RemoteHead>,
    evidence: Evidence,
    /// The bucket lacks the uploaded records from here on.
    found_end: Offset,
    is_compacted: &'a dyn Fn() -> bool,
    may_have_gaps: bool,
}

impl Verdict<'_> {
    /// Whether a record that the replica's log lacks is lost, instead of uncommitted, deleted, compacted or kept elsewhere.
    fn is_lost(&self, epoch: LeaderEpoch, offset: Offset, absence: Absence) -> bool {
        let was_dropped = self.state.may_have_lost(epoch, offset, self.evidence.matched_in);
        let head = self.head.filter(|head| (head.start_offset..head.end_offset()).contains(&offset.get()));
        let uploaded_in = head.and_then(|head| head.contents.as_ref()).map(|it| it.epoch_at(offset.get()));
        match (absence, uploaded_in) {
            (Absence::DivergedAt(at), _) => was_dropped || at < self.evidence.committed_end,
            // Each leader adopts the uploaded records, also those that its log lacked at the election.
            (Absence::Skipped, _) => {
                was_dropped && uploaded_in != Some(Some(epoch))
                    || self.may_have_gaps
                    || !(self.is_compacted)()
            }
            (Absence::Unknown, None) => was_dropped || self.may_have_gaps,
            (Absence::Unknown, Some(Some(uploaded))) if uploaded == epoch => self.found_end <= offset,
            (Absence::Unknown, Some(Some(_))) if !(self.is_compacted)() => {
                was_dropped || offset < self.evidence.committed_end
            }
            (Absence::Unknown, Some(_)) => was_dropped || self.found_end <= offset,
        }
    }
}

impl Partitions {
    /// The files with set-aside records, each with its topic's name, or its id if the metadata lacks the topic.
    pub fn set_aside_files(&self) -> Vec<(String, SetAsideFile)> {
        let image = self.cluster.metadata.image();
        self.logs.set_aside_files().into_iter().map(|file| (set_aside_topic(&image, &file), file)).collect()
    }

    /// Returns a guard for a request's disk job, unless there are too many.
    pub(crate) fn admit_set_aside_request(&self) -> Option<Arc<()>> {
        Some(Arc::clone(&self.set_aside_jobs.requests)).filter(|it| Arc::strong_count(it) <= REQUESTS_MAX + 1)
    }

    /// Whether a file belongs to a removed replica, and only waits for the end of its grace period.
    pub(crate) fn is_in_grace_period(&self, image: &MetadataImage, file: &SetAsideFile) -> bool {
        file.evidence.is_some()
            && state_of(image, file)
                .is_some_and(|it| is_served(it) && !it.replicas.contains(&self.cluster.node_id()))
    }

    /// Takes the checks that remote storage has to make.
    pub(crate) fn take_bucket_checks(&self) -> Vec<BucketCheck> {
        std::mem::take(&mut *self.set_aside_jobs.bucket_checks.lock())
    }

    /// Has a disk thread settle the pending files. Returns when to run again.
    pub(crate) fn settle_set_aside(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let again = self.logs.has_unsettled_set_aside().then(|| now.monotonic.plus_ms(SETTLE_MS))?;
        if Arc::strong_count(&self.set_aside_jobs.settling) == 1 {
            let (partitions, guard) = (Arc::clone(self), Arc::clone(&self.set_aside_jobs.settling));
            self.logs.offload(move || {
                partitions.settle_files();
                drop(guard);
            });
        }
        Some(again)
    }

    fn settle_files(&self) {
        let image = self.cluster.metadata.image();
        if GUARANTEE_FORMAT <= image.format_version() {
            self.logs.examine_stray_dirs(|name, topic_id| {
                let topic = topic_of_log(&image, name, topic_id.unwrap_or(TopicId::ZERO))?;
                topic.partition(name.partition).map(|_| topic.id)
            });
        }
        let (filling, mut earlier) = (self.logs.dirs().filling(), self.set_aside_jobs.progress.lock());
        let mut remaining = BTreeMap::new();
        let offline = self.logs.dirs().offline();
        let is_online = |file: &SetAsideFile| offline.iter().all(|(dir, _)| *dir != file.log_dir);
        for file in self.logs.set_aside_files().iter().filter(|file| file.is_pending && is_online(file)) {
            let (path, image) = (file.path(), self.cluster.metadata.image());
            let name =
                TopicPartition { topic: set_aside_topic(&image, file).into(), partition: file.partition };
            let mut progress = earlier.remove(&path).unwrap_or_default();
            match self.settle_file(&image, &name, file, &filling, &mut progress) {
                Ok(None) => {}
                Ok(Some(offsets)) => tracing::warn!(
                    "Set aside offsets {} to {} of {name}: their records may have been committed, and the leader has not \
                     returned them. See `chronik set-aside list`",
                    offsets.start,
                    offsets.end.get() - 1,
                ),
                Err(error) => {
                    if let Some(unlogged) =
                        self.services.failures.setting_aside.admit(self.services.clock.now().monotonic)
                    {
                        tracing::warn!(
                            "Cannot settle the set-aside records of {name}; will retry: {error}{unlogged}"
                        );
                    }
                }
            }
            if self.logs.set_aside_file(&path).is_some() {
                remaining.insert(path, progress);
            }
        }
        *earlier = remaining;
    }

    /// Returns the offsets that it has found to be lost.
    fn settle_file(
        &self,
        image: &MetadataImage,
        name: &TopicPartition,
        file: &SetAsideFile,
        filling: &[&Path],
        progress: &mut Progress,
    ) -> Result<Option<Range<Offset>>, LogError> {
        if self.awaits_deletion(file.topic_id) {
            return Ok(None);
        }
        let is_replica = |state: &PartitionImage| state.replicas.contains(&self.cluster.node_id());
        let Some(state) = state_of(image, file).filter(|it| is_replica(it) || file.evidence.is_some()) else {
            return self.logs.split_set_aside(file, &|_, _, _| true);
        };
        let key = PartitionKey { topic_id: file.topic_id, index: file.partition };
        let verdict = Verdict {
            state,
            head: image.remote_head(key).map(|head| &**head),
            evidence: file
                .evidence
                .unwrap_or(Evidence { committed_end: Offset(i64::MAX), matched_in: LeaderEpoch::NONE }),
            found_end: file.offsets.end,
            is_compacted: &|| self.cluster.log_config_of(image, &name.topic).cleanup_policy.compact,
            may_have_gaps: false,
        };
        if !is_replica(state) {
            let min_insync = self.cluster.min_insync_replicas(image, &name.topic).min(state.settled_count());
            let is_urgent = filling.contains(&file.log_dir.as_path()) && min_insync <= state.isr.len();
            return self.settle_removed(file, verdict, is_urgent, progress);
        }
        progress.served_since = None;
        let open = || self.partition_by_id(key.topic_id, key.index.get()).ok();
        // The next election may yet lose the records.
        let Some(partition) = (is_served(state) && !self.logs.is_failed(name)).then(open).flatten() else {
            return Ok(None);
        };
        let log = partition.log();
        if log.hole().is_some() {
            return Ok(None);
        }
        let Some(found_end) = self.find_in_bucket(file, log.log_start_offset(), verdict.head, progress)
        else {
            return Ok(None);
        };
        let is_compacted = || log.config().cleanup_policy.compact;
        let verdict = Verdict {
            found_end,
            may_have_gaps: partition.may_have_gaps(),
            is_compacted: &is_compacted,
            ..verdict
        };
        let is_lost = |epoch, offset, absence| verdict.is_lost(epoch, offset, absence);
        self.logs.settle_set_aside(file, log, || partition.is_caught_up(), &is_lost)
    }

    /// Keeps the records of a removed replica that an election has lost, and deletes the others after the grace period.
    /// It `is_urgent`, and does not wait, if the disk is filling and the partition has its minimum of in-sync replicas.
    fn settle_removed(
        &self,
        file: &SetAsideFile,
        mut verdict: Verdict<'_>,
        is_urgent: bool,
        progress: &mut Progress,
    ) -> Result<Option<Range<Offset>>, LogError> {
        let split = |verdict: &Verdict<'_>| {
            self.logs.split_set_aside(file, &|epoch, offset, absence| verdict.is_lost(epoch, offset, absence))
        };
        let untrusted = verdict.state.untrusted_epoch();
        if progress.compared_with.max(Some(verdict.evidence.matched_in)) < untrusted {
            if let Some(lost) = split(&verdict)? {
                return Ok(Some(lost));
            }
            (progress.compared_with, progress.served_since) = (untrusted, None);
        }
        let now = self.cluster.clock.now().monotonic;
        // Replicas report a loss only when they return, and only a current image shows that.
        let is_served = is_served(verdict.state) && self.cluster.has_quorum_lease(now);
        progress.served_since = is_served.then(|| progress.served_since.unwrap_or(now));
        if progress.served_since.is_none_or(|since| now.since_ms(since) < GRACE_MS && !is_urgent) {
            return Ok(None);
        }
        let head = verdict.head.filter(|_| !is_urgent);
        let Some(found_end) = self.find_in_bucket(file, file.offsets.end, head, progress) else {
            return Ok(None);
        };
        verdict.found_end = found_end;
        if found_end < file.offsets.end
            && let Some(lost) = split(&verdict)?
        {
            return Ok(Some(lost));
        }
        self.logs.discard_set_aside(file).map(|()| None)
    }

    /// The offset up to which the bucket has a file's tiered records below `end` (TIER-5). `None` until that is known.
    fn find_in_bucket(
        &self,
        file: &SetAsideFile,
        end: Offset,
        head: Option<&RemoteHead>,
        progress: &mut Progress,
    ) -> Option<Offset> {
        let Some(head) = head.filter(|head| head.is_tiered) else { return Some(file.offsets.end) };
        let offsets = file.offsets.start.get().max(head.start_offset)
            ..file.offsets.end.min(end).get().min(head.end_offset());
        if offsets.is_empty() {
            return Some(file.offsets.end);
        }
        if let Some(check) = &progress.bucket_check {
            let is_running = 1 < Arc::strong_count(&check.found_end);
            let found_end = check.found_end.lock().filter(|_| offsets.end <= check.offsets.end);
            if is_running || found_end.is_some() {
                return found_end
                    .map(|end| if end.get() < check.offsets.end { end } else { file.offsets.end });
            }
        }
        let key = PartitionKey { topic_id: file.topic_id, index: file.partition };
        let check = progress.bucket_check.insert(BucketCheck { key, offsets, found_end: Arc::default() });
        self.set_aside_jobs.bucket_checks.lock().push(check.clone());
        None
    }

    /// Sets the records of a removed replica aside, and deletes its log. A leader had all of them in `matched_in`.
    pub(super) fn remove_log(
        &self,
        now: Now,
        (topic_id, name): (TopicId, &TopicPartition),
        state: &PartitionImage,
        matched_in: Option<LeaderEpoch>,
    ) {
        if !self.owns_log(topic_id, name) {
            return;
        }
        let log = self.logs.get(name).filter(|log| log.topic_id() == topic_id);
        let matched_in = matched_in.max(log.as_ref().and_then(|log| log.last_record_epoch()));
        let format = self.cluster.metadata.image().format_version();
        let may_be_lost =
            RECOVERY_FORMAT <= format && (!is_served(state) || matched_in < state.untrusted_epoch());
        let (has_evidence, matched_in) =
            (GUARANTEE_FORMAT <= format, matched_in.unwrap_or(LeaderEpoch::NONE));
        let delete = || self.logs.delete(now, name).map(drop);
        let deleted = match log {
            Some(log) if has_evidence || may_be_lost => {
                let evidence =
                    has_evidence.then(|| Evidence { committed_end: log.high_watermark(), matched_in });
                let kept = Offset::ZERO..log.log_end_offset();
                Some(log.set_aside(
                    now,
                    &Dropped { from: Offset::ZERO, kept, evidence, may_copy: may_be_lost },
                    delete,
                ))
            }
            None if has_evidence => {
                Some(self.logs.set_unopened_aside(name, topic_id, matched_in).and_then(|()| delete()))
            }
            Some(_) | None => None,
        };
        match deleted {
            Some(Ok(())) => return,
            Some(Err(error)) => tracing::warn!("Cannot set aside the removed replica of {name}: {error}"),
            None => {}
        }
        // A full or failing disk must still be able to shed its replicas.
        if may_be_lost {
            self.retire_stray(now, name);
        } else {
            self.delete_log(now, topic_id, name);
        }
    }
}

fn state_of<'a>(image: &'a MetadataImage, file: &SetAsideFile) -> Option<&'a PartitionImage> {
    image.topic_by_id(file.topic_id)?.partition(file.partition).map(|state| &**state)
}

/// Whether the partition has a leader that has reported any loss of its records.
fn is_served(state: &PartitionImage) -> bool {
    state.leader.is_some() && !state.is_recovering
}

/// The name of a file's topic, or its id if the metadata lacks the topic.
pub(crate) fn set_aside_topic(image: &MetadataImage, file: &SetAsideFile) -> String {
    image.topic_by_id(file.topic_id).map_or_else(|| file.topic_id.to_string(), |topic| topic.name.to_string())
}
