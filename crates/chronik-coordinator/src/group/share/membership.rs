//! Applies a valid `ShareGroupHeartbeat`: a member joins, continues or leaves. Computes the targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_protocol::messages::share_group_heartbeat_response::{Assignment as Assigned, TopicPartitions};
use chronik_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now, TopicId};

use super::records::listed;
use super::{Current, Member, Metadata, PARTITION_BYTES, ShareGroup};
use crate::group::assignor::{Assignment, Subscriber, simple};
use crate::group::consumer::member::JOIN_EPOCH;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::modern::key::Key;
use crate::group::modern::metadata_hash::metadata_hash;
use crate::group::modern::{GroupType, ModernGroup as _, RECORD_BYTES_MAX, Rejection, admit_bytes};
use crate::group::rebalance::Trigger;
use crate::group::timers::Timer;
use crate::runtime::{RequestContext, WriteId};

/// The maximum number of topic names in a group's subscriptions. Each is looked up after a metadata change.
const NAMED_TOPICS_MAX: usize = 10_000;

/// A response, and the write that it waits for.
type Outcome = Result<(ShareGroupHeartbeatResponse, Option<WriteId>), Rejection>;

impl GroupCoordinator {
    /// Applies a heartbeat with an epoch of 0 or more.
    pub(crate) fn continue_share_membership(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &ShareGroupHeartbeatRequest,
        fx: &mut Effects,
    ) -> Outcome {
        let group_id = request.group_id.as_str();
        let is_new = request.member_epoch == JOIN_EPOCH && self.admit_share_group(now, group_id)?;
        let mut created = is_new.then(|| ShareGroup::unwritten_new(group_id.into()));
        if request.member_epoch == JOIN_EPOCH {
            self.check_adding_keys(group_id)?;
            self.check_no_admin_request(group_id)?;
        }
        let Some(group) = created.as_mut().or(self.modern.share.get_mut(group_id)) else {
            return Err(self.not_found(GroupType::Share, group_id));
        };
        let response = group.heartbeat(&mut env!(self, now, *fx), context, request)?;
        let id = Arc::clone(&group.id);
        self.modern.share.extend(created.map(|group| (Arc::clone(&id), group)));
        Ok((response, self.write_changes(now, &id, fx)))
    }

    /// Checks that `id` is a share group, or may become one. Returns whether it must be created.
    pub(crate) fn admit_share_group(&self, now: Now, id: &str) -> Result<bool, Rejection> {
        if self.modern.share.contains_key(id) {
            Ok(false)
        } else if self.has_group(id) || self.offsets.has_any(id) {
            Err(Rejection::new(ErrorCode::GroupIdNotFound, format!("Group {id} is not a share group.")))
        } else {
            self.admit_group(now, id).map(|()| true)
        }
    }

    /// Applies a heartbeat with a negative epoch.
    pub(crate) fn end_share_membership(
        &mut self,
        now: Now,
        request: &ShareGroupHeartbeatRequest,
        fx: &mut Effects,
    ) -> Outcome {
        let group = self.modern.share.get(request.group_id.as_str());
        let group = group.ok_or_else(|| self.not_found(GroupType::Share, &request.group_id))?;
        let (id, member_id) = (Arc::clone(&group.id), Arc::clone(group.find(&request.member_id)?.0));
        let trigger = Trigger::new(RebalanceCause::Left, format!("members left: {member_id}"));
        let response = ShareGroupHeartbeatResponse {
            member_id: Some(request.member_id.clone()),
            member_epoch: request.member_epoch,
            ..Default::default()
        };
        Ok((response, self.remove_share_member(now, &id, &member_id, trigger, fx)))
    }

    /// Removes a member whose timer has fired. `reason` continues "member X".
    pub(crate) fn expire_share_member(
        &mut self,
        now: Now,
        id: &Arc<str>,
        member_id: &Arc<str>,
        reason: &str,
        fx: &mut Effects,
    ) {
        let trigger = Trigger::new(RebalanceCause::Timeout, format!("member {member_id} {reason}"));
        self.remove_share_member(now, id, member_id, trigger, fx);
    }

