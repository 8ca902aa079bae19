//! Deletes expired and redundant checkpoints, and then the objects that no retained checkpoint can refer to.
//!
//! The oldest retained checkpoint is the newest one that is a whole retention period older than the newest of all. A
//! checkpoint that lands late and precedes it has therefore expired too. Everything of earlier generations stays until
//! the current one has such a checkpoint, so that a restore or a takeover can be undone.
//!
//! Only the cluster's own checkpoints show what is garbage. A pass that lists one of a copy of the cluster deletes nothing.
//!
//! A pass visits the partitions whose heads have changed since the previous oldest checkpoint. A sweep visits all.

mod partition;
mod thinning;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::{MetadataImage, PartitionKey, RemoteHead};
use chronik_types::MonotonicMs;
use futures_util::future::join_all;

use crate::bucket::Store;
use crate::checkpoint::{self, Checkpoint, CheckpointId, CheckpointInfo};
use crate::error::RemoteError;

use topics::DeletedTopics;

/// The number of retention periods between sweeps.
const PERIODS_PER_SWEEP: u64 = 24;
/// The longest time between sweeps.
const SWEEP_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of partitions that are visited at once. Each holds its listing in memory.
const VISITS_MAX: usize = 8;

/// The outcome of a pass.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of deleted objects, without checkpoints.
    pub deleted_count: usize,
    /// Why a partition or a topic was skipped. The next pass tries again.
    pub failure: Option<RemoteError>,
}

impl Report {
    fn add(&mut self, other: Result<Self, RemoteError>) {
        let other = other.unwrap_or_else(|error| Self { failure: Some(error), ..Self::default() });
        self.deleted_count += other.deleted_count;
        self.failure = self.failure.take().or(other.failure);
    }
}

/// The cleanup of one controller in one generation. It begins with a sweep.
pub struct Cleanup {
    store: Store,
    retention_ms: u64,
    /// The headers of this generation's listed checkpoints, or why they are unusable.
    infos: BTreeMap<CheckpointId, Result<CheckpointInfo, RemoteError>>,
    /// The oldest checkpoint of the last pass that visited partitions.
    previous: Option<Checkpoint>,
    /// The partitions that may have garbage even by that checkpoint.
    unfinished: BTreeSet<PartitionKey>,
    next_sweep: MonotonicMs,
    topics: DeletedTopics,
}

impl Cleanup {
    /// Creates a cleanup that retains checkpoints for `retention_ms`.
    pub fn new(store: Store, retention_ms: u64) -> Self {
        Self {
            store,
            retention_ms,
            infos: BTreeMap::new(),
            previous: None,
            unfinished: BTreeSet::new(),
            next_sweep: MonotonicMs(0),
            topics: DeletedTopics::default(),
        }
    }

    /// Changes the retention for the following passes.
    pub fn set_retention_ms(&mut self, retention_ms: u64) {
        self.retention_ms = retention_ms;
    }

    /// Runs one pass for the cluster of `image`. `barrier` gives an image with everything that was committed before it
    /// is first polled, or `None` if it fails.
    pub async fn pass(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        barrier: impl Future<Output = Option<Arc<MetadataImage>>>,
    ) -> Result<Report, RemoteError> {
        let (generation, mut report) = (image.remote_generation(), Report::default());
        let mut expired = checkpoint::list(&self.store).await?;
        // Whose these are, only a later image shows.
        expired.retain(|id| id.generation != generation || id.index <= image.applied_index().get());
        self.infos.retain(|id, _| expired.binary_search(id).is_ok());
        let first_own = expired.partition_point(|id| id.generation < generation);
        if expired.last().is_none_or(|newest| newest.generation != generation) {
            return Ok(report);
        }
        if !self.read_headers(expired.split_at(first_own).1, image).await? {
            return Ok(report);
        }
        let oldest_id = self.find_oldest()?;
        let mut retained = expired.split_off(expired.partition_point(|id| Some(*id) < oldest_id));
        self.thin(&mut retained).await?;
        let Some(oldest_id) = oldest_id else { return Ok(report) };
        let oldest = match self.previous.clone().filter(|previous| previous.id() == oldest_id) {
            Some(previous) => previous,
            None => checkpoint::read(&self.store, oldest_id).await?,
        };
        delete(&self.store, expired.iter().map(|id| id.key()).collect()).await?;
        let is_sweep = self.next_sweep <= now;
        self.visit_partitions(oldest, is_sweep, &mut report).await;
        if is_sweep {
            self.next_sweep =
                now.plus_ms(self.retention_ms.saturating_mul(PERIODS_PER_SWEEP).min(SWEEP_MS_MAX));
        }
        report.add(self.topics.clean(&self.store, &retained, image, barrier).await);
        Ok(report)
    }

