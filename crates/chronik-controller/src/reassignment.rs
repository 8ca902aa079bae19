//! Partition reassignment (KIP-455): starts manual and automatic reassignments, and decides when they complete.
//!
//! A reassignment starts by adding the new replicas to the old ones, and completes by removing the old ones once the
//! new ones are in sync. The partition stays available throughout. From `[1,2,3]` to `[4,2,3]`:
//!
//! | | replicas | in sync |
//! |---|---|---|
//! | it starts | `[4,2,3,1]` | `[2,3,1]` |
//! | 4 has caught up | `[4,2,3,1]` | `[4,2,3,1]` |
//! | the leader completes it | `[4,2,3]` | `[4,2,3]` |

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{
    Command, MetadataImage, PartitionImage, Reassignment, SetPartitionLeader, SetReplicas, TopicImage,
    UpdateIsr,
};
use chronik_types::{ErrorCode, NodeId, PartitionEpoch, PartitionIndex, TopicId};

use crate::ApiError;
use crate::ranking::{Preferences, Ranking};

/// The maximum number of partitions that one request may reassign. Each needs at most two commands.
pub const REASSIGNMENTS_PER_REQUEST_MAX: usize = 40_000;

/// The first format that records automatic reassignments and the replica count set by an operator.
const REPLICA_COUNT_FORMAT: u32 = 3;

/// The reassignments of one request, planned against one image.
pub struct RequestedReassignments<'a> {
    image: &'a MetadataImage,
    /// Whether the replication factor may change (KIP-860).
    allow_factor_change: bool,
    min_insync_of: &'a dyn Fn(&str) -> usize,
    active: BTreeSet<NodeId>,
    planned: BTreeSet<(TopicId, PartitionIndex)>,
    commands: Vec<Command>,
}

impl<'a> RequestedReassignments<'a> {
    /// Creates an empty plan. `min_insync_of` returns a topic's `min.insync.replicas`.
    pub fn new(
        image: &'a MetadataImage,
        allow_factor_change: bool,
        min_insync_of: &'a dyn Fn(&str) -> usize,
    ) -> Self {
        let active = image.active_brokers().map(|broker| broker.id).collect();
        Self {
            image,
            allow_factor_change,
            min_insync_of,
            active,
            planned: BTreeSet::new(),
            commands: Vec::new(),
        }
    }

    /// The commands to propose.
    pub fn into_commands(self) -> Vec<Command> {
        self.commands
    }

