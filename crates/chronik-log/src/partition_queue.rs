//! A priority queue with at most one entry per partition, such as its next deadline.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::TopicPartition;

/// Partitions in the order of their keys.
pub(crate) struct PartitionQueue<Key> {
    keys: BTreeMap<TopicPartition, Key>,
    order: BTreeSet<(Key, TopicPartition)>,
}

impl<Key> Default for PartitionQueue<Key> {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<Key: Copy + Ord> PartitionQueue<Key> {
    /// Replaces or removes a partition's entry.
    pub(crate) fn set(&mut self, partition: &TopicPartition, key: Option<Key>) {
        if let Some(earlier) = self.keys.remove(partition) {
            self.order.remove(&(earlier, partition.clone()));
        }
        if let Some(key) = key {
            self.keys.insert(partition.clone(), key);
            self.order.insert((key, partition.clone()));
        }
    }

    pub(crate) fn contains(&self, partition: &TopicPartition) -> bool {
        self.keys.contains_key(partition)
    }

    pub(crate) fn first_key(&self) -> Option<Key> {
        self.order.first().map(|(key, _)| *key)
    }

    pub(crate) fn pop(&mut self) -> Option<TopicPartition> {
        let (_, partition) = self.order.pop_first()?;
        self.keys.remove(&partition);
        Some(partition)
    }

    /// Removes and returns the partitions whose keys are at most `last`.
    pub(crate) fn pop_up_to(&mut self, last: Key) -> Vec<TopicPartition> {
        std::iter::from_fn(|| if self.first_key()? <= last { self.pop() } else { None }).collect()
    }
}
