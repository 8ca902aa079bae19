//! Start offsets and high watermarks of remote partitions, for the lag of groups that this node coordinates.
//!
//! A scrape requests them from the leaders, at most every [`REFRESH_INTERVAL_MS`], over dedicated connections. It waits
//! briefly, and uses the previous values for responses that are late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_broker::PartitionBounds;
use chronik_metadata::MetadataLog as _;
use chronik_types::{MonotonicMs, NodeId, TopicPartition};
use parking_lot::Mutex;

use super::NodeSources;

/// The minimum time between two requests to the same leaders.
const REFRESH_INTERVAL_MS: u64 = 5_000;

/// The latest responses of the leaders, limited to the partitions of one scrape.
#[derive(Debug, Default)]
pub(super) struct RemoteBounds(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    known: BTreeMap<TopicPartition, PartitionBounds>,
    requested_at: Option<MonotonicMs>,
    /// Leaders with a request in flight; at most one request each.
    in_flight: BTreeSet<NodeId>,
}

impl RemoteBounds {
    /// The last known bounds of a partition.
    pub(super) fn get(&self, partition: &TopicPartition) -> Option<PartitionBounds> {
        self.0.lock().known.get(partition).copied()
    }

    /// Whether no request is in flight.
    pub(super) fn is_settled(&self) -> bool {
        self.0.lock().in_flight.is_empty()
    }

    /// Requests the bounds of these partitions, unless that was done recently, and drops those of all others.
    pub(super) fn refresh(
        self: &Arc<Self>,
        now: MonotonicMs,
        node: &NodeSources,
        wanted: &BTreeSet<TopicPartition>,
    ) {
        let image = node.metadata.image();
        let mut by_leader: BTreeMap<NodeId, Vec<TopicPartition>> = BTreeMap::new();
        {
            let mut state = self.0.lock();
            state.known.retain(|partition, _| wanted.contains(partition));
            if state.requested_at.is_some_and(|requested_at| now.since_ms(requested_at) < REFRESH_INTERVAL_MS)
            {
                return;
            }
            state.requested_at = Some(now);
            for partition in wanted {
                let leader = image.partition(partition).and_then(|state| state.leader);
                if let Some(leader) = leader.filter(|leader| !state.in_flight.contains(leader)) {
                    by_leader.entry(leader).or_default().push(partition.clone());
                }
            }
            state.in_flight.extend(by_leader.keys());
        }
        for (leader, partitions) in by_leader {
            let bounds = Arc::clone(self);
            let on_response = move |received: BTreeMap<TopicPartition, PartitionBounds>| {
                let mut state = bounds.0.lock();
                state.known.extend(received);
                state.in_flight.remove(&leader);
            };
            node.broker.fetchers.request_bounds(leader, &partitions.into(), Box::new(on_response));
        }
    }
}
