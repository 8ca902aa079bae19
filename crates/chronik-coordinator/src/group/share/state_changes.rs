//! Initializes, resets and deletes the state of a share group's partitions at the share coordinators.
//!
//! The group first stores its intent, so that a new coordinator finishes the work. One change runs at a time per group,
//! so a deletion never overtakes an initialization. Admin requests are parked until their changes are done.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_protocol::messages::delete_groups_response_v3::DeletableGroupResult;
use chronik_protocol::messages::{AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsResponse};
use chronik_share::{NO_START_OFFSET, SharePartitionId, StateRequest};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now, TopicId};

use super::ShareGroup;
use crate::group::assignor::Assignment;
use crate::group::consumer::member::{Partition, partitions_of};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::key::Key;
use crate::group::modern::{GroupType, ModernGroup as _, RECORD_BYTES_MAX, Rejection};
use crate::group::rebalance::Trigger;
use crate::group::response::Response;
use crate::group::timers::Timer;
use crate::runtime::{IntoError as _, RequestId, Waiter};

/// The delay before a failed change is started again. The broker has already retried it for seconds.
const RETRY_MS: u64 = 1_000;
/// How long an admin request waits for the share coordinators. Clients allow 30 s by default.
const PARKED_MS_MAX: u64 = 20_000;
/// The maximum number of parked admin requests per coordinator. Each belongs to another group.
const PARKED_MAX: usize = 1_000;
/// The size of a topic in the record of a group's partitions, without its name and partitions. It may be listed twice.
const TOPIC_RECORD_BYTES: usize = 24;

/// Identifies a [`StateChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateChangeId(u64);

/// Requests for the share coordinators. The broker reports the results to [`GroupCoordinator::share_state_changed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateChange {
    /// The id to report.
    pub id: StateChangeId,
    /// The share group.
    pub group: Arc<str>,
    /// One request per partition.
    pub requests: Vec<(SharePartitionId, StateRequest)>,
}

/// The partitions for which a share coordinator may have state. The first four fields are one record.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatePartitions {
    /// The names of the topics in the next three fields.
    pub(super) names: BTreeMap<TopicId, Arc<str>>,
    pub(super) initializing: Assignment,
    pub(crate) initialized: Assignment,
    pub(super) deleting: BTreeSet<TopicId>,
    /// The start offsets that a parked request sets.
    resets: BTreeMap<Partition, i64>,
    /// The change in progress.
    running: Option<StateChangeId>,
    /// Whether topics that do not fit in the record were logged.
    has_warned: bool,
}

impl StatePartitions {
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Whether no change is running or due.
    pub(super) fn is_idle(&self) -> bool {
        self.running.is_none()
            && self.initializing.is_empty()
            && self.deleting.is_empty()
            && self.resets.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.initializing.values().chain(self.initialized.values()).map(BTreeSet::len).sum()
    }

    /// Whether the group has, or still deletes, state for this topic.
    pub(crate) fn has_topic(&self, topic_id: TopicId) -> bool {
        self.names.contains_key(&topic_id)
    }

    /// The size of the record's variable part.
    fn record_bytes(&self) -> usize {
        self.names.values().map(|name| topic_bytes(name.len(), 0)).sum::<usize>()
            + size_of::<i32>() * self.count()
    }

