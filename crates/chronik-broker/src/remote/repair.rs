//! Replaces a partition's lost objects, in one commit that keeps its offsets.
//!
//! Records are uploaded again from the log, and a manifest or page is rebuilt from the data objects. Records that are in
//! neither place stay in the manifest, so that putting their object back restores them. Only `remote.lost.objects.skip`
//! replaces them, by empty batches.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{RemoteContents, RemoteHead};
use chronik_remote::audit::{Audit, Lost, read_checked};
use chronik_remote::keys::{Kind, object_key};
use chronik_remote::{Manifest, ObjectBuilder, ObjectEntry};
use chronik_types::{LeaderEpoch, Offset};

use super::audits::{Damage, Remedies};
use super::backlog::Extent;
use super::upload::{Upload, may_replace};
use super::{Failure, Remote};
use crate::config::RemoteSettings;
use crate::partition::Partition;

/// The source of consecutive offsets in the new manifest.
enum Part {
    Kept(ObjectEntry),
    Copied(ObjectEntry),
    Local(Range<i64>),
    Skipped(Range<i64>),
}

impl Part {
    fn base_offset(&self) -> i64 {
        match self {
            Self::Kept(entry) | Self::Copied(entry) => entry.span.base_offset,
            Self::Local(offsets) | Self::Skipped(offsets) => offsets.start,
        }
    }
}

/// A new manifest.
struct Plan {
    parts: Vec<Part>,
    /// The objects that it does not replace, with the offsets that the log lacks.
    missing: Vec<Lost>,
    /// The state of the idle producers in the former manifest.
    producers: Bytes,
}

impl Plan {
    /// Plans for a log that has all records from `local_start` on.
    fn new(audit: Audit, salvaged: Vec<ObjectEntry>, local_start: i64, may_skip: bool) -> Self {
        let mut parts: Vec<_> = audit.found.into_iter().map(Part::Kept).collect();
        parts.extend(salvaged.into_iter().map(Part::Copied));
        let mut missing = Vec::new();
        for lost in audit.lost {
            let Range { start, end } = lost.offsets;
            let middle = local_start.max(start).min(end);
            if start < middle && !may_skip {
                parts.extend(lost.entry.clone().map(Part::Kept));
                missing.push(Lost { offsets: start..middle, ..lost });
            } else {
                parts.extend((start < middle).then_some(Part::Skipped(start..middle)));
                parts.extend((middle < end).then_some(Part::Local(middle..end)));
            }
        }
        parts.sort_by_key(Part::base_offset);
        Self { parts, missing, producers: audit.manifest.unwrap_or_default().producers }
    }

    /// Whether the manifest is better than the former one, and omits no offset.
    fn is_improvement(&self) -> bool {
        let adds_objects = self.parts.iter().any(|part| !matches!(part, Part::Kept(_)));
        self.missing.is_empty() || adds_objects && self.missing.iter().all(|lost| lost.entry.is_some())
    }

    fn damage(
        &self,
        partition: &Partition,
        head: &RemoteHead,
        salvage_digest: Option<u32>,
    ) -> Option<Damage> {
        let (first, end) = (self.missing.first()?, self.missing.last()?.offsets.end);
        let (topic, index, key) =
            (&partition.topic, partition.index, object_key(head.storage_key(partition.key()), &first.name));
        let more = match self.missing.len() - 1 {
            0 => String::new(),
            count => format!(", and {count} later ranges"),
        };
        let trim = if partition.log().config().cleanup_policy.delete {
            format!(", or run 'chronik topic trim {topic} -p {index} --before {end}'")
        } else {
            String::new()
        };
        let message = format!(
            "{topic}-{index} lacks offsets {} to {}{more}, because the object {key} is missing or corrupt; put the \
             objects back, or give their records up with the topic config remote.lost.objects.skip=true{trim}",
            first.offsets.start,
            first.offsets.end - 1
        );
        Some(Damage { offsets: first.offsets.start..end, message, salvage_digest })
    }
}

