//! Applies a batch of commands: a total, deterministic function from one image to the next.
//!
//! Commands modify a draft, which becomes an image only if every command succeeds, so a rejected batch has no effect.
//! Commands make no decisions and read no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::{BrokerEpoch, LogIndex, PartitionIndex, ProducerId, Term, TopicId};
use prost::Message;

use crate::command::{CommandBatch, RequestId};
use crate::delta::{Delta, Touched};
use crate::error::{ApplyError, CommandError};
use crate::image::MetadataImage;
use crate::records::{CommandKind, FORMAT_VERSION_MAX, Record as _, TopicImage};
use crate::requests::RequestStatus;

/// The result of applying a batch.
#[derive(Clone, Debug)]
pub struct ApplyResult {
    /// The next image. Even a rejected batch advances the applied index.
    pub image: MetadataImage,
    /// The changes from the previous image.
    pub delta: Delta,
    /// The result for the proposer.
    pub outcome: BatchOutcome,
    /// The entry that had this effect: an earlier entry if the request is a duplicate.
    pub first_index: LogIndex,
}

/// Whether a batch was applied or rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// All commands took effect. Holds their outputs, in order.
    Applied(Vec<CommandOutput>),
    /// No command took effect.
    Refused {
        /// The zero-based position of the rejected command.
        command_position: usize,
        /// The cause.
        error: CommandError,
    },
}

/// The value that an applied command returns to its proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandOutput {
    /// The command returns no value.
    Done,
    /// The broker is registered.
    BrokerRegistered {
        /// The broker epoch of the registration.
        epoch: BrokerEpoch,
    },
    /// A block of producer ids was allocated to the broker.
    ProducerIdsAllocated {
        /// The first id of the block.
        first: ProducerId,
        /// The number of ids.
        count: i32,
    },
}

impl CommandBatch {
    /// Decodes an entry of the log.
    pub fn decode_entry(index: LogIndex, bytes: &[u8]) -> Result<Self, ApplyError> {
        Self::decode(bytes).map_err(|source| ApplyError::Undecodable { index, source })
    }
}

impl MetadataImage {
    /// Applies `batch`, the entry at `index` and `term`, and returns the next image.
    ///
    /// An error means that this build does not understand the entry; the caller must stop applying.
    ///
    /// # Panics
    /// If `index` is not after [`MetadataImage::applied_index`], or if the result would violate META-2 or META-3.
    /// Continuing would spread the corruption.
    pub fn apply(
        &self,
        index: LogIndex,
        term: Term,
        batch: &CommandBatch,
    ) -> Result<ApplyResult, ApplyError> {
        assert!(self.applied_index < index, "META-1: entry {index} after entry {}", self.applied_index);
        if FORMAT_VERSION_MAX < batch.format_version {
            let (found, known) = (batch.format_version, FORMAT_VERSION_MAX);
            return Err(ApplyError::UnknownFormat { index, found, known });
        }
        let mut next = self.clone();
        next.applied_index = index;
        next.applied_term = term;
        if let Some(request_id) = batch.request_id {
            match self.sections.requests.status(request_id) {
                RequestStatus::New => {}
                RequestStatus::Applied { index: first_index, outcome } => {
                    return Ok(ApplyResult { image: next, delta: Delta::default(), outcome, first_index });
                }
                RequestStatus::Expired => {
                    let outcome =
                        BatchOutcome::Refused { command_position: 0, error: CommandError::RequestExpired };
                    let (image, delta) = (next, Delta::default());
                    return Ok(ApplyResult { image, delta, outcome, first_index: index });
                }
            }
        }
        let mut draft = Draft {
            base: self,
            next,
            topics: BTreeMap::new(),
            names: BTreeMap::new(),
            touched: Touched::default(),
            synced_topics: BTreeSet::new(),
        };
        let mut outputs = Vec::with_capacity(batch.commands.len());
        for (command_position, command) in batch.commands.iter().enumerate() {
            let Some(kind) = &command.kind else {
                return Err(ApplyError::UnknownCommand { index, command_position });
            };
            if let CommandKind::SetFormatVersion(command) = kind
                && FORMAT_VERSION_MAX < command.format_version
            {
                let (found, known) = (command.format_version, FORMAT_VERSION_MAX);
                return Err(ApplyError::UnknownFormat { index, found, known });
            }
            match kind.apply(&mut draft) {
                Ok(output) => outputs.push(output),
                Err(error) => {
                    // Discard the draft and advance only the index. Later commands are not examined, so an unknown one
                    // among them is not an error.
                    let mut image = self.clone();
                    image.applied_index = index;
                    image.applied_term = term;
                    let outcome = BatchOutcome::Refused { command_position, error };
                    image.remember(batch, index, &outcome);
                    return Ok(ApplyResult { image, delta: Delta::default(), outcome, first_index: index });
                }
            }
        }
        let (mut image, touched) = draft.finish();
        let outcome = BatchOutcome::Applied(outputs);
        image.remember(batch, index, &outcome);
        let delta = Delta::of(self, &image, &touched);
        for change in &delta.partitions_changed {
            assert!(
                change.new.is_consistent(),
                "META-3: {}-{} is {:?}",
                change.topic,
                change.partition,
                change.new
            );
            assert!(
                change.old.as_ref().is_none_or(|old| old.partition_epoch < change.new.partition_epoch),
                "META-2: {}-{} went from {:?} to {:?}",
                change.topic,
                change.partition,
                change.old,
                change.new
            );
        }
        Ok(ApplyResult { image, delta, outcome, first_index: index })
    }