    /// Checks that the record can take more topics, each given by the length of its name and its partition count.
    pub(crate) fn check_growth(&self, topics: impl Iterator<Item = (usize, usize)>) -> Result<(), Rejection> {
        let added: usize = topics.map(|(name_bytes, count)| topic_bytes(name_bytes, count)).sum();
        if added == 0 || self.record_bytes() + added <= RECORD_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "The list of the group's topics and partitions would exceed {RECORD_BYTES_MAX} bytes. Use several share \
             groups, or delete the group's offsets for topics that it no longer consumes."
        );
        Err(Rejection::new(ErrorCode::PolicyViolation, message))
    }

    fn contains(&self, (topic_id, index): Partition) -> bool {
        [&self.initialized, &self.initializing]
            .iter()
            .any(|it| it.get(&topic_id).is_some_and(|all| all.contains(&index)))
    }

    /// Marks the partitions of subscribed topics that have no state for initialization. Returns whether there were any.
    pub(super) fn add_missing(&mut self, group: &str, topics: &BTreeMap<Arc<str>, (TopicId, i32)>) -> bool {
        let (mut is_changed, mut record_bytes) = (false, None);
        for (name, &(topic_id, partition_count)) in topics {
            let known =
                [&self.initialized, &self.initializing].map(|it| it.get(&topic_id).map_or(0, BTreeSet::len));
            let missing = usize::try_from(partition_count).unwrap_or(0).saturating_sub(known[0] + known[1]);
            if missing == 0 || self.deleting.contains(&topic_id) {
                continue;
            }
            let used = record_bytes.get_or_insert_with(|| self.record_bytes());
            if RECORD_BYTES_MAX < *used + topic_bytes(name.len(), missing) {
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(group, topic = %name, "cannot assign new partitions: the share group has too many; use several groups");
                }
                continue;
            }
            *used += topic_bytes(name.len(), missing);
            let indexes: Vec<_> =
                (0..partition_count).filter(|index| !self.contains((topic_id, *index))).collect();
            self.initializing.entry(topic_id).or_default().extend(indexes);
            self.names.insert(topic_id, Arc::clone(name));
            is_changed = true;
        }
        is_changed
    }

    /// Removes every trace of a topic.
    fn forget(&mut self, topic_id: TopicId) {
        self.initializing.remove(&topic_id);
        self.initialized.remove(&topic_id);
        self.deleting.remove(&topic_id);
        self.names.remove(&topic_id);
        self.resets.retain(|(id, _), _| *id != topic_id);
    }

    /// Where a new partition starts. As in Kafka, one that was added to a topic of the group starts at its first record,
    /// and `share.auto.offset.reset` applies only to new topics.
    fn initial_offset(&self, topic_id: TopicId) -> i64 {
        if self.initialized.contains_key(&topic_id) { 0 } else { NO_START_OFFSET }
    }

    fn mark_initialized(&mut self, (topic_id, index): Partition) -> bool {
        let Some(indexes) = self.initializing.get_mut(&topic_id) else { return false };
        let was_initializing = indexes.remove(&index);
        if indexes.is_empty() {
            self.initializing.remove(&topic_id);
        }
        was_initializing && self.initialized.entry(topic_id).or_default().insert(index)
    }
}

fn topic_bytes(name_bytes: usize, partition_count: usize) -> usize {
    2 * (TOPIC_RECORD_BYTES + name_bytes) + size_of::<i32>() * partition_count
}

impl ShareGroup {
    /// Marks a topic's state for deletion.
    pub(crate) fn delete_state(&mut self, topic_id: TopicId) {
        let state = &mut self.partitions;
        state.initializing.remove(&topic_id);
        state.initialized.remove(&topic_id);
        state.deleting.insert(topic_id);
        self.unwritten.keys.insert(Key::Topics);
    }

    /// Marks a partition to be restarted at an offset. An initialized partition stays so: a new coordinator, which does
    /// not know the offset, must not initialize it again.
    pub(crate) fn reset_state(&mut self, name: &str, partition: Partition, start_offset: i64) {
        let state = &mut self.partitions;
        if !state.contains(partition) {
            state.initializing.entry(partition.0).or_default().insert(partition.1);
            state.names.insert(partition.0, name.into());
            self.unwritten.keys.insert(Key::Topics);
        }
        state.resets.insert(partition, start_offset);
    }
}

/// An admin request that waits for the share coordinators, with its response if they succeed.
#[derive(Clone, Debug)]
pub(crate) enum Parked {
    DeleteGroups(Vec<String>),
    DeleteOffsets(DeleteShareGroupOffsetsResponse),
    AlterOffsets(AlterShareGroupOffsetsResponse),
}

