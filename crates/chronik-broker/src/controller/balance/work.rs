//! A plan that is carried out: some moves at a time, and of a partition one replica at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::balance::{Cause, Disk, Move, Plan, Summary};
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_types::NodeId;

/// How many partitions are on their way to a node. It copies fewer at once, and finds the next ones waiting.
const ARRIVING_MAX: usize = 8;
/// The most moves that begin at once. Most are other leaders or fewer replicas then, for which nothing is copied.
const STARTED_AT_ONCE_MAX: usize = 1_000;

/// A plan, as far as it has not begun.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) cause: Cause,
    /// Records are on fewer nodes than they should be until it is done.
    pub(super) is_urgent: bool,
    pub(super) summary: Summary,
    /// What is left of disks by what has begun since their brokers were last heard.
    pub(super) disks: BTreeMap<NodeId, Disk>,
    waiting: Vec<Move>,
}

impl Work {
    pub(super) fn new(cause: Cause, is_urgent: bool, plan: Plan, disks: BTreeMap<NodeId, Disk>) -> Self {
        Self { cause, is_urgent, summary: Summary::new(&plan), disks, waiting: plan.moves }
    }

    /// How many moves have not begun.
    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// What begins now. What somebody has moved elsewhere since the plan was made is left alone, and so is what has lost its leader, or
    /// would go to a disk that has been filled meanwhile: the next plan finds another one.
    pub(super) fn begin(&mut self, image: &MetadataImage) -> Vec<Move> {
        let mut arriving: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (_, _, state) in image.moving().filter(|(_, _, state)| can_move(state)) {
            for node in state.replicas.iter().filter(|node| state.is_copying(**node)) {
                *arriving.entry(*node).or_default() += 1;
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
                let count = arriving.entry(node).or_default();
                if ARRIVING_MAX <= *count {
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

/// Whether a partition has a leader to copy from, or nothing to copy yet. Any other waits for a node that may be long in coming, and
/// would keep partitions waiting that could be copied.
pub(super) fn can_move(state: &PartitionImage) -> bool {
    state.leader.is_some() || state.is_new()
}

/// Whether a node is being given the partition that is to have it by this move too.
fn is_in_progress(state: &PartitionImage, change: &Move) -> bool {
    state.replicas.iter().any(|node| state.is_copying(*node) && change.target.contains(node))
}

/// The list with one new replica at most: from `[1,2,3]` to `[4,5,3]` by `[4,3,1]`.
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
    fn one_replica_comes_at_a_time() {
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
