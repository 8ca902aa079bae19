//! The offset and replay checks, and the check that groups converge after the faults end.

use chronik_coordinator::GroupCoordinator;
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use chronik_types::MonotonicMs;

use super::client::{Client, Stage};
use super::requests::OneTopic;
use super::world::{PARTITION_COUNT, World};
use crate::harness::Simulation as _;

/// The time limit for a group to converge: two rebalance timeouts, plus the sessions of vanished members.
const SECONDS_MAX: u32 = 120;

fn all_offsets(coordinator: &GroupCoordinator, api_version: i16, group: &str) -> OffsetFetchResponseGroup {
    let request = OffsetFetchRequestGroup { group_id: group.to_owned(), topics: None, ..Default::default() };
    coordinator.offset_fetch(api_version, &request, false, &OneTopic)
}

impl World {
    pub(super) fn check_offsets(&mut self) -> Result<(), String> {
        let api_version = self.harness.rng.version(2, 10);
        for group in &self.groups {
            let response = all_offsets(&self.harness.coordinator, api_version, group);
            let found = response.topics.first().map_or(&[][..], |topic| &topic.partitions);
            for index in 0..i32::from(PARTITION_COUNT) {
                let partition = found.iter().find(|partition| partition.partition_index == index);
                let offset = partition.map_or(-1, |partition| partition.committed_offset);
                // A tombstone that was staged earlier can still delete an offset that a client commits after it.
                if offset == -1 && self.committed.deletions(group) > 0 {
                    self.fetched.forget(group);
                }
                self.fetched.check(group, index, offset)?;
            }
        }
        Ok(())
    }

    /// Commits all pending writes, and compares the coordinator with one that replays the log.
    pub(super) fn check_replay(&mut self) -> Result<(), String> {
        self.commit_all()?;
        let replica = self.harness.load_replica(Self::coordinator_seed(0))?;
        for group in &self.groups {
            let (ours, theirs) =
                (all_offsets(&self.harness.coordinator, 8, group), all_offsets(&replica, 8, group));
            if ours != theirs {
                return Err(format!("REPLAY: {group}: offsets {ours:?} are replayed as {theirs:?}"));
            }
            let ours = self.harness.coordinator.describe_group(5, group);
            let theirs = replica.describe_group(5, group);
            if ours.group_state == "Stable" && ours != theirs {
                return Err(format!("REPLAY: {group} {ours:?} is replayed as {theirs:?}"));
            }
        }
        Ok(())
    }

    /// Runs all clients until the groups converge, and checks the final state.
    pub(super) fn converge_and_check(&mut self) -> Result<(), String> {
        for client in &mut self.clients {
            client.paused_until = MonotonicMs(0);
        }
        for _ in 0..SECONDS_MAX {
            for _ in 0..2 {
                for index in 0..self.clients.len() {
                    self.tick(index)?;
                }
                self.commit_all()?;
            }
            self.advance(1_000)?;
            self.check_offsets()?;
            if self.groups.iter().all(|group| self.check_group_converged(group).is_ok()) {
                break;
            }
        }
        self.commit_all()?;
        for (id, (_, kind)) in &self.requests {
            let is_awaited = self.clients.iter().any(|client| client.awaited_request() == Some(*id));
            if !self.responses.contains_key(id) && !is_awaited {
                return Err(format!("RESPONSES: {id:?} got no response: {kind:?}"));
            }
        }
        for group in &self.groups {
            self.check_group_converged(group)?;
        }
        self.check_replay()
    }

    fn check_group_converged(&self, group: &str) -> Result<(), String> {
        let of_group: Vec<&Client> = self.clients.iter().filter(|client| client.group == group).collect();
        let members: Vec<&&Client> = of_group.iter().filter(|client| client.stage == Stage::Member).collect();
        let expected = of_group.len().min(self.harness.config.group_max_size);
        let state = self.harness.coordinator.describe_group(5, group).group_state;
        if state != "Stable" || members.len() != expected {
            let stages: Vec<_> = of_group.iter().map(|client| &client.stage).collect();
            return Err(format!(
                "LIVENESS: {group} is {state} with {} of {expected} members: {stages:?}",
                members.len()
            ));
        }
        let mut owned: Vec<i32> =
            members.iter().flat_map(|client| client.positions.keys().copied()).collect();
        owned.sort_unstable();
        if owned != (0..i32::from(PARTITION_COUNT)).collect::<Vec<_>>() {
            return Err(format!("LIVENESS: {group}: partitions {owned:?} are owned"));
        }
        Ok(())
    }
}