/// A coordinator's state changes and parked requests.
#[derive(Clone, Debug)]
pub(crate) struct StateChanges {
    /// Starts at a random value, because a shard that reloads may still get the results of its earlier coordinator.
    next_id: u64,
    /// The changes that the broker has not taken yet.
    started: Vec<StateChange>,
    parked: BTreeMap<RequestId, (Waiter, Parked, Vec<Arc<str>>)>,
    /// The parked request of each group that has one.
    by_group: BTreeMap<Arc<str>, RequestId>,
}

impl StateChanges {
    pub(crate) fn new(seed: u64) -> Self {
        Self { next_id: seed, started: Vec::new(), parked: BTreeMap::new(), by_group: BTreeMap::new() }
    }

    pub(crate) fn take_started(&mut self) -> Vec<StateChange> {
        std::mem::take(&mut self.started)
    }

    /// Fails the parked requests, because the coordinator has moved.
    pub(crate) fn abandon(&mut self, fx: &mut Effects) {
        self.started.clear();
        self.by_group.clear();
        for (waiter, request, _) in std::mem::take(&mut self.parked).into_values() {
            let response = match request {
                Parked::DeleteGroups(ids) => {
                    let result = |group_id| DeletableGroupResult { group_id, ..Default::default() };
                    Response::DeleteGroups(ids.into_iter().map(result).collect())
                }
                Parked::DeleteOffsets(response) => Response::DeleteShareGroupOffsets(response),
                Parked::AlterOffsets(response) => Response::AlterShareGroupOffsets(response),
            };
            fx.complete(waiter, response.into_error(ErrorCode::NotCoordinator));
        }
    }
}

impl GroupCoordinator {
    /// Refuses joins and admin requests, with a retriable error, while an admin request changes the group's state.
    pub(crate) fn check_no_admin_request(&self, id: &str) -> Result<(), Rejection> {
        if self.share_state.by_group.contains_key(id) {
            let message = "The group's offsets are being changed. Try again.";
            return Err(Rejection::new(ErrorCode::CoordinatorLoadInProgress, message));
        }
        Ok(())
    }

    /// Checks that an admin request for this group can be parked.
    pub(crate) fn check_parking(&self, id: &str) -> Result<(), Rejection> {
        self.check_writing()?;
        self.check_no_admin_request(id)?;
        if PARKED_MAX <= self.share_state.parked.len() {
            let message =
                format!("{PARKED_MAX} requests are already waiting for the share coordinators. Try again.");
            return Err(Rejection::new(ErrorCode::CoordinatorLoadInProgress, message));
        }
        Ok(())
    }

    /// Stores the intents of `groups`, and responds once they are carried out.
    pub(crate) fn park(
        &mut self,
        now: Now,
        waiter: Waiter,
        request: Parked,
        groups: &[Arc<str>],
        fx: &mut Effects,
    ) {
        let request_id = waiter.request_id;
        for id in groups {
            if matches!(request, Parked::AlterOffsets(_))
                && let Some(group) = self.modern.share.get_mut(id)
            {
                // The group epoch becomes the state epoch, which fences leaders that still have the old state.
                group.raise_epoch();
            }
            self.write_changes(now, id, fx);
            self.share_state.by_group.insert(Arc::clone(id), request_id);
        }
        self.timers.schedule(Timer::Parked(request_id), now.monotonic.plus_ms(PARKED_MS_MAX));
        self.share_state.parked.insert(request_id, (waiter, request, groups.to_vec()));
        for id in groups {
            self.start_state_change(now, id, fx);
        }
    }

    /// Parks a `DeleteGroups` if it names empty share groups that have state. Returns whether it did.
    pub(crate) fn park_group_deletion(
        &mut self,
        now: Now,
        waiter: Waiter,
        ids: &[String],
        fx: &mut Effects,
    ) -> bool {
        let mut groups = BTreeSet::new();
        for id in ids {
            let may_park = self.check_parking(id).is_ok();
            let group = self.modern.share.get_mut(id.as_str());
            let Some(group) = group.filter(|group| may_park && group.is_empty() && group.has_state()) else {
                continue;
            };
            for topic_id in group.partitions.names.keys().copied().collect::<Vec<_>>() {
                group.delete_state(topic_id);
            }
            groups.insert(Arc::clone(&group.id));
        }
        let is_parked = !groups.is_empty();
        if is_parked {
            self.park(now, waiter, Parked::DeleteGroups(ids.to_vec()), &Vec::from_iter(groups), fx);
        }
        is_parked
    }

