//! The checks of every response.

use chronik_coordinator::{Completion, Response};
use chronik_protocol::messages::{DeleteGroupsResponseV3, Message};
use chronik_protocol::wire::Writer;
use chronik_types::ErrorCode;

use super::client::Stage;
use super::requests::RequestKind;
use super::world::{PlantedBug, World};
use crate::harness::error;

impl World {
    pub(super) fn check_response(&mut self, completion: Completion<Response>) -> Result<(), String> {
        let Completion { request_id, mut response } = completion;
        let Some((api_version, kind)) = self.requests.get(&request_id).cloned() else {
            return Err(format!("RESPONSES: response to the unknown request {request_id:?}"));
        };
        if matches!(kind, RequestKind::Heartbeat { .. }) && self.bug == Some(PlantedBug::ForgetHeartbeats) {
            return Ok(());
        }
        if let Response::JoinGroup(join) = &mut response {
            if self.bug == Some(PlantedBug::WrongLeader) && join.leader != join.member_id {
                join.leader.push('x');
            }
            if self.bug == Some(PlantedBug::StaleGeneration) && join.generation_id > 2 {
                join.generation_id -= 2;
            }
        }
        let version = if self.bug == Some(PlantedBug::WrongResponseVersion) { 99 } else { api_version };
        check_encoding(&response, version)?;
        self.harness.trace.record(format_args!("response {}: {response:?}", request_id.0));
        let times = if self.bug == Some(PlantedBug::RespondTwice) { 2 } else { 1 };
        for _ in 0..times {
            if self.responses.insert(request_id, response.clone()).is_some() {
                return Err(format!("RESPONSES: {request_id:?} got two responses: {kind:?}"));
            }
        }
        self.check_content(&kind, &response)
    }

    fn check_content(&mut self, kind: &RequestKind, response: &Response) -> Result<(), String> {
        match (kind, response) {
            (RequestKind::Join { group, is_replacement }, Response::JoinGroup(response)) => {
                if *is_replacement {
                    self.generations.replaced(group);
                }
                if response.error_code != 0 {
                    return Ok(());
                }
                let deletions = self.committed.deletions(group);
                let last_in_log = self.committed.last_generation(group);
                let generation = response.generation_id;
                self.generation_order.check(
                    self.harness.incarnation,
                    deletions,
                    group,
                    generation,
                    last_in_log,
                )?;
                self.generations.check(self.harness.incarnation, deletions, group, response)
            }
            (RequestKind::Sync { group, generation, member, owner }, Response::SyncGroup(response)) => {
                if response.error_code != 0 {
                    return Ok(());
                }
                self.committed.check_assignment(group, *generation, member, &response.assignment)?;
                let deletions = self.committed.deletions(group);
                self.owners.check(group, deletions, *generation, owner, &response.assignment)
            }
            (
                RequestKind::Commit { group, generation, partition, offset, client },
                Response::OffsetCommit(response),
            ) => {
                let error = error(response.topics[0].partitions[0].error_code);
                if error == ErrorCode::None {
                    return self.committed.check_offset(group, *partition, *offset);
                }
                // After a failed write, the client just commits its next position.
                if !matches!(error, ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator) {
                    self.deliver_error(*client, *generation, error);
                }
                Ok(())
            }
            (RequestKind::Heartbeat { client, generation }, Response::Heartbeat(response)) => {
                let error = error(response.error_code);
                if !matches!(error, ErrorCode::None | ErrorCode::NotCoordinator) {
                    self.deliver_error(*client, *generation, error);
                }
                Ok(())
            }
            (RequestKind::Leave, Response::LeaveGroup(_)) => Ok(()),
            (RequestKind::Delete { group }, Response::DeleteGroups(results)) => {
                if results[0].error_code == 0 && self.committed.deletions(group) == 0 {
                    return Err(format!(
                        "GROUP-1: the deletion of {group} was acknowledged, but is not in the log"
                    ));
                }
                Ok(())
            }
            (kind, response) => Err(format!("RESPONSES: {kind:?} got the response {response:?}")),
        }
    }

    /// Passes an error to a client, if it is still a member of the generation in which it sent the request.
    fn deliver_error(&mut self, client: usize, generation: i32, error: ErrorCode) {
        let client = &mut self.clients[client];
        if client.stage == Stage::Member && client.generation == generation {
            client.on_error(error);
        }
    }
}

/// Checks that a response can be encoded in the version of its request.
fn check_encoding(response: &Response, api_version: i16) -> Result<(), String> {
    let mut writer = Writer::new();
    let written = match response {
        Response::JoinGroup(response) => response.encode(&mut writer, api_version),
        Response::SyncGroup(response) => response.encode(&mut writer, api_version),
        Response::Heartbeat(response) => response.encode(&mut writer, api_version),
        Response::ConsumerGroupHeartbeat(response) => response.encode(&mut writer, api_version),
        Response::ShareGroupHeartbeat(response) => response.encode(&mut writer, api_version),
        Response::StreamsGroupHeartbeat(response) => response.encode(&mut writer, api_version),
        Response::AlterShareGroupOffsets(response) => response.encode(&mut writer, api_version),
        Response::DeleteShareGroupOffsets(response) => response.encode(&mut writer, api_version),
        Response::LeaveGroup(response) => response.encode(&mut writer, api_version),
        Response::OffsetCommit(response) => response.encode(&mut writer, api_version),
        Response::TxnOffsetCommit(response) => response.encode(&mut writer, api_version),
        Response::Ended(_) | Response::Superseded => Ok(()),
        Response::OffsetDelete(response) => response.encode(&mut writer, api_version),
        Response::DeleteGroups(results) => {
            DeleteGroupsResponseV3 { results: results.clone(), ..Default::default() }
                .encode(&mut writer, api_version)
        }
    };
    written.map_err(|error| format!("WIRE: {error} in version {api_version}: {response:?}"))
}
