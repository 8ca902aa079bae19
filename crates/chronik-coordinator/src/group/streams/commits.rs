//! Checks that a member may commit or fetch offsets in the epoch that it names.

use std::sync::Arc;

use chronik_protocol::messages::OffsetCommitRequest;
use chronik_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use chronik_types::{ErrorCode, TopicId};

use super::StreamsGroup;
use crate::group::modern::ModernGroup as _;
use crate::group::modern::epochs::precedes;
use crate::group::topics::Topics;

/// The first `OffsetCommit` version with member epochs.
const MEMBER_EPOCH_VERSION: i16 = 9;

impl StreamsGroup {
    /// Validates the committer. `api_version` is that of `OffsetCommit`, or `None` in a transaction.
    ///
    /// An older epoch is valid for the inputs of tasks that the member has run since then (KIP-1251), so a commit may
    /// overlap a heartbeat. A former owner's commit is rejected.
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
        let current =
            &self.members.get(request.member_id.as_str()).ok_or(ErrorCode::UnknownMemberId)?.current;
        if api_version.is_some_and(|version| version < MEMBER_EPOCH_VERSION) {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let runs_all = |topic: &OffsetCommitRequestTopic| {
            let is_named = topic.topic_id == TopicId::ZERO;
            let topic_id = if is_named { topics.id_of(&topic.name) } else { Some(topic.topic_id) };
            // Unknown topics get their own errors.
            let Some(name) = topic_id.and_then(|id| topics.name_of(id)) else { return true };
            let Some(reader) = self.topology.as_ref().and_then(|it| it.reader_of(&name)) else {
                return false;
            };
            let subtopology: Arc<str> = reader.subtopology_id.as_str().into();
            topic.partitions.iter().all(|partition| {
                let task = (Arc::clone(&subtopology), partition.partition_index);
                current.active_since(&task).is_some_and(|since| !precedes(epoch, since))
            })
        };
        if epoch == current.epoch || precedes(epoch, current.epoch) && request.topics.iter().all(runs_all) {
            Ok(())
        } else {
            Err(ErrorCode::StaleMemberEpoch)
        }
    }

    /// Validates the sender of an `OffsetFetch`. Tools name no member.
    pub(super) fn check_fetcher(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let member = member_id.and_then(|id| self.members.get(id)).ok_or(ErrorCode::UnknownMemberId)?;
        if epoch == member.current.epoch { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
    }
}
