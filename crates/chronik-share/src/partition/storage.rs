//! Loads a share partition from its stored state, and produces the changes to store and the dead letters to write.

use std::collections::BTreeMap;

use super::{Settings, SharePartition, Span, State, Version};
use crate::state::{ShareState, StateBatch};

/// Records that must be written to the dead-letter queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// The first offset.
    pub first: i64,
    /// The last offset, inclusive.
    pub last: i64,
    /// How often they were delivered.
    pub delivery_count: i16,
    /// Whether a member has rejected them. Otherwise they have reached the delivery limit.
    pub is_rejected: bool,
}

impl DeadLetters {
    /// The number of records.
    pub fn count(&self) -> i64 {
        self.last - self.first + 1
    }
}

impl SharePartition {
    /// A share partition that has no stored start offset yet. The new one is its first change.
    pub fn starting_at(start_offset: i64) -> Self {
        Self { version: Version(1), ..Self::empty(start_offset) }
    }

    fn empty(start_offset: i64) -> Self {
        let (spans, version) = (BTreeMap::new(), Version::default());
        Self { start_offset, end_offset: start_offset, spans, version, stored_version: version }
    }

    /// Loads a stored state. Locks are not stored, so the records that members held are available again.
    pub fn load(stored: &ShareState, settings: &Settings) -> Self {
        let mut sorted = ShareState::default();
        sorted.merge(stored);
        let mut partition = Self::empty(sorted.start_offset);
        for StateBatch { first_offset, last_offset, delivery_state, delivery_count } in sorted.batches {
            let state = match delivery_state {
                StateBatch::ACKNOWLEDGED => State::Acknowledged,
                StateBatch::ARCHIVING => {
                    State::Archiving { is_rejected: delivery_count < settings.delivery_count_limit }
                }
                StateBatch::ARCHIVED => State::Archived,
                _ => State::Available,
            };
            partition.extend_to(first_offset - 1);
            let span = Span {
                last: last_offset,
                state,
                delivery_count: delivery_count.max(0),
                changed_in: Version::default(),
            };
            partition.spans.insert(first_offset, span);
            partition.end_offset = last_offset + 1;
        }
        partition.advance_start();
        partition
    }

    /// The version up to which all changes are stored.
    pub fn stored_version(&self) -> Version {
        self.stored_version
    }

    /// Whether everything is stored, no record is held or delayed, and no dead letter is due.
    pub fn is_settled(&self) -> bool {
        self.stored_version == self.version
            && self.spans.values().all(|span| span.state == State::Available || span.is_complete())
    }

    /// The changes that are not stored yet, if any, and their version. The caller adds the epochs.
    pub fn changes(&self) -> Option<(Version, ShareState)> {
        if self.stored_version == self.version {
            return None;
        }
        let mut batches = Vec::new();
        for (&first_offset, span) in
            self.spans.iter().filter(|(_, span)| self.stored_version < span.changed_in)
        {
            let (delivery_state, delivery_count) = match span.state {
                State::Available | State::Delayed { .. } => (StateBatch::AVAILABLE, span.delivery_count),
                // It was released and acquired again. Only the release is stored.
                State::Acquired { .. } => (StateBatch::AVAILABLE, span.delivery_count - 1),
                State::Acknowledged => (StateBatch::ACKNOWLEDGED, span.delivery_count),
                State::Archiving { .. } => (StateBatch::ARCHIVING, span.delivery_count),
                State::Archived => (StateBatch::ARCHIVED, span.delivery_count),
            };
            StateBatch { first_offset, last_offset: span.last, delivery_state, delivery_count }
                .append_to(&mut batches);
        }
        let complete_count = i32::try_from(self.count(Span::is_complete)).unwrap_or(i32::MAX);
        Some((
            self.version,
            ShareState { start_offset: self.start_offset, complete_count, batches, ..ShareState::default() },
        ))
    }

    /// Reports that the changes of a version are stored.
    pub fn mark_stored(&mut self, version: Version) {
        self.stored_version = self.stored_version.max(version);
    }

    /// The records to write to the dead-letter queue. Their state is stored, so a new leader would write them too.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetters> {
        let stored = self.spans.iter().filter(|(_, span)| span.changed_in <= self.stored_version);
        stored.filter_map(|(&first, span)| {
            let State::Archiving { is_rejected } = span.state else { return None };
            Some(DeadLetters { first, last: span.last, delivery_count: span.delivery_count, is_rejected })
        })
    }

    /// Archives the dead letters from `first` to `last`, which were written or no longer have a queue.
    pub fn finish_dead_letters(&mut self, first: i64, last: i64) {
        let version = self.raise_version();
        for span in self.spans_of(first, last).filter(|span| matches!(span.state, State::Archiving { .. })) {
            (span.state, span.changed_in) = (State::Archived, version);
        }
        self.advance_start();
    }
}