pub(super) fn remedies(head: &RemoteHead, settings: &RemoteSettings) -> Remedies {
    (head.start_offset, head.cleared_version, settings.skips_lost_objects)
}

impl Remote {
    /// Checks the objects of a partition that this broker leads or adopts, repairs what it can, and records the rest.
    pub(super) async fn audit(
        self: Arc<Self>,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<(), Failure> {
        let (audit_permits, repair_permits) = self.permits_of(&partition);
        let _permit = audit_permits.acquire(1).await;
        let (key, store) = (partition.key(), &self.access()?.store);
        let ticket = self.audits.lock().begin(key);
        let mut head = RemoteHead::clone(&self.head(key));
        let settings = self.settings(&self.cluster.metadata.image(), &partition.topic);
        let remedies = remedies(&head, &settings);
        if !head.is_tiered && partition.role().is_leading() {
            // These records are deleted, although the head does not show that yet.
            head.start_offset = head.start_offset.max(partition.log().log_start_offset().get());
        }
        let mut audit = Audit::run(store, key, &head).await?;
        for &offset in &ticket.suspects {
            let _memory =
                self.upload_memory_of(&partition).acquire(self.cluster.config.remote.object_bytes).await;
            audit.check_contents(store, key, &head, offset).await?;
        }
        let mut damage = self.audits.lock().known_damage(key, remedies, audit.salvage_digest());
        if damage.is_none() && !audit.lost.is_empty() {
            let _permit = repair_permits.acquire(1).await;
            // A node that is cut off does not see that its head is replaced.
            self.cluster.current_image().await?;
            let current = self.head(key);
            if current.version != head.version || current.start_offset != head.start_offset {
                // The cleanup may have deleted these objects.
                return Err("its start offset has changed meanwhile".into());
            }
            self.confirm_bucket().await?;
            damage = self.repair(&partition, epoch, &head, audit, settings.skips_lost_objects).await?;
        }
        let (mut audits, interval_ms) =
            (self.audits.lock(), self.cluster.config.remote_log_manager_task_interval_ms);
        let is_new = |damage: &&Damage| audits.damage(key).is_none_or(|it| it.message != damage.message);
        if let Some(damage) = damage.as_ref().filter(is_new) {
            tracing::error!("The bucket has lost records: {}", damage.message);
        }
        audits.complete(key, &ticket, damage.map(|it| (it, remedies)), (self.now().monotonic, interval_ms));
        Ok(())
    }

    async fn repair(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
        head: &RemoteHead,
        mut audit: Audit,
        may_skip: bool,
    ) -> Result<Option<Damage>, Failure> {
        let (key, log, store) = (partition.key(), partition.log(), &self.access()?.store);
        let example = audit.lost.first().map_or_default(|lost| object_key(head.storage_key(key), &lost.name));
        let repaired = format!(
            "Repaired the uploaded records of {}: {} objects were missing or corrupt, such as {example}; check the \
             bucket's lifecycle rules, and who may delete from it",
            log.topic_partition(),
            audit.lost.len(),
        );
        let has_log = partition.role().is_leading() && !partition.has_led_with_holes();
        // A part of a compacted log may have lost the tombstones of values in earlier objects.
        let is_compacted =
            log.config().cleanup_policy.compact || log.cleaned_up_to().is_some() && !head.is_tiered;
        if has_log && is_compacted {
            if !may_replace(partition, head) {
                return Err("the log cannot replace its lost objects yet".into());
            }
            Arc::clone(self)
                .upload(Arc::clone(partition), epoch, Extent::Replacement, (log.size_bytes(), 0))
                .await?;
            if self.head(key).version == head.version {
                return Err("its lost objects are not replaced yet".into());
            }
            tracing::warn!("{repaired}");
            return Ok(None);
        }
        let _memory = self.upload_memory_of(partition).acquire(self.cluster.config.remote.object_bytes).await;
        let (mut salvaged, digest, now_ms) = (Vec::new(), audit.salvage_digest(), self.now().wall.get());
        for index in audit.lost.clone() {
            if index.entry.is_none() {
                salvaged.extend(audit.salvage(store, (key, head), index, is_compacted, now_ms).await?);
            }
        }
        audit.forget_empty_gaps(head, &salvaged);
        let local_start = if has_log { log.log_start_offset().get() } else { i64::MAX };
        let plan = Plan::new(audit, salvaged, local_start, may_skip);
        let damage = plan.damage(partition, head, digest);
        if plan.is_improvement() {
            Upload::begin(self, partition, epoch, head)?.rewrite(head, plan).await?;
            tracing::warn!("{repaired}");
        }
        Ok(damage)
    }
}

impl Upload<'_> {
    async fn rewrite(mut self, head: &RemoteHead, plan: Plan) -> Result<(), Failure> {
        let (remote, former) = (self.remote, head.contents.as_ref().ok_or("nothing is uploaded")?);
        self.manifest = Manifest { producers: plan.producers, ..Manifest::default() };
        remote.add_idle_producers(self.partition, former, &self.manifest);
        let mut skipped = Vec::new();
        for part in plan.parts {
            match part {
                Part::Kept(entry) => self.add_entry(entry, Vec::new()).await?,
                Part::Copied(entry) => self.add_copy(entry).await?,
                Part::Local(offsets) => {
                    self.next = Offset(offsets.start);
                    let (end, limit_bytes) = (Offset(offsets.end), remote.cluster.config.remote.object_bytes);
                    while self.next < end
                        && let Some((_, write)) = self.add_object(end, limit_bytes, false).await?
                    {
                        write.await?;
                    }
                    self.check_reached(end).await?;
                }
                Part::Skipped(offsets) => {
                    self.add_placeholder(former, offsets.clone()).await?;
                    skipped.push(offsets);
                }
            }
        }
        let contents = self.contents.as_mut().filter(|it| it.end_offset == former.end_offset);
        let contents = contents.ok_or("the log lacks the last uploaded records")?;
        contents.epochs.clone_from(&former.epochs);
        (contents.size.from_offset, contents.full_upload_ms) = (head.start_offset, former.full_upload_ms);
        let log = self.partition.log();
        self.commit(head, head.start_offset).await?;
        for Range { start, end } in skipped {
            tracing::warn!(
                "Gave up offsets {start} to {} of {}, because remote.lost.objects.skip is true",
                end - 1,
                log.topic_partition()
            );
        }
        Ok(())
    }