    /// Starts a group's next change, if its intent is committed. Responds to its parked request if nothing is left.
    pub(crate) fn start_state_change(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
        let Some(group) = self.modern.share.get(id) else { return };
        let parked = self.share_state.by_group.get(id).copied();
        if group.partitions.is_idle() {
            let is_done = |id: &Arc<str>| {
                !self.has_uncommitted_changes(id)
                    && self.modern.share.get(id).is_none_or(|it| it.partitions.is_idle())
            };
            let finished = |request_id: &RequestId| {
                self.share_state.parked.get(request_id).is_some_and(|(.., groups)| groups.iter().all(is_done))
            };
            if let Some(request_id) = parked.filter(finished) {
                self.complete_parked(now, request_id, fx);
            }
            return;
        }
        let retry = Timer::ShareState { group: Arc::clone(id) };
        if group.partitions.running.is_some()
            || self.timers.deadline(&retry).is_some()
            || self.is_uncommitted(id, GroupType::Share, &[Key::Topics, Key::Epoch])
            || self.drop_deleted_topics_of(now, id, fx)
        {
            return;
        }
        let Some(group) = self.modern.share.get_mut(id) else { return };
        let state = &mut group.partitions;
        let request_for = |(topic_id, index), request| {
            (SharePartitionId { group: Arc::clone(id), topic_id, index }, request)
        };
        let requests: Vec<_> = if state.deleting.is_empty() {
            let mut offsets: BTreeMap<_, _> =
                partitions_of(&state.initializing).map(|it| (it, state.initial_offset(it.0))).collect();
            offsets.extend(&state.resets);
            let initialize =
                |start_offset| StateRequest::Initialize { state_epoch: group.epoch, start_offset };
            offsets
                .into_iter()
                .map(|(partition, offset)| request_for(partition, initialize(offset)))
                .collect()
        } else {
            let count = |topic_id| self.config.catalog.topic_by_id(topic_id).map_or(1, |(_, count)| count);
            let partitions = state
                .deleting
                .iter()
                .flat_map(|&topic_id| (0..count(topic_id)).map(move |at| (topic_id, at)));
            partitions.map(|partition| request_for(partition, StateRequest::Delete)).collect()
        };
        self.share_state.next_id = self.share_state.next_id.wrapping_add(1);
        let change_id = *state.running.insert(StateChangeId(self.share_state.next_id));
        self.share_state.started.push(StateChange { id: change_id, group: Arc::clone(id), requests });
    }