    fn remove_share_member(
        &mut self,
        now: Now,
        id: &Arc<str>,
        member_id: &Arc<str>,
        trigger: Trigger,
        fx: &mut Effects,
    ) -> Option<WriteId> {
        let group = self.modern.share.get_mut(id)?;
        group.take_member(member_id)?;
        self.timers.cancel(&group.session_timer(member_id));
        group.update_epoch(&mut env!(self, now, *fx), Some(trigger));
        self.write_changes(now, id, fx)
    }
}

impl ShareGroup {
    /// A group that the log does not have yet.
    pub(crate) fn unwritten_new(id: Arc<str>) -> Self {
        let mut group = Self::new(id);
        group.unwritten.keys.extend([Key::Epoch, Key::TargetEpoch]);
        group
    }

    fn find(&self, member_id: &str) -> Result<(&Arc<str>, &Member), Rejection> {
        self.members.get_key_value(member_id).ok_or_else(|| {
            let message = format!("Member {member_id} is not a member of group {}.", self.id);
            Rejection::new(ErrorCode::UnknownMemberId, message)
        })
    }

    /// Changes nothing if it fails.
    fn heartbeat(
        &mut self,
        env: &mut Env<'_>,
        context: &RequestContext,
        request: &ShareGroupHeartbeatRequest,
    ) -> Result<ShareGroupHeartbeatResponse, Rejection> {
        let epoch = request.member_epoch;
        let known = if epoch == JOIN_EPOCH {
            self.find(&request.member_id).ok()
        } else {
            Some(self.find(&request.member_id)?)
        };
        let (current_epoch, previous_epoch) =
            known.map_or((epoch, epoch), |(_, it)| (it.current.epoch, it.current.previous_epoch));
        if ![JOIN_EPOCH, current_epoch, previous_epoch].contains(&epoch) {
            let message =
                format!("The member sent epoch {epoch}, but is at epoch {current_epoch}. It must rejoin.");
            return Err(Rejection::new(ErrorCode::FencedMemberEpoch, message));
        }
        // The member has missed a response. Another step could take it two epochs ahead, which would fence it.
        let is_behind = epoch != JOIN_EPOCH && epoch != current_epoch;
        let id = known.map_or_else(|| request.member_id.as_str().into(), |(id, _)| Arc::clone(id));
        let before = known.map(|(_, member)| &member.metadata);
        let named = request.subscribed_topic_names.as_ref();
        let metadata = Metadata {
            rack_id: request.rack_id.clone().or_else(|| before?.rack_id.clone()),
            client_id: context.client_id.clone(),
            client_host: context.client_host.clone(),
            topics: (named.map(|names| Arc::new(names.iter().map(|name| name.as_str().into()).collect())))
                .or_else(|| Some(Arc::clone(&before?.topics)))
                .unwrap_or_default(),
        };
        let mut trigger = None;
        if before != Some(&metadata) {
            self.admit_member(env, &id, before, &metadata)?;
            trigger = match before {
                None => Some(Trigger::new(RebalanceCause::Joined, format!("member {id} joined"))),
                Some(before) if before.topics == metadata.topics => None,
                Some(_) => Some(Trigger::new(
                    RebalanceCause::Subscription,
                    format!("member {id} changed its subscription"),
                )),
            };
            self.set_metadata(&id, metadata);
        }
        let has_new_subscription = trigger.is_some();
        self.update_epoch(env, trigger);
        self.update_targets(env);
        let is_changed = !is_behind && self.reconcile(&id, has_new_subscription);
        self.start_session(env, &id);

        let current = &self.find(&id)?.1.current;
        let assignment = (is_changed || is_behind || named.is_some()).then(|| {
            let topics = listed(&current.assigned)
                .map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
            Assigned { topic_partitions: topics.collect() }
        });
        let timing = env.config.timing_of(GroupType::Share, &self.id);
        Ok(ShareGroupHeartbeatResponse {
            member_id: Some(id.to_string()),
            member_epoch: current.epoch,
            heartbeat_interval_ms: timing.heartbeat_interval_ms,
            assignment,
            ..Default::default()
        })
    }

