//! Records which log directory holds each partition, so that a missing disk never looks like an empty log (LOG-4).
//!
//! The table is local to the broker. An entry becomes durable together with the log's topic id, before the first
//! record. A broker that has always had one directory rebuilds the table at each start, and stores only the entries
//! of missing logs (ADR 74).

mod file;
mod lines;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use chronik_types::{TopicId, TopicPartition};

pub(crate) use file::Placement;

/// The random id of a log directory, which stays when its path changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DirId(pub(crate) u128);

impl DirId {
    /// The directory of a broker that has never had another. It has no identity file.
    pub(crate) const SOLE: Self = Self(0);
    /// The place of a log that had records, and is in no known directory.
    pub(crate) const MISSING: Self = Self(u128::MAX);
}

/// The place of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Zero if the log has no topic id.
    pub(crate) topic_id: TopicId,
    pub(crate) dir: DirId,
    /// The directory to which the log is being moved.
    pub(crate) target: Option<DirId>,
    /// The directory from which it was moved, until the removal of that copy is durable.
    pub(crate) leftover: Option<DirId>,
}

impl Entry {
    const fn is_stored(&self) -> bool {
        self.dir.0 != DirId::SOLE.0
    }

    pub(crate) const fn new(topic_id: TopicId, dir: DirId) -> Self {
        Self { topic_id, dir, target: None, leftover: None }
    }
}

/// Where a directory was last seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownDir {
    pub(crate) path: PathBuf,
    /// Empty if it is unknown, or another directory has taken the path.
    pub(crate) mount_point: PathBuf,
    /// A generation that its identity file has had.
    pub(crate) generation: u64,
}

/// The placement in memory.
#[derive(Default)]
pub(crate) struct Table {
    dirs: BTreeMap<DirId, KnownDir>,
    entries: BTreeMap<TopicPartition, Entry>,
    counts: BTreeMap<DirId, usize>,
    topic_counts: BTreeMap<(Arc<str>, DirId), usize>,
    /// The partitions whose entries have a target.
    moving: BTreeSet<TopicPartition>,
    /// The lines that the file lacks.
    unwritten: String,
    /// Counts the changes.
    version: u64,
}

impl Table {
    pub(crate) fn get(&self, partition: &TopicPartition) -> Option<Entry> {
        self.entries.get(partition).copied()
    }

    pub(crate) fn is_missing(&self, partition: &TopicPartition) -> bool {
        self.get(partition).is_some_and(|entry| entry.dir == DirId::MISSING)
    }

    pub(crate) const fn entries(&self) -> &BTreeMap<TopicPartition, Entry> {
        &self.entries
    }

    pub(crate) const fn dirs(&self) -> &BTreeMap<DirId, KnownDir> {
        &self.dirs
    }

    pub(crate) const fn moving(&self) -> &BTreeSet<TopicPartition> {
        &self.moving
    }

    /// The number of partitions in each directory that has any.
    pub(crate) const fn counts(&self) -> &BTreeMap<DirId, usize> {
        &self.counts
    }

    pub(crate) fn topic_count(&self, topic: &Arc<str>, dir: DirId) -> usize {
        self.topic_counts.get(&(Arc::clone(topic), dir)).copied().unwrap_or(0)
    }

    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// Replaces or removes a partition's entry.
    pub(crate) fn set(&mut self, partition: &TopicPartition, entry: Option<Entry>) {
        let old = self.get(partition);
        if old == entry {
            return;
        }
        let stored = entry.filter(Entry::is_stored);
        if old.filter(Entry::is_stored) != stored {
            self.unwritten += &lines::of_entry(partition, stored);
        }
        if let Some(old) = self.entries.remove(partition) {
            decrement(&mut self.counts, &old.dir);
            decrement(&mut self.topic_counts, &(Arc::clone(&partition.topic), old.dir));
            self.moving.remove(partition);
        }
        if let Some(entry) = entry {
            *self.counts.entry(entry.dir).or_default() += 1;
            *self.topic_counts.entry((Arc::clone(&partition.topic), entry.dir)).or_default() += 1;
            self.moving.extend(entry.target.map(|_| partition.clone()));
            self.entries.insert(partition.clone(), entry);
        }
        self.version += 1;
    }

    /// Changes a partition's entry, if it has one.
    pub(crate) fn update(&mut self, partition: &TopicPartition, change: impl FnOnce(Entry) -> Entry) {
        self.set(partition, self.get(partition).map(change));
    }

    /// Records that a log is in a directory. A move continues if the entry was already there.
    pub(crate) fn confirm(&mut self, partition: &TopicPartition, topic_id: TopicId, dir: DirId) {
        let known = self.get(partition).filter(|entry| entry.dir == dir);
        self.set(partition, Some(Entry { topic_id, ..known.unwrap_or(Entry::new(topic_id, dir)) }));
    }

    pub(crate) fn set_dir(&mut self, id: DirId, dir: KnownDir) {
        if id != DirId::SOLE && self.dirs.get(&id) != Some(&dir) {
            self.unwritten += &lines::of_dir(id, &dir);
            self.dirs.insert(id, dir);
        }
    }
}

fn decrement<Key: Ord>(counts: &mut BTreeMap<Key, usize>, key: &Key) {
    match counts.get_mut(key) {
        Some(count) if 1 < *count => *count -= 1,
        Some(_) | None => drop(counts.remove(key)),
    }
}
