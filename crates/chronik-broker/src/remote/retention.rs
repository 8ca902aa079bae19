//! The log start offset in a partition's head: total retention and `DeleteRecords` of tiered partitions, and the start
//! of all others. The controller's cleanup deletes the objects below it later.

use std::collections::VecDeque;
use std::sync::Arc;

use chronik_metadata::{
    Command, CommandBatch, CommitRemote, MetadataImage, RemoteHead, RemoteSize, SetLogStart,
};
use chronik_remote::{Manifest, Span};
use chronik_types::{ErrorCode, LeaderEpoch, Now, Offset};

use super::backlog::{Backlog, Position};
use super::proof::Proof;
use super::{Failure, Remote};
use crate::config::{RemoteSettings, TimeAndSize};
use crate::partition::Partition;

/// The next step for a partition's start offset.
pub(super) enum StartChange {
    Propose(Box<Command>),
    /// Only the manifest shows which objects have expired, or how large the others are.
    ReadManifest,
    /// The backup has ended, but too few replicas are known to have its records, as after a restore.
    AwaitReplication,
}

/// Applies retention limits to the oldest parts of a partition in turn.
struct Expiry {
    limits: TimeAndSize,
    now_ms: i64,
    total_bytes: u64,
}

impl Expiry {
    fn new(now: Now, partition: &Partition, settings: &RemoteSettings, total_bytes: u64) -> Self {
        let applies = settings.is_tiered && partition.log().config().cleanup_policy.delete;
        let limits = if applies { settings.retention } else { TimeAndSize::default() };
        Self { limits, now_ms: now.wall.get(), total_bytes }
    }

    /// Whether the oldest remaining part has expired. If so, it no longer counts.
    fn removes(&mut self, size_bytes: u64, retention_ms: i64) -> bool {
        let rest = self.total_bytes.saturating_sub(size_bytes);
        let has_expired = self.limits.bytes.is_some_and(|limit| limit <= rest)
            || self.limits.ms.is_some_and(|limit| retention_ms.saturating_add_unsigned(limit) < self.now_ms);
        if has_expired {
            self.total_bytes = rest;
        }
        has_expired
    }
}

fn set_start(partition: &Partition, epoch: LeaderEpoch, start_offset: i64, is_tiered: bool) -> SetLogStart {
    let (partition, leader_epoch) = (partition.key().into(), epoch.get());
    SetLogStart { partition, leader_epoch, start_offset, is_tiered, size: None, size_version: 0 }
}

/// The command that abandons a partition's objects.
pub(super) fn abandon(
    image: &MetadataImage,
    partition: &Partition,
    epoch: LeaderEpoch,
    head: &RemoteHead,
) -> Command {
    Command::from(CommitRemote {
        partition: partition.key().into(),
        leader_epoch: epoch.get(),
        generation: image.remote_generation(),
        version: head.version + 1,
        start_offset: head.start_offset,
        contents: None,
    })
}

/// Plans a leader's next change of its head, without the bucket.
pub(super) fn plan_start(
    now: Now,
    image: &MetadataImage,
    (partition, epoch): (&Partition, LeaderEpoch),
    (head, settings, backlog): (&RemoteHead, &RemoteSettings, &Backlog),
    (proof, is_retention_due): (&Proof, bool),
) -> Option<StartChange> {
    let is_tiered = settings.is_tiered && !head.is_untiering;
    let propose = |start_offset| {
        Some(StartChange::Propose(Box::new(set_start(partition, epoch, start_offset, is_tiered).into())))
    };
    let local_start = partition.log().log_start_offset().get();
    // Metadata that was rolled back may not know that the partition is tiered.
    let is_claimed = image.remote_state().is_some_and(|state| !state.is_rolled_back);
    // Nor may it know the objects, so only the bucket can show that a tiered partition has none.
    let is_all_local = || !head.is_tiered || head.contents.is_none() && proof.hold().is_none();
    if head.is_untiering || head.is_tiered && !is_tiered {
        // Otherwise the election of a replica that has evicted more would delete records later.
        return propose(partition.common_start_offset().get());
    } else if head.is_tiered != is_tiered || is_claimed && head.start_offset < local_start && is_all_local() {
        return propose(local_start);
    } else if is_claimed && head.contents.is_some() && !settings.keeps_objects() {
        if partition.high_watermark().get() < head.end_offset() {
            return Some(StartChange::AwaitReplication);
        }
        return Some(StartChange::Propose(Box::new(abandon(image, partition, epoch, head))));
    } else if !is_retention_due {
        return None;
    }
    let size = head.contents.as_ref().map(|contents| contents.size);
    let mut expiry =
        Expiry::new(now, partition, settings, size.map_or(0, |it| it.bytes) + backlog.size_bytes());
    if let Some(size) = size.filter(|size| !expiry.removes(size.bytes, size.last_retention_ms)) {
        let may_expire = expiry.removes(1, size.first_retention_ms);
        return (may_expire || size.from_offset < head.start_offset).then_some(StartChange::ReadManifest);
    }
    // All objects have expired. Segments expire too, even if they were never uploaded.
    let high_watermark = partition.high_watermark();
    let expired = backlog.segments.iter().take_while(|segment| {
        segment.end_offset <= high_watermark && expiry.removes(segment.size_bytes, segment.retention_ms)
    });
    let start_offset = expired.last().map_or(head.end_offset(), |segment| segment.end_offset.get());
    (head.start_offset < start_offset).then(|| propose(start_offset))?
}

