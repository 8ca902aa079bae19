//! A streams group's side of the operations that all modern groups have.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::OffsetCommitRequest;
use chronik_types::{ErrorCode, Limit, MonotonicMs, TimestampMs};

use super::StreamsGroup;
use super::topology::Topology;
use crate::group::classic::ACTIVE_GROUP_BYTES;
use crate::group::config::QUIESCENT_AFTER_MS;
use crate::group::env::Env;
use crate::group::limits::GroupLimits;
use crate::group::modern::epochs::precedes;
use crate::group::modern::key::Key;
use crate::group::modern::{GroupType, ModernGroup, Unwritten};
use crate::group::records::ReplayError;
use crate::group::topics::Topics;

/// The memory of one active or standby task in a target, in a current assignment and in the indexes, in bytes.
pub(super) const TASK_BYTES: usize = 280;

impl ModernGroup for StreamsGroup {
    fn group_type(&self) -> GroupType {
        GroupType::Streams
    }

    fn id(&self) -> &Arc<str> {
        &self.id
    }

    fn member_count(&self) -> usize {
        self.members.len()
    }

    fn state_name(&self) -> &'static str {
        if self.is_empty() {
            "Empty"
        } else if self.topology.as_ref().is_none_or(|it| it.record.epoch != self.validated_topology_epoch) {
            "NotReady"
        } else if precedes(self.assignment_epoch, self.epoch) {
            "Assigning"
        } else if self.is_settled() {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    fn is_quiescent(&self, now: MonotonicMs) -> bool {
        self.is_empty() || QUIESCENT_AFTER_MS <= now.since_ms(self.rebalanced_at) && self.is_settled()
    }

    fn start(&mut self, env: &mut Env<'_>) {
        self.rebalanced_at = env.now.monotonic;
        self.refresh_layout(&env.config.catalog);
        // Members have endpoint epochs from the previous coordinator. Starting from the clock avoids repeating them.
        self.endpoint_epoch = i32::try_from(env.now.wall.get().rem_euclid(i32::MAX.into())).unwrap_or(0);
        let timing = env.config.timing_of(GroupType::Streams, &self.id);
        for (id, member) in &self.members {
            self.start_session(env, &timing, id);
            if !member.current.revoking.is_empty() {
                self.start_rebalance_timer(env, id);
            }
        }
        self.update_usage(&env.config.limits);
    }

    fn update_usage(&mut self, limits: &GroupLimits) {
        // Tasks count before they are assigned, so that groups in their initial delay cannot exceed the limit together.
        let task_count = self.process_holders.0.len().max(self.layout.active_task_count);
        let base = if self.is_empty() { 0 } else { ACTIVE_GROUP_BYTES + TASK_BYTES * task_count };
        let topology = self.topology.as_ref().map_or(0, Topology::memory_bytes);
        let other = base + topology;
        for (usage, limit, amount) in [
            (&mut self.count_usage, &limits.groups, Limit::count_of_id(&self.id)),
            (&mut self.bytes_usage, &limits.members, self.member_bytes + other as u64),
        ] {
            usage.attach(limit);
            usage.set(amount);
        }
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        !self.is_empty() && self.topology.as_ref().is_some_and(|it| it.reader_of(topic).is_some())
    }

    fn topics(&self) -> Vec<&str> {
        self.topology.iter().flat_map(Topology::input_topics).collect()
    }

    fn assignment_timestamp(&self) -> Option<TimestampMs> {
        (self.assignment_epoch == self.epoch).then_some(TimestampMs(self.assignment_timestamp))
    }

    fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        api_version: Option<i16>,
        topics: &dyn Topics,
    ) -> Result<(), ErrorCode> {
        self.check_committer(request, api_version, topics)
    }

    fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        self.check_fetcher(member_id, epoch)
    }

    fn unwritten(&self) -> &Unwritten {
        &self.unwritten
    }

    fn unwritten_mut(&mut self) -> &mut Unwritten {
        &mut self.unwritten
    }

    fn keys(&self) -> BTreeSet<Key> {
        let members = self.members.keys().flat_map(Key::of_member);
        members.chain([Key::TargetEpoch, Key::Topics, Key::Epoch]).collect()
    }

    fn value_of(&self, key: &Key) -> Option<Bytes> {
        self.encode_value(key)
    }

    fn replay_value(&mut self, key: &Key, value: &Bytes) -> Result<(), ReplayError> {
        self.apply_value(key, value)
    }

    fn replay_tombstone(&mut self, key: &Key) {
        self.apply_tombstone(key);
    }
}
