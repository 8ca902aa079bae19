//! Uploads a leader's records: data objects first, then the manifest, and then the commit in the metadata.
//!
//! The data objects are read in order and written concurrently. The manifest follows only if all of them are written, and
//! nothing refers to an object before the commit. The objects of a failed attempt are left to the controller's cleanup.

use std::sync::Arc;

use bytes::Bytes;
use chronik_log::{Log, ReadData, ReadRequest, ReadSource};
use chronik_metadata::{
    CommitRemote, EPOCHS_MAX, EpochStart, PartitionKey, RemoteContents, RemoteHead, RemoteSize,
};
use chronik_protocol::records::BatchIter;
use chronik_remote::keys::{Kind, object_key, object_name};
use chronik_remote::{Aborted, Manifest, ObjectBuilder, ObjectEntry, PutMode};
use chronik_types::{LeaderEpoch, Now, Offset};

use super::backlog::{Backlog, Extent, Position, object_end};
use super::writes::Writes;
use super::{Failure, Remote, yield_now};
use crate::partition::Partition;

/// The maximum number of objects in one commit, so that a large backlog is evicted as it goes and others get their turn.
/// A commit has more only if they are all in flight at once.
const COMMIT_OBJECTS_MAX: usize = 8;
/// How much is read from the log before other tasks run.
const READ_BYTES_MAX: u64 = 1 << 20;
/// How often one object is written before the upload fails. That discards all objects of its commit.
const PUT_ATTEMPTS_MAX: u64 = 3;
/// The delay before the second attempt.
const PUT_RETRY_MS: u64 = 100;
/// How often failed uploads halve the size of the next objects.
const HALVINGS_MAX: u32 = 4;
/// The age at which the backup of a compacted log is replaced, so that deleted keys leave the bucket too.
const FULL_UPLOAD_AGE_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// The number of objects from which that backup is replaced if they are small. Otherwise it grows by one in each upload.
const SMALL_OBJECTS_MAX: u64 = 32;
/// Objects are small if their average is below this fraction of the full size. That also bounds the bytes that
/// replacements add to each upload.
const SMALL_OBJECT_DIVISOR: u64 = 512;

/// The write of one object. It begins when it is polled.
pub(super) trait Write: Future<Output = Result<(), Failure>> + Send {}

impl<F: Future<Output = Result<(), Failure>> + Send> Write for F {}

/// One attempt at a commit.
pub(super) struct Upload<'a> {
    pub(super) remote: &'a Remote,
    pub(super) partition: &'a Partition,
    pub(super) storage_key: PartitionKey,
    epoch: LeaderEpoch,
    generation: u64,
    version: u64,
    pub(super) manifest: Manifest,
    /// The new contents, without their manifest's name.
    pub(super) contents: Option<RemoteContents>,
    /// The next offset to upload.
    pub(super) next: Offset,
}

impl Remote {
    /// Whether the backup of a compacted log should be replaced, because it has many records that the log has dropped.
    pub(super) fn is_backup_outdated(&self, now: Now, partition: &Partition, head: &RemoteHead) -> bool {
        let log = partition.log();
        head.contents.as_ref().is_some_and(|contents| {
            let slack_bytes = self.cluster.config.remote.object_bytes / 64;
            let is_old = contents.full_upload_ms.saturating_add(FULL_UPLOAD_AGE_MS) < now.wall.get();
            let is_cleaned = log.cleaned_up_to().is_some() && log.config().cleanup_policy.compact;
            let is_wasteful = is_cleaned
                && head.start_offset <= contents.size.from_offset
                && (is_old || 2 * log.size_bytes() + slack_bytes < contents.size.bytes);
            (is_wasteful || may_lack_later_tombstones(now, log, head, contents))
                && may_replace(partition, head)
        })
    }

    /// Whether the backup of a compacted log should be replaced, because it has many small objects.
    fn is_backup_fragmented(&self, partition: &Partition, head: &RemoteHead, manifest: &Manifest) -> bool {
        let (log, count) = (partition.log(), manifest.object_count() as u64);
        log.config().cleanup_policy.compact
            && SMALL_OBJECTS_MAX <= count
            && log.size_bytes() / count < self.cluster.config.remote.object_bytes / SMALL_OBJECT_DIVISOR
            && !head.is_tiered
            && may_replace(partition, head)
    }

