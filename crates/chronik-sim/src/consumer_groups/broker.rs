//! The broker around the coordinator: it passes on requests, and appends, commits and fails writes.

use std::collections::VecDeque;

use chronik_coordinator::{Coordinator as _, Effects, ResolvedRegex, Response, Write};
use chronik_protocol::messages::OffsetCommitRequest;
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_types::TopicId;

use super::plan::GROUP;
use super::request::{Body, Commit, Request};
use super::summary;
use super::topics::{Image, is_match};
use super::world::World;
use crate::harness::{APPEND_ERRORS, Simulation as _, request_context};

/// The first version of `OffsetCommit` that identifies topics by id.
const IDS_IN_COMMIT: i16 = 10;

impl World {
    /// Passes a request to the coordinator.
    pub(super) fn handle(&mut self, request: Request) -> Result<(), String> {
        self.harness.trace.record(format_args!("{}", summary::request(&request)));
        let (now, image) = (self.harness.clock.now(), &self.image);
        let context = request_context(request.id, request.api_version, 0);
        let coordinator = &mut self.harness.coordinator;
        self.arrival_count += 1;
        let effects = match &request.body {
            Body::ConsumerHeartbeat(body) => {
                let claimed = coordinator.claim_regex(now, body, image.names_changed_at);
                coordinator.consumer_group_heartbeat(
                    now,
                    &context,
                    body,
                    claimed.map(|regex| resolve(regex, image)),
                )
            }
            Body::Join(body) => coordinator.join_group(now, &context, body),
            Body::Sync(body) => coordinator.sync_group(now, &context, body),
            Body::Heartbeat(body) => coordinator.heartbeat(now, &context, body),
            Body::Leave(body) => coordinator.leave_group(now, &context, body),
            Body::Commit(commit) => {
                let body = offset_commit(commit, request.api_version, self.arrival_count);
                coordinator.offset_commit(now, &context, &body, image)
            }
        };
        self.observe_group()?;
        self.open_request(request);
        self.execute(effects)
    }

    /// Sends the responses, and appends the writes in the order of their ids.
    pub(super) fn execute(&mut self, effects: Effects<Response>) -> Result<(), String> {
        let mut queue = VecDeque::from([effects]);
        while let Some(effects) = queue.pop_front() {
            for write in effects.writes {
                self.harness.trace.record(format_args!("{}", summary::write(&write)));
                if self.harness.injects_fault(self.plan.early_failure_percent) {
                    queue.push_back(self.fail(&write));
                    self.observe_group()?;
                } else {
                    self.harness.appended.push_back(write);
                }
            }
            for completion in effects.completions {
                self.on_response(completion)?;
            }
        }
        Ok(())
    }

    /// Commits the first `count` appended writes. Some fail instead, which does not affect the later ones.
    pub(super) fn commit_writes(&mut self, count: usize) -> Result<(), String> {
        for _ in 0..count {
            let Some(write) = self.harness.appended.pop_front() else { break };
            let effects = if self.harness.injects_fault(self.plan.late_failure_percent) {
                self.fail(&write)
            } else {
                self.harness.trace.record(format_args!("write {} is committed", write.id.0));
                let first_offset = self.harness.end_offset();
                self.persist(&write)?;
                self.harness.coordinator.committed(self.harness.clock.now(), write.id, first_offset)
            };
            self.apply_effects(effects)?;
        }
        Ok(())
    }

    fn fail(&mut self, write: &Write) -> Effects<Response> {
        let error = APPEND_ERRORS[self.harness.rng.index(APPEND_ERRORS.len())];
        self.harness.trace.record(format_args!("write {} fails: {error}", write.id.0));
        self.has_failed_write = true;
        self.harness.coordinator.failed(self.harness.clock.now(), write.id, error)
    }
}

fn resolve(regex: String, image: &Image) -> ResolvedRegex {
    let topics =
        image.topics.keys().filter(|name| is_match(&regex, name)).map(|&name| name.to_owned()).collect();
    ResolvedRegex { regex, topics, version: image.version }
}

fn offset_commit(commit: &Commit, api_version: i16, offset: i64) -> OffsetCommitRequest {
    let by_id = api_version >= IDS_IN_COMMIT;
    OffsetCommitRequest {
        group_id: GROUP.to_owned(),
        generation_id_or_member_epoch: commit.epoch,
        member_id: commit.member_id.clone(),
        group_instance_id: commit.instance_id.clone(),
        retention_time_ms: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: if by_id { String::new() } else { commit.partition.topic().to_owned() },
            topic_id: if by_id { commit.partition.topic_id } else { TopicId::ZERO },
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: commit.partition.index,
                committed_offset: offset,
                ..Default::default()
            }],
        }],
    }
}
