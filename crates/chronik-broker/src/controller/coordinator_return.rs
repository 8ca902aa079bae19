//! Moves groups back to their preferred coordinators while the groups are stable.
//!
//! A new coordinator knows only the log, which does not record a rebalance in progress. Moving a rebalancing group
//! makes its members rejoin and prolongs the pause. The current leader of a `__consumer_offsets` partition knows the
//! state of its groups, so it proposes the preferred election itself.
//!
//! The controller elects the preferred leaders of all other partitions, and of these only after a minute. That covers
//! groups that are never stable, and leaders that run an older release without this logic.
//!
//! For example, a broker that coordinated 20 partitions returns at 0 s. At 3 s, 19 move back to it. The last has a
//! group with a joining member, and follows at 5 s. Under constant member churn it would follow at 63 s.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::{OFFSETS_TOPIC, Ranking, preferred_elections};
use chronik_metadata::{Command, CommandBatch, MetadataImage, PartitionRef, SetPartitionLeader};
use chronik_types::{MonotonicMs, Now, PartitionIndex};

use super::Controller;

/// How long the controller leaves the election to the partition's leader, in milliseconds.
const UNSTABLE_WAIT_MS_MAX: u64 = 60_000;

/// How often a broker rechecks unstable groups, in milliseconds.
const STABILITY_CHECK_MS: u64 = 250;

/// The preferred elections that wait for groups to become stable.
#[derive(Debug, Default)]
pub(super) struct CoordinatorReturns {
    /// On the controller, since when each `__consumer_offsets` partition could have moved to its preferred leader.
    waiting: BTreeMap<PartitionIndex, MonotonicMs>,
    /// Whether this broker's own proposal is in flight.
    is_proposing: bool,
}

impl CoordinatorReturns {
    /// Clears the waiting times, which only the controller tracks.
    pub(super) fn forget_waiting(&mut self) {
        self.waiting.clear();
    }

    /// Returns the elections that have waited so long that the controller proposes them itself.
    pub(super) fn overdue(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        ranking: &Ranking<'_>,
    ) -> Vec<SetPartitionLeader> {
        let elections = preferred_elections(ranking, candidates(image, ranking).into_iter(), usize::MAX);
        let since = |election: &SetPartitionLeader| {
            let index = PartitionIndex(election.partition);
            (index, self.waiting.get(&index).copied().unwrap_or(now))
        };
        self.waiting = elections.iter().map(since).collect();
        let is_overdue = |election: &SetPartitionLeader| {
            let since = self.waiting.get(&PartitionIndex(election.partition));
            since.is_some_and(|since| UNSTABLE_WAIT_MS_MAX <= now.since_ms(*since))
        };
        elections.into_iter().filter(is_overdue).collect()
    }
}

/// The partitions of `__consumer_offsets` that may have a better leader.
fn candidates<'a>(image: &'a MetadataImage, ranking: &Ranking<'_>) -> Vec<PartitionRef<'a>> {
    let Some(topic) = image.topic(OFFSETS_TOPIC) else { return Vec::new() };
    if ranking.has_racks() {
        topic.partitions().map(|(index, state)| (topic, index, state)).collect()
    } else {
        image.displaced_in(topic.id).collect()
    }
}

impl Controller {
    /// Moves this broker's stable groups back to their preferred coordinators. Returns when to run again.
    pub(super) fn return_coordinators(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let config = &self.cluster.config;
        if !config.auto_leader_rebalance_enable || config.leader_imbalance_check_interval_seconds.is_some() {
            return None;
        }
        let image = self.cluster.metadata.image();
        let topic = image.topic(OFFSETS_TOPIC)?;
        let preferences = self.preferences();
        let ranking = Ranking::new(&image, &preferences);
        let led = candidates(&image, &ranking)
            .into_iter()
            .filter(|(_, _, it)| it.leader == Some(self.cluster.node_id()));
        let mut elections = preferred_elections(&ranking, led, usize::MAX);
        if elections.is_empty() {
            return None;
        }
        let again = Some(now.monotonic.plus_ms(STABILITY_CHECK_MS));
        elections
            .retain(|election| self.groups.are_stable(now, topic.id, PartitionIndex(election.partition)));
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
