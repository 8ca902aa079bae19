//! Checks the manifest of a partition, and the objects that it names.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use chronik_metadata::{ConfigResource, PartitionKey, RemoteContents, RemoteHead, TopicImage};
use chronik_types::PartitionIndex;
use futures_util::{StreamExt as _, stream};

use super::{Depth, Findings, Problem, ProblemKind, Reads, object};
use crate::audit::Audit;
use crate::checkpoint::{self, Checkpoint, CheckpointId};
use crate::keys::{commit_of, object_key};
use crate::manifest::{Manifest, ObjectEntry, Page, PageEntry, Span};
use crate::restore::is_internal_topic;

/// How many objects of a partition are downloaded at once.
const OBJECTS_MAX: usize = 4;

/// A partition with uploaded records, in one checkpoint.
pub(super) struct Target {
    pub(super) key: PartitionKey,
    pub(super) checkpoint: CheckpointId,
    pub(super) contents: RemoteContents,
    topic: Arc<str>,
    head: Arc<RemoteHead>,
    is_compacted: bool,
}

impl Target {
    pub(super) fn new(
        checkpoint: &Checkpoint,
        topic: &TopicImage,
        index: PartitionIndex,
        head: &Arc<RemoteHead>,
    ) -> Option<Self> {
        let (image, key) = (&checkpoint.image, PartitionKey { topic_id: topic.id, index });
        let policy = image.config(&ConfigResource::Topic(Arc::clone(&topic.name)), "cleanup.policy");
        let policy = policy.or_else(|| image.config(&ConfigResource::BrokerDefault, "log.cleanup.policy"));
        Some(Self {
            key,
            checkpoint: checkpoint.id(),
            contents: head.contents.clone()?,
            topic: Arc::clone(&topic.name),
            head: Arc::clone(head),
            is_compacted: is_internal_topic(&topic.name) || policy.is_some_and(|it| it.contains("compact")),
        })
    }

    pub(super) fn offsets(&self) -> Range<i64> {
        self.head.start_offset..self.contents.end_offset
    }

    pub(super) fn locate(&self, problem: Problem, offsets: Range<i64>) -> Problem {
        let partition = Some((Arc::clone(&self.topic), self.key.index.get()));
        Problem { partition, offsets: offsets.start.max(self.head.start_offset)..offsets.end, ..problem }
    }

    fn key_of(&self, name: &str) -> String {
        object_key(self.head.storage_key(self.key), name)
    }

    fn commit(&self) -> (u64, u64) {
        (self.head.generation, self.head.version)
    }
}

/// The objects of a commit that end after an offset are intact. A later commit of the same generation refers only to that
/// commit's objects and to newer ones.
#[derive(Clone, Copy)]
pub(super) struct Verified {
    commit: (u64, u64),
    offset: i64,
}

/// The check of one partition.
pub(super) struct Outcome<'a> {
    pub(super) target: &'a Target,
    pub(super) problems: Findings,
    pub(super) gaps: Findings,
    /// Whether the cleanup explains the missing objects.
    pub(super) has_expired: bool,
    pub(super) verified: Option<Verified>,
    /// The end of the last entry.
    next_offset: i64,
    /// The end of the last problem.
    intact_from: i64,
}

pub(super) async fn check<'a>(
    reads: &Reads<'_>,
    target: &'a Target,
    earlier: &BTreeMap<PartitionKey, Verified>,
) -> Outcome<'a> {
    let precedes = |it: &Verified| it.commit.0 == target.commit().0 && it.commit <= target.commit();
    let mut outcome = Outcome {
        target,
        problems: Findings::default(),
        gaps: Findings::default(),
        has_expired: false,
        verified: earlier.get(&target.key).copied().filter(precedes),
        next_offset: target.head.start_offset,
        intact_from: target.head.start_offset,
    };
    let checked = if reads.depth == Depth::Listing {
        outcome.check_listing(reads).await
    } else {
        outcome.check_manifest(reads).await
    };
    match checked {
        Ok(()) => outcome.verified = Some(Verified { commit: target.commit(), offset: outcome.intact_from }),
        Err(problem) => outcome.fail(problem, target.offsets()),
    }
    // A manifest that is deleted just after its listing appears to be corrupt.
    if outcome.problems.listed.iter().any(|problem| problem.kind != ProblemKind::Unchecked) {
        let found = checkpoint::read_info(reads.store, target.checkpoint).await;
        outcome.has_expired = found.is_err_and(|error| error.is_not_found());
    }
    outcome
}

