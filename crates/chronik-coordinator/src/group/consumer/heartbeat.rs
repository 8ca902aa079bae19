//! Applies a valid `ConsumerGroupHeartbeat`: a member joins, continues or leaves.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use chronik_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now};

use super::ConsumerGroup;
use super::member::{
    Current, Held, JOIN_EPOCH, Member, MemberState, Metadata, Partition, STATIC_LEAVE_EPOCH, by_topic,
};
use super::regexes::ResolvedRegex;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Effects, Env};
use crate::group::modern::epochs::precedes;
use crate::group::modern::{GroupType, RECORD_BYTES_MAX, Rejection, admit_bytes};
use crate::group::rebalance::Trigger;
use crate::runtime::{RequestContext, WriteId};

/// The maximum number of topic names in a group's subscriptions. Each is looked up after a metadata change.
const NAMED_TOPICS_MAX: usize = 100_000;

/// A response, and the write that it waits for.
type Outcome = Result<(ConsumerGroupHeartbeatResponse, Option<WriteId>), Rejection>;

impl GroupCoordinator {
    /// Applies a heartbeat with an epoch of 0 or more.
    pub(crate) fn continue_membership(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &ConsumerGroupHeartbeatRequest,
        resolved: Option<ResolvedRegex>,
        fx: &mut Effects,
    ) -> Outcome {
        let member_id = match request.member_id.as_str() {
            "" => self.member_ids.next(&context.client_id),
            given => given.to_owned(),
        };
        self.check_new_keys(&request.group_id, &member_id, request.subscribed_topic_regex.as_deref())?;
        let heartbeat = Heartbeat { context, request, member_id: &member_id };
        let is_new = !self.modern.consumer.contains_key(request.group_id.as_str());
        let (id, response) = if is_new && request.member_epoch == JOIN_EPOCH {
            // The group replaces a classic one only if the member is accepted.
            let mut group = self.new_consumer_group(now, &request.group_id)?;
            let response = group.heartbeat(&mut env!(self, now, *fx), &heartbeat, resolved)?;
            let id = Arc::clone(&group.id);
            self.install_consumer_group(now, group, fx);
            (id, response)
        } else {
            let Some(group) = self.modern.consumer.get_mut(request.group_id.as_str()) else {
                return Err(self.not_found(GroupType::Consumer, &request.group_id));
            };
            (Arc::clone(&group.id), group.heartbeat(&mut env!(self, now, *fx), &heartbeat, resolved)?)
        };
        Ok((response, self.write_changes(now, &id, fx)))
    }

    /// Refuses a new member or regex while the group's writes fail.
    pub(super) fn check_new_keys(
        &self,
        id: &str,
        member_id: &str,
        regex: Option<&str>,
    ) -> Result<(), ErrorCode> {
        let is_known = |group: &ConsumerGroup| {
            group.members.contains_key(member_id)
                && regex.is_none_or(|regex| regex.is_empty() || group.regexes.0.contains_key(regex))
        };
        if self.modern.consumer.get(id).is_some_and(is_known) { Ok(()) } else { self.check_adding_keys(id) }
    }

    /// Applies a heartbeat with a negative epoch.
    pub(crate) fn end_membership(
        &mut self,
        now: Now,
        request: &ConsumerGroupHeartbeatRequest,
        fx: &mut Effects,
    ) -> Outcome {
        let Some(group) = self.modern.consumer.get_mut(request.group_id.as_str()) else {
            return Err(self.not_found(GroupType::Consumer, &request.group_id));
        };
        let (member_id, member) = group.find(&request.member_id, request.instance_id.as_deref())?;
        let (id, member_id) = (Arc::clone(&group.id), Arc::clone(member_id));
        let write = if request.member_epoch == STATIC_LEAVE_EPOCH {
            // Its successor starts at epoch 0, and may commit for these partitions at once.
            let assigned = member.current.assigned.keys().map(|partition| (*partition, JOIN_EPOCH)).collect();
            let left =
                Current { epoch: STATIC_LEAVE_EPOCH, assigned, revoking: Held::new(), ..member.current };
            group.set_current(&member_id, left);
            self.timers.cancel(&group.rebalance_timer(&member_id));
            self.write_changes(now, &id, fx)
        } else {
            let trigger = Trigger::new(RebalanceCause::Left, format!("members left: {member_id}"));
            self.remove_members(now, &id, &[member_id], trigger, fx)
        };
        let response = ConsumerGroupHeartbeatResponse {
            member_id: Some(request.member_id.clone()),
            member_epoch: request.member_epoch,
            ..Default::default()
        };
        Ok((response, write))
    }
}

struct Heartbeat<'a> {
    context: &'a RequestContext,
    request: &'a ConsumerGroupHeartbeatRequest,
    member_id: &'a str,
}

