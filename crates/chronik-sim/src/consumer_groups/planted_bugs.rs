//! The bugs that tests plant in the simulated broker, by changing responses and records.

use chronik_coordinator::{Completion, Record, Response};
use chronik_protocol::messages::consumer_group_heartbeat_response::TopicPartitions;
use chronik_types::ErrorCode;

use super::request::Body;
use super::world::World;

/// The key prefixes of offsets, classic groups and current member assignments.
const OFFSET: [u8; 2] = [0, 1];
const CLASSIC_GROUP: [u8; 2] = [0, 2];
const CURRENT_ASSIGNMENT: [u8; 2] = [0, 8];

/// A bug that a test can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// A heartbeat response assigns a partition that its owner has not released.
    AssignUnreleased,
    /// A heartbeat response has an earlier member epoch.
    LowerMemberEpoch,
    /// Heartbeat responses omit the assigned partitions.
    OmitAssignment,
    /// Compaction removes the last record of a member's current assignment.
    CompactLiveRecord,
    /// A commit is rejected if the member's epoch has risen since it was sent.
    RejectEarlierEpoch,
    /// A commit with a stale epoch is acknowledged.
    AcceptStaleEpoch,
    /// The tombstone of a classic group removes its offsets from the log.
    LoseOffsetsInUpgrade,
    /// A `JoinGroup` that waits during a conversion gets no response.
    ForgetWaitingJoin,
    /// A response is sent twice.
    RespondTwice,
    /// Commits get no response.
    ForgetCommits,
}

impl World {
    /// The completions that the broker sends for one of the coordinator's.
    pub(super) fn with_planted_bug(&self, mut completion: Completion<Response>) -> Vec<Completion<Response>> {
        let Some((bug, open)) = self.bug.zip(self.open.get(&completion.request_id)) else {
            return vec![completion];
        };
        let stale = ErrorCode::StaleMemberEpoch.code();
        match (bug, &open.request.body, &mut completion.response) {
            (PlantedBug::AssignUnreleased, _, Response::ConsumerGroupHeartbeat(response)) => {
                let mut partitions = self.image.partitions();
                let taken =
                    partitions.find(|partition| self.owners(*partition).any(|at| at != open.request.client));
                if let Some((assignment, taken)) = response.assignment.as_mut().zip(taken) {
                    let topic = TopicPartitions { topic_id: taken.topic_id, partitions: vec![taken.index] };
                    assignment.topic_partitions.push(topic);
                }
            }
            (
                PlantedBug::LowerMemberEpoch,
                Body::ConsumerHeartbeat(request),
                Response::ConsumerGroupHeartbeat(response),
            ) if request.member_epoch > 1 => {
                response.member_epoch = request.member_epoch - 1;
            }
            (PlantedBug::OmitAssignment, _, Response::ConsumerGroupHeartbeat(response)) => {
                response.assignment = None;
            }
            (PlantedBug::RejectEarlierEpoch, Body::Commit(commit), Response::OffsetCommit(response))
                if self.observed.member_epoch(&commit.member_id) > Some(commit.epoch) =>
            {
                response.topics[0].partitions[0].error_code = stale;
            }
            (PlantedBug::AcceptStaleEpoch, _, Response::OffsetCommit(response))
                if open.must_be_rejected() && response.topics[0].partitions[0].error_code == stale =>
            {
                response.topics[0].partitions[0].error_code = 0;
            }
            (PlantedBug::ForgetWaitingJoin, Body::Join(_), _)
                if open.conversions < self.observed.conversions =>
            {
                return Vec::new();
            }
            (PlantedBug::ForgetCommits, Body::Commit(_), _) => return Vec::new(),
            (PlantedBug::RespondTwice, ..) => return vec![completion.clone(), completion],
            _ => {}
        }
        vec![completion]
    }

    /// Runs before `record` is added to the committed log.
    pub(super) fn plant_bug_in_log(&mut self, record: &Record) {
        let is_upgrade = record.key.starts_with(&CLASSIC_GROUP) && record.value.is_none();
        if self.bug == Some(PlantedBug::LoseOffsetsInUpgrade) && is_upgrade {
            self.harness.log.retain(|record| !record.key.starts_with(&OFFSET));
        }
    }

    /// Runs on the compacted log that FOLD replays.
    pub(super) fn plant_bug_in_compacted_log(&self, log: &mut Vec<Record>) {
        if self.bug == Some(PlantedBug::CompactLiveRecord)
            && let Some(at) = log.iter().rposition(|record| record.key.starts_with(&CURRENT_ASSIGNMENT))
        {
            log.remove(at);
        }
    }
}
