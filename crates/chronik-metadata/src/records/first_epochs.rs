//! The leader epoch at which the next topic of a deleted topic's name begins (ADR 110).
//!
//! A consumer validates its position only if the leader epoch rises (KIP-320), so a name never reuses an epoch.

use std::collections::BTreeMap;

use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Section, TopicImage};
use crate::snapshot::{SnapshotError, inconsistent};

/// The first format in which a recreated topic continues the leader epochs of its name.
pub const FIRST_EPOCH_FORMAT: u32 = 18;

/// The maximum number of names, which take at most 3 MB. One more merges them all into the floor.
pub(crate) const DELETED_NAMES_MAX: usize = 10_000;

/// A name that has passed this epoch begins at the floor again, so that its next topic has epochs left for elections.
pub(crate) const FIRST_EPOCH_MAX: i32 = 1 << 30;

/// This section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct FirstEpochs {
    /// The names of deleted topics whose first epoch is above the floor.
    by_name: RedBlackTreeMapSync<String, i32>,
    /// The first epoch of all other names.
    floor: i32,
}

impl FirstEpochs {
    /// Records the epochs of a topic that is being deleted.
    pub(super) fn record(&mut self, topic: &TopicImage) {
        let next_epochs = topic.partitions().map(|(_, state)| state.leader_epoch.get().saturating_add(1));
        let first = next_epochs.fold(topic.foreign_epochs.end, i32::max);
        if self.floor < first && first <= FIRST_EPOCH_MAX {
            self.by_name.insert_mut(topic.name.to_string(), first);
        }
        if DELETED_NAMES_MAX < self.by_name.size() {
            self.floor = std::mem::take(&mut self.by_name).values().copied().fold(self.floor, i32::max);
        }
    }

    /// Returns the first epoch of a topic that is being created, which stores it from then on.
    pub(super) fn take(&mut self, name: &str) -> i32 {
        let first = self.by_name.get(name).copied().unwrap_or(self.floor);
        self.by_name.remove_mut(name);
        first
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FirstEpochsMessage {
    #[prost(btree_map = "string, int32", tag = "115")]
    by_name: BTreeMap<String, i32>,
    #[prost(int32, tag = "116")]
    floor: i32,
}

impl Section for FirstEpochs {
    type Message = FirstEpochsMessage;

    fn to_message(&self) -> FirstEpochsMessage {
        let by_name = self.by_name.iter().map(|(name, first)| (name.clone(), *first)).collect();
        FirstEpochsMessage { by_name, floor: self.floor }
    }

    fn from_message(
        FirstEpochsMessage { by_name, floor }: FirstEpochsMessage,
    ) -> Result<Self, SnapshotError> {
        let is_invalid = |first: &&i32| !(0..=FIRST_EPOCH_MAX).contains(*first);
        if let Some(first) = by_name.values().chain([&floor]).find(is_invalid) {
            return Err(inconsistent(format!("invalid first leader epoch {first}")));
        }
        Ok(Self { by_name: by_name.into_iter().collect(), floor })
    }
}
