//! Limits on the number of producer ids that logs track. Only a leader enforces them, on a producer's first batch in a
//! partition. Replication and recovery accept all producers in the log.

use std::sync::Arc;

use chronik_types::{Limit, LimitKind, LimitReached, MonotonicMs, ProducerId, TopicPartition};

use super::ProducerState;
use crate::LogManager;

/// The limits that all logs of a node share.
#[derive(Debug)]
pub(crate) struct ProducerLimits {
    partition: Arc<Limit>,
    node: Arc<Limit>,
}

impl Default for ProducerLimits {
    fn default() -> Self {
        Self {
            partition: Limit::new(LimitKind::PartitionProducers),
            node: Limit::new(LimitKind::ProducerStates),
        }
    }
}

impl ProducerLimits {
    /// Counts the producers of a log. Recovery and truncation build a state that is not counted yet, so every append
    /// and every expiry calls this.
    pub(crate) fn count(&self, producers: &mut ProducerState) {
        producers.count_toward(&self.node);
        self.partition.record_peak(producers.len() as u64);
    }

    /// Checks that the log already knows the producer, or has capacity for one more.
    pub(crate) fn admit(
        &self,
        now: MonotonicMs,
        partition: &TopicPartition,
        producers: &mut ProducerState,
        producer_id: ProducerId,
    ) -> Result<(), LimitReached> {
        if producers.contains(producer_id) {
            return Ok(());
        }
        self.count(producers);
        let limit = if self.partition.max() <= producers.len() as u64 {
            &self.partition
        } else if !self.node.allows(1) {
            &self.node
        } else {
            return Ok(());
        };
        Err(limit.refuse(now, |reached| {
            tracing::warn!("Rejected the first batch of producer {producer_id} for {partition}: {reached}");
        }))
    }
}

impl LogManager {
    /// The limits on producer ids: of each partition, and of the node.
    pub fn producer_limits(&self) -> [Arc<Limit>; 2] {
        let ProducerLimits { partition, node } = &self.shared.producer_limits;
        [Arc::clone(partition), Arc::clone(node)]
    }
}