    /// Reads the headers that are new or were unusable. Returns false if one is not the cluster's own.
    async fn read_headers(
        &mut self,
        ids: &[CheckpointId],
        image: &MetadataImage,
    ) -> Result<bool, RemoteError> {
        for &id in ids {
            if self.infos.get(&id).is_some_and(Result::is_ok) {
                continue;
            }
            match checkpoint::read_lineage(&self.store, id).await {
                Ok((_, lineage)) if !image.has_had(id.index, lineage) => return Ok(false),
                Err(error) if !error.is_unusable() => return Err(error),
                header => drop(self.infos.insert(id, header.map(|(info, _)| info))),
            }
        }
        Ok(true)
    }

    /// The oldest checkpoint to retain, once one is old enough.
    fn find_oldest(&self) -> Result<Option<CheckpointId>, RemoteError> {
        let Some((_, newest)) = self.infos.last_key_value() else { return Ok(None) };
        let newest_ms = newest.clone()?.taken_at_ms;
        let (expiry_ms, plausible_ms) = (
            newest_ms.saturating_sub_unsigned(self.retention_ms),
            newest_ms.saturating_add_unsigned(self.retention_ms),
        );
        let mut oldest = self.previous.as_ref().map(Checkpoint::id);
        for (&id, info) in &self.infos {
            match info.as_ref().map(|info| info.taken_at_ms) {
                Ok(time_ms) if time_ms <= expiry_ms => oldest = oldest.max(Some(id)),
                Ok(time_ms) if time_ms <= plausible_ms && oldest < Some(id) => break,
                // A checkpoint without a credible time expires with a later one.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(oldest)
    }

    /// Deletes the redundant ones of a generation's retained checkpoints.
    async fn thin(&self, retained: &mut Vec<CheckpointId>) -> Result<(), RemoteError> {
        let readable = retained.iter().filter_map(|id| Some((*id, *self.infos.get(id)?.as_ref().ok()?)));
        let readable: Vec<_> = readable.collect();
        let redundant = thinning::redundant(&readable);
        retained.retain(|id| redundant.binary_search(id).is_err());
        delete(&self.store, redundant.iter().map(|id| id.key()).collect()).await.map(drop)
    }

    async fn visit_partitions(&mut self, oldest: Checkpoint, is_sweep: bool, report: &mut Report) {
        let previous = self.previous.as_ref().filter(|_| !is_sweep);
        let mut due = Vec::new();
        for (key, head) in oldest.image.remote_heads() {
            let cleaned =
                previous.filter(|_| !self.unfinished.contains(&key)).and_then(|it| it.image.remote_head(key));
            if cleaned.is_none_or(|cleaned| !partition::has_same_objects(cleaned, head)) {
                due.push((key, Arc::clone(head), cleaned.cloned()));
            }
        }
        // A partition without a head may have objects of an earlier generation, which no checkpoint had.
        let empty = Arc::new(RemoteHead { generation: oldest.id().generation, ..RemoteHead::default() });
        if 1 < empty.generation {
            let mut keys = self.unfinished.clone();
            for topic in oldest.image.topics().take_while(|_| is_sweep) {
                keys.extend(topic.partitions().map(|(index, _)| PartitionKey { topic_id: topic.id, index }));
            }
            keys.retain(|key| {
                oldest.image.topic_by_id(key.topic_id).is_some() && oldest.image.remote_head(*key).is_none()
            });
            due.extend(keys.into_iter().map(|key| (key, Arc::clone(&empty), None)));
        }
        let mut unfinished = BTreeSet::new();
        for chunk in due.chunks(VISITS_MAX) {
            let mut visits = Vec::new();
            for (key, head, cleaned) in chunk {
                visits.push(partition::clean(&self.store, *key, head, cleaned.as_deref()));
            }
            for (result, (key, ..)) in join_all(visits).await.into_iter().zip(chunk) {
                unfinished.extend(result.is_err().then_some(*key));
                // The leader repairs or reports a lost manifest. Its successor allows deletions again.
                if !result.as_ref().is_err_and(RemoteError::is_not_found) {
                    report.add(result);
                }
            }
        }
        (self.previous, self.unfinished) = (Some(oldest), unfinished);
    }
}

/// Deletes objects, and reports their number.
async fn delete(store: &Store, keys: Vec<String>) -> Result<Report, RemoteError> {
    /// As many as S3 deletes in one request. Each call has one deadline.
    const KEYS_MAX: usize = 1_000;
    for chunk in keys.chunks(KEYS_MAX) {
        store.delete(chunk.to_vec()).await?;
    }
    Ok(Report { deleted_count: keys.len(), ..Report::default() })
}