    /// Uploads and commits the due part of a backlog of about `size_bytes`.
    pub(super) async fn upload(
        self: Arc<Self>,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        mut extent: Extent,
        (size_bytes, failure_count): (u64, u32),
    ) -> Result<(), Failure> {
        let (key, log) = (partition.key(), partition.log());
        let object_bytes = self.cluster.config.remote.object_bytes;
        let is_compacted = log.config().cleanup_policy.compact;
        let expected_bytes = if is_compacted { log.size_bytes() } else { size_bytes.saturating_mul(2) };
        let limit_bytes = expected_bytes.clamp(object_bytes / 8, object_bytes);
        let permit = self.upload_memory_of(&partition).acquire(limit_bytes).await;
        let mut writes = Writes::new(&self.upload_window, permit);
        // On a slow network, smaller objects arrive before their deadline.
        let limit_bytes = (limit_bytes >> failure_count.min(HALVINGS_MAX)).max(1);
        let _pause = is_compacted.then(|| log.pause_cleaning());
        let (began, head) = (self.now(), self.head(key));
        let Ok(mut upload) = Upload::begin(&self, &partition, epoch, &head) else { return Ok(()) };
        let settings = self.settings(&self.cluster.metadata.image(), &partition.topic);
        let is_timed = extent == Extent::All || settings.copy_lag.is_some();
        let base = if extent == Extent::Replacement || self.is_backup_outdated(began, &partition, &head) {
            None
        } else {
            let base = self.base_manifest(&partition, &head).await?;
            base.filter(|manifest| !self.is_backup_fragmented(&partition, &head, manifest))
        };
        // Read first, so that it holds for the stable offset.
        let is_settled = partition.is_settled();
        let (stable, local_start) = (partition.last_stable_offset(), log.log_start_offset());
        // If the topic has become tiered meanwhile, the records below the local start may be evicted, not deleted.
        if self.head(key).is_tiered != head.is_tiered {
            return Err("its tiering has changed".into());
        }
        // A compacted log is consistent only beyond its cleaned part, and a replacement must not end earlier.
        let is_indivisible = is_compacted || base.is_none() && head.contents.is_some();
        if is_indivisible {
            if Some(stable) < log.cleaned_up_to() {
                return Err("the high watermark is still below the compacted records".into());
            }
            extent = Extent::Until(stable);
        }
        let start_offset = if head.is_tiered && head.contents.is_some() {
            head.start_offset
        } else {
            head.start_offset.max(local_start.get())
        };
        upload.next = local_start.max(Offset(if base.is_some() { head.end_offset() } else { start_offset }));
        upload.contents = head.contents.clone().filter(|_| base.is_some());
        upload.manifest = base.unwrap_or_default();
        upload.manifest.remove_below(start_offset);
        let end = extent.end(stable);
        if end <= upload.next {
            // Retention has passed these records while the upload waited.
            return Ok(());
        }
        // A crash may set back both the cleaner's checkpoint and the high watermark, while the segments stay cleaned.
        if is_compacted && !is_settled {
            return Err("the high watermark has not caught up since the leader's election".into());
        }
        self.await_schemas(&partition).await?;
        let (mut object_count, mut last_read) = (0, Ok(()));
        while upload.next < end
            && let Some(reserved) = writes.reserve().await
            && (is_indivisible || object_count < COMMIT_OBJECTS_MAX || object_count == writes.count())
        {
            let interval_ms = self.cluster.config.remote_upload_interval_ms;
            let until = head.is_tiered.then(|| object_end(began, log, upload.next, interval_ms));
            let until = until.flatten().map_or(end, |until| until.min(end));
            let needs_whole = 0 < object_count && until == end && extent == Extent::WholeObjects(end);
            match writes.during(upload.add_object(until, limit_bytes, needs_whole)).await {
                Ok(Some((size_bytes, write))) => writes.push(reserved, size_bytes, write),
                other => {
                    last_read = other.map(drop);
                    break;
                }
            }
            object_count += 1;
        }
        writes.finish().await.and(last_read)?;
        if object_count == 0 {
            return Err("the log has no batch where its index expects one".into());
        }
        if is_indivisible {
            upload.check_reached(end).await?;
        }
        upload.commit(&head, start_offset).await?;
        let reached = Offset(self.head(key).end_offset());
        self.note_upload(key, began.monotonic, stable <= reached, is_timed && end <= reached);
        Ok(())
    }

