//! Checks the owners and the checkpoints.

use std::collections::BTreeMap;

use chronik_metadata::PartitionKey;

use super::{Depth, Findings, Problem, ProblemKind, Reads, Target, partition};
use crate::checkpoint::{self, Checkpoint, CheckpointId};
use crate::owner;
use crate::restore::{Source, is_internal_topic, is_restored_topic};

pub(super) async fn check(reads: &Reads<'_>, source: &Source) -> Findings {
    let mut problems = Findings::default();
    if let Err(problem) = check_owners(reads, &source.newest).await {
        problems.add(problem);
    }
    if reads.depth != Depth::Listing {
        match checkpoint::list(reads.store).await {
            Ok(ids) => check_checkpoints(reads, source, &ids, &mut problems).await,
            Err(error) => problems.add(Problem::of(checkpoint::PREFIX, &error)),
        }
    }
    problems
}

/// A restore reads the owner of its checkpoint, and all later ones.
async fn check_owners(reads: &Reads<'_>, checkpoint: &Checkpoint) -> Result<(), Problem> {
    let own = checkpoint.id().generation;
    let listed =
        owner::generations(reads.store).await.map_err(|error| Problem::of(&owner::key(own), &error))?;
    for generation in [own].into_iter().chain(listed.into_iter().filter(|generation| own < *generation)) {
        let key = owner::key(generation);
        let found = owner::read(reads.store, generation).await.map_err(|error| Problem::of(&key, &error))?;
        let found = found.ok_or_else(|| Problem::missing(&key))?;
        if generation == own && checkpoint.image.cluster_id() != Some(found.cluster_id()) {
            return Err(Problem::corrupt(&key, "it names another cluster than the checkpoint"));
        }
    }
    Ok(())
}

/// A restore skips a damaged checkpoint, and then has fewer records or other offsets.
async fn check_checkpoints(
    reads: &Reads<'_>,
    source: &Source,
    ids: &[CheckpointId],
    problems: &mut Findings,
) {
    let offsets = source.offsets.id();
    let previous = ids.iter().rfind(|id| id.generation == offsets.generation && **id < offsets);
    for id in ids {
        match reads.get(&id.key(), None, Checkpoint::decode).await {
            Ok(skipped) if Some(id) == previous && !source.has_safe_offsets() => {
                check_skipped_offsets(reads, source, &skipped, problems).await;
            }
            // The cleanup may have deleted it since the listing.
            Ok(_) | Err(Problem { kind: ProblemKind::Missing, .. }) => {}
            Err(problem) => problems.add(problem),
        }
        reads.advance(|progress| progress.checkpoint_count += 1);
    }
}

/// Finds the missing manifests for which a restore takes later offsets than it should.
async fn check_skipped_offsets(
    reads: &Reads<'_>,
    source: &Source,
    skipped: &Checkpoint,
    problems: &mut Findings,
) {
    for topic in
        source.newest.image.topics().filter(|it| is_internal_topic(&it.name) && is_restored_topic(&it.name))
    {
        for (index, _) in topic.partitions() {
            let head = skipped.image.remote_head(PartitionKey { topic_id: topic.id, index });
            let Some(target) = head.and_then(|head| Target::new(skipped, topic, index, head)) else {
                continue;
            };
            let used = source.head(topic, index).and_then(|head| head.contents.as_ref());
            if used.is_none_or(|used| used.manifest != target.contents.manifest) {
                let outcome = partition::check(reads, &target, &BTreeMap::new()).await;
                if !outcome.has_expired {
                    problems.merge(outcome.problems);
                }
            }
        }
    }
}
