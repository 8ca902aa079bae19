//! A model of the partitions that producers write to. It tracks only epochs and open transactions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_coordinator::Markers;

use super::client::Producer;

/// The number of partitions. The last one stores a group's offsets.
pub(super) const PARTITION_COUNT: i32 = 4;
/// The partition that stores the group's offsets.
pub(super) const OFFSETS: i32 = PARTITION_COUNT - 1;

/// The topic and index under which the coordinator knows a partition.
pub(super) fn name_of(partition: i32) -> (&'static str, i32) {
    if partition == OFFSETS { ("__consumer_offsets", 0) } else { ("orders", partition) }
}

/// The inverse of [`name_of`].
pub(super) fn number_of(topic: &str, index: i32) -> i32 {
    if topic == "orders" { index } else { OFFSETS }
}

/// The producers that have written to one partition.
#[derive(Default)]
pub(super) struct Partition {
    producers: BTreeMap<i64, State>,
}

#[derive(Default)]
struct State {
    epoch: i16,
    open: BTreeSet<u64>,
    /// The coordinator incarnation and number of the latest marker.
    ended: (u64, u64),
    end_count: u64,
}

impl Partition {
    /// Whether this producer id and epoch already have an open transaction here.
    pub(super) fn has_open(&self, producer: Producer) -> bool {
        let state = self.producers.get(&producer.0);
        state.is_some_and(|state| state.epoch == producer.1 && !state.open.is_empty())
    }

    /// The number of markers applied for a producer id. A verification that started before the latest marker is void.
    pub(super) fn end_count(&self, producer: Producer) -> u64 {
        self.producers.get(&producer.0).map_or(0, |state| state.end_count)
    }

    /// Appends a batch. Returns false if the partition has seen a later epoch.
    pub(super) fn append(&mut self, producer: Producer, transaction: u64) -> bool {
        let state = self.producers.entry(producer.0).or_default();
        if producer.1 < state.epoch {
            return false;
        }
        state.epoch = producer.1;
        state.open.insert(transaction);
        true
    }

    /// Applies a marker from the given coordinator incarnation. Returns the transactions that it ends.
    pub(super) fn end(&mut self, coordinator: u64, markers: &Markers) -> Result<BTreeSet<u64>, String> {
        let state = self.producers.entry(markers.producer.id.get()).or_default();
        if (coordinator, markers.number) <= state.ended {
            return Ok(BTreeSet::new());
        }
        let epoch = markers.producer.epoch.get();
        let must_be_higher = markers.transaction_version >= 2 && !state.open.is_empty() && epoch < i16::MAX;
        if epoch < state.epoch || (must_be_higher && epoch == state.epoch) {
            return Err(format!(
                "MARKER: {markers:?} arrived at epoch {} with {:?} open",
                state.epoch, state.open
            ));
        }
        state.epoch = epoch;
        state.ended = (coordinator, markers.number);
        state.end_count += 1;
        Ok(std::mem::take(&mut state.open))
    }

    /// All open transactions.
    pub(super) fn open(&self) -> impl Iterator<Item = u64> {
        self.producers.values().flat_map(|state| state.open.iter().copied())
    }
}