    /// The manifest that the next one extends, if there is one.
    async fn base_manifest(
        &self,
        partition: &Partition,
        head: &RemoteHead,
    ) -> Result<Option<Manifest>, Failure> {
        let Some(contents) = &head.contents else { return Ok(None) };
        let manifest =
            self.access()?.reader.manifest(head.storage_key(partition.key()), &contents.manifest).await;
        let manifest =
            manifest.map_err(|error| self.read_failure(partition.key(), contents.end_offset - 1, error))?;
        self.add_idle_producers(partition, contents, &manifest);
        Ok(Some(Manifest { extended: contents.manifest.clone(), ..Manifest::clone(&manifest) }))
    }

    /// Adds the producers of a manifest to a log that has all later records.
    pub(super) fn add_idle_producers(
        &self,
        partition: &Partition,
        contents: &RemoteContents,
        manifest: &Manifest,
    ) {
        if partition.log().log_start_offset().get() <= contents.end_offset {
            partition.log().add_idle_producers(self.now(), &manifest.producers);
        }
    }
}

/// Whether the log may have dropped tombstones that follow its first upload. Replicas keep them only once they have
/// applied its commit, which can take any time.
fn may_lack_later_tombstones(now: Now, log: &Log, head: &RemoteHead, contents: &RemoteContents) -> bool {
    let config = log.config();
    config.cleanup_policy.compact
        && head.version == head.cleared_version.saturating_add(1)
        && contents.full_upload_ms.saturating_add_unsigned(config.delete_retention_ms) < now.wall.get()
        && log.may_have_cleaned(Offset(contents.end_offset))
}

/// Whether the log has everything that the head refers to.
pub(super) fn may_replace(partition: &Partition, head: &RemoteHead) -> bool {
    !partition.has_led_with_holes()
        && partition.log().log_start_offset().get() <= head.start_offset
        && head.end_offset() <= partition.last_stable_offset().get()
}

