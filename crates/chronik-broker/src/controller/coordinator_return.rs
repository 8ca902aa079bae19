//! How groups get back to their preferred coordinators: while they are at rest.
//!
//! A coordinator that takes over knows no more than the log, which says nothing of a rebalance under way: its members join
//! once more, and the group stands still for longer. So a partition of `__consumer_offsets` goes back at the word of the broker
//! that leads it, which knows its groups. The controller gives back the other partitions, and these only when they have
//! waited for a minute: groups that are never at rest need their preferred coordinator too, and a leader of a release that
//! did not have this waits for the controller.
//!
//! A broker returns at 0 s, and coordinated 20 partitions. At 3 s 19 of them go back to it; in a group of the last one a
//! member is joining, and it follows at 5 s. Had members joined and left all the time, it would have followed at 63 s.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::{OFFSETS_TOPIC, preferred_elections};
use chronik_metadata::{Command, CommandBatch, MetadataImage, SetPartitionLeader};
use chronik_types::{MonotonicMs, NodeId, Now, PartitionIndex};

use super::Controller;

/// How long a partition of groups that are not at rest is left to its leader, in milliseconds.
const UNSTABLE_WAIT_MS_MAX: u64 = 60_000;

/// How soon a broker looks again at groups that were not at rest, in milliseconds.
const STABILITY_CHECK_MS: u64 = 250;

/// What waits for groups to come to rest.
#[derive(Debug, Default)]
pub(super) struct CoordinatorReturns {
    /// Since when each partition of `__consumer_offsets` could have gone back, as the controller sees it.
    waiting: BTreeMap<PartitionIndex, MonotonicMs>,
    /// This broker's own proposal is under way.
    is_proposing: bool,
}

impl CoordinatorReturns {
    /// This node is not the controller, and does not see how long partitions wait.
    pub(super) fn forget_waiting(&mut self) {
        self.waiting.clear();
    }

    /// The partitions that the controller gives back itself: they have waited for long enough.
    pub(super) fn overdue(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        may_return: &dyn Fn(NodeId) -> bool,
    ) -> Vec<Command> {
        let elections = preferred_elections(image, image.topic(OFFSETS_TOPIC), may_return);
        let since = |election: &SetPartitionLeader| {
            let index = PartitionIndex(election.partition);
            (index, self.waiting.get(&index).copied().unwrap_or(now))
        };
        self.waiting = elections.iter().map(since).collect();
        let is_overdue = |election: &SetPartitionLeader| {
            let since = self.waiting.get(&PartitionIndex(election.partition));
            since.is_some_and(|since| UNSTABLE_WAIT_MS_MAX <= now.since_ms(*since))
        };
        elections.into_iter().filter(is_overdue).map(Command::from).collect()
    }
}

impl Controller {
    /// Gives groups that this broker coordinates back to their preferred coordinators, if they are at rest; says when to look
    /// again.
    pub(super) fn return_coordinators(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        if !self.cluster.config.auto_leader_rebalance_enable {
            return None;
        }
        let image = self.cluster.metadata.image();
        let topic = image.topic(OFFSETS_TOPIC)?;
        let leads = |election: &SetPartitionLeader| {
            let state = topic.partition(PartitionIndex(election.partition));
            state.is_some_and(|state| state.leader == Some(self.cluster.node_id()))
        };
        let mut elections = preferred_elections(&image, [topic], &|_| true);
        elections.retain(leads);
        if elections.is_empty() {
            return None;
        }
        let again = Some(now.monotonic.plus_ms(STABILITY_CHECK_MS));
        let unsettled = self.unsettled(now.monotonic);
        elections.retain(|election| {
            let is_settled = election.leader.is_some_and(|node| !unsettled.contains(&NodeId(node)));
            is_settled && self.groups.are_stable(now, topic.id, PartitionIndex(election.partition))
        });
        if elections.is_empty()
            || self
                .leader_election
                .with_coordinators(|returns| std::mem::replace(&mut returns.is_proposing, true))
        {
            return again;
        }
        tracing::debug!(
            "Moving the groups of {} partitions back to their preferred coordinators",
            elections.len()
        );
        let controller = Arc::clone(self);
        self.cluster.metadata.propose(
            CommandBatch::new(elections.into_iter().map(Command::from).collect()),
            Box::new(move |outcome| {
                if let Err(error) = outcome {
                    tracing::debug!(
                        "Cannot move groups to their preferred coordinators; will retry: {error}"
                    );
                }
                controller.leader_election.with_coordinators(|returns| returns.is_proposing = false);
            }),
        );
        again
    }
}
