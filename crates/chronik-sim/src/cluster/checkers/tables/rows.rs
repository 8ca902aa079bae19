//! TABLE-1: compares the rows that a version adds and removes with the uploaded records, which the simulator decodes
//! itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chronik_metadata::RemoteHead;
use chronik_table::Position;

use super::Version;
use crate::cluster::remote::contents::{Contents, Record};

/// What a table may have read of one partition.
#[derive(Default)]
pub(super) struct Source {
    /// Every uploaded record that a `read_committed` consumer receives.
    records: BTreeMap<i64, Record>,
    /// The objects that they are from, each with its offsets and any that are missing before it.
    objects: BTreeMap<String, Range<i64>>,
    /// The offsets of the lost objects that the operator has given up.
    given_up: Vec<Range<i64>>,
    /// The offsets that a replica has lost beyond the budget. An empty batch takes their place unless another has them.
    pub(super) lost: Vec<Range<i64>>,
    /// Those that some head has lacked, because they were compacted or given up.
    pub(super) optional: BTreeSet<i64>,
    /// The highest offsets that a head has had.
    start_offset: i64,
    end_offset: i64,
    checkpointed_end_offset: i64,
}

impl Source {
    pub(super) fn observe(&mut self, head: &RemoteHead, contents: &Contents, may_lack_records: bool) {
        let (start, known_count) = (head.start_offset, self.objects.len());
        let mut next = start;
        for object in contents.objects(start) {
            let offsets = std::mem::replace(&mut next, object.span.end_offset)..next;
            if self.objects.insert(object.key.clone(), offsets).is_some() {
                continue;
            }
            for (offset, record) in object.records.iter().filter(|(_, it)| !it.is_control && !it.is_aborted) {
                let is_new = self.records.insert(*offset, record.clone()).is_none();
                // Another leader has compacted less.
                if is_new && may_lack_records && *offset < self.end_offset {
                    self.optional.insert(*offset);
                }
            }
        }
        if may_lack_records && known_count < self.objects.len() {
            let kept: Vec<_> = contents.records(start).map(|(offset, _)| *offset).collect();
            let covered = self.records.range(start..head.end_offset()).map(|(offset, _)| offset);
            self.optional.extend(covered.filter(|offset| kept.binary_search(offset).is_err()));
        }
        self.start_offset = self.start_offset.max(start);
        self.end_offset = self.end_offset.max(head.end_offset());
        self.checkpointed_end_offset = self.checkpointed_end_offset.max(head.checkpointed_end_offset);
    }

    /// Forgets the records that a restore has lost.
    pub(super) fn truncate(&mut self, end_offset: i64) {
        self.records.retain(|offset, _| *offset < end_offset);
        self.optional.retain(|offset| *offset < end_offset);
        self.end_offset = end_offset;
    }

    pub(super) fn give_up(&mut self, keys: &[String]) {
        self.given_up.extend(keys.iter().filter_map(|key| self.objects.get(key).cloned()));
    }

    /// Whether all these offsets are deleted, given up, or lost before their upload.
    fn may_skip(&self, offsets: Range<i64>) -> bool {
        (offsets.start.max(self.start_offset)..offsets.end).all(|offset| {
            let is_in = |ranges: &[Range<i64>]| ranges.iter().any(|it| it.contains(&offset));
            is_in(&self.given_up) || is_in(&self.lost) && !self.records.contains_key(&offset)
        })
    }

    /// Checks that a version skips only such records, and has read only checkpointed ones.
    fn check_position(&self, partition: i32, version: &Version) -> Result<(), String> {
        let (position, start, end) =
            (version.position(partition), self.start_offset, self.checkpointed_end_offset);
        let mut gaps = version.metadata.progress.gaps.iter().filter(|gap| gap.partition == partition);
        if start < position.first_offset || gaps.any(|gap| !self.may_skip(gap.start_offset..gap.end_offset)) {
            Err(format!("it skips records, but the log starts at {start}"))
        } else if end.max(start) < position.next_offset {
            Err(format!("it is beyond the checkpointed end offset {end}"))
        } else {
            Ok(())
        }
    }

