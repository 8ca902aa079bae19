//! Samples the latest records of a topic, to learn how its producers partition and encode them.

use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_schema::SchemaId;
use chronik_types::TopicPartition;

use super::{Isolation, Partitioner, Range, Reader, Record};
use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, offsets_at};
use crate::schemas::Part;

/// The number of partitions that are read, and of offsets at the end of each. One fetch reads them.
const PARTITIONS_MAX: usize = 16;
const OFFSETS_MAX: i64 = 16;
/// The factor by which each search for partitions with records is wider than the previous one.
const SEARCH_GROWTH: usize = 8;

/// Statistics of a topic's latest records.
#[derive(Debug, Default)]
pub(super) struct Sample {
    /// For each key that is not empty, the partitioners that would have chosen its partition.
    placements: Vec<Vec<Partitioner>>,
    /// For each key and value that is not null, whether it names a schema.
    encodings: Vec<(Part, bool)>,
}

impl Sample {
    /// Reads the topic of a layout. It ignores unavailable partitions, and records in remote storage.
    pub(super) fn read(client: &Client, layout: &Layout, deadline: Deadline) -> Result<Self, AdminError> {
        let mut reader =
            Reader::new(client.clone(), layout.clone(), latest_ranges(client, layout, deadline)?)
                .with_isolation(Isolation::ReadUncommitted)
                .for_statistics();
        reader.fetch(Duration::ZERO, deadline)?;
        let (mut sample, partition_count) = (Self::default(), layout.ids().count());
        while let Some(record) = reader.pop() {
            sample.add(&record, partition_count);
        }
        Ok(sample)
    }

    fn add(&mut self, record: &Record, partition_count: usize) {
        if let Some(key) = record.key.as_deref().filter(|key| !key.is_empty()) {
            let fits = |it: &Partitioner| it.partition(Some(key), partition_count) == Some(record.partition);
            self.placements.push(Partitioner::ALL.into_iter().filter(fits).collect());
        }
        for part in [Part::Key, Part::Value] {
            // A small big-endian number begins like the id 0.
            let names_schema =
                |bytes: &[u8]| part.frame(bytes, &record.headers).is_ok_and(|it| it.id != SchemaId::Id(0));
            self.encodings.extend(part.of(record).map(|bytes| (part, names_schema(bytes))));
        }
    }

    pub(super) const fn key_count(&self) -> usize {
        self.placements.len()
    }

    /// Returns the number of keys that a partitioner would have put into another partition.
    pub(super) fn misplaced_count(&self, partitioner: Partitioner) -> usize {
        self.placements.iter().filter(|fitting| !fitting.contains(&partitioner)).count()
    }

    /// Returns another partitioner that explains the keys which this one does not. A custom partitioner agrees with it
    /// on up to half of them by chance.
    pub(super) fn alternative(&self, partitioner: Partitioner) -> Option<Partitioner> {
        let misplaced = || self.placements.iter().filter(|fitting| !fitting.contains(&partitioner));
        let explains = |other: &Partitioner| {
            misplaced().filter(|fitting| fitting.contains(other)).count() * 4 > misplaced().count() * 3
        };
        Partitioner::ALL.into_iter().find(explains)
    }

    /// Returns whether most keys, or most values, name a schema.
    pub(super) fn has_schemas(&self, part: Part) -> bool {
        let count = |names_schema| self.encodings.iter().filter(|it| **it == (part, names_schema)).count();
        count(true) > count(false)
    }
}

/// Returns the latest offsets of the first partitions that have local records. It queries further partitions only while
/// it has too few.
fn latest_ranges(
    client: &Client,
    layout: &Layout,
    deadline: Deadline,
) -> Result<Vec<(TopicPartition, Range)>, AdminError> {
    let (mut ids, mut width, mut ranges) = (layout.ids().peekable(), PARTITIONS_MAX, Vec::new());
    while ranges.len() < PARTITIONS_MAX && ids.peek().is_some() {
        let mut ends = offsets_at(client, layout, ids.by_ref().take(width), OffsetSpec::End, deadline)?;
        ends.retain(|_, end| end.offset > 0);
        let find = |spec| offsets_at(client, layout, ends.keys().cloned(), spec, deadline);
        // Brokers before Kafka 3.5 reject the first query.
        let starts = find(OffsetSpec::LocalStart).or_else(|_| find(OffsetSpec::Start))?;
        ranges.extend(ends.into_iter().filter_map(|(id, end)| {
            let from = starts.get(&id)?.offset.max(end.offset.saturating_sub(OFFSETS_MAX));
            (0..end.offset).contains(&from).then_some((id, Range { from, until: end.offset }))
        }));
        width = width.saturating_mul(SEARCH_GROWTH);
    }
    ranges.truncate(PARTITIONS_MAX);
    Ok(ranges)
}