    /// Checks the limits for a member that is new or has changed its metadata.
    fn admit_member(
        &self,
        env: &Env<'_>,
        id: &str,
        before: Option<&Metadata>,
        metadata: &Metadata,
    ) -> Result<(), Rejection> {
        let (group, max_size) = (&self.id, env.config.group_share_max_size);
        let new_names: Vec<_> =
            metadata.topics.iter().filter(|name| !self.named_topics.0.contains_key(*name)).collect();
        if before.is_none() && max_size <= self.members.len() {
            let message = format!(
                "Group {group} has reached its maximum of {max_size} members (group.share.max.size)."
            );
            return Err(Rejection::new(ErrorCode::GroupMaxSizeReached, message));
        } else if RECORD_BYTES_MAX < metadata.record_bytes()
            || !new_names.is_empty() && NAMED_TOPICS_MAX < self.named_topics.0.len() + new_names.len()
        {
            let message = format!(
                "A share group may subscribe to {NAMED_TOPICS_MAX} topics, and a member's subscription may have \
                 {RECORD_BYTES_MAX} bytes. Subscribe to fewer topics."
            );
            return Err(Rejection::new(ErrorCode::PolicyViolation, message));
        }
        let new_topics =
            new_names.into_iter().filter_map(|name| Some((name, env.config.catalog.topic(name)?)));
        let new_topics: Vec<_> =
            new_topics.filter(|(_, (topic_id, _))| !self.partitions.names.contains_key(topic_id)).collect();
        let sizes =
            new_topics.iter().map(|(name, (_, count))| (name.len(), usize::try_from(*count).unwrap_or(0)));
        self.partitions.check_growth(sizes.clone())?;
        let state_bytes = PARTITION_BYTES * sizes.map(|(_, count)| count).sum::<usize>();
        let member_bytes =
            metadata.memory_bytes(id).saturating_sub(before.map_or(0, |it| it.memory_bytes(id)));
        admit_bytes(env, group, member_bytes + state_bytes as u64)
    }

    /// Raises the group epoch if there is a `trigger`, or if a subscribed topic has changed.
    pub(super) fn update_epoch(&mut self, env: &mut Env<'_>, trigger: Option<Trigger>) {
        let topics_changed = self.refresh_topics(env);
        let changed =
            || Trigger::new(RebalanceCause::Other, "subscribed topics were created, deleted or extended");
        let Some(trigger) = trigger.or_else(|| topics_changed.then(changed)) else { return };
        trigger.announce(env, &self.id, self.state_name(), self.epoch, self.members.len());
        self.raise_epoch();
    }

    /// The epoch cannot wrap, because it is also the state epoch. At the maximum, the targets become outdated instead
    /// (ADR 79).
    pub(super) fn raise_epoch(&mut self) {
        if self.epoch == i32::MAX {
            self.assignment_epoch = i32::MAX - 1;
            self.unwritten.keys.insert(Key::TargetEpoch);
        }
        self.epoch = self.epoch.saturating_add(1);
        self.unwritten.keys.insert(Key::Epoch);
        if self.is_empty() {
            // There is nothing to assign, and the next member does not wait for the assignment interval.
            (self.assignment_epoch, self.assigned_at, self.assignment_timestamp) = (self.epoch, None, 0);
            self.unwritten.keys.insert(Key::TargetEpoch);
        }
    }

