//! Creates consumer groups, and converts groups between the two protocols while their members keep consuming.
//!
//! A conversion is one batch, so that a new coordinator loads either type whole. A group that needs more is not
//! converted.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_config::MigrationPolicy;
use chronik_types::log_event::RebalanceCause;
use chronik_types::{ErrorCode, Now};

use super::ConsumerGroup;
use super::embedded::{read_assignment, read_subscription, write_assignment};
use super::member::{ClassicMetadata, Current, Member, Metadata, by_topic};
use crate::group::catalog::SharedCatalog;
use crate::group::classic::{self, CONSUMER_PROTOCOL_TYPE};
use crate::group::config::GroupConfig;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::epochs::next_epoch;
use crate::group::modern::key::{Key, TypedKey};
use crate::group::modern::{FIRST_EPOCH, GroupType, ModernGroup, RECORD_BYTES_MAX, Rejection};
use crate::group::rebalance::Trigger;
use crate::runtime::Record;

impl GroupCoordinator {
    /// Builds the consumer group for a first member: an empty one, or the equivalent of the classic group.
    pub(super) fn new_consumer_group(&self, now: Now, id: &str) -> Result<ConsumerGroup, Rejection> {
        let mut group = match self.groups.get(id) {
            Some(classic) if classic.member_count() > 0 => {
                upgraded(classic, &self.config).map_err(|cause| {
                    let message =
                        format!("Cannot upgrade classic group {id} to consumer group because {cause}.");
                    Rejection::new(ErrorCode::GroupIdNotFound, message)
                })?
            }
            Some(classic) => ConsumerGroup::new(Arc::clone(&classic.id)),
            None if self.has_group(id) => return Err(self.not_found(GroupType::Consumer, id)),
            None => {
                self.admit_group(now, id)?;
                ConsumerGroup::new(id.into())
            }
        };
        group.assignment_timestamp = now.wall.get();
        group.unwritten.keys.extend([Key::Epoch, Key::TargetEpoch]);
        Ok(group)
    }

    /// Adds the result of [`Self::new_consumer_group`], in place of any classic group.
    pub(super) fn install_consumer_group(&mut self, now: Now, mut group: ConsumerGroup, fx: &mut Effects) {
        let mut env = env!(self, now, *fx);
        if let Some(classic) = self.groups.remove(&group.id) {
            if classic.member_count() > 0 {
                tracing::info!(group = %group.id, members = classic.member_count(), "upgraded a classic group to a consumer group");
            }
            classic.dissolve(&mut env);
            group.unwritten.keys.insert(Key::Classic);
        }
        group.start(&mut env);
        self.modern.consumer.insert(Arc::clone(&group.id), group);
    }

    /// Replaces an empty consumer group or streams group by an empty classic group, for a `JoinGroup`.
    pub(crate) fn convert_empty_to_classic(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
        self.install_classic_group(classic::Group::new(Arc::clone(id), Some(now.wall)));
        self.write_changes(now, id, fx);
    }

    /// Converts a group in which only classic members remain, if the settings allow it. Returns whether it did. The
    /// classic group rebalances if members were removed for `trigger`, or some have not reached their targets.
    pub(super) fn downgrade(
        &mut self,
        now: Now,
        id: &Arc<str>,
        trigger: Option<&Trigger>,
        fx: &mut Effects,
    ) -> bool {
        let Some(group) = self.modern.consumer.get(id) else { return false };
        let Some(mut classic) = downgraded(group, &self.config, now) else { return false };
        tracing::info!(group = %id, members = classic.member_count(), "downgraded a consumer group to a classic group");
        let mut env = env!(self, now, *fx);
        for member_id in group.members.keys() {
            group.cancel_timers(&mut env, member_id);
            classic.start_session(&mut env, member_id);
        }
        let unsettled = Trigger::new(RebalanceCause::Other, "the group was downgraded during a rebalance");
        if let Some(trigger) = trigger.or((!group.is_settled()).then_some(&unsettled)) {
            classic.prepare_stored_rebalance(&mut env, trigger);
        }
        self.install_classic_group(classic);
        true
    }

    fn install_classic_group(&mut self, mut classic: classic::Group) {
        let id = Arc::clone(&classic.id);
        if let Some(group) = self.modern.get(&id) {
            let key = TypedKey(group.group_type(), Key::Classic);
            self.group_writes.entry(Arc::clone(&id)).or_default().unwritten.insert(key);
        }
        self.supersede_modern_group(&id);
        classic.update_usage(&self.config.limits);
        self.groups.insert(id, classic);
    }
}

