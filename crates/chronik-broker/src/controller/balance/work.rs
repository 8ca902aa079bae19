//! Executes a balancing plan: a few large moves or many small ones at a time, and one new replica per partition at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::balance::{Cause, Disk, Move, Plan, Summary};
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_types::NodeId;

use super::Key;
use crate::replication::{LARGE_SYNCS_MAX, SMALL_SYNC_BYTES_MAX, SMALL_SYNCS_MAX};

/// The maximum numbers of concurrent moves to one node. The node syncs fewer at once, so it always has the next ones
/// queued.
const LARGE_ARRIVING_MAX: usize = 2 * LARGE_SYNCS_MAX;
const SMALL_ARRIVING_MAX: usize = 2 * SMALL_SYNCS_MAX;
/// The maximum number of moves started at once. Most moves of a batch this large only change leaders or drop replicas,
/// and copy no data.
const STARTED_AT_ONCE_MAX: usize = 1_000;

/// The part of a plan that has not started.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) cause: Cause,
    /// Whether partitions are under-replicated until the plan finishes.
    pub(super) is_urgent: bool,
    pub(super) summary: Summary,
    /// The last reported disk usage, adjusted for the moves started since.
    pub(super) disks: BTreeMap<NodeId, Disk>,
    waiting: Vec<Move>,
    /// The partitions of the plan that are known to be small.
    small: BTreeSet<Key>,
}

impl Work {
    pub(super) fn new(cause: Cause, is_urgent: bool, plan: Plan, disks: BTreeMap<NodeId, Disk>) -> Self {
        // A node reports no size for a partition that was never written.
        let is_reported = |change: &Move| change.origin.iter().any(|node| disks.contains_key(node));
        let is_small = |change: &&Move| {
            change.bytes.map_or_else(|| is_reported(change), |bytes| bytes <= SMALL_SYNC_BYTES_MAX)
        };
        let small = plan.moves.iter().filter(is_small).map(|change| (change.topic, change.index)).collect();
        Self { cause, is_urgent, summary: Summary::new(&plan), disks, waiting: plan.moves, small }
    }

    /// Returns the number of moves that have not started.
    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the moves to start now. Drops a move if its partition was reassigned or lost its leader since planning,
    /// or if its target disk has filled up. The next plan covers those partitions.
    pub(super) fn begin(&mut self, image: &MetadataImage) -> Vec<Move> {
        let mut arriving: BTreeMap<(NodeId, bool), usize> = BTreeMap::new();
        for (topic, index, state) in image.moving().filter(|(_, _, state)| can_move(state)) {
            for node in state.replicas.iter().filter(|node| state.is_copying(**node)) {
                *arriving.entry((*node, self.small.contains(&(topic.id, index)))).or_default() += 1;
            }
        }
        let mut started = Vec::new();
        self.waiting.retain_mut(|change| {
            let state = image.topic_by_id(change.topic).and_then(|topic| topic.partition(change.index));
            let is_as_planned =
                |state: &&Arc<PartitionImage>| state.target() == &*change.origin && can_move(state);
            let Some(state) = state.filter(is_as_planned) else { return false };
            if STARTED_AT_ONCE_MAX <= started.len() || is_in_progress(state, change) {
                return true;
            }
            if let Some(node) = change.added().next() {
                let is_small = self.small.contains(&(change.topic, change.index));
                let count = arriving.entry((node, is_small)).or_default();
                let count_max = if is_small { SMALL_ARRIVING_MAX } else { LARGE_ARRIVING_MAX };
                if count_max <= *count {
                    return true;
                }
                let disk = self.disks.get_mut(&node);
                if disk.is_some_and(|disk| !disk.reserve(change.bytes.unwrap_or(0))) {
                    return false;
                }
                *count += 1;
            }
            let step = Move { target: next_list(change), ..change.clone() };
            let is_last = step.target == change.target;
            change.origin.clone_from(&step.target);
            started.push(step);
            !is_last
        });
        started
    }
}

/// Returns whether a partition has a leader to replicate from, or no data yet. Any other partition may wait a long time
/// for a node, and would block moves that could proceed.
pub(super) fn can_move(state: &PartitionImage) -> bool {
    state.leader.is_some() || state.is_new()
}

/// Returns whether a target node of this move is still in its initial sync of the partition.
fn is_in_progress(state: &PartitionImage, change: &Move) -> bool {
    state.replicas.iter().any(|node| state.is_copying(*node) && change.target.contains(node))
}

/// Returns the next replica list, with at most one new replica. `[1,2,3]` reaches `[4,5,3]` through `[4,3,1]`.
fn next_list(change: &Move) -> Vec<NodeId> {
    let Some(first) = change.added().next() else { return change.target.clone() };
    let has_come = |node: &&NodeId| **node == first || change.origin.contains(node);
    let come: Vec<NodeId> = change.target.iter().filter(has_come).copied().collect();
    let others = change.origin.iter().filter(|node| !change.target.contains(node)).copied();
    let missing_count = change.target.len().saturating_sub(come.len());
    come.into_iter().chain(others.take(missing_count)).collect()
}

#[cfg(test)]
mod tests {
    use chronik_types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn each_step_adds_at_most_one_replica() {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        for (origin, target, lists) in [
            (&[1, 2, 3][..], &[4, 5, 3][..], &[&[4, 3, 1][..], &[4, 5, 3]][..]),
            (&[1], &[1, 2, 3], &[&[1, 2], &[1, 2, 3]]),
            (&[1, 2, 3], &[3, 1, 2], &[&[3, 1, 2]]),
            (&[1, 2, 3], &[4], &[&[4]]),
        ] {
            let (topic, index) = (TopicId(1), PartitionIndex(0));
            let mut change = Move { topic, index, origin: nodes(origin), target: nodes(target), bytes: None };
            for list in lists {
                change.origin = next_list(&change);
                assert_eq!(change.origin, nodes(list), "{origin:?} to {target:?}");
            }
        }
    }
}
