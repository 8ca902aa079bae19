//! Checks with reads and listings alone that a restore would find all its objects.
//!
//! The cluster may be running. Its cleanup deletes a checkpoint before the objects, so an object is missing only if its
//! checkpoint still exists afterwards. Otherwise the partition is checked by the checkpoint that a restore would use by
//! then, without downloading the same records again.

mod control;
mod object;
mod partition;
mod problem;
mod reads;

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::PartitionKey;
use futures_util::{StreamExt as _, stream};

pub use problem::{Findings, Problem, ProblemKind};

use crate::bucket::Store;
use crate::checkpoint::CheckpointId;
use crate::error::RemoteError;
use crate::restore::{Source, SourceError, is_internal_topic, is_restored_topic};
use partition::{Target, Verified};
use reads::Reads;

/// How many partitions are checked at once. Each holds a manifest, and a page or a listing.
const PARTITIONS_MAX: usize = 8;
/// How often checkpoints may expire without any partition being completed.
const EXPIRIES_MAX: usize = 5;

/// How much is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// The owner, the manifests and the pages. Data objects are only listed.
    Listing,
    /// Also all checkpoints, and the index of each data object.
    Indexes,
    /// Also the records.
    Records,
}

/// The work done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The checkpoints that were downloaded.
    pub checkpoint_count: usize,
    /// The partitions with uploaded records.
    pub partition_count: usize,
    /// Those of them that are done.
    pub done_partition_count: usize,
    /// The data objects that have passed.
    pub object_count: u64,
    /// The size of their batches.
    pub done_bytes: u64,
    /// The size of all batches.
    pub total_bytes: u64,
}

/// The result of a verification.
#[derive(Clone, Debug)]
pub struct Verification {
    /// The checkpoints of the restore.
    pub source: Source,
    /// The last checkpoint by which partitions were checked instead, because the cluster had deleted the first.
    pub later_checkpoint: Option<CheckpointId>,
    /// The work done.
    pub progress: Progress,
    /// What is missing, corrupt or unchecked.
    pub problems: Findings,
    /// The offsets without records, which do not hinder a restore.
    pub gaps: Findings,
}

/// Checks the restore to a time, or to the newest checkpoint. `observe` is called after each step.
pub async fn verify(
    store: &Store,
    time_ms: Option<i64>,
    depth: Depth,
    observe: &dyn Fn(Progress),
) -> Result<Verification, SourceError> {
    let reads = Reads::new(store, depth, observe);
    let mut source = choose(store, time_ms).await?;
    let (mut problems, mut gaps) = (Findings::default(), Findings::default());
    let (first, mut verified) = (source.clone(), BTreeMap::<PartitionKey, Verified>::new());
    let mut pending: Vec<Target> = targets(&source).collect();
    reads.advance(|progress| {
        progress.partition_count = pending.len();
        progress.total_bytes = pending.iter().map(|it| it.contents.size.bytes).fold(0, u64::saturating_add);
    });
    let mut expiry_count = 0;
    while !pending.is_empty() {
        let earlier = std::mem::take(&mut verified);
        let check = |target| partition::check(&reads, target, &earlier);
        let mut outcomes = stream::iter(&pending).map(check).buffer_unordered(PARTITIONS_MAX);
        let mut expired = BTreeSet::new();
        while let Some(outcome) = outcomes.next().await {
            if !outcome.has_expired {
                problems.merge(outcome.problems);
                gaps.merge(outcome.gaps);
            } else if expiry_count < EXPIRIES_MAX {
                expired.insert(outcome.target.key);
                verified.extend(outcome.verified.map(|it| (outcome.target.key, it)));
                continue;
            } else {
                problems.add(
                    outcome
                        .target
                        .locate(Problem::expired(outcome.target.checkpoint), outcome.target.offsets()),
                );
            }
            reads.advance(|progress| progress.done_partition_count += 1);
        }
        drop(outcomes);
        expiry_count += usize::from(expired.len() == pending.len());
        if !expired.is_empty() {
            source = choose(store, time_ms).await?;
        }
        pending = targets(&source).filter(|target| expired.contains(&target.key)).collect();
        // The others have no records any more.
        reads.advance(|progress| progress.done_partition_count += expired.len() - pending.len());
    }
    // A restore to this time would now use an earlier checkpoint, of which only some partitions were checked.
    let later_checkpoint = Some(source.newest.id()).filter(|id| first.newest.id() < *id);
    if source.newest.id() < first.newest.id() {
        problems.add(Problem::expired(first.newest.id()));
    }
    let mut all = control::check(&reads, &first).await;
    all.merge(problems);
    Ok(Verification {
        source: first,
        later_checkpoint,
        progress: reads.progress(),
        problems: all.sorted(),
        gaps: gaps.sorted(),
    })
}

/// Chooses again if a checkpoint was deleted between its listing and its download.
async fn choose(store: &Store, time_ms: Option<i64>) -> Result<Source, SourceError> {
    for _ in 0..EXPIRIES_MAX {
        match Source::choose_at(store, time_ms).await {
            Ok(source) if source.skipped.iter().any(RemoteError::is_not_found) => {}
            Err(SourceError::Corrupt(error)) if error.is_not_found() => {}
            result => return result,
        }
    }
    Source::choose_at(store, time_ms).await
}

/// The partitions that a restore gives records.
fn targets(source: &Source) -> impl Iterator<Item = Target> {
    let topics = source.newest.image.topics().filter(|topic| is_restored_topic(&topic.name));
    topics.flat_map(move |topic| {
        let checkpoint = if is_internal_topic(&topic.name) { &source.offsets } else { &source.newest };
        topic
            .partitions()
            .filter_map(move |(index, _)| Target::new(checkpoint, topic, index, source.head(topic, index)?))
    })
}
