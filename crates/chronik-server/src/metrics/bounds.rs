//! Where partitions begin and end that other nodes lead, for the lag of groups that this node coordinates.
//!
//! Their leaders are asked while somebody scrapes, at most every [`PAUSE_MS`], and answer over connections of their own. A
//! scrape waits for them for a moment; what has not come by then is told by what came last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_broker::PartitionBounds;
use chronik_metadata::MetadataLog as _;
use chronik_types::{MonotonicMs, NodeId, TopicPartition};
use parking_lot::Mutex;

use super::NodeSources;

/// The shortest time between two questions to the same leaders.
const PAUSE_MS: u64 = 5_000;

/// What the leaders have told; it holds no more partitions than one scrape tells of.
#[derive(Debug, Default)]
pub(super) struct RemoteBounds(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    known: BTreeMap<TopicPartition, PartitionBounds>,
    asked_at: Option<MonotonicMs>,
    /// Leaders that have not answered yet. Each is asked one question at a time.
    asked: BTreeSet<NodeId>,
}

impl RemoteBounds {
    /// What was told last of a partition.
    pub(super) fn get(&self, partition: &TopicPartition) -> Option<PartitionBounds> {
        self.0.lock().known.get(partition).copied()
    }

    /// Whether all that were asked have answered.
    pub(super) fn is_settled(&self) -> bool {
        self.0.lock().asked.is_empty()
    }

    /// Asks the leaders of these partitions, unless that was done a moment ago; forgets all others.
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
            if state.asked_at.is_some_and(|asked_at| now.since_ms(asked_at) < PAUSE_MS) {
                return;
            }
            state.asked_at = Some(now);
            for partition in wanted {
                let leader = image.partition(partition).and_then(|state| state.leader);
                if let Some(leader) = leader.filter(|leader| !state.asked.contains(leader)) {
                    by_leader.entry(leader).or_default().push(partition.clone());
                }
            }
            state.asked.extend(by_leader.keys());
        }
        for (leader, partitions) in by_leader {
            let bounds = Arc::clone(self);
            let told = move |told: BTreeMap<TopicPartition, PartitionBounds>| {
                let mut state = bounds.0.lock();
                state.known.extend(told);
                state.asked.remove(&leader);
            };
            node.broker.followers.ask_bounds(leader, &partitions.into(), Box::new(told));
        }
    }
}
