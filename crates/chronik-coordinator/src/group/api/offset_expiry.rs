//! Expiry of unused offsets (KIP-211), and of groups that have no members or offsets left.
//!
//! | Group | Offsets that expire | Counted from |
//! |---|---|---|
//! | empty, had members | all | when the group became empty |
//! | Stable, consumers with known subscriptions | those of unsubscribed topics | the commit |
//! | never had members | all | the commit |
//! | rebalancing, or subscriptions unreadable | none | |
//! | consumer group or streams group, in any state | those of unsubscribed topics | the commit |
//!
//! An offset with its own retention time (`OffsetCommit` up to version 4) uses that time instead. Offsets of a deleted
//! topic are removed immediately. Share groups never expire.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{Now, TimestampMs};

use crate::group::classic::{Group, State};
use crate::group::coordinator::GroupCoordinator;
use crate::group::env::Effects;
use crate::group::modern::GroupType;
use crate::group::offsets::{CommittedOffset, OffsetKey};
use crate::group::timers::Timer;
use crate::runtime::EXPIRY_BATCH_BYTES_MAX;

impl GroupCoordinator {
    pub(crate) fn schedule_expiry(&mut self, now: Now) {
        let interval_ms = self.config.offsets_retention_check_interval_ms.max(1);
        self.timers.schedule(Timer::Expiry, now.monotonic.plus_ms(interval_ms));
    }

    /// Writes tombstones for expired offsets and groups.
    pub(crate) fn expire(&mut self, now: Now, fx: &mut Effects) {
        let mut offsets: Vec<OffsetKey> = Vec::new();
        let mut groups: Vec<Arc<str>> = Vec::new();
        for group in self.groups.values() {
            let unused_since = |topic: &str, offset: &CommittedOffset| {
                retention_start(group, offset).filter(|_| !group.is_subscribed_to(topic))
            };
            let has_no_offsets = self.collect_expired(now.wall, &group.id, unused_since, &mut offsets);
            let is_unused = group.is(State::Empty) && group.is_unoccupied() && group.is_visible();
            if has_no_offsets && is_unused && group.tombstone_write.is_none() {
                groups.push(Arc::clone(&group.id));
            }
        }
        let with_offsets = self.modern.iter().filter(|group| group.group_type() != GroupType::Share);
        for group in with_offsets.filter(|group| !self.has_uncommitted_changes(group.id())) {
            let unused_since = |topic: &str, offset: &CommittedOffset| {
                (!group.is_subscribed_to(topic)).then_some(offset.commit_timestamp)
            };
            let has_no_offsets = self.collect_expired(now.wall, group.id(), unused_since, &mut offsets);
            if has_no_offsets && group.is_empty() && group.unwritten().tombstone_write.is_none() {
                groups.push(Arc::clone(group.id()));
            }
        }
        self.write_tombstones(now, offsets, groups, EXPIRY_BATCH_BYTES_MAX, fx);
    }

    /// Adds a group's expired offsets to `expired`, and returns whether it has no others.
    fn collect_expired(
        &self,
        now: TimestampMs,
        id: &Arc<str>,
        unused_since: impl Fn(&str, &CommittedOffset) -> Option<TimestampMs>,
        expired: &mut Vec<OffsetKey>,
    ) -> bool {
        let (before, mut has_no_others) = (expired.len(), true);
        for (topic, partition, committed, is_unstable) in self.offsets.of_group(id) {
            let is_expired = |offset: &CommittedOffset| {
                unused_since(topic, offset).is_some_and(|since| match offset.expire_timestamp {
                    Some(expire_timestamp) => expire_timestamp <= now,
                    None => now.get().saturating_sub(since.get()) >= self.config.offsets_retention_ms(),
                })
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

/// The time from which the retention of a classic group's offset counts, or `None` if it does not expire now.
fn retention_start(group: &Group, offset: &CommittedOffset) -> Option<TimestampMs> {
    if group.protocol_type.is_none() {
        Some(offset.commit_timestamp)
    } else if group.is(State::Empty) {
        Some(group.state_timestamp.unwrap_or(offset.commit_timestamp))
    } else {
        let is_known =
            group.is(State::Stable) && group.uses_consumer_protocol() && group.knows_subscribed_topics();
        is_known.then_some(offset.commit_timestamp)
    }
}
