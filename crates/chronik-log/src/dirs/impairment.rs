//! The replicas that a failed, missing or full directory affects. No empty log takes their place until they are
//! released (LOG-4).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use chronik_types::{TopicId, TopicPartition};

use super::LogDirs;
use super::placement::{DirId, Entry};
use crate::LogError;
use crate::journal::JournalEntryKind;

/// Why a replica cannot be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// Its directory has failed or could not be opened, or its log could not be recovered.
    Offline,
    /// Its directory was replaced by an empty one, or is no longer configured, or it is unknown which copy is current.
    Lost,
    /// Its disk is full.
    Full,
}

impl LogDirs {
    fn impairment_of(&self, id: DirId) -> Option<Impairment> {
        match self.open.iter().find(|dir| dir.id == id) {
            // The broker as a whole withdraws from its only disk.
            Some(_) if id == DirId::SOLE => None,
            Some(dir) if dir.check_online().is_err() => Some(Impairment::Offline),
            Some(dir) => dir.is_full.load(Ordering::Acquire).then_some(Impairment::Full),
            None if self.unusable_ids.contains(&id) => Some(Impairment::Offline),
            None => Some(Impairment::Lost),
        }
    }

    /// The partition's placement, if its directory is offline or lost.
    pub(crate) fn unavailable_entry(&self, partition: &TopicPartition) -> Option<Entry> {
        let entry = self.shared.placement.table().get(partition)?;
        matches!(self.impairment_of(entry.dir), Some(Impairment::Offline | Impairment::Lost)).then_some(entry)
    }

    /// Whether the partition's directory is offline or lost, or it is unknown which of its copies is current.
    pub(crate) fn is_unavailable(&self, partition: &TopicPartition) -> bool {
        self.duplicates.lock().contains_key(partition) || self.unavailable_entry(partition).is_some()
    }

    /// Fails if a partition without a log has files that cannot be reached, so that no empty log replaces them.
    pub(crate) fn check_not_placed(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
    ) -> Result<(), LogError> {
        if self.is_placement_incomplete() {
            return Err(LogError::directory("it is not known yet which replicas were on the replaced disk"));
        }
        self.duplicates.lock().get(partition).map_or(Ok(()), |(error, _)| Err(error.clone()))?;
        let Some(entry) = self.unavailable_entry(partition) else { return Ok(()) };
        if ![topic_id, TopicId::ZERO].contains(&entry.topic_id) {
            return Err(LogError::InconsistentTopicId { found: entry.topic_id, expected: topic_id });
        }
        let seen = self
            .shared
            .placement
            .table()
            .dirs()
            .get(&entry.dir)
            .map(|dir| format!(", last seen in {},", dir.path.display()));
        Err(LogError::directory(format_args!(
            "the log of {partition}{} is offline or missing; restore it and restart the broker",
            seen.unwrap_or_default()
        )))
    }

    /// The logs whose directories were removed from an online log directory.
    pub fn missing(&self) -> Vec<(TopicPartition, TopicId)> {
        let table = self.shared.placement.table();
        let entries = table.counts().contains_key(&DirId::MISSING).then(|| table.entries());
        let missing = entries.into_iter().flatten().filter(|(_, entry)| entry.dir == DirId::MISSING);
        missing.map(|(partition, entry)| (partition.clone(), entry.topic_id)).collect()
    }

    /// Journals the deletion of a missing log, so that its checkpointed state does not apply to its successor.
    pub(crate) fn void_missing(&self, partition: &TopicPartition) {
        let is_missing = self.shared.placement.table().is_missing(partition);
        for dir in self.online().filter(|_| is_missing) {
            // A failure takes the directory offline.
            drop(dir.journal_or_defer(partition, TopicId::ZERO, JournalEntryKind::Delete, 0));
            dir.changes.add(partition);
            dir.mark_renamed();
            dir.mark_cleaner_offsets_changed();
        }
    }

    /// Whether any partition is in a directory that is offline or lost.
    pub fn has_unavailable(&self) -> bool {
        let is_unavailable = |id: &DirId| self.impairment_of(*id).is_some_and(|it| it != Impairment::Full);
        self.shared.placement.table().counts().keys().any(is_unavailable)
    }

    /// See [`LogManager::impaired_version`](crate::LogManager::impaired_version).
    pub(crate) fn impaired_version(&self, failed_count: usize) -> Option<u64> {
        let failed_count = if self.are_several() { failed_count as u64 } else { 0 };
        let duplicate_count = self.duplicates.lock().len() as u64;
        let table = self.shared.placement.table();
        let is_impaired =
            0 < failed_count || table.counts().keys().any(|id| self.impairment_of(*id).is_some());
        let offline_count = (self.open.len() - self.online().count()) as u64;
        (is_impaired || 0 < duplicate_count).then(|| {
            ((failed_count + duplicate_count) << 40)
                + table.version()
                + offline_count
                + self.full_change_count.load(Ordering::Acquire)
        })
    }

    /// See [`LogManager::impaired`](crate::LogManager::impaired). `failed` has the logs that could not be recovered.
    pub(crate) fn impaired(
        &self,
        failed: &BTreeSet<TopicPartition>,
    ) -> Vec<(TopicPartition, TopicId, Impairment)> {
        let duplicates: Vec<_> =
            self.duplicates.lock().keys().map(|it| (it.clone(), TopicId::ZERO, Impairment::Lost)).collect();
        let table = self.shared.placement.table();
        let placed = table.entries().iter().filter_map(|(partition, entry)| {
            let impairment = if entry.dir != DirId::SOLE && failed.contains(partition) {
                Some(Impairment::Offline)
            } else {
                self.impairment_of(entry.dir)
            };
            impairment.map(|impairment| (partition.clone(), entry.topic_id, impairment))
        });
        placed.chain(duplicates).collect()
    }

    /// Rejects new logs until [`restore_placement`](Self::restore_placement), because a disk was lost together with the
    /// record of its partitions. A node with one directory has lost either all logs or none.
    pub fn distrust_placement(&self) {
        self.is_placement_incomplete.store(self.are_several(), Ordering::Release);
    }

    /// Whether [`restore_placement`](Self::restore_placement) is due.
    pub fn is_placement_incomplete(&self) -> bool {
        self.is_placement_incomplete.load(Ordering::Acquire)
    }

    /// Records those of the broker's replicas that have no log as lost. Returns how many they are.
    pub fn restore_placement(
        &self,
        replicas: impl Iterator<Item = (TopicPartition, TopicId)>,
    ) -> Result<usize, LogError> {
        let mut lost_count = 0;
        for (partition, topic_id) in replicas.filter(|(it, _)| !self.duplicates.lock().contains_key(it)) {
            self.shared.place(|table| {
                if table.get(&partition).is_none_or(|entry| entry.dir == DirId::MISSING) {
                    table.set(&partition, Some(Entry::new(topic_id, DirId::MISSING)));
                    lost_count += 1;
                }
            });
        }
        self.shared.sync_placement(None)?;
        self.is_placement_incomplete.store(false, Ordering::Release);
        Ok(lost_count)
    }
}
