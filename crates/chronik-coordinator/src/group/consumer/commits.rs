//! Checks that a member may commit or fetch offsets in the epoch that it names.

use chronik_protocol::messages::OffsetCommitRequest;
use chronik_types::{ErrorCode, TopicId};

use super::ConsumerGroup;
use super::member::Member;
use crate::group::modern::ModernGroup as _;
use crate::group::modern::epochs::precedes;
use crate::group::topics::Topics;

/// The first `OffsetCommit` version with member epochs.
const MEMBER_EPOCH_VERSION: i16 = 9;

impl ConsumerGroup {
    /// Validates the committer. `api_version` is that of `OffsetCommit`, or `None` in a transaction.
    ///
    /// An older epoch is valid for partitions that the member has held since then (KIP-1251), so a commit may overlap a
    /// heartbeat. A former owner's commit is rejected.
    pub(super) fn check_committer(
        &self,
        request: &OffsetCommitRequest,
        api_version: Option<i16>,
        topics: &dyn Topics,
    ) -> Result<(), ErrorCode> {
        let epoch = request.generation_id_or_member_epoch;
        let names_member = epoch >= 0 || !request.member_id.is_empty() || request.group_instance_id.is_some();
        if epoch < 0 && self.is_empty() || api_version.is_none() && !names_member {
            return Ok(());
        }
        let member = self.members.get(request.member_id.as_str()).ok_or(ErrorCode::UnknownMemberId)?;
        if member.metadata.classic.is_none()
            && api_version.is_some_and(|version| version < MEMBER_EPOCH_VERSION)
        {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let current = &member.current;
        // Unknown topics get their own errors.
        let holds_all = || {
            request.topics.iter().all(|topic| {
                let is_named = topic.topic_id == TopicId::ZERO;
                let known_id = || topics.name_of(topic.topic_id).map(|_| topic.topic_id);
                (if is_named { topics.id_of(&topic.name) } else { known_id() }).is_none_or(|topic_id| {
                    topic.partitions.iter().all(|partition| {
                        let key = (topic_id, partition.partition_index);
                        current
                            .assigned
                            .get(&key)
                            .or(current.revoking.get(&key))
                            .is_some_and(|since| !precedes(epoch, *since))
                    })
                })
            })
        };
        if epoch == current.epoch || precedes(epoch, current.epoch) && holds_all() {
            Ok(())
        } else {
            Err(stale_epoch(member))
        }
    }

    /// Validates the sender of an `OffsetFetch`. Tools name no member.
    pub(super) fn check_fetcher(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let member = member_id.and_then(|id| self.members.get(id)).ok_or(ErrorCode::UnknownMemberId)?;
        if epoch == member.current.epoch { Ok(()) } else { Err(stale_epoch(member)) }
    }
}

fn stale_epoch(member: &Member) -> ErrorCode {
    if member.metadata.classic.is_some() { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch }
}
