//! Expiry of unused offsets (KIP-211), and of groups that have no members or offsets left.
//!
//! | Group | Offsets that expire | Counted from |
//! |---|---|---|
//! | empty, had members | all | when the group became empty |
//! | Stable, consumers with known subscriptions | those of unsubscribed topics | the commit |
//! | never had members | all | the commit |
//! | rebalancing, or subscriptions unreadable | none | |
//!
//! An offset with its own retention time (`OffsetCommit` up to version 4) uses that time instead. Offsets of a deleted
//! topic are removed immediately.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{Now, TimestampMs};

use crate::group::classic::{Group, State};
use crate::group::coordinator::GroupCoordinator;
use crate::group::env::Effects;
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
            let before = offsets.len();
            let mut has_no_offsets = true;
            for (topic, partition, committed, is_unstable) in self.offsets.of_group(&group.id) {
                let expired = !is_unstable
                    && !group.is_subscribed_to(topic)
                    && committed.is_some_and(|offset| {
                        is_expired(group, offset, now.wall, self.config.offsets_retention_ms)
                    });
                if expired {
                    let (group, topic) = (Arc::clone(&group.id), Arc::clone(topic));
                    offsets.push(OffsetKey { group, topic, partition });
                } else {
                    has_no_offsets = false;
                }
            }
            if before < offsets.len() {
                tracing::info!(group = %group.id, offsets = offsets.len() - before, "offsets have expired");
            }
            let is_unused = group.is(State::Empty) && group.is_unoccupied() && group.is_visible();
            if has_no_offsets && is_unused && group.tombstone_write.is_none() {
                groups.push(Arc::clone(&group.id));
            }
        }
        self.write_tombstones(now, offsets, groups, EXPIRY_BATCH_BYTES_MAX, fx);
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

fn is_expired(group: &Group, offset: &CommittedOffset, now: TimestampMs, retention_ms: i64) -> bool {
    let base = if group.protocol_type.is_none() {
        offset.commit_timestamp
    } else if group.is(State::Empty) {
        group.state_timestamp.unwrap_or(offset.commit_timestamp)
    } else if group.is(State::Stable) && group.uses_consumer_protocol() && group.knows_subscribed_topics() {
        offset.commit_timestamp
    } else {
        return false;
    };
    match offset.expire_timestamp {
        Some(expire_timestamp) => expire_timestamp <= now,
        None => now.get().saturating_sub(base.get()) >= retention_ms,
    }
}