impl<'a> Upload<'a> {
    /// Begins the commit after `head`, with an empty manifest.
    pub(super) fn begin(
        remote: &'a Remote,
        partition: &'a Partition,
        epoch: LeaderEpoch,
        head: &RemoteHead,
    ) -> Result<Self, &'static str> {
        let generation = remote.writable_generation(&remote.cluster.metadata.image());
        let generation = generation.ok_or("this node may not write to the bucket")?;
        let (version, manifest, next) = (head.version + 1, Manifest::default(), Offset(head.start_offset));
        Ok(Self {
            remote,
            partition,
            storage_key: head.storage_key(partition.key()),
            epoch,
            generation,
            version,
            manifest,
            contents: None,
            next,
        })
    }

    fn key(&self) -> PartitionKey {
        self.partition.key()
    }

    pub(super) fn new_name(&self, kind: Kind) -> String {
        object_name(self.generation, self.version, self.remote.cluster.random.next_u64(), kind)
    }

    /// Writes an object, unless the commit would be rejected. A deposed leader's log may also have changed during a read.
    pub(super) fn put(&self, name: &str, bytes: Bytes) -> impl Write + use<'a> {
        let Self { remote, partition, epoch, generation, .. } = *self;
        let key = object_key(self.storage_key, name);
        async move {
            while let delay_ms @ 1.. = remote.upload_pace.delay_ms(&remote.cluster, remote.now().monotonic) {
                remote.cluster.sleep_ms(delay_ms.min(remote.tick_ms())).await;
            }
            remote.upload_pace.spend(&remote.cluster, remote.now().monotonic, bytes.len() as u64);
            let mut attempt = 1;
            loop {
                let is_leader = partition.role().leads_in(epoch) || partition.adopts_in() == Some(epoch);
                if !is_leader
                    || remote.writable_generation(&remote.cluster.metadata.image()) != Some(generation)
                {
                    return Err("this broker may no longer upload it".into());
                }
                let put = remote.access()?.store.put(&key, bytes.clone(), PutMode::Overwrite);
                match put.await {
                    Err(_) if attempt < PUT_ATTEMPTS_MAX => {
                        remote.cluster.sleep_ms(attempt * PUT_RETRY_MS).await;
                    }
                    result => return Ok(result?),
                }
                attempt += 1;
            }
        }
    }

    /// Adds an object with the next batches below `until` to the manifest. Returns its size, and its write, which must
    /// succeed before the commit. Returns `None` if there are no batches, or too few for `needs_whole`.
    pub(super) async fn add_object(
        &mut self,
        until: Offset,
        limit_bytes: u64,
        needs_whole: bool,
    ) -> Result<Option<(u64, impl Write + use<'a>)>, Failure> {
        let (remote, log, now) = (self.remote, self.partition.log(), self.remote.now());
        if needs_whole {
            let backlog = Backlog::of(now, log, self.next.get(), &mut Position::default());
            if backlog.size_bytes() < limit_bytes {
                return Ok(None);
            }
        }
        let (batches, loan) = remote.buffers.lend(usize::try_from(limit_bytes.min(log.size_bytes()))?);
        let mut object = NewObject { batches, next: self.next, ..NewObject::default() };
        while object.next < until {
            let log = Arc::clone(log);
            let read = move || object.read(&log, until, limit_bytes).map(|has_read| (object, has_read));
            let has_read;
            (object, has_read) = remote.executor.offload(read).await?;
            if !has_read {
                break;
            }
            yield_now().await;
        }
        let (NewObject { builder, batches, aborted, epochs, next }, name) =
            (object, self.new_name(Kind::Data));
        let finish = move || builder.finish(name, batches, aborted, now.wall.get());
        let Some((entry, bytes)) = remote.executor.offload(finish).await else { return Ok(None) };
        let (size_bytes, put) = (bytes.len() as u64, self.put(&entry.name, bytes.clone()));
        self.next = next;
        self.add_entry(entry, epochs).await?;
        let write = async move {
            put.await?;
            let now = remote.now().monotonic;
            loan.give_back(now, bytes);
            remote.upload_window.update(now, size_bytes);
            Ok(())
        };
        Ok(Some((size_bytes, write)))
    }

    /// Fails if the objects lack a batch below `end`, because a read has stopped at a corrupt header.
    pub(super) async fn check_reached(&self, end: Offset) -> Result<(), Failure> {
        let (log, next) = (Arc::clone(self.partition.log()), self.next);
        if end <= next || self.remote.executor.offload(move || log.has_no_batch_in(next..end)).await {
            return Ok(());
        }
        self.partition.log().report_suspected_corruption(next);
        Err(format!("the log has a corrupt batch at or after offset {next}").into())
    }

    /// Appends an object to the manifest.
    pub(super) async fn add_entry(
        &mut self,
        entry: ObjectEntry,
        epochs: Vec<EpochStart>,
    ) -> Result<(), Failure> {
        if self.manifest.objects.last().is_some_and(|last| entry.span.base_offset < last.span.end_offset) {
            return Err(format!("the object {} overlaps the one before it", entry.name).into());
        }
        self.record(self.remote.now(), &entry, epochs);
        self.manifest.objects.push(entry);
        let name = self.new_name(Kind::Page);
        if let Some((name, page)) = self.manifest.spill(|| name) {
            self.put(&name, page.encode()).await?;
        }
        Ok(())
    }

    /// Adds an object to the totals.
    fn record(&mut self, now: Now, entry: &ObjectEntry, epochs: Vec<EpochStart>) {
        let span = entry.span;
        let contents = self.contents.get_or_insert_with(|| RemoteContents {
            size: RemoteSize {
                from_offset: self.partition.log().log_start_offset().get().min(span.end_offset - 1),
                bytes: 0,
                first_retention_ms: span.retention_ms,
                last_retention_ms: span.retention_ms,
                max_timestamp: span.max_timestamp,
            },
            full_upload_ms: now.wall.get(),
            ..RemoteContents::default()
        });
        contents.end_offset = span.end_offset;
        contents.size.bytes += span.size_bytes;
        contents.size.last_retention_ms = contents.size.last_retention_ms.max(span.retention_ms);
        contents.size.max_timestamp = contents.size.max_timestamp.max(span.max_timestamp);
        contents.epochs.extend(epochs);
        contents.epochs.dedup_by_key(|it| it.epoch);
    }

    pub(super) async fn commit(mut self, head: &RemoteHead, start_offset: i64) -> Result<(), Failure> {
        let Some(mut contents) = self.contents.take() else { return Ok(()) };
        let outdated_count =
            contents.epochs.partition_point(|it| it.start_offset <= start_offset).saturating_sub(1);
        contents.epochs.drain(..outdated_count.max(contents.epochs.len().saturating_sub(EPOCHS_MAX)));
        // Also for a topic that is not tiered yet, because no upload precedes its first eviction then.
        if self.partition.adopts_in().is_none() {
            self.manifest.producers = self.partition.log().idle_producers(Offset(contents.end_offset)).into();
        }
        let name = self.new_name(Kind::Manifest);
        self.put(&name, self.manifest.encode()).await?;
        contents.manifest.clone_from(&name);
        let (remote, key) = (self.remote, self.key());
        let commit = CommitRemote {
            partition: key.into(),
            leader_epoch: self.epoch.get(),
            generation: self.generation,
            version: self.version,
            start_offset,
            contents: Some(contents),
        };
        let replaced = head.contents.as_ref().map(|old| &*old.manifest);
        remote.access()?.reader.replace_manifest(
            self.storage_key,
            None,
            &name,
            Arc::new(self.manifest.clone()),
        );
        remote.cluster.propose(vec![commit.into()]).await?;
        remote.access()?.reader.replace_manifest(self.storage_key, replaced, &name, Arc::new(self.manifest));
        // If retention has changed the head first, the next attempt starts from the new one.
        let has_advanced = self.version <= remote.head(key).version;
        has_advanced
            .then_some(())
            .ok_or("the commit was rejected, because the partition has a new leader".into())
    }
}

