//! Compares the uploaded records with those that leaders serve, and with the final logs.

use std::collections::BTreeMap;

use chronik_log::Log;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_protocol::records::{BatchHeader, BatchIter};
use chronik_types::Offset;

use crate::cluster::checkers::replicas::Stored;
use crate::cluster::checkers::{Checkers, PartitionKey, Rule};
use crate::cluster::clients::is_abort_marker;
use crate::cluster::node::Node;
use crate::cluster::remote::UNDELETED_TOPIC;
use crate::cluster::remote::contents::{Record, records_of};

impl Checkers {
    /// Whether a record is the uploaded one. Beyond the budget, a compacted log can lose its marker in a gap, which the bucket
    /// does not fill (ADR 61).
    pub(super) fn is_as_uploaded(
        &self,
        key: PartitionKey,
        offset: i64,
        uploaded: &Record,
        record: &Record,
    ) -> bool {
        uploaded == record
            || Record { is_aborted: record.is_aborted, ..uploaded.clone() } == *record
                && self.is_compacted
                && self.precedes_gap(key, offset)
    }

    /// Checks a record that a leader with this image has served. Only `read_committed` shows whether it is aborted.
    pub(in crate::cluster) fn served(
        &mut self,
        image: &MetadataImage,
        key: PartitionKey,
        (offset, record): &(i64, Record),
        is_read_committed: bool,
    ) {
        let is_final = image.remote_head(key.into()).is_some_and(|head| *offset < head.end_offset());
        let uploaded = self.remote.uploads.get(&key).and_then(|uploads| uploads.records.get(offset));
        let Some(uploaded) = uploaded.filter(|_| is_final) else { return };
        let expected = Record { is_aborted: uploaded.is_aborted && is_read_committed, ..uploaded.clone() };
        if !self.is_as_uploaded(key, *offset, &expected, record) {
            let rule = if expected.value == record.value { Rule::RemoteReads } else { Rule::FinalOffsets };
            let name = self.name_of(key);
            self.report(
                rule,
                format!("{name} offset {offset} was uploaded as {uploaded:?}, but is served as {record:?}"),
            );
        }
    }

    /// Checks the error `OFFSET_OUT_OF_RANGE` for an offset that a leader has returned before.
    pub(in crate::cluster) fn out_of_range(&mut self, image: &MetadataImage, key: PartitionKey, offset: i64) {
        let is_uploaded = image.remote_head(key.into()).is_some_and(|head| offset < head.end_offset());
        if !self.may_start_at(key, offset + 1) && (is_uploaded || self.is_guaranteed(key)) {
            let text = format!("{} offset {offset} is retained, but out of range", self.name_of(key));
            self.report(Rule::RemoteReads, text);
        }
    }

    /// Checks that a lookup by timestamp has passed no uploaded record with that timestamp or a later one.
    pub(in crate::cluster) fn found_by_time(&mut self, key: PartitionKey, timestamp: i64, found: i64) {
        // Compaction may have removed the record since its upload.
        let Some(uploads) = self.remote.uploads.get(&key).filter(|_| !self.is_compacted) else { return };
        let passed =
            uploads.records.range(..found).rfind(|(_, it)| !it.is_control && timestamp <= it.timestamp);
        let is_disk_intact = self.flip_count == 0 && self.corrupt_until_ms == 0;
        if let Some((offset, _)) =
            passed.filter(|(offset, _)| is_disk_intact && !self.may_start_at(key, **offset + 1))
        {
            let text = format!(
                "{}: timestamp {timestamp} is found at {found} instead of {offset}",
                self.name_of(key)
            );
            self.report(Rule::RemoteReads, text);
        }
    }