    /// Reports the result of each request of a [`StateChange`], in their order.
    pub fn share_state_changed(&mut self, now: Now, change: &StateChange, results: &[ErrorCode]) -> Effects {
        let mut fx = Effects::default();
        let id = &change.group;
        let Some(group) = self.modern.share.get_mut(id) else { return fx };
        let state = &mut group.partitions;
        if state.running.take_if(|running| *running == change.id).is_none() {
            return fx;
        }
        let (mut failure, mut has_initialized) = (None, false);
        let mut deleted: BTreeMap<TopicId, bool> = BTreeMap::new();
        let (mut succeeded, mut incomplete) = (Vec::new(), BTreeSet::new());
        for ((partition, request), &error) in change.requests.iter().zip(results) {
            let key = (partition.topic_id, partition.index);
            let StateRequest::Initialize { start_offset, .. } = *request else {
                *deleted.entry(partition.topic_id).or_insert(true) &= error.is_none();
                failure = failure.or((!error.is_none()).then_some(error));
                continue;
            };
            // State with a higher epoch is left over from a deleted group of this name. It cannot be reset before the
            // group epoch has caught up, but it can be consumed.
            let is_fenced = error == ErrorCode::FencedStateEpoch;
            if error.is_none() || is_fenced && !state.resets.contains_key(&key) {
                succeeded.push((key, start_offset));
            } else {
                failure = Some(error);
                incomplete.extend((!state.initialized.contains_key(&key.0)).then_some(key.0));
            }
        }
        // A new topic is initialized as a whole. Its remaining partitions would otherwise count as added ones.
        for (key, start_offset) in succeeded.into_iter().filter(|(key, _)| !incomplete.contains(&key.0)) {
            has_initialized |= state.mark_initialized(key);
            if state.resets.get(&key) == Some(&start_offset) {
                state.resets.remove(&key);
            }
        }
        for (topic_id, _) in deleted.into_iter().filter(|(_, is_deleted)| *is_deleted) {
            // A reset that arrived meanwhile has listed partitions again.
            state.deleting.remove(&topic_id);
            if !state.initializing.contains_key(&topic_id) {
                state.forget(topic_id);
            }
            group.topics_version = None;
            group.unwritten.keys.insert(Key::Topics);
        }
        if has_initialized {
            group.unwritten.keys.insert(Key::Topics);
            let trigger = Trigger::new(RebalanceCause::Other, "the state of new partitions was initialized");
            let trigger = (!group.is_empty()).then_some(trigger);
            group.update_epoch(&mut env!(self, now, fx), trigger);
        }
        if let Some(error) = failure {
            tracing::warn!(group = %id, %error, "cannot change the state of a share group's partitions; will retry");
            self.timers
                .schedule(Timer::ShareState { group: Arc::clone(id) }, now.monotonic.plus_ms(RETRY_MS));
        }
        self.write_changes(now, id, &mut fx);
        self.start_state_change(now, id, &mut fx);
        fx
    }

    /// Responds to a parked request that is done or has timed out. Deletions continue after a timeout.
    pub(crate) fn complete_parked(&mut self, now: Now, request_id: RequestId, fx: &mut Effects) {
        let Some((waiter, request, groups)) = self.share_state.parked.remove(&request_id) else { return };
        self.timers.cancel(&Timer::Parked(request_id));
        let mut is_done = true;
        for id in &groups {
            self.share_state.by_group.remove(id);
            is_done &= !self.has_uncommitted_changes(id);
            if let Some(group) = self.modern.share.get_mut(id) {
                is_done &= group.partitions.is_idle();
                group.partitions.resets.clear();
            }
        }
        let response = match request {
            Parked::DeleteGroups(ids) => return self.delete_group_records(now, waiter, &ids, fx),
            Parked::DeleteOffsets(response) => Response::DeleteShareGroupOffsets(response),
            Parked::AlterOffsets(response) => Response::AlterShareGroupOffsets(response),
        };
        fx.complete(
            waiter,
            if is_done { response } else { response.into_error(ErrorCode::CoordinatorNotAvailable) },
        );
    }

    /// Removes deleted topics from all share groups. The share coordinators delete their state on their own.
    pub(crate) fn drop_deleted_share_topics(&mut self, now: Now, fx: &mut Effects) {
        for id in self.modern.share.keys().cloned().collect::<Vec<_>>() {
            self.drop_deleted_topics_of(now, &id, fx);
        }
    }

    /// Returns whether the group had deleted topics.
    fn drop_deleted_topics_of(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) -> bool {
        let Some(group) = self.modern.share.get_mut(id) else { return false };
        let is_deleted = |topic_id: &TopicId| self.config.catalog.topic_name(*topic_id).is_none();
        let deleted: Vec<_> = group.partitions.names.keys().copied().filter(is_deleted).collect();
        for topic_id in &deleted {
            group.partitions.forget(*topic_id);
            group.unwritten.keys.insert(Key::Topics);
        }
        if !deleted.is_empty() {
            self.write_changes(now, id, fx);
        }
        !deleted.is_empty()
    }
}