/// The batches of one object, as they are read from the log.
#[derive(Default)]
struct NewObject {
    builder: ObjectBuilder,
    batches: Vec<u8>,
    aborted: Vec<Aborted>,
    epochs: Vec<EpochStart>,
    next: Offset,
}

impl NewObject {
    /// Reads and verifies more batches. Returns false if there are none, or the object is full.
    fn read(&mut self, log: &Log, until: Offset, limit_bytes: u64) -> Result<bool, Failure> {
        let before = self.batches.len();
        let room_bytes = limit_bytes.saturating_sub(before as u64);
        let request = |max_bytes: u64, at_least_one_batch| ReadRequest {
            start_offset: self.next,
            max_bytes: usize::try_from(max_bytes).unwrap_or(usize::MAX),
            at_least_one_batch,
            upper_bound_offset: until,
        };
        let (read, aborted) =
            log.read_committed_from(request(room_bytes.min(READ_BYTES_MAX), true), ReadSource::File)?;
        let ReadData::File(region) = read.data else { return Ok(false) };
        if 0 < before && room_bytes < region.len_bytes {
            return Ok(false);
        }
        self.batches.resize(before + usize::try_from(region.len_bytes)?, 0);
        let mut filled = before;
        while filled < self.batches.len() {
            let position = region.position + (filled - before) as u64;
            let count = region.file.read_at(&mut self.batches[filled..], position)?;
            filled += Some(count).filter(|count| 0 < *count).ok_or("a segment is shorter than its index")?;
        }
        let offset = self.next;
        if self.index(log, before, read.next_offset).is_none() {
            log.report_suspected_corruption(offset);
            return Err(format!("the log has a corrupt batch at or after offset {offset}").into());
        }
        self.aborted.extend(aborted.iter().map(|it| Aborted {
            marker_offset: it.marker_offset.get(),
            producer_id: it.producer_id.get(),
            first_offset: it.first_offset.get(),
        }));
        Ok(true)
    }

    /// Indexes the batches from a position, which end at or below `end`. Returns `None` if one is corrupt.
    fn index(&mut self, log: &Log, position: usize, end: Offset) -> Option<()> {
        let mut batches = BatchIter::new(self.batches.get(position..)?);
        for batch in &mut batches {
            let batch = batch.ok()?;
            let header = &batch.header;
            let after = header.last_offset()?.next();
            header.check_crc(batch.bytes).ok()?;
            // The checksum covers neither the base offset nor the epoch.
            let follows =
                self.next <= header.base_offset || position + batch.position == 0 && self.next < after;
            let epoch = header.partition_leader_epoch;
            let is_new_epoch = self.epochs.last().is_none_or(|last| last.epoch != epoch.get());
            let is_known_epoch = || log.epoch_before(after).is_none_or(|known| known == epoch);
            if !follows || end < after || is_new_epoch && !is_known_epoch() {
                return None;
            } else if is_new_epoch {
                self.epochs.push(EpochStart {
                    epoch: epoch.get(),
                    start_offset: header.base_offset.min(self.next).get(),
                });
            }
            self.builder.add(header, after.get());
            self.next = after;
        }
        (batches.remaining_bytes() == 0).then_some(())
    }
}
