//! C9, LOG-1 and LOG-2: checks of the logs on disk at the end of a history.

use std::collections::BTreeMap;

use chronik_disk::Disk;
use chronik_log::Log;
use chronik_metadata::{MetadataLog as _, TopicImage};
use chronik_protocol::records::{BatchIter, RecordIter};
use chronik_types::{NodeId, PartitionIndex, TopicPartition};

use super::super::clients::OUTPUT_TOPIC;
use super::super::effects::position;
use super::super::node::Node;
use super::super::shares::{DEAD_LETTER_TOPIC, STATE_TOPIC};
use super::{Checkers, PartitionKey, Rule, Value, aborts, compaction};

/// The maximum decompressed size of a batch.
pub(super) const INFLATED_BYTES_MAX: usize = 1 << 20;

/// A batch as stored on disk.
pub(in crate::cluster) struct Stored {
    pub(super) base_offset: i64,
    pub(super) end_offset: i64,
    pub(super) bytes: Vec<u8>,
}

impl Checkers {
    /// Compares the replicas of every partition with each other.
    pub(in crate::cluster) fn replicas(&mut self, nodes: &[Node]) {
        let Some(image) = nodes.iter().find_map(|node| Some(node.process.as_ref()?.handle.image())) else {
            return;
        };
        // The checks of the other topics need the dead letters.
        let mut topics: Vec<_> = image.topics().collect();
        topics.sort_by_key(|topic| &*topic.name != DEAD_LETTER_TOPIC);
        for topic in topics {
            for (index, state) in topic.partitions() {
                self.partition(nodes, topic, index, &state.replicas);
                if !self.is_ok() {
                    return;
                }
            }
        }
    }

    fn partition(&mut self, nodes: &[Node], topic: &TopicImage, index: PartitionIndex, replicas: &[NodeId]) {
        let key = PartitionKey { topic: topic.id, partition: index.get() };
        let name = TopicPartition { topic: std::sync::Arc::clone(&topic.name), partition: index };
        let mut first: Option<(NodeId, i64, Vec<Stored>)> = None;
        for id in replicas {
            let node = &nodes[position(*id)];
            let log = node.process.as_ref().and_then(|process| process.logs.get(&name));
            let may_lack = |gap| self.is_compacted || self.is_in_gap(key, gap);
            // A partition whose log was never opened has no records.
            let stored = match &log {
                Some(log) => match stored_with_gaps(&node.disk, log, may_lack) {
                    Ok(stored) => stored,
                    Err(text) => {
                        self.report(Rule::Logs, format!("{name} on node {id}: {text}"));
                        continue;
                    }
                },
                None => Vec::new(),
            };
            if &*topic.name == OUTPUT_TOPIC
                && !self.is_compacted
                && let Some(text) = log.as_ref().and_then(|log| aborts::find_mismatch(log, &stored))
            {
                self.report_if_guaranteed(key, Rule::Transactions, format!("{name} on node {id}: {text}"));
            }
            let (begin, stored) = match log {
                Some(log) => self.with_evicted(nodes, key, &log, stored),
                None => (0, stored),
            };
            // The share coordinators prune their topic.
            if !self.may_start_at(key, begin) && &*topic.name != STATE_TOPIC {
                let text = format!("{name} on node {id} starts at {begin}, beyond any requested deletion");
                self.report(Rule::SameBytes, text);
            }
            let Some((other, other_begin, batches)) = &first else {
                first = Some((*id, begin, stored));
                continue;
            };
            let begin = begin.max(*other_begin);
            if self.is_compacted {
                if let Some(text) = compaction::difference(&stored, batches, begin, !self.is_guaranteed(key))
                {
                    self.report(Rule::SameBytes, format!("{name} on nodes {id} and {other}: {text}"));
                }
                continue;
            }
            let after = |batch: &&Stored| begin <= batch.base_offset;
            let (mut ours, mut theirs) = (stored.iter().filter(after), batches.iter().filter(after));
            loop {
                match (ours.next(), theirs.next()) {
                    (None, None) => break,
                    (Some(one), Some(two)) if one.bytes == two.bytes => {}
                    (one, two) => {
                        let at = one.or(two).map_or(0, |batch| batch.base_offset);
                        let describe = |batch: Option<&Stored>| {
                            batch
                                .map_or_else(|| "nothing".to_owned(), |batch| format!("{:?}", summary(batch)))
                        };
                        let text = format!(
                            "{name} at offset {at}: node {id} has {}, node {other} has {}",
                            describe(one),
                            describe(two)
                        );
                        self.report(Rule::SameBytes, text);
                        break;
                    }
                }
            }
        }
        let Some((_, begin, batches)) = first else { return };
        // A restored cluster has no share group, and may have dead letters of records that it has lost.
        if &*topic.name == DEAD_LETTER_TOPIC && self.shares.plan.is_some() {
            self.final_dead_letters(&batches);
        }
        if &*topic.name == OUTPUT_TOPIC {
            self.final_transactional_shares(key, &batches);
        }
        if !topic.name.starts_with('t') {
            return;
        }
        let mut values = BTreeMap::new();
        for batch in &batches {
            for (offset, value) in values_in(&batch.bytes).into_iter().filter(|(offset, _)| begin <= *offset)
            {
                values.insert(offset, value);
            }
        }
        self.final_shares(key, &values, &self.newest(&values));
        for (offset, value) in values {
            self.read(key, offset, value);
        }
    }
}