impl Heartbeat<'_> {
    /// The member's metadata after this request. A null field is unchanged.
    fn metadata(&self, before: Metadata) -> Metadata {
        let request = self.request;
        let text = |field: &Option<String>| field.as_deref().map(Arc::from);
        let topics = request.subscribed_topic_names.as_ref();
        Metadata {
            instance_id: text(&request.instance_id).or(before.instance_id),
            rack_id: request.rack_id.clone().or(before.rack_id),
            client_id: self.context.client_id.clone(),
            client_host: self.context.client_host.clone(),
            topics: topics
                .map_or(before.topics, |names| Arc::new(names.iter().map(|it| it.as_str().into()).collect())),
            regex: text(&request.subscribed_topic_regex).or(before.regex).filter(|regex| !regex.is_empty()),
            rebalance_timeout_ms: match request.rebalance_timeout_ms {
                -1 => before.rebalance_timeout_ms,
                timeout_ms => timeout_ms,
            },
            assignor: text(&request.server_assignor).or(before.assignor),
            classic: None,
        }
    }

    fn owned(&self) -> Option<BTreeSet<Partition>> {
        let topics = self.request.topic_partitions.as_ref()?.iter();
        Some(topics.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index))).collect())
    }

    /// Whether the request has all fields, as after an error or a lost response.
    fn is_full(&self) -> bool {
        let request = self.request;
        let has_subscription =
            request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
        has_subscription && request.rebalance_timeout_ms != -1 && request.topic_partitions.is_some()
    }
}

impl ConsumerGroup {
    /// Changes nothing if it fails.
    fn heartbeat(
        &mut self,
        env: &mut Env<'_>,
        heartbeat: &Heartbeat<'_>,
        resolved: Option<ResolvedRegex>,
    ) -> Result<ConsumerGroupHeartbeatResponse, Rejection> {
        let (epoch, owned) = (heartbeat.request.member_epoch, heartbeat.owned());
        let known = self.identify(heartbeat, owned.as_ref())?;
        let before = known.as_ref().and_then(|id| self.members.get(id));
        // A join has all fields, so a null regex or assignor means none.
        let unchanged = before.filter(|_| epoch != JOIN_EPOCH);
        let metadata = heartbeat.metadata(unchanged.map_or_default(|member| member.metadata.clone()));
        // The member has missed a response. Another step could take it two epochs ahead, which would fence it.
        let is_behind = epoch != JOIN_EPOCH && before.is_some_and(|member| member.current.epoch != epoch);
        let id = known
            .clone()
            .filter(|id| **id == *heartbeat.member_id)
            .unwrap_or_else(|| heartbeat.member_id.into());
        self.admit_member(env, known.as_ref(), &id, &metadata)?;
        let resolution = resolved.map(|resolved| self.admit_resolution(env, resolved)).transpose()?.flatten();

        let mut trigger = self.update_member(env, known.as_ref(), &id, metadata);
        if let Some((regex, resolution)) = resolution
            && self.set_resolution(env.now.monotonic, regex, resolution)
        {
            trigger
                .get_or_insert_with(|| Trigger::new(RebalanceCause::Other, "a regex matches other topics"));
        }
        let has_new_subscription = trigger.is_some();
        self.update_epoch(env, trigger);
        self.update_targets(env);
        let is_changed = !is_behind && self.reconcile(env, &id, owned.as_ref(), has_new_subscription);
        self.start_session(env, &id);

        let current = &self.find(&id, None)?.1.current;
        let assignment = (is_changed || is_behind || heartbeat.is_full()).then(|| {
            let topics = by_topic(current.assigned.keys().copied()).into_iter();
            let topic =
                |(topic_id, indexes)| TopicPartitions { topic_id, partitions: Vec::from_iter(indexes) };
            Assignment { topic_partitions: topics.map(topic).collect() }
        });
        Ok(ConsumerGroupHeartbeatResponse {
            member_id: Some(id.to_string()),
            member_epoch: current.epoch,
            heartbeat_interval_ms: env.config.timing_of(GroupType::Consumer, &self.id).heartbeat_interval_ms,
            assignment,
            ..Default::default()
        })
    }