    /// Looks up the subscribed topics if they may have changed, and marks their new partitions for initialization.
    /// Returns whether their hash has changed.
    fn refresh_topics(&mut self, env: &Env<'_>) -> bool {
        let catalog = &env.config.catalog;
        let version = catalog.version();
        if self.topics_version.replace(version) == Some(version) {
            return false;
        }
        let names = self.named_topics.0.keys();
        let topics: BTreeMap<_, _> =
            names.filter_map(|name| Some((Arc::clone(name), catalog.topic(name)?))).collect();
        if self.partitions.add_missing(&self.id, &topics) {
            self.unwritten.keys.insert(Key::Topics);
        }
        if topics == self.topics && !topics.is_empty() {
            return false;
        }
        let hash = metadata_hash(&topics);
        self.topics = topics;
        std::mem::replace(&mut self.metadata_hash, hash) != hash
    }

    /// The ids of the existing topics among `names`, sorted.
    fn topic_ids(&self, names: &BTreeSet<Arc<str>>) -> Vec<TopicId> {
        let mut ids: Vec<_> = names.iter().filter_map(|name| Some(self.topics.get(name)?.0)).collect();
        ids.sort_unstable();
        ids
    }

    /// Computes the targets for the group epoch, unless they exist or the last ones are too recent.
    fn update_targets(&mut self, env: &Env<'_>) {
        let timing = || env.config.timing_of(GroupType::Share, &self.id);
        if self.epoch <= self.assignment_epoch
            || !timing().may_assign(env.now.monotonic, self.assigned_at, self.members.len())
        {
            return;
        }
        let subscriptions: Vec<_> =
            self.members.values().map(|member| self.topic_ids(&member.metadata.topics)).collect();
        let subscribers: Vec<_> = (self.members.iter().zip(&subscriptions))
            .map(|((member_id, member), topics)| Subscriber {
                member_id,
                instance_id: None,
                topics,
                target: &member.target,
            })
            .collect();
        let targets = simple::assign(&subscribers, &self.partitions.initialized);
        for ((id, member), target) in self.members.iter_mut().zip(targets) {
            if member.target != target {
                member.target = target;
                self.unwritten.keys.insert(Key::Target(Arc::clone(id)));
            }
        }
        self.assignment_epoch = self.epoch;
        (self.assigned_at, self.assignment_timestamp) = (Some(env.now.monotonic), env.now.wall.get());
        self.unwritten.keys.insert(Key::TargetEpoch);
    }

    /// Gives a member its target, without the topics that it no longer subscribes to. Returns whether its partitions
    /// have changed.
    fn reconcile(&mut self, id: &Arc<str>, has_new_subscription: bool) -> bool {
        let Some(member) = self.members.get(id) else { return false };
        let (before, epoch) = (&member.current, self.assignment_epoch);
        // The last epoch can have several targets.
        if before.epoch == epoch && epoch < i32::MAX && !has_new_subscription {
            return false;
        }
        let subscribed = self.topic_ids(&member.metadata.topics);
        let mut assigned: Assignment = member.target.clone();
        assigned.retain(|topic_id, _| subscribed.binary_search(topic_id).is_ok());
        let is_changed = assigned != before.assigned;
        if before.epoch == epoch && !is_changed {
            return false;
        }
        let previous_epoch = if before.epoch == epoch { before.previous_epoch } else { before.epoch };
        self.ensure_member(id).current = Current { epoch, previous_epoch, assigned };
        self.unwritten.keys.insert(Key::Current(Arc::clone(id)));
        is_changed
    }

    /// Starts or restarts a member's session timer.
    pub(super) fn start_session(&self, env: &mut Env<'_>, id: &Arc<str>) {
        let timeout_ms = env.config.timing_of(GroupType::Share, &self.id).session_timeout_ms;
        env.timers.schedule(self.session_timer(id), env.now.monotonic.plus_ms(timeout_ms));
    }

    fn session_timer(&self, id: &Arc<str>) -> Timer {
        Timer::Session { group: Arc::clone(&self.id), member: Arc::clone(id) }
    }
}