/// The consumer group with the members and partitions of a classic group, or why there is none.
fn upgraded(classic: &classic::Group, config: &GroupConfig) -> Result<ConsumerGroup, &'static str> {
    if !matches!(
        config.group_consumer_migration_policy,
        MigrationPolicy::Bidirectional | MigrationPolicy::Upgrade
    ) {
        return Err("online upgrade is disabled by group.consumer.migration.policy");
    } else if !classic.uses_consumer_protocol() {
        return Err("its members are not consumers");
    } else if config.group_consumer_max_size < classic.member_count() {
        return Err("it has more members than group.consumer.max.size");
    }
    let mut group = ConsumerGroup::new(Arc::clone(&classic.id));
    group.epoch = classic.generation.max(FIRST_EPOCH);
    group.assignment_epoch = group.epoch;
    let mut converted = Vec::with_capacity(classic.member_count());
    let mut taken = BTreeSet::new();
    for member in classic.members() {
        let selected = member.protocols.iter().find(|it| classic.protocol_name.as_ref() == Some(&it.name));
        let subscription = (selected.or(member.protocols.first()))
            .and_then(|protocol| read_subscription(&config.catalog, &protocol.metadata))
            .ok_or("a member's subscription is malformed")?;
        let assigned = read_assignment(&config.catalog, &member.assignment)?;
        taken.extend(assigned.iter().copied());
        converted.push((member, subscription, assigned));
    }
    for (member, subscription, mut assigned) in converted {
        // In a rebalance, a cooperative member keeps consuming partitions that no assignment lists.
        assigned.extend(subscription.owned.into_iter().filter(|partition| taken.insert(*partition)));
        let metadata = Metadata {
            instance_id: member.instance_id.clone(),
            rack_id: subscription.rack_id,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            topics: subscription.topics,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            classic: Some(ClassicMetadata {
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols.clone(),
            }),
            ..Metadata::default()
        };
        let current = Current {
            epoch: classic.generation,
            previous_epoch: classic.generation,
            assigned: assigned.iter().map(|partition| (*partition, classic.generation)).collect(),
            ..Current::default()
        };
        group.insert_member(&member.id, Member { metadata, target: by_topic(assigned), current });
    }
    group.refresh_topics(&config.catalog);
    // A static member that replaces itself raises no epoch, so an unfinished rebalance needs one here.
    let partition_count: i64 = group.topics.values().map(|(_, count)| i64::from(*count)).sum();
    if !classic.is(classic::State::Stable) || i64::try_from(taken.len()) != Ok(partition_count) {
        group.epoch = next_epoch(group.epoch);
    }
    let size_bytes = |key: &Key| {
        let encoded = TypedKey(GroupType::Consumer, key.clone()).encode(&group.id);
        Record { key: encoded, value: group.value_of(key) }.size_bytes()
    };
    if RECORD_BYTES_MAX < group.unwritten.keys.iter().map(size_bytes).sum() {
        return Err("its metadata does not fit in one batch; stop its members first");
    }
    Ok(group)
}

/// The Stable classic group with the members and partitions of a consumer group, if it may be converted.
fn downgraded(group: &ConsumerGroup, config: &GroupConfig, now: Now) -> Option<classic::Group> {
    let is_allowed = matches!(
        config.group_consumer_migration_policy,
        MigrationPolicy::Bidirectional | MigrationPolicy::Downgrade
    );
    let count = group.members.len();
    if !is_allowed || group.classic_count != count || !(1..=config.group_max_size).contains(&count) {
        return None;
    }
    let mut classic = classic::Group::new(Arc::clone(&group.id), Some(now.wall));
    classic.protocol_type = Some(CONSUMER_PROTOCOL_TYPE.to_owned());
    classic.generation = group.epoch;
    let members = group.members.iter().map(|(id, member)| classic_member(&config.catalog, id, member));
    for member in members.collect::<Option<Vec<_>>>()? {
        classic.add(member);
    }
    classic.protocol_name = Some(classic.select_protocol()?);
    let mut classic = classic.replayed(Vec::new());
    classic.record_load(now.monotonic);
    let records = group.tombstones().into_iter().chain(classic.current_record());
    (records.map(|record| record.size_bytes()).sum::<usize>() <= RECORD_BYTES_MAX).then_some(classic)
}

fn classic_member(catalog: &SharedCatalog, id: &Arc<str>, member: &Member) -> Option<classic::Member> {
    let ClassicMetadata { session_timeout_ms, protocols } = member.metadata.classic.clone()?;
    let subscription: &Bytes = &protocols.first()?.metadata;
    Some(classic::Member {
        id: Arc::clone(id),
        instance_id: member.metadata.instance_id.clone(),
        client_id: member.metadata.client_id.clone(),
        client_host: member.metadata.client_host.clone(),
        rebalance_timeout_ms: member.metadata.rebalance_timeout_ms,
        session_timeout_ms,
        assignment: write_assignment(catalog, subscription, member.current.partitions()),
        protocols,
        awaiting_join: None,
        awaiting_sync: None,
        is_new: false,
        has_contacted: true,
    })
}
