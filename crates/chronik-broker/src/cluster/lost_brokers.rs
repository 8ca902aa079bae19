//! Brokers that have ended a moment ago, as clients hear of them.
//!
//! A client that loses its connection to a leader asks another broker at once who leads now. If that names the old leader still,
//! librdkafka asks again after a second. So the answer waits until the controller knows what has become of the broker.
//!
//! A client that is told of a broker no more gives up all that it does with it. If it hears in the same answer that
//! partitions have moved, librdkafka drops that move half way, and asks again after a second. If it takes that broker for a group's
//! coordinator, it waits for the broker for good before it commits offsets in a transaction. So a broker is named for a while after it
//! was fenced (ADR 16), as on Kafka, which names it until its session ends.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{BrokerImage, Delta, MetadataImage};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::Cluster;

/// How long a broker is named after it was fenced, in milliseconds: Kafka's `broker.session.timeout.ms`.
const LISTED_MS: u64 = 9_000;

/// Which brokers were fenced lately, as this one has seen it happen.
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
    /// Notes who has come into service, and who has left it.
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

    /// Whether clients are still told where this broker is.
    pub(crate) fn is_listed(&self, broker: &BrokerImage, now: MonotonicMs) -> bool {
        if !broker.fenced {
            return true;
        }
        let seen = self.seen.lock();
        // An image says that a broker is fenced a moment before that is noted here.
        seen.unfenced.contains(&broker.id)
            || seen.fenced_at.get(&broker.id).is_some_and(|fenced_at| now < fenced_at.plus_ms(LISTED_MS))
    }
}

impl Cluster {
    /// Leaves a fenced broker out of Metadata responses at once, instead of after the usual delay.
    pub fn stop_naming(&self, node: NodeId) {
        let mut seen = self.lost_brokers.seen.lock();
        seen.unfenced.remove(&node);
        seen.fenced_at.remove(&node);
    }

    /// Whether a broker in service may have ended, of which the controller has not heard yet.
    pub(crate) fn awaits_fencing(&self) -> bool {
        let Some(link) = self.controller_link.get().filter(|_| !self.is_stopping()) else { return false };
        let image = self.metadata.image();
        image.active_brokers().any(|broker| broker.id != self.node_id() && link.has_just_lost(broker.id))
    }
}