    /// Returns the id of the member that the request continues or replaces, or `None` for a new member.
    fn identify(
        &self,
        Heartbeat { request, member_id, .. }: &Heartbeat<'_>,
        owned: Option<&BTreeSet<Partition>>,
    ) -> Result<Option<Arc<str>>, Rejection> {
        let (epoch, instance_id) = (request.member_epoch, request.instance_id.as_deref());
        if epoch == JOIN_EPOCH {
            let known = self.predecessor(member_id, instance_id)?;
            let is_unreleased = |(id, member): &(&Arc<str>, &Member)| {
                ***id != **member_id
                    && member.current.epoch != STATIC_LEAVE_EPOCH
                    && member.metadata.classic.is_none()
            };
            if let Some((holder, _)) = known.filter(is_unreleased) {
                let message = format!(
                    "Member {holder} still holds the instance id {}. Give each consumer its own group.instance.id, or \
                     wait until that member's session has expired.",
                    instance_id.unwrap_or_default()
                );
                return Err(Rejection::new(ErrorCode::UnreleasedInstanceId, message));
            }
            return Ok(known.map(|(id, _)| Arc::clone(id)));
        }
        let (id, Member { current, .. }) = self.find(member_id, instance_id)?;
        // Example: the response with epoch 8 was lost, and the member retries with 7. Kafka fences it if it sends no list
        // of partitions, as librdkafka does after a timeout. But it reached 8 only after it had confirmed its revocations.
        let is_retry = epoch == current.previous_epoch
            && precedes(epoch, current.epoch)
            && owned
                .is_none_or(|owned| owned.iter().all(|partition| current.assigned.contains_key(partition)));
        let is_in_unknown_state =
            current.state == MemberState::Unknown && owned.is_none_or(|it| !it.is_empty());
        if epoch != current.epoch && !is_retry || is_in_unknown_state {
            let message = format!(
                "The member sent epoch {epoch}, but is at epoch {}. It must give up its partitions and rejoin.",
                current.epoch
            );
            return Err(Rejection::new(ErrorCode::FencedMemberEpoch, message));
        }
        Ok(Some(Arc::clone(id)))
    }

    /// The member whose place a joining member takes: the holder of its instance id, or itself.
    pub(super) fn predecessor(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<Option<(&Arc<str>, &Member)>, Rejection> {
        match instance_id.and_then(|instance_id| self.static_members.get(instance_id)) {
            Some(holder) if !self.members.contains_key(member_id) => self.find(holder, None).map(Some),
            Some(_) => self.find(member_id, instance_id).map(Some),
            None => Ok(self.members.get_key_value(member_id)),
        }
    }

    /// Checks the limits for a member that is new, or that continues or replaces `known`.
    pub(super) fn admit_member(
        &self,
        env: &Env<'_>,
        known: Option<&Arc<str>>,
        id: &str,
        metadata: &Metadata,
    ) -> Result<(), Rejection> {
        let before = known.and_then(|id| self.members.get_key_value(id));
        let (group, max_size) = (&self.id, env.config.group_consumer_max_size);
        let is_new_name = |name: &Arc<str>| !self.named_topics.0.contains_key(name);
        if before.is_some_and(|(_, member)| member.metadata == *metadata) {
            Ok(())
        } else if before.is_none() && max_size <= self.members.len() {
            let message = format!(
                "Group {group} has reached its maximum of {max_size} members (group.consumer.max.size)."
            );
            Err(Rejection::new(ErrorCode::GroupMaxSizeReached, message))
        } else if RECORD_BYTES_MAX < metadata.record_bytes() {
            let message =
                format!("The subscription exceeds {RECORD_BYTES_MAX} bytes. Subscribe to fewer topics.");
            Err(Rejection::new(ErrorCode::PolicyViolation, message))
        } else if metadata.topics.iter().any(is_new_name)
            && NAMED_TOPICS_MAX
                < self.named_topics.0.len() + metadata.topics.iter().filter(|it| is_new_name(it)).count()
        {
            let message = format!("Group {group} would subscribe to more than {NAMED_TOPICS_MAX} topics.");
            Err(Rejection::new(ErrorCode::PolicyViolation, message))
        } else {
            let before_bytes = before.map_or(0, |(id, member)| member.metadata.memory_bytes(id));
            admit_bytes(env, &self.id, metadata.memory_bytes(id).saturating_sub(before_bytes))
        }
    }

    /// Adds or updates a member, which inherits the partitions of `known`. Returns the reason to rebalance, if any.
    pub(super) fn update_member(
        &mut self,
        env: &mut Env<'_>,
        known: Option<&Arc<str>>,
        id: &Arc<str>,
        metadata: Metadata,
    ) -> Option<Trigger> {
        if let Some(old_id) = known.filter(|old_id| *old_id != id)
            && let Some(mut member) = self.remove_member(env, old_id)
        {
            tracing::info!(group = %self.id, old = %old_id, new = %id, "a static member rejoined with a new member id");
            (member.current.epoch, member.current.previous_epoch) = (JOIN_EPOCH, JOIN_EPOCH);
            self.insert_member(id, member);
        }
        self.ensure_member(id);
        let before = &self.members.get(id)?.metadata;
        if *before == metadata {
            return None;
        }
        let is_same_subscription = (&before.topics, &before.regex) == (&metadata.topics, &metadata.regex);
        let assignor = self.assignor(env.config);
        self.set_metadata(id, metadata);
        let (cause, change) = match known {
            _ if is_same_subscription && assignor == self.assignor(env.config) => return None,
            None => (RebalanceCause::Joined, "joined"),
            Some(_) if is_same_subscription => (RebalanceCause::Subscription, "changed the group's assignor"),
            Some(_) => (RebalanceCause::Subscription, "changed its subscription"),
        };
        Some(Trigger::new(cause, format!("member {id} {change}")))
    }
}
