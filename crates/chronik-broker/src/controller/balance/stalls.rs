//! Explains why a decommission or re-replication is stalled, for `/cluster` and the log.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chronik_controller::balance::{Cause, NodeState, Plan, UnplacedReason};
use chronik_controller::is_internal_topic;
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_types::NodeId;

use super::work::can_move;
use super::{Key, is_moved_by_operator};

/// Why a partition cannot get the replica that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stall {
    DisksFull,
    TooFewNodes,
    NoLeader,
    Reassignment,
    Cancelled,
    Disabled,
}

impl Stall {
    /// Returns what prevents a planned move of this partition from starting, if anything.
    pub(super) fn of(state: &PartitionImage, is_excluded: bool) -> Option<Self> {
        if is_moved_by_operator(state) {
            Some(Self::Reassignment)
        } else if is_excluded {
            Some(Self::Cancelled)
        } else {
            (!can_move(state)).then_some(Self::NoLeader)
        }
    }
}

impl From<UnplacedReason> for Stall {
    fn from(reason: UnplacedReason) -> Self {
        match reason {
            UnplacedReason::AllReplicasLost => Self::NoLeader,
            UnplacedReason::TooFewNodes => Self::TooFewNodes,
            UnplacedReason::DisksFull => Self::DisksFull,
        }
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DisksFull => {
                "the disks of the other nodes are too full. Free disk space on them, or add a node"
            }
            Self::TooFewNodes => "there are too few nodes. Start the offline nodes, or add a node",
            Self::NoLeader => {
                "there is no leader to replicate from. Start a node that was in sync, or run an unclean \
                 leader election, which may lose records"
            }
            Self::Reassignment => "a manual reassignment is in progress. Wait for it to finish, or cancel it",
            Self::Cancelled => {
                "an operator cancelled or replaced the automatic reassignments. Reassign the partitions, or \
                 add a remaining node to cluster.nodes.joining to restart them"
            }
            Self::Disabled => {
                "balancing is disabled. Set cluster.balance.enabled=true, or reassign the partitions"
            }
        })
    }
}

/// The number of stalled partitions, by the cause of their move and the reason for the stall.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<(Cause, Stall), usize>);

impl Stalls {
    /// Counts the partitions that a repair plan cannot place, and those whose move cannot start.
    pub(super) fn of_repair(
        image: &MetadataImage,
        states: &BTreeMap<NodeId, NodeState>,
        repair: &Plan,
        excluded: &BTreeSet<Key>,
    ) -> Self {
        let unplaced = repair.unplaced.iter().map(|it| ((it.topic, it.index), Some(Stall::from(it.reason))));
        let moves = repair.moves.iter().map(|change| ((change.topic, change.index), None));
        // A partition that is in both lists counts once, as unplaced.
        let mut partitions: BTreeMap<Key, Option<Stall>> = moves.collect();
        partitions.extend(unplaced);
        let leaving = image.leaving();
        let staying_count = image
            .members()
            .filter(|member| !leaving.contains(&member.id) && !image.is_controller_only(member.id))
            .count();
        let mut stalls = Self::default();
        for (key, unplaced) in partitions {
            let Some(topic) = image.topic_by_id(key.0) else { continue };
            let Some(state) = topic.partition(key.1) else { continue };
            // The planner sees only the target replicas. If the partition has a leader, it is being reassigned to nodes
            // that are all lost.
            let is_misled =
                unplaced == Some(Stall::NoLeader) && state.leader.is_some() && state.moving.is_some();
            let unplaced = if is_misled { Some(Stall::Reassignment) } else { unplaced };
            let Some(stall) = unplaced.or_else(|| Stall::of(state, excluded.contains(&key))) else {
                continue;
            };
            let lost = state.target().iter().filter(|node| states.contains_key(node));
            let causes = lost
                .map(|node| if leaving.contains(node) { Cause::Leaving(*node) } else { Cause::Gone(*node) });
            let cause = causes.min().unwrap_or(Cause::TooFewReplicas);
            let is_expected = match cause {
                // A small cluster permanently has fewer replicas than the default.
                Cause::TooFewReplicas => stall == Stall::TooFewNodes,
                // The decommission itself shrinks internal topics to the remaining nodes.
                Cause::Leaving(_) => {
                    stall == Stall::TooFewNodes
                        && is_internal_topic(&topic.name)
                        && staying_count < state.target().len()
                }
                Cause::Joined(_)
                | Cause::Returned(_)
                | Cause::Gone(_)
                | Cause::FullDisk(_)
                | Cause::RackChanged(_)
                | Cause::LeaderImbalance => false,
            };
            if !is_expected {
                *stalls.0.entry((cause, stall)).or_default() += 1;
            }
        }
        stalls
    }

    /// Counts the partitions that remain on decommissioning nodes while `cluster.balance.enabled` is false.
    pub(super) fn while_disabled(image: &MetadataImage) -> Self {
        let mut stalls = Self::default();
        for node in image.leaving() {
            let count = image.node_counts(node).targets;
            if 0 < count {
                stalls.0.insert((Cause::Leaving(node), Stall::Disabled), count);
            }
        }
        stalls
    }

    /// Replaces the stalls with `newer`, and logs the new ones.
    pub(super) fn update(&mut self, newer: Self) {
        for line in newer.lines_for_new(self) {
            tracing::warn!("Balancing is stalled: {line}");
        }
        *self = newer;
    }

    /// Describes all stalls, if there are any.
    pub(super) fn describe(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.lines_for_new(&Self::default()).join("; "))
    }

    /// Returns a line for each stall that is not in `known`. A different partition count is not a new stall.
    fn lines_for_new(&self, known: &Self) -> Vec<String> {
        let new = self.0.iter().filter(|(key, _)| !known.0.contains_key(key));
        let line = |((cause, stall), count): (&(Cause, Stall), &usize)| {
            let plural = if *count == 1 { "" } else { "s" };
            format!("{cause}, with {count} partition{plural} left: {stall}")
        };
        new.map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_is_not_logged_again_when_its_count_changes() {
        let cause = Cause::Leaving(NodeId(3));
        let known = Stalls([((cause, Stall::DisksFull), 5)].into());
        let newer = Stalls([((cause, Stall::DisksFull), 4), ((cause, Stall::Cancelled), 1)].into());
        let line = format!("node 3 is leaving, with 1 partition left: {}", Stall::Cancelled);
        assert_eq!(newer.lines_for_new(&known), [line]);
    }
}