    async fn add_copy(&mut self, entry: ObjectEntry) -> Result<(), Failure> {
        let (store, key) = (&self.remote.access()?.store, object_key(self.storage_key, &entry.name));
        let verify =
            |key: &str, bytes: &[u8]| entry.verify(key, bytes).map(|()| Bytes::copy_from_slice(bytes));
        let (name, bytes) = (self.new_name(Kind::Data), read_checked(store, &key, None, verify).await?);
        self.put(&name, bytes).await?;
        self.add_entry(ObjectEntry { name, ..entry }, Vec::new()).await
    }

    async fn add_placeholder(
        &mut self,
        contents: &RemoteContents,
        offsets: Range<i64>,
    ) -> Result<(), Failure> {
        let previous = self.manifest.objects.last();
        let earlier_epoch = LeaderEpoch(previous.map_or(0, |it| it.last_epoch));
        let (builder, batches) = ObjectBuilder::without_records(offsets, contents, earlier_epoch);
        // It has nothing to retain, and must not delay the expiry of the next object.
        let object = builder.finish(self.new_name(Kind::Data), batches, Vec::new(), 0);
        let (entry, bytes) = object.ok_or("there is no offset to skip")?;
        self.put(&entry.name, bytes).await?;
        self.add_entry(entry, Vec::new()).await
    }
}
