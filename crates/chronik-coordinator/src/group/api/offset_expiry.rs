//! Expiry of unused offsets (KIP-211), and of groups that have no members or offsets left.
//!
//! An offset expires a full retention after its last use: its commit, or the end of the group's subscription to its topic,
//! whichever is later. For a group without members, the time at which it became empty counts too. No offset expires while a
//! classic group rebalances, or if the subscriptions of its members are unreadable.
//!
//! The end of a subscription is not stored. It always causes a rebalance, so a new coordinator counts from the group's last
//! rebalance, which may be later but not earlier (ADR 108).
//!
//! An offset with its own retention time (`OffsetCommit` up to version 4) uses that instead of the broker's. Offsets of a
//! deleted topic are removed immediately. Share groups never expire.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{Now, TimestampMs};

use crate::group::classic::{Group, State};
use crate::group::coordinator::GroupCoordinator;
use crate::group::env::Effects;
use crate::group::modern::{GroupType, ModernGroup};
use crate::group::offsets::{CommittedOffset, OffsetKey, Subscription};
use crate::group::timers::Timer;
use crate::runtime::EXPIRY_BATCH_BYTES_MAX;

impl GroupCoordinator {
    pub(crate) fn schedule_expiry(&mut self, now: Now) {
        let interval_ms = self.config.offsets_retention_check_interval_ms.max(1);
        self.timers.schedule(Timer::Expiry, now.monotonic.plus_ms(interval_ms));
    }

    /// Records which subscriptions of a group have ended. Call this after each change to its members or their topics.
    pub(crate) fn track_subscriptions(&mut self, now: Now, id: &str) {
        let (classic, modern) = (self.groups.get(id), self.modern.get(id));
        let rebalanced_at = match classic {
            Some(group) => group.state_timestamp.unwrap_or(TimestampMs::NONE),
            None => modern.and_then(ModernGroup::assignment_timestamp).unwrap_or(now.wall),
        };
        let is_empty =
            classic.is_some_and(|it| it.is(State::Empty)) || modern.is_some_and(ModernGroup::is_empty);
        for (topic, subscription) in self.offsets.subscriptions_mut(id) {
            if classic.is_some_and(|it| it.is_subscribed_to(topic))
                || modern.is_some_and(|it| it.is_subscribed_to(topic))
            {
                *subscription = Subscription::Possible;
            } else if is_empty || *subscription == Subscription::Possible {
                *subscription = Subscription::Ended(rebalanced_at);
            }
        }
    }

    /// Writes tombstones for expired offsets and groups.
    pub(crate) fn expire(&mut self, now: Now, fx: &mut Effects) {
        for id in self.offsets.group_ids() {
            self.track_subscriptions(now, &id);
        }
        let mut offsets: Vec<OffsetKey> = Vec::new();
        let mut groups: Vec<Arc<str>> = Vec::new();
        for group in self.groups.values().filter(|group| has_known_subscriptions(group)) {
            let has_no_offsets = self.collect_expired(now.wall, &group.id, &mut offsets);
            let is_unused = group.is(State::Empty) && group.is_unoccupied() && group.is_visible();
            if has_no_offsets && is_unused && group.tombstone_write.is_none() {
                groups.push(Arc::clone(&group.id));
            }
        }
        let with_offsets = self.modern.iter().filter(|group| group.group_type() != GroupType::Share);
        for group in with_offsets.filter(|group| !self.has_uncommitted_changes(group.id())) {
            let has_no_offsets = self.collect_expired(now.wall, group.id(), &mut offsets);
            // A member that returns to a deleted group gets `GROUP_ID_NOT_FOUND`, which is fatal for it.
            let retention_ms = self.config.offsets_retention_ms();
            let unwritten = group.unwritten();
            let may_return = unwritten
                .timed_out_at
                .is_some_and(|at| now.wall.get().saturating_sub(at.get()) < retention_ms);
            if has_no_offsets && group.is_empty() && !may_return && unwritten.tombstone_write.is_none() {
                groups.push(Arc::clone(group.id()));
            }
        }
        self.write_tombstones(now, offsets, groups, EXPIRY_BATCH_BYTES_MAX, fx);
    }

    /// Adds a group's expired offsets to `expired`, and returns whether it has no others.
    fn collect_expired(&self, now: TimestampMs, id: &Arc<str>, expired: &mut Vec<OffsetKey>) -> bool {
        let (before, mut has_no_others) = (expired.len(), true);
        for (topic, partition, committed, is_unstable) in self.offsets.of_group(id) {
            let is_expired = |offset: &CommittedOffset| {
                let Some(Subscription::Ended(ended_at)) = self.offsets.subscription(id, topic) else {
                    return false;
                };
                let committed_at = offset.commit_timestamp.get();
                let own_retention_ms =
                    offset.expire_timestamp.map(|at| at.get().saturating_sub(committed_at));
                let unused_ms = now.get().saturating_sub(committed_at.max(ended_at.get()));
                own_retention_ms.unwrap_or(self.config.offsets_retention_ms()) <= unused_ms
            };
            if !is_unstable && committed.is_some_and(is_expired) {
                expired.push(OffsetKey { group: Arc::clone(id), topic: Arc::clone(topic), partition });
            } else {
                has_no_others = false;
            }
        }
        if before < expired.len() {
            tracing::info!(group = %id, offsets = expired.len() - before, "offsets have expired");
        }
        has_no_others
    }

    /// Writes tombstones for the offsets of deleted topics.
    pub(crate) fn delete_offsets_of_topics(&mut self, now: Now, names: &BTreeSet<String>, fx: &mut Effects) {
        let offsets: Vec<OffsetKey> = self.offsets.keys().filter(|key| names.contains(&*key.topic)).collect();
        if !offsets.is_empty() {
            tracing::info!(topics = ?names, offsets = offsets.len(), "deleting offsets of deleted topics");
        }
        self.write_tombstones(now, offsets, Vec::new(), EXPIRY_BATCH_BYTES_MAX, fx);
    }
}

/// Whether the coordinator knows which topics the members of a classic group consume.
fn has_known_subscriptions(group: &Group) -> bool {
    group.is(State::Empty) || group.is(State::Stable) && group.knows_subscribed_topics()
}