    /// Checks a replica's final batches against the uploaded records. Returns the partition's start offset and its
    /// batches in both tiers.
    pub(in crate::cluster::checkers) fn with_evicted(
        &mut self,
        nodes: &[Node],
        key: PartitionKey,
        log: &Log,
        mut stored: Vec<Stored>,
    ) -> (i64, Vec<Stored>) {
        let (start, local_start) = (log.retained_start_offset().get(), log.log_start_offset().get());
        let Some(uploads) = self.remote.uploads.get(&key) else { return (start, stored) };
        if start < local_start {
            let batches = uploads.contents.objects(start).flat_map(|object| BatchIter::new(&object.batches));
            let evicted = batches.filter_map(|batch| {
                let batch = batch.ok()?;
                let (base_offset, end_offset) =
                    (batch.header.base_offset.get(), batch.header.last_offset()?.get() + 1);
                (end_offset <= local_start).then(|| Stored {
                    base_offset,
                    end_offset,
                    bytes: batch.bytes.to_vec(),
                })
            });
            stored =
                evicted.chain(stored.into_iter().filter(|batch| local_start < batch.end_offset)).collect();
        }
        let mut records = decided_records(&stored);
        records.retain(|(offset, _)| start <= *offset);
        // If a marker was lost before its upload, only the object's trailer has the outcome of an evicted transaction.
        if !self.is_guaranteed(key) || self.remote.plan.as_ref().is_some_and(|plan| plan.origin.is_some()) {
            for (offset, record) in records.iter_mut().filter(|(offset, _)| *offset < local_start) {
                record.is_aborted = uploads.records.get(offset).map_or(record.is_aborted, |it| it.is_aborted);
            }
        }
        // A leader that has lost a marker and skipped its transaction cannot end it for its followers (ADR 61).
        let lacks_marker = |offset| !self.is_guaranteed(key) && follows_leader_without(nodes, log, offset);
        let differs = records.iter().find_map(|(offset, record)| {
            let uploaded =
                uploads.records.get(offset).filter(|it| !self.is_as_uploaded(key, *offset, it, record))?;
            if (Record { is_aborted: record.is_aborted, ..uploaded.clone() }) == *record
                && lacks_marker(Offset(*offset))
            {
                return None;
            }
            Some(format!("offset {offset} was uploaded as {uploaded:?}, but the log has {record:?}"))
        });
        let end = uploads.contents.objects(start).last().map_or(0, |last| last.span.end_offset);
        let open = log.first_unstable_offset().filter(|first| first.get() < end && !lacks_marker(*first));
        let open =
            open.map(|first| format!("is uploaded up to {end}, but has an open transaction at {first}"));
        if let Some(text) = differs.or(open) {
            self.report(Rule::FinalOffsets, format!("{} {text}", log.topic_partition()));
        }
        if self.is_compacted {
            self.check_latest_values(key, "log", start..i64::MAX, records.iter());
        } else if &*log.topic_partition().topic == UNDELETED_TOPIC {
            self.check_undeleted_records(key, start, &records);
        }
        (start, stored)
    }
}

/// Whether a log is a follower's, and its leader's local log starts after an offset.
fn follows_leader_without(nodes: &[Node], log: &Log, offset: Offset) -> bool {
    let name = log.topic_partition();
    let leaders_log = nodes.iter().find_map(|node| {
        let process = node.process.as_ref()?;
        let leader = process.handle.image().topic(&name.topic)?.partition(name.partition)?.leader;
        process.logs.get(name).filter(|_| leader == Some(node.id))
    });
    leaders_log.is_some_and(|it| !std::ptr::eq(it.as_ref(), log) && offset < it.log_start_offset())
}

/// The records of a log, whose markers decide which of them are aborted.
pub(in crate::cluster::checkers) fn decided_records(stored: &[Stored]) -> Vec<(i64, Record)> {
    let mut is_next_abort = BTreeMap::new();
    let mut records = Vec::new();
    for batch in stored.iter().rev() {
        let Ok(header) = BatchHeader::parse(&batch.bytes) else { continue };
        if header.attributes.is_control() {
            is_next_abort.insert(header.producer_id, is_abort_marker(&batch.bytes));
        }
        let is_aborted = is_next_abort.get(&header.producer_id) == Some(&true);
        records.extend(records_of(&header, &batch.bytes, is_aborted).unwrap_or_default().into_iter().rev());
    }
    records.reverse();
    records
}