    /// Plans one partition's reassignment to `target`, preferred leader first. `None` cancels the current reassignment.
    pub fn reassign(
        &mut self,
        topic: &str,
        index: PartitionIndex,
        target: Option<&[i32]>,
    ) -> Result<(), ApiError> {
        let unknown = |what: String| ApiError::new(ErrorCode::UnknownTopicOrPartition, what);
        let found = self.image.topic(topic);
        let found = found.ok_or_else(|| unknown(format!("Unable to find a topic named {topic}.")))?;
        let state = found.partition(index);
        let state = state.ok_or_else(|| unknown(format!("Unable to find partition {topic}:{index}.")))?;
        if !self.planned.insert((found.id, index)) {
            let message = format!("The request names partition {topic}:{index} more than once.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        let (moving, count) = if let Some(target) = target {
            (self.checked_move(state, target)?, Some(target.len()))
        } else {
            let back = cancelled(state, (topic, index))?;
            // Cancelling does not set a replica count unless an operator had already set one.
            let count = state.wanted.map(|_| back.target.len());
            (Some(back), count)
        };
        let records_replica_count = REPLICA_COUNT_FORMAT <= self.image.format_version();
        let wanted = count.filter(|_| records_replica_count).and_then(|count| u32::try_from(count).ok());
        let Some(moving) = moving else { return Ok(()) };
        self.start((found.id, topic, index), state, moving, wanted);
        Ok(())
    }

    /// Plans an automatic reassignment. The target nodes must be registered and distinct.
    pub fn balance(&mut self, topic: &TopicImage, index: PartitionIndex, target: &[NodeId]) {
        let Some(state) =
            topic.partition(index).filter(|_| REPLICA_COUNT_FORMAT <= self.image.format_version())
        else {
            return;
        };
        let origin = state.moving.as_ref().map_or(&state.replicas, |moving| &moving.origin);
        let moving = Reassignment { origin: Arc::clone(origin), target: target.into(), is_automatic: true };
        self.start((topic.id, &topic.name, index), state, moving, state.wanted);
    }

    fn start(
        &mut self,
        (topic_id, topic, index): (TopicId, &str, PartitionIndex),
        state: &PartitionImage,
        moving: Reassignment,
        wanted: Option<u32>,
    ) {
        let started = PartitionImage { wanted, ..begin(state, moving) };
        // If no replica has to catch up and the leader stays, complete the reassignment immediately.
        let end = complete_reassignment(
            &Ranking::new(self.image, &Preferences::default()),
            (topic_id, index),
            &started,
            (self.min_insync_of)(topic),
            &self.active,
        );
        if let Some(end) = end.filter(|end| !end.changes_leader) {
            self.commands.extend(end.commands);
        } else if state.replicas != started.replicas || state.moving != started.moving {
            let moving = started.moving.as_deref();
            let command = SetReplicas::new(topic_id, index, state.partition_epoch, &started.replicas, moving);
            self.commands.push(command.with_wanted(wanted).into());
        }
    }

    /// Validates a target. Returns `None` if the partition already has it, or is already being reassigned to it.
    fn checked_move(&self, state: &PartitionImage, target: &[i32]) -> Result<Option<Reassignment>, ApiError> {
        let invalid = |why: String| {
            Err(ApiError::new(
                ErrorCode::InvalidReplicaAssignment,
                format!("The manual partition assignment {why}"),
            ))
        };
        if target.is_empty() {
            return invalid("includes an empty replica list.".to_owned());
        }
        let (mut seen, leaving) = (BTreeSet::new(), self.image.leaving());
        for node in target {
            if leaving.contains(&NodeId(*node)) && !state.replicas.contains(&NodeId(*node)) {
                return invalid(format!("includes broker {node}, which is being decommissioned."));
            }
            let is_cordoned = self.image.broker(NodeId(*node)).is_some_and(|it| it.directories.is_cordoned);
            if is_cordoned && !state.replicas.contains(&NodeId(*node)) {
                return invalid(format!("includes broker {node}, but all its log directories are cordoned."));
            }
            if self.image.broker(NodeId(*node)).is_none() {
                return invalid(format!("includes broker {node}, but no such broker is registered."));
            }
            if !seen.insert(node) {
                return invalid(format!("includes the broker {node} more than once."));
            }
        }
        let origin = state.moving.as_ref().map_or(&state.replicas, |moving| &moving.origin);
        let (before, after) = (state.target().len(), target.len());
        if !self.allow_factor_change && before != after {
            let message = format!("The replication factor is changed from {before} to {after}");
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
        }
        let moving = Reassignment {
            origin: Arc::clone(origin),
            target: target.iter().copied().map(NodeId).collect(),
            is_automatic: false,
        };
        let is_current = state.moving.is_none() && state.replicas == moving.target;
        let is_in_progress = state.moving.as_deref() == Some(&moving);
        Ok((!is_current && !is_in_progress).then_some(moving))
    }
}

/// The reassignment that cancels the current one.
fn cancelled(
    state: &PartitionImage,
    (topic, index): (&str, PartitionIndex),
) -> Result<Reassignment, ApiError> {
    let Some(moving) = &state.moving else {
        return Err(ApiError::new(
            ErrorCode::NoReassignmentInProgress,
            "No partition reassignment is in progress.",
        ));
    };
    if !state.is_new() && !moving.origin.iter().any(|node| state.isr.contains(node)) {
        let message = format!(
            "Unable to revert partition assignment for {topic}:{index}: only added replicas are in sync. \
             Wait until one of the original replicas is in sync."
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    let (origin, is_automatic) = (&moving.origin, moving.is_automatic);
    Ok(Reassignment { origin: Arc::clone(origin), target: Arc::clone(origin), is_automatic })
}

/// The partition's state after starting a reassignment. A replica in neither the original nor the target list is
/// dropped immediately, unless it is the leader or in the ISR or ELR.
fn begin(state: &PartitionImage, moving: Reassignment) -> PartitionImage {
    let is_kept = |node: &NodeId| {
        let counts = state.isr.contains(node) || state.elr.contains(node) || state.leader == Some(*node);
        !moving.target.contains(node) && (moving.origin.contains(node) || counts)
    };
    let others: BTreeSet<NodeId> = state.replicas.iter().copied().filter(is_kept).collect();
    let replicas = moving.target.iter().copied().chain(others).collect();
    PartitionImage { replicas, moving: Some(moving.into()), ..state.clone() }
}

/// Whether the target replicas can take over: all added ones are in sync, and acknowledged records stay on at least
/// `min.insync.replicas` nodes, or on as many as now if that is fewer. A partition that never had a leader has nothing
/// to copy.
fn can_complete(state: &PartitionImage, min_insync: usize) -> bool {
    let Some(moving) = &state.moving else { return false };
    let is_in_sync = |node: &NodeId| state.isr.contains(node);
    let staying_count = moving.target.iter().filter(|node| is_in_sync(node)).count();
    let are_new_in_sync = moving.target.iter().filter(|node| !moving.origin.contains(node)).all(is_in_sync);
    let is_shrinking = moving.target.len() < moving.origin.len();
    let needed = min_insync.max(1).min(moving.target.len()).min(state.isr.len());
    state.is_new()
        || are_new_in_sync
            && (!is_shrinking || staying_count == moving.target.len())
            && needed <= staying_count
            && 0 < staying_count
}

/// Whether completing the reassignment now would drop a replica that the remaining ones may still need. The ISR alone
/// does not show this: a replica that has just left it still has the committed records, and the leader repairs a
/// corrupt batch from it.
fn drops_needed_replica(state: &PartitionImage, min_insync: usize, active: &BTreeSet<NodeId>) -> bool {
    let target = state.target();
    // The ISR and the ELR have every committed record.
    let complete = || state.isr.iter().chain(state.elr.iter());
    let staying_count = complete().filter(|node| target.contains(node)).count();
    let is_below_minimum = staying_count < min_insync.min(target.len()).min(complete().count());
    // With `min.insync.replicas=1` there is no ELR.
    let is_catching_up = |node: &NodeId| active.contains(node) && !state.isr.contains(node);
    let is_dropped = |node: &NodeId| active.contains(node) && !target.contains(node);
    is_below_minimum
        || staying_count == 1 && target.iter().any(is_catching_up) && state.replicas.iter().any(is_dropped)
}

/// The completion of a reassignment.
#[derive(Clone, Debug, PartialEq)]
pub struct ReassignmentCompletion {
    /// The commands that leave only the target replicas.
    pub commands: Vec<Command>,
    /// Whether the leader changes. If so, the other replicas must first have all records that it has acknowledged.
    pub changes_leader: bool,
}

/// Completes a partition's reassignment, if it is ready. If the leader is removed, its successor is one of the `active`
/// brokers.
pub fn complete_reassignment(
    ranking: &Ranking<'_>,
    (topic_id, index): (TopicId, PartitionIndex),
    state: &PartitionImage,
    min_insync: usize,
    active: &BTreeSet<NodeId>,
) -> Option<ReassignmentCompletion> {
    let moving = state.moving.as_ref().filter(|_| can_complete(state, min_insync))?;
    if !state.is_new() && drops_needed_replica(state, min_insync, active) {
        return None;
    }
    let staying = |nodes: &[NodeId]| -> Vec<NodeId> {
        moving.target.iter().copied().filter(|node| nodes.contains(node)).collect()
    };
    let (isr, elr) = (staying(&state.isr), staying(&state.elr));
    let mut commands: Vec<Command> = Vec::new();
    // Each command expects the partition epoch that the previous ones produce.
    let epoch_after = |commands: &[Command]| {
        let count = i32::try_from(commands.len()).unwrap_or(i32::MAX);
        PartitionEpoch(state.partition_epoch.get().saturating_add(count))
    };
    let is_led_by_another = state.leader.is_some_and(|leader| !moving.target.contains(&leader));
    if is_led_by_another {
        let eligible =
            isr.iter().copied().filter(|node| active.contains(node) && !state.rebooted.contains(node));
        let next =
            *ranking.shortlist(&ranking.image().topic_by_id(topic_id)?.name, state, eligible).first()?;
        let mut command = SetPartitionLeader::new(topic_id, index, Some(next));
        command.partition_epoch = Some(state.partition_epoch.get());
        commands.push(command.into());
    }
    if isr.len() < state.isr.len() || elr.len() < state.elr.len() {
        let epoch = epoch_after(&commands);
        commands.push(UpdateIsr::new(topic_id, index, &isr, Some(epoch)).with_elr(&elr).into());
    }
    let epoch = epoch_after(&commands);
    let command = SetReplicas::new(topic_id, index, epoch, &moving.target, None);
    commands.push(command.with_wanted(state.wanted).into());
    Some(ReassignmentCompletion { commands, changes_leader: is_led_by_another })
}

#[cfg(test)]
mod tests;
