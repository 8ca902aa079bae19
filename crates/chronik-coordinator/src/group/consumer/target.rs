//! The group epoch, and the target assignment that follows it.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_config::Assignor;
use chronik_types::TopicId;
use chronik_types::log_event::RebalanceCause;

use super::ConsumerGroup;
use super::member::Metadata;
use crate::group::assignor::{Subscriber, assign};
use crate::group::catalog::SharedCatalog;
use crate::group::config::GroupConfig;
use crate::group::env::Env;
use crate::group::modern::epochs::{next_epoch, precedes};
use crate::group::modern::key::Key;
use crate::group::modern::metadata_hash::metadata_hash;
use crate::group::modern::{GroupType, ModernGroup as _};
use crate::group::rebalance::Trigger;

impl ConsumerGroup {
    /// Raises the group epoch if there is a `trigger`, or if a subscribed topic has changed.
    pub(super) fn update_epoch(&mut self, env: &mut Env<'_>, trigger: Option<Trigger>) {
        self.drop_unused_resolutions();
        let topics_changed = self.refresh_topics(&env.config.catalog);
        let changed =
            || Trigger::new(RebalanceCause::Other, "subscribed topics were created, deleted or extended");
        let Some(trigger) = trigger.or_else(|| topics_changed.then(changed)) else { return };
        trigger.announce(env, &self.id, self.state_name(), self.epoch, self.members.len());
        self.epoch = next_epoch(self.epoch);
        self.rebalanced_at = env.now.monotonic;
        self.unwritten.keys.insert(Key::Epoch);
        if self.is_empty() {
            // There is nothing to assign, and the next member does not wait for the assignment interval.
            (self.assignment_epoch, self.assigned_at) = (self.epoch, None);
            // The retention of the group's offsets counts from here.
            self.assignment_timestamp = env.now.wall.get();
            self.unwritten.keys.insert(Key::TargetEpoch);
        }
    }

    /// Looks up the subscribed topics if they may have changed. Returns whether their hash has.
    pub(super) fn refresh_topics(&mut self, catalog: &SharedCatalog) -> bool {
        let version = catalog.version();
        if self.topics_version.replace(version) == Some(version) {
            return false;
        }
        let matched = self.resolutions.values().flat_map(|resolution| &resolution.topics);
        let names = self.named_topics.0.keys().chain(matched);
        let topics: BTreeMap<_, _> =
            names.filter_map(|name| Some((Arc::clone(name), catalog.topic(name)?))).collect();
        if topics == self.topics && !topics.is_empty() {
            return false;
        }
        let hash = metadata_hash(&topics);
        self.topics = topics;
        std::mem::replace(&mut self.metadata_hash, hash) != hash
    }

    /// The ids of the existing topics that a member subscribes to, sorted.
    pub(super) fn subscribed_ids(&self, metadata: &Metadata) -> Vec<TopicId> {
        let resolution = metadata.regex.as_ref().and_then(|regex| self.resolutions.get(regex));
        let names = metadata.topics.iter().chain(resolution.into_iter().flat_map(|found| &found.topics));
        let mut ids: Vec<_> = names.filter_map(|name| Some(self.topics.get(name)?.0)).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// The enabled assignor that most members name. Ties go to the first in `group.consumer.assignors`.
    pub(crate) fn assignor(&self, config: &GroupConfig) -> Assignor {
        let enabled = config.group_consumer_assignors.iter().rev().copied();
        enabled.max_by_key(|assignor| self.assignors.0.get(assignor.name())).unwrap_or(Assignor::Uniform)
    }

    /// Computes the targets for the group epoch, unless they exist or the last ones are too recent.
    pub(super) fn update_targets(&mut self, env: &Env<'_>) {
        let timing = || env.config.timing_of(GroupType::Consumer, &self.id);
        if !precedes(self.assignment_epoch, self.epoch)
            || !timing().may_assign(env.now.monotonic, self.assigned_at, self.members.len())
        {
            return;
        }
        // Neighbours usually have the same subscription, which is then resolved once.
        let mut subscriptions: Vec<(&Metadata, Arc<[TopicId]>)> = Vec::with_capacity(self.members.len());
        for metadata in self.members.values().map(|member| &member.metadata) {
            let same = subscriptions
                .last()
                .filter(|(last, _)| (&last.topics, &last.regex) == (&metadata.topics, &metadata.regex));
            let ids = same.map_or_else(|| self.subscribed_ids(metadata).into(), |(_, ids)| Arc::clone(ids));
            subscriptions.push((metadata, ids));
        }
        let subscribers: Vec<_> = (self.members.iter().zip(&subscriptions))
            .map(|((member_id, member), (_, topics))| Subscriber {
                member_id,
                instance_id: member.metadata.instance_id.as_deref(),
                topics,
                target: &member.target,
            })
            .collect();
        let targets =
            assign(self.assignor(env.config), &subscribers, &self.topics.values().copied().collect());
        for (id, target) in self.members.keys().cloned().collect::<Vec<_>>().iter().zip(targets) {
            self.set_target(id, target);
        }
        self.assignment_epoch = self.epoch;
        (self.assigned_at, self.assignment_timestamp) = (Some(env.now.monotonic), env.now.wall.get());
        self.unwritten.keys.insert(Key::TargetEpoch);
    }
}
