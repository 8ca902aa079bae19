//! Checks each change of a remote head: its objects are readable and have no gap, they never replace an uploaded record
//! with another (TIER-2), and its start offset has a reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::{ConfigResource, MetadataImage, RemoteHead};
use chronik_remote::MemoryBucket;

use super::Uploads;
use crate::cluster::checkers::{Checkers, PartitionKey, Rule, Value};
use crate::cluster::clients::OUTPUT_TOPIC;
use crate::cluster::remote::contents::{Contents, Record};
use crate::cluster::remote::{KEYS_TOPIC, UNDELETED_TOPIC, key_of};

/// No record needs more than this, even in a batch of its own.
const RECORD_BYTES_MAX: u64 = 420;

impl Checkers {
    /// Checks the heads that an image has changed, unless another node has applied it before.
    pub(in crate::cluster) fn remote_heads(
        &mut self,
        store: &MemoryBucket,
        image: &Arc<MetadataImage>,
        wall_ms: i64,
    ) {
        let is_seen =
            self.remote.image.as_ref().is_some_and(|seen| image.applied_index() <= seen.applied_index());
        if self.remote.plan.is_none() || is_seen {
            return;
        }
        let earlier = self.remote.image.replace(Arc::clone(image));
        self.check_undeletion(image);
        self.tables.observe_undeletions(image);
        for (stored_key, head) in image.remote_heads() {
            let Some(topic) = image.topic_by_id(stored_key.topic_id) else { continue };
            let before = earlier.as_ref().and_then(|earlier| earlier.remote_head(stored_key));
            let (key, resource) =
                (PartitionKey::from(stored_key), ConfigResource::Topic(Arc::clone(&topic.name)));
            let uploads = self.remote.uploads.entry(key).or_default();
            if head.is_untiering
                || head.is_tiered && image.config(&resource, "remote.storage.enable") != Some("true")
            {
                // The end of tiering deletes what the replicas have evicted.
                uploads.expired_before = uploads.expired_before.max(head.checkpointed_end_offset);
            }
            if before == Some(head) {
                continue;
            }
            if head.contents.is_some() {
                self.check_schemas(image, key, head.end_offset());
            }
            if topic.name.starts_with('t') || &*topic.name == UNDELETED_TOPIC {
                self.check_start(key, head, wall_ms);
            }
            match self.remote.catalog.read(store, stored_key, head) {
                Ok(contents) => {
                    let may_lack_records = self.is_compacted || !self.remote.given_up.is_empty();
                    self.tables.observe_head(image, (stored_key, head), &contents, may_lack_records);
                    self.check_contents(key, &topic.name, head, contents);
                }
                Err(cause) => {
                    let text = format!(
                        "version {} of {} is committed, but {cause}",
                        head.version,
                        self.name_of(key)
                    );
                    self.report(Rule::Checkpoints, text);
                }
            }
        }
    }

    /// Checks that a deletion or the total retention explains a start offset.
    pub(super) fn check_start(&mut self, key: PartitionKey, head: &RemoteHead, wall_ms: i64) {
        let start = head.start_offset;
        if self.may_start_at(key, start) {
            return;
        }
        let former_start = self.deleted_before(key);
        let (Some(plan), Some(uploads)) = (&self.remote.plan, self.remote.uploads.get_mut(&key)) else {
            return;
        };
        let is_too_old = plan.retention_ms.is_some_and(|limit_ms| {
            let mut expired = uploads.records.range(uploads.expired_before..start);
            expired.all(|(_, record)| record.timestamp + limit_ms < wall_ms + self.remote.skew_ms)
        });
        let is_too_large = plan.retention_bytes.is_some_and(|limit_bytes| {
            let spans: Vec<_> = uploads.contents.objects(start).map(|object| object.span).collect();
            let uploaded_end = spans.last().map_or(start, |last| last.end_offset);
            // The log end offset is from the last periodic check, which may precede an adoption. Producers have few
            // batches in flight.
            let log_end = uploads.log_end_offset.max(uploaded_end);
            let later_count = log_end.abs_diff(uploaded_end) + 40;
            limit_bytes
                <= spans.iter().map(|span| span.size_bytes).sum::<u64>() + later_count * RECORD_BYTES_MAX
        });
        // The empty object that replaces given-up records expires as soon as it is the oldest.
        let given_up = &self.remote.given_up;
        let is_given_up = !given_up.is_empty()
            && uploads
                .contents
                .objects(former_start)
                .take_while(|it| it.records.is_empty() || given_up.contains(&it.key))
                .any(|it| it.span.end_offset == start);
        if head.is_tiered && (is_too_old || is_too_large || is_given_up) {
            uploads.expired_before = start;
        } else {
            let text =
                format!("{} starts at {start}, which no deletion or retention explains", self.name_of(key));
            self.report(Rule::Reachable, text);
        }
    }