    /// Checks one partition of a version, and returns the number of earlier rows that it supersedes. A new or rebuilt
    /// table has no former version.
    pub(super) fn check(
        &self,
        partition: i32,
        former: Option<&Version>,
        version: &Version,
        expired_before_ms: i64,
    ) -> Result<u64, String> {
        self.check_position(partition, version)?;
        let (metadata, position) = (&version.metadata, version.position(partition));
        let read_before = former.map_or(0, |former| former.position(partition).read_offset);
        let (from, to) = (read_before.max(position.first_offset), position.next_offset);
        if to < from {
            return Err(format!("its next offset has decreased below {from}"));
        }
        let is_required = |offset: &i64| {
            let mut gaps = metadata.progress.gaps.iter().filter(|gap| gap.partition == partition);
            !self.optional.contains(offset)
                && !gaps.any(|gap| (gap.start_offset..gap.end_offset).contains(offset))
        };
        let is_upsert = metadata.state.layout.is_upsert;
        // The latest offset of each key that the commit may have read, and the latest that it has certainly read.
        let (mut possible, mut certain) = (BTreeMap::new(), BTreeMap::new());
        for (offset, record) in self.records.range(from..to).filter(|_| is_upsert) {
            possible.insert(&record.key, *offset);
            if is_required(offset) || version.rows.contains_key(&(partition, *offset)) {
                certain.insert(&record.key, *offset);
            }
        }
        let is_restored = former.is_some_and(|it| it.metadata.state.generation != metadata.state.generation);
        for (offset, row) in version.rows_of(partition) {
            let kept = former.and_then(|former| former.rows.get(&(partition, offset)));
            if kept.is_none() && !(from..to).contains(&offset) {
                return Err(format!("offset {offset} has a new row, but the commit has read {from}..{to}"));
            }
            let expected = match kept {
                Some(kept) if !is_restored || offset < self.start_offset => Some(&**kept),
                _ => self.records.get(&offset),
            };
            if expected != Some(&**row) {
                return Err(format!(
                    "offset {offset} has the row {row:?}, but the committed record {expected:?}"
                ));
            }
            if let Some(latest) =
                certain.get(&row.key).filter(|latest| offset < **latest || row.value.is_none())
            {
                return Err(format!("offset {offset} has the row {row:?}, which offset {latest} supersedes"));
            }
        }
        let earlier = former.into_iter().flat_map(|it| it.rows_of(partition)).map(|(at, row)| (at, &**row));
        let read = self.records.range(from..to).filter(|(at, _)| is_required(at)).map(|(at, it)| (*at, it));
        let mut superseded_count = 0;
        for (offset, record) in
            earlier.chain(read).filter(|(at, _)| !version.rows.contains_key(&(partition, *at)))
        {
            if possible.get(&record.key).is_some_and(|latest| offset < *latest || record.value.is_none()) {
                superseded_count += u64::from(offset < from);
            } else if is_upsert || expired_before_ms < record.timestamp {
                return Err(format!(
                    "offset {offset} has no row for {record:?} after a commit of {from}..{to}"
                ));
            }
        }
        Ok(superseded_count)
    }
}

impl Version {
    pub(super) fn position(&self, partition: i32) -> Position {
        let found = usize::try_from(partition).ok().and_then(|at| self.metadata.progress.positions.get(at));
        found.copied().unwrap_or_default()
    }

    fn rows_of(&self, partition: i32) -> impl Iterator<Item = (i64, &Arc<Record>)> {
        self.rows
            .range((partition, i64::MIN)..=(partition, i64::MAX))
            .map(|((_, offset), row)| (*offset, row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_above_the_start_offset_may_cover_only_lost_offsets() {
        let (mut source, contents) = (Source::default(), Contents::of_spans(&[(0, 5), (5, 8), (8, 9)], 1));
        source.observe(&RemoteHead { start_offset: 2, ..RemoteHead::default() }, &contents, false);
        assert_eq!([0..2, 5..8].map(|gap| source.may_skip(gap)), [true, false]);
        source.give_up(&["5".to_owned()]);
        assert_eq!([5..8, 4..8, 5..9].map(|gap| source.may_skip(gap)), [true, false, false]);
        source.lost.push(8..9);
        assert_eq!([4..9, 5..9].map(|gap| source.may_skip(gap)), [false, true]);
    }
}
