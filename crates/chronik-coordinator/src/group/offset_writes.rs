//! Writes of offsets and tombstones. A request whose records exceed one batch is split into several writes, and its
//! response waits for all of them.

use std::sync::Arc;

use chronik_types::{ErrorCode, Now};

use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Change, Changes, Effects};
use crate::group::modern::ModernGroup;
use crate::group::offsets::{OffsetKey, Value};
use crate::group::records::{group_tombstone, offset_record, offset_tombstone};
use crate::runtime::{Batch, Producer, Record, WriteId};

/// The contents of one batch.
#[derive(Default)]
struct Part {
    records: Vec<Record>,
    size_bytes: usize,
    offsets: Vec<(OffsetKey, Value)>,
    deleted_groups: Vec<Arc<str>>,
}

/// Adds a record to the last part, or to a new one if that would exceed `bytes_max`. Returns the part.
fn add_record(parts: &mut Vec<Part>, record: Record, bytes_max: usize) -> &mut Part {
    let size_bytes = record.size_bytes();
    if parts.last().is_none_or(|part| bytes_max < part.size_bytes + size_bytes) {
        parts.push(Part::default());
    }
    let part = parts.last_mut().expect("a part was added above");
    part.size_bytes += size_bytes;
    part.records.push(record);
    part
}

impl GroupCoordinator {
    /// Writes offsets and then group tombstones. Nothing changes until they are committed. Returns the last write; a
    /// response that waits for it also fails if an earlier write fails. The offsets of a `producer`'s transaction are
    /// admitted as one batch, and are not split.
    pub(crate) fn write_offsets(
        &mut self,
        now: Now,
        producer: Option<Producer>,
        offsets: impl IntoIterator<Item = (OffsetKey, Value)>,
        deleted_groups: Vec<Arc<str>>,
        batch_bytes_max: usize,
        fx: &mut Effects,
    ) -> Option<WriteId> {
        let bytes_max = if producer.is_some() { usize::MAX } else { batch_bytes_max };
        let mut parts = Vec::new();
        for (key, value) in offsets {
            let record = match &value {
                Value::Plain(Some(committed)) | Value::Open(_, committed) => offset_record(&key, committed),
                Value::Plain(None) => offset_tombstone(&key),
            };
            add_record(&mut parts, record, bytes_max).offsets.push((key, value));
        }
        for id in deleted_groups {
            let mut records = self
                .modern
                .get(&id)
                .map_or_else(|| vec![group_tombstone(&id)], ModernGroup::tombstones)
                .into_iter();
            let Some(first) = records.next() else { continue };
            // The few tombstones of an empty group of another type stay in one batch.
            let part = add_record(&mut parts, first, bytes_max);
            for record in records {
                part.size_bytes += record.size_bytes();
                part.records.push(record);
            }
            part.deleted_groups.push(id);
        }
        let mut writes: Vec<WriteId> =
            parts.into_iter().map(|part| self.write_part(now, producer, part, fx)).collect();
        let last = writes.pop()?;
        for write in writes {
            if let Some(pending) = self.writes.pending.get_mut(&write) {
                pending.changes.last_part = Some(last);
            }
        }
        Some(last)
    }

    fn write_part(&mut self, now: Now, producer: Option<Producer>, part: Part, fx: &mut Effects) -> WriteId {
        let changes = Changes {
            offsets: part.offsets.iter().map(|(key, _)| key.clone()).collect(),
            groups: part.deleted_groups.iter().map(|id| Change::Deleted { group: Arc::clone(id) }).collect(),
            ..Changes::default()
        };
        let write = env!(self, now, *fx).write(Batch::Records { producer, records: part.records }, changes);
        for (key, value) in part.offsets {
            self.offsets.stage(&key, write, value);
        }
        for id in part.deleted_groups {
            if let Some(group) = self.groups.get_mut(&id) {
                group.tombstone_write = Some(write);
            } else if let Some(group) = self.modern.get_mut(&id) {
                group.unwritten_mut().tombstone_write = Some(write);
            }
        }
        write
    }

    /// Fails the responses that wait for `last`, because they also depend on an earlier write that has failed (GROUP-1).
    pub(crate) fn fail_responses(&mut self, now: Now, last: WriteId, error: ErrorCode, fx: &mut Effects) {
        let mut env = env!(self, now, *fx);
        if let Some(mut pending) = env.writes.pending.remove(&last) {
            env.fail_held(&mut pending, error);
            env.writes.pending.insert(last, pending);
        }
    }
}