fn summary(batch: &Stored) -> (i64, usize, Vec<(i64, Value)>) {
    (batch.base_offset, batch.bytes.len(), values_in(&batch.bytes))
}

pub(super) fn values_in(batch: &[u8]) -> Vec<(i64, Value)> {
    let mut values = Vec::new();
    if let Ok(mut records) = RecordIter::new(batch, INFLATED_BYTES_MAX) {
        while let Ok(Some(record)) = records.next_record() {
            if let Some(value) = record.value.and_then(Value::decode) {
                values.push((record.offset.get(), value));
            }
        }
    }
    values
}

/// Reads a log's batches from its segment files, in order, or describes why they are invalid. A compacted log may have
/// gaps.
pub(in crate::cluster) fn stored(
    disk: &chronik_disk::SimDisk,
    log: &Log,
    is_compacted: bool,
) -> Result<Vec<Stored>, String> {
    stored_with_gaps(disk, log, |_| is_compacted)
}

/// The same for a log that may lack only some offsets.
pub(super) fn stored_with_gaps(
    disk: &chronik_disk::SimDisk,
    log: &Log,
    mut may_lack: impl FnMut(std::ops::Range<i64>) -> bool,
) -> Result<Vec<Stored>, String> {
    let dir = log.log_dir().join(log.topic_partition().to_string());
    // A disk thread creates the directory of a new log, at the latest before its first record.
    if log.log_end_offset().get() == 0 && disk.exists(&dir).is_ok_and(|exists| !exists) {
        return Ok(Vec::new());
    }
    let mut stored = Vec::new();
    let begin = log.log_start_offset().get();
    let (mut next_offset, mut last_epoch) = (None, i32::MIN);
    let mut files = disk.read_dir(&dir).map_err(|error| error.to_string())?;
    files.retain(|entry| entry.name.ends_with(".log"));
    // Deleted records may be corrupt.
    let first_name = format!("{begin:020}.log");
    let first = files.partition_point(|entry| entry.name <= first_name).saturating_sub(1);
    for entry in &files[first..] {
        let bytes = disk.read_file(&dir.join(&entry.name)).map_err(|error| error.to_string())?;
        let start = if entry.name < first_name { position_of(&bytes, begin) } else { 0 };
        let mut batches = BatchIter::new(&bytes[start..]);
        for batch in batches.by_ref() {
            let batch = batch.map_err(|error| format!("{}: {error}", entry.name))?;
            let base_offset = batch.header.base_offset.get();
            batch.header.check_crc(batch.bytes).map_err(|error| format!("{}: {error}", entry.name))?;
            let epoch = batch.header.partition_leader_epoch.get();
            // Deleted records may have gaps until their segments are removed.
            let expected = next_offset.unwrap_or(begin);
            let is_next =
                expected == base_offset || expected < base_offset && may_lack(expected..base_offset);
            let is_missed = begin < base_offset && !is_next;
            if is_missed || epoch < last_epoch {
                return Err(format!(
                    "{}: a batch at offset {base_offset} of epoch {epoch} follows offset {next_offset:?} of epoch \
                     {last_epoch}",
                    entry.name
                ));
            }
            next_offset = batch.header.last_offset().map(|last| last.get() + 1);
            last_epoch = epoch;
            stored.push(Stored {
                base_offset,
                end_offset: next_offset.unwrap_or(base_offset),
                bytes: batch.bytes.to_vec(),
            });
        }
        if batches.remaining_bytes() > 0 {
            return Err(format!("{} ends in the middle of a batch", entry.name));
        }
    }
    Ok(stored)
}

/// The position of the first intact batch that has records from an offset on. Earlier headers may be corrupt.
fn position_of(segment: &[u8], offset: i64) -> usize {
    let (mut position, mut next_offset) = (0, None);
    while position < segment.len() {
        let batch = BatchIter::new(&segment[position..]).next().and_then(Result::ok);
        let Some(batch) = batch.filter(|it| it.header.check_crc(it.bytes).is_ok()) else {
            (position, next_offset) = (position + 1, None);
            continue;
        };
        let (base, last) = (
            batch.header.base_offset.get(),
            batch.header.last_offset().map_or(-1, chronik_types::Offset::get),
        );
        // Only compaction leaves a gap at that offset. A flipped base offset is followed by a lower one.
        let next = BatchIter::new(&segment[position + batch.bytes.len()..]).next().and_then(Result::ok);
        let is_moved =
            next_offset != Some(base) && next.is_some_and(|it| it.header.base_offset.get() <= last);
        if offset <= last && !is_moved {
            break;
        }
        (position, next_offset) = (position + batch.bytes.len(), last.checked_add(1));
    }
    position
}