    /// Returns the image after an entry without a batch: a new leader's empty entry, or a configuration change.
    ///
    /// # Panics
    /// If `index` is not after [`MetadataImage::applied_index`].
    #[must_use]
    pub fn skip(&self, index: LogIndex, term: Term) -> Self {
        assert!(self.applied_index < index, "META-1: entry {index} after entry {}", self.applied_index);
        let mut next = self.clone();
        next.applied_index = index;
        next.applied_term = term;
        next
    }

    /// Looks up a request in the deduplication state.
    pub fn request_status(&self, id: RequestId) -> RequestStatus {
        self.sections.requests.status(id)
    }

    /// The former name of [`request_status`](Self::request_status).
    #[deprecated(note = "renamed to `request_status`")]
    pub fn known_request(&self, id: RequestId) -> RequestStatus {
        self.request_status(id)
    }

    fn remember(&mut self, batch: &CommandBatch, index: LogIndex, outcome: &BatchOutcome) {
        if let Some(request_id) = batch.request_id {
            self.sections.requests.remember(request_id, batch.answered_below, index, outcome);
        }
    }
}

/// An image that is being changed.
pub(crate) struct Draft<'a> {
    pub(crate) base: &'a MetadataImage,
    /// Brokers, configs and counters are updated here immediately; topics only when the draft is finished.
    pub(crate) next: MetadataImage,
    /// The topics that the batch has modified; `None` for a deleted one.
    pub(crate) topics: BTreeMap<TopicId, Option<TopicImage>>,
    /// The topic names that the batch has assigned (`Some`) or freed (`None`).
    pub(crate) names: BTreeMap<Arc<str>, Option<TopicId>>,
    pub(crate) touched: Touched,
    /// The topics that `KeepSyncedReplicas` has named for the batch's registration.
    pub(crate) synced_topics: BTreeSet<TopicId>,
}

impl Draft<'_> {
    /// Looks up a topic by name, including the batch's changes so far.
    pub(crate) fn topic_id_of(&self, name: &str) -> Option<TopicId> {
        match self.names.get(name) {
            Some(changed) => *changed,
            None => self.base.topic(name).map(|topic| topic.id),
        }
    }

    /// Returns the draft's mutable copy of a topic.
    pub(crate) fn topic_mut(&mut self, topic_id: TopicId) -> Result<&mut TopicImage, CommandError> {
        let base = self.base;
        self.topics
            .entry(topic_id)
            .or_insert_with(|| base.topic_by_id(topic_id).map(|topic| TopicImage::clone(topic)))
            .as_mut()
            .ok_or(CommandError::UnknownTopicId { topic_id })
    }

    fn finish(self) -> (MetadataImage, Touched) {
        let mut next = self.next;
        // Free names before assigning them: one batch may delete a topic and create it again.
        for (topic_id, topic) in &self.topics {
            if topic.is_none()
                && let Some(deleted) = self.base.topic_by_id(*topic_id)
            {
                next.sections.topics.remove(deleted);
            }
        }
        for topic in self.topics.into_values().flatten() {
            let (old, indexes) =
                (self.base.topic_by_id(topic.id).map(Arc::as_ref), &mut next.sections.topics.indexes);
            if old.is_some_and(|old| old.requested_replication_factor == topic.requested_replication_factor) {
                let keys = (topic.id, PartitionIndex(0))..=(topic.id, PartitionIndex(i32::MAX));
                for key in self.touched.partitions.range(keys) {
                    indexes.update_partition(*key, old, Some(&topic));
                }
            } else {
                indexes.update_topic(old, Some(&topic));
            }
            next.sections.topics.put(topic);
        }
        (next, self.touched)
    }
}

#[cfg(test)]
pub(crate) mod tests;
