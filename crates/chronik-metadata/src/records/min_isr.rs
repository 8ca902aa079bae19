//! The default of `min.insync.replicas`, which depends on a topic's replica count and on how its cluster was
//! bootstrapped (ADR 104).

use prost::Message;

use super::{PartitionImage, Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// Kafka's default.
const PLAIN_MIN_ISR: usize = 1;
/// The lowest minimum with which one replica may lose data.
const SAFE_MIN_ISR: usize = 2;

/// Whether a partition with this many replicas meets [`SAFE_MIN_ISR`] while one is offline.
const fn has_spare_replica(replica_count: usize) -> bool {
    SAFE_MIN_ISR < replica_count
}

/// Whether a partition keeps its topic's default at 1. A reassignment counts only once it is complete, because it holds
/// both the old and the new replicas until then.
pub(crate) fn lacks_spare_replica(state: &PartitionImage) -> bool {
    !has_spare_replica(state.moving.as_ref().map_or(&state.replicas, |moving| &moving.origin).len())
}

/// Sets whether `min.insync.replicas` defaults to 2 for topics with three or more replicas. It is proposed when a
/// cluster is bootstrapped or restored.
#[derive(Clone, PartialEq, Message)]
pub struct SetSafeMinIsr {
    /// If false, the default is 1 for all topics.
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
}

impl Record for SetSafeMinIsr {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.safe_min_isr.is_enabled = self.is_enabled;
        Ok(CommandOutput::Done)
    }
}

/// This section of the image, and its fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SafeMinIsr {
    #[prost(bool, tag = "105")]
    is_enabled: bool,
}

impl Section for SafeMinIsr {
    type Message = Self;

    fn to_message(&self) -> Self {
        self.clone()
    }

    fn from_message(message: Self) -> Result<Self, SnapshotError> {
        Ok(message)
    }
}

impl MetadataImage {
    /// Whether [`SetSafeMinIsr`] is in effect.
    pub fn has_safe_min_isr(&self) -> bool {
        self.sections.safe_min_isr.is_enabled
    }

    /// The `min.insync.replicas` of an existing topic if no config sets it. Its partition with the fewest replicas
    /// decides.
    pub fn default_min_isr(&self, topic: &str) -> usize {
        self.min_isr_if(!self.has_partition_without_spare_replica(topic))
    }

    /// What [`Self::default_min_isr`] will be for a topic that is created with this many replicas.
    pub fn default_min_isr_of_new_topic(&self, replica_count: usize) -> usize {
        self.min_isr_if(has_spare_replica(replica_count))
    }

    fn min_isr_if(&self, has_spare_replica: bool) -> usize {
        if has_spare_replica && self.has_safe_min_isr() { SAFE_MIN_ISR } else { PLAIN_MIN_ISR }
    }
}