impl Remote {
    /// Raises the start offset past the expired objects, and updates the head's totals.
    pub(super) async fn expire_objects(
        self: Arc<Self>,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<(), Failure> {
        let _permit = self.manifest_reads.acquire(1).await;
        let (key, reader) = (partition.key(), &self.access()?.reader);
        let head = self.head(key);
        let Some(contents) = &head.contents else { return Ok(()) };
        let failed = |error| self.read_failure(key, head.start_offset, error);
        let mut rest = Manifest::clone(
            &*reader.manifest(head.storage_key(key), &contents.manifest).await.map_err(failed)?,
        );
        let mut start_offset = head.start_offset;
        rest.remove_below(start_offset);
        let (spans, is_tiered) = loop {
            // Of the pages, only the first is read.
            let objects = match rest.pages.first() {
                Some(first) => {
                    reader.page(head.storage_key(key), &first.name).await.map_err(failed)?.objects.clone()
                }
                None => std::mem::take(&mut rest.objects),
            };
            rest.pages.drain(..rest.pages.len().min(1));
            let live = objects.iter().map(|it| it.span).filter(|span| start_offset < span.end_offset);
            let mut front: VecDeque<Span> = live.collect();
            let later = rest.pages.iter().map(|it| it.span).chain(rest.objects.iter().map(|it| it.span));
            let later: Vec<Span> = later.collect();
            // The configs may have changed during the downloads.
            let (now, settings) =
                (self.now(), self.settings(&self.cluster.metadata.image(), &partition.topic));
            let backlog = Backlog::of(now, partition.log(), contents.end_offset, &mut Position::default());
            let remote_bytes: u64 = front.iter().chain(&later).map(|span| span.size_bytes).sum();
            let mut expiry = Expiry::new(now, &partition, &settings, remote_bytes + backlog.size_bytes());
            while let Some(span) =
                front.pop_front_if(|span| expiry.removes(span.size_bytes, span.retention_ms))
            {
                start_offset = span.end_offset;
            }
            if !front.is_empty() || later.is_empty() {
                break (front.into_iter().chain(later).collect::<Vec<_>>(), settings.is_tiered);
            }
        };
        let size =
            spans.first().zip(spans.iter().copied().reduce(Span::join)).map(|(first, all)| RemoteSize {
                from_offset: start_offset,
                bytes: all.size_bytes,
                first_retention_ms: first.retention_ms,
                last_retention_ms: all.retention_ms,
                max_timestamp: all.max_timestamp,
            });
        let current = self.head(key);
        if size != Some(contents.size) && is_tiered == current.is_tiered && !current.is_untiering {
            let command = set_start(&partition, epoch, start_offset, is_tiered);
            self.cluster
                .propose(vec![SetLogStart { size, size_version: head.version, ..command }.into()])
                .await?;
        }
        Ok(())
    }

    /// Commits a new start offset of a tiered or stalled partition, for `DeleteRecords`. `done` gets the start offset.
    pub(crate) fn raise_start(
        self: &Arc<Self>,
        partition: &Partition,
        before: Offset,
        done: impl FnOnce(Result<Offset, ErrorCode>) + Send + 'static,
    ) {
        let (remote, key) = (Arc::clone(self), partition.key());
        let start_offset = before.max(partition.log().retained_start_offset()).get();
        let command =
            set_start(partition, partition.leader_epoch(), start_offset, partition.log().config().is_tiered);
        let applied = Box::new(move |result: Result<_, _>| {
            let start = Offset(remote.head(key).start_offset);
            done(match result {
                _ if before <= start => Ok(start),
                Ok(_) => Err(ErrorCode::NotLeaderOrFollower),
                Err(_) => Err(ErrorCode::RequestTimedOut),
            });
        });
        self.cluster.metadata.propose(CommandBatch::new(vec![command.into()]), applied);
    }
}
