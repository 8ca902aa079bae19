//! Controls how clients learn that a broker has just stopped. Both rules avoid delays in librdkafka.
//!
//! A client that loses its connection to a leader immediately requests metadata from another broker. If the response
//! still names the old leader, librdkafka waits a second before it retries. The response is therefore delayed until the
//! controller has determined the broker's state.
//!
//! A client abandons all work on a broker that disappears from the metadata. If the same response also moves
//! partitions, librdkafka drops the leader change halfway and retries after a second. If the broker was a group
//! coordinator, librdkafka waits for it forever before committing transactional offsets. A fenced broker therefore
//! stays listed for a while (ADR 16), as on Kafka, which lists it until its session expires.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{BrokerImage, Delta, MetadataImage};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::Cluster;

/// How long a fenced broker stays listed, in milliseconds: Kafka's `broker.session.timeout.ms`.
const LISTED_MS: u64 = 9_000;

/// The brokers that this broker has recently seen being fenced.
#[derive(Debug, Default)]
pub(crate) struct LostBrokers {
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    unfenced: BTreeSet<NodeId>,
    fenced_at: BTreeMap<NodeId, MonotonicMs>,
}

impl LostBrokers {
    /// Records which brokers were fenced or unfenced.
    pub(crate) fn record(&self, image: &MetadataImage, delta: &Delta, now: MonotonicMs) {
        let mut seen = self.seen.lock();
        for &node in &delta.brokers_changed {
            if image.broker(node).is_some_and(|broker| !broker.fenced) {
                seen.unfenced.insert(node);
                seen.fenced_at.remove(&node);
            } else if seen.unfenced.remove(&node) {
                seen.fenced_at.insert(node, now);
            }
        }
    }

    /// Returns whether `Metadata` responses list this broker.
    pub(crate) fn is_listed(&self, broker: &BrokerImage, now: MonotonicMs) -> bool {
        if !broker.fenced {
            return true;
        }
        let seen = self.seen.lock();
        // An image with the fenced broker is published just before `record` runs.
        seen.unfenced.contains(&broker.id)
            || seen.fenced_at.get(&broker.id).is_some_and(|fenced_at| now < fenced_at.plus_ms(LISTED_MS))
    }
}

impl Cluster {
    /// Leaves a fenced broker out of Metadata responses at once, instead of after the usual delay.
    pub fn stop_listing(&self, node: NodeId) {
        let mut seen = self.lost_brokers.seen.lock();
        seen.unfenced.remove(&node);
        seen.fenced_at.remove(&node);
    }

    /// Returns whether an active broker may have stopped without having been fenced yet.
    pub(crate) fn awaits_fencing(&self) -> bool {
        let Some(channel) = self.controller_channel.get().filter(|_| !self.is_stopping()) else {
            return false;
        };
        let image = self.metadata.image();
        image.active_brokers().any(|broker| broker.id != self.node_id() && channel.has_just_lost(broker.id))
    }
}
