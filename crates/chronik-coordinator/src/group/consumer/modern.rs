//! A consumer group's side of the operations that all modern groups have.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::OffsetCommitRequest;
use chronik_types::{ErrorCode, Limit, MonotonicMs, TimestampMs};

use super::ConsumerGroup;
use super::member::{MemberState, NAME_BYTES};
use super::regexes::Resolution;
use crate::group::classic::ACTIVE_GROUP_BYTES;
use crate::group::config::QUIESCENT_AFTER_MS;
use crate::group::env::Env;
use crate::group::limits::GroupLimits;
use crate::group::modern::epochs::precedes;
use crate::group::modern::key::Key;
use crate::group::modern::{GroupType, ModernGroup, Unwritten};
use crate::group::records::ReplayError;
use crate::group::topics::Topics;

/// The memory of one partition in a target, in a current assignment and in the index of owners, in bytes.
const PARTITION_BYTES: usize = 160;

impl ModernGroup for ConsumerGroup {
    fn group_type(&self) -> GroupType {
        GroupType::Consumer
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
        for (id, member) in &self.members {
            self.start_session(env, id);
            if member.current.state == MemberState::Unrevoked && !member.current.revoking.is_empty() {
                self.start_rebalance_timer(env, id);
            }
        }
        self.update_usage(&env.config.limits);
    }

    fn update_usage(&mut self, limits: &GroupLimits) {
        let resolved: usize = self.resolutions.values().map(Resolution::memory_bytes).sum();
        let base = if self.is_empty() { 0 } else { ACTIVE_GROUP_BYTES };
        let other = base + resolved + NAME_BYTES * self.topics.len() + PARTITION_BYTES * self.holders.0.len();
        for (usage, limit, amount) in [
            (&mut self.count_usage, &limits.groups, Limit::count_of_id(&self.id)),
            (&mut self.bytes_usage, &limits.members, self.metadata_bytes + other as u64),
        ] {
            usage.attach(limit);
            usage.set(amount);
        }
    }

    /// An unresolved regex may match any topic.
    fn is_subscribed_to(&self, topic: &str) -> bool {
        let matches = |regex| self.resolutions.get(regex).is_none_or(|found| found.topics.contains(topic));
        self.named_topics.0.contains_key(topic) || self.regexes.0.keys().any(matches)
    }

    fn topics(&self) -> Vec<&str> {
        self.topics.keys().map(|name| &**name).collect()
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
        let regexes = self.resolutions.keys().cloned().map(Key::Regex);
        members.chain(regexes).chain([Key::TargetEpoch, Key::Epoch]).collect()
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