impl Outcome<'_> {
    fn fail(&mut self, problem: Problem, offsets: Range<i64>) {
        (self.next_offset, self.intact_from) = (offsets.end, offsets.end);
        self.problems.add(self.target.locate(problem, offsets));
    }

    async fn check_listing(&mut self, reads: &Reads<'_>) -> Result<(), Problem> {
        let target = self.target;
        let audit = reads.request(Audit::run(reads.store, target.key, &target.head)).await;
        let audit = audit.map_err(|error| Problem::of(&target.key_of(""), &error))?;
        for lost in audit.lost {
            let key = target.key_of(&lost.name);
            let problem = if audit.listed.contains_key(&lost.name) {
                Problem::corrupt(&key, "its size or its checksum is wrong")
            } else {
                Problem::missing(&key)
            };
            self.fail(problem, lost.offsets);
        }
        audit.found.iter().for_each(|entry| reads.count(entry));
        Ok(())
    }

    async fn check_manifest(&mut self, reads: &Reads<'_>) -> Result<(), Problem> {
        let target = self.target;
        let key = target.key_of(&target.contents.manifest);
        let mut manifest = reads.get(&key, None, Manifest::decode).await?;
        if manifest.objects.last().map(|last| last.span.end_offset) != Some(target.contents.end_offset) {
            return Err(Problem::corrupt(&key, "its end offset differs from that in the checkpoint"));
        }
        manifest.remove_below(target.head.start_offset);
        for entry in &manifest.pages {
            match read_page(reads, &target.key_of(&entry.name), entry).await {
                Ok(page) => self.check_objects(reads, &page.objects).await,
                Err(problem) => self.fail(problem, entry.span.base_offset..entry.span.end_offset),
            }
        }
        self.check_objects(reads, &manifest.objects).await;
        Ok(())
    }

    async fn check_objects(&mut self, reads: &Reads<'_>, entries: &[ObjectEntry]) {
        let (target, verified) = (self.target, self.verified);
        let retained = entries.iter().filter(|entry| target.head.start_offset < entry.span.end_offset);
        let checks = stream::iter(retained).map(|entry| async move {
            let key = target.key_of(&entry.name);
            let covers =
                |it: Verified| commit_of(&entry.name) <= Some(it.commit) && it.offset < entry.span.end_offset;
            let result =
                if verified.is_some_and(covers) { Ok(false) } else { check_object(reads, &key, entry).await };
            (key, entry.span, result)
        });
        let mut results = checks.buffered(OBJECTS_MAX);
        while let Some((key, span, result)) = results.next().await {
            let is_empty = result == Ok(true);
            let gap = self.next_offset..if is_empty { span.end_offset } else { span.base_offset };
            if !gap.is_empty() && !target.is_compacted {
                self.gaps.add(target.locate(Problem::gap(&key), gap));
            }
            self.next_offset = span.end_offset;
            if let Err(problem) = result {
                self.fail(problem, span.base_offset..span.end_offset);
            }
        }
    }
}

async fn read_page(reads: &Reads<'_>, key: &str, entry: &PageEntry) -> Result<Page, Problem> {
    let page = reads.get(key, None, Page::decode).await?;
    let offsets = |span: Span| (span.base_offset, span.end_offset);
    if page.objects.iter().map(|it| it.span).reduce(Span::join).map(offsets) != Some(offsets(entry.span)) {
        return Err(Problem::corrupt(key, "its offsets differ from those in the manifest"));
    }
    Ok(page)
}

/// Returns whether the object was found to have only empty batches.
async fn check_object(reads: &Reads<'_>, key: &str, entry: &ObjectEntry) -> Result<bool, Problem> {
    let is_empty = object::check(reads, key, entry).await?;
    reads.count(entry);
    Ok(is_empty)
}
