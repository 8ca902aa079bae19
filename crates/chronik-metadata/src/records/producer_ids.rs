//! Producer id records. Brokers receive ids in blocks (KIP-730).

use chronik_types::{BrokerEpoch, NodeId, ProducerId};
use prost::Message;

use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// Allocates the next block of producer ids to a broker, which assigns them one at a time (KIP-730).
#[derive(Clone, PartialEq, Message)]
pub struct AllocateProducerIds {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// The broker's epoch.
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
    /// How many ids, at least one.
    #[prost(int32, tag = "3")]
    pub count: i32,
}

impl AllocateProducerIds {
    /// A block of `count` ids for this registration of a broker.
    pub fn new(broker_id: NodeId, broker_epoch: BrokerEpoch, count: i32) -> Self {
        Self { broker_id: broker_id.get(), broker_epoch: broker_epoch.get(), count }
    }
}

impl Record for AllocateProducerIds {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.broker(NodeId(self.broker_id), Some(self.broker_epoch))?;
        let first = draft.next.next_producer_id();
        let after = first.get().checked_add(i64::from(self.count)).filter(|_| 0 < self.count);
        let after = after.ok_or(CommandError::InvalidProducerIdBlock { count: self.count })?;
        draft.next.sections.producer_ids.next = after;
        Ok(CommandOutput::ProducerIdsAllocated { first, count: self.count })
    }
}

/// The producer id section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ProducerIds {
    pub(super) next: i64,
}

impl ProducerIds {
    pub(super) fn raise_to(&mut self, floor: i64) {
        self.next = self.next.max(floor);
    }
}

impl MetadataImage {
    /// The first producer id of the next block.
    pub fn next_producer_id(&self) -> ProducerId {
        ProducerId(self.sections.producer_ids.next)
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProducerIdsMessage {
    #[prost(int64, tag = "5")]
    next_producer_id: i64,
}

impl Section for ProducerIds {
    type Message = ProducerIdsMessage;

    fn to_message(&self) -> ProducerIdsMessage {
        ProducerIdsMessage { next_producer_id: self.next }
    }

    fn from_message(message: ProducerIdsMessage) -> Result<Self, SnapshotError> {
        Ok(Self { next: message.next_producer_id })
    }
}