    pub(super) fn check_contents(
        &mut self,
        key: PartitionKey,
        topic: &str,
        head: &RemoteHead,
        contents: Arc<Contents>,
    ) {
        let (name, start) = (self.name_of(key), head.start_offset);
        let is_compacted = self.is_compacted || topic.starts_with("__");
        if let Some(uploads) =
            self.remote.uploads.get(&key).filter(|_| !is_compacted && head.contents.is_some())
        {
            let former = Arc::clone(&uploads.contents);
            self.check_repair(key, start, &former, &contents);
        }
        let mut uploads = self.remote.uploads.remove(&key).unwrap_or_default();
        if head.contents.is_none() {
            uploads = Uploads { records: BTreeMap::new(), objects: [].into(), ..uploads };
        }
        let mut next = start;
        let mut has_new_objects = false;
        for object in contents.objects(start) {
            let base = object.span.base_offset;
            if !is_compacted
                && next < base
                && uploads.expired_before < base
                && !self.may_start_at(key, base)
                && !self.is_in_gap(key, next..base)
            {
                self.report(
                    Rule::Reachable,
                    format!("the objects of {name} lack the offsets from {next} to {base}"),
                );
            }
            next = object.span.end_offset;
            if uploads.objects.contains(&object.key) {
                continue;
            }
            has_new_objects |= uploads.objects.insert(object.key.clone());
            for (offset, record) in object.records.iter().filter(|(offset, _)| start <= *offset) {
                if let Some(earlier) = uploads.records.insert(*offset, record.clone())
                    && !self.is_as_uploaded(key, *offset, &earlier, record)
                {
                    let text = format!(
                        "{name} offset {offset} was uploaded as {earlier:?}, and again as {record:?}"
                    );
                    self.report(Rule::FinalOffsets, text);
                }
                if let Some(value) =
                    record.value.as_deref().and_then(Value::decode).filter(|_| topic.starts_with('t'))
                {
                    self.read(key, *offset, value);
                }
            }
        }
        self.remote.uploads.insert(key, Uploads { contents: Arc::clone(&contents), ..uploads });
        if has_new_objects && self.is_compacted {
            self.check_latest_values(key, "backup", start..head.end_offset(), contents.records(start));
        }
    }

    /// Checks that the records of a compacted partition give each key the latest value that was written in `offsets`.
    /// A backup that fails this would revive deleted keys, or lose live ones.
    pub(super) fn check_latest_values<'a>(
        &mut self,
        key: PartitionKey,
        source: &str,
        offsets: std::ops::Range<i64>,
        records: impl Iterator<Item = &'a (i64, Record)>,
    ) {
        // Its keys are unique, and compaction removes only its aborted records.
        if self.names.get(&key.topic).is_some_and(|name| name == OUTPUT_TOPIC) {
            return;
        }
        let has_tombstones = self.names.get(&key.topic).is_some_and(|name| name == KEYS_TOPIC);
        let Some(known) = self.known.get(&key).filter(|_| self.is_guaranteed(key)) else { return };
        let found: BTreeMap<_, _> =
            records.filter_map(|(offset, it)| Some((it.key.as_deref()?, *offset))).collect();
        let written = known.range(offsets.clone()).map(|(offset, value)| {
            if has_tombstones {
                let (key, is_tombstone) = key_of(*value);
                (key.to_be_bytes().to_vec(), (*offset, is_tombstone))
            } else {
                (vec![value.key()], (*offset, false))
            }
        });
        let mut written: BTreeMap<_, _> = written.collect();
        // A restore also returns tombstones whose acknowledgement the lost cluster never sent.
        let uploaded =
            self.remote.uploads.get(&key).into_iter().flat_map(|it| it.records.range(offsets.clone()));
        for (offset, record) in uploaded.filter(|(_, record)| has_tombstones && record.value.is_none()) {
            if let Some(latest) = record.key.as_deref().and_then(|key| written.get_mut(key)) {
                *latest = (*offset, true).max(*latest);
            }
        }
        let wrong = written.into_iter().find_map(|(key, (latest, is_tombstone))| {
            let found = found.get(&key[..]).copied();
            let what = if is_tombstone { "deleted" } else { "written" };
            found
                .map_or(!is_tombstone, |found| found < latest)
                .then(|| format!("key {key:?} was {what} at offset {latest}, but is at {found:?}"))
        });
        if let Some(text) = wrong {
            self.report(Rule::Restores, format!("{text} in the {source} of {}", self.name_of(key)));
        }
    }
}
