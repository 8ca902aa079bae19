//! EPOCH: epochs never decrease, and member ≤ target ≤ group.
//!
//! A failover may lose epochs that no response has revealed. A conversion may restart the epochs.

use chronik_protocol::messages::consumer_group_describe_response::DescribedGroup;
use chronik_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use chronik_types::ErrorCode;

use super::OpenRequest;
use crate::consumer_groups::plan::GROUP;
use crate::consumer_groups::summary;
use crate::consumer_groups::world::World;
use crate::harness::error;

/// The consumer group after the last call to the coordinator.
#[derive(Default)]
pub(in crate::consumer_groups) struct Observed {
    /// `None` if the group is classic or does not exist.
    pub(super) group: Option<DescribedGroup>,
    /// The number of times that the group has become or ceased to be a consumer group.
    pub(in crate::consumer_groups) conversions: u64,
    /// The highest member epoch in a response since the last conversion.
    revealed_epoch: i32,
    /// Whether `group` comes from the previous coordinator.
    is_outdated: bool,
}

impl Observed {
    pub(in crate::consumer_groups) fn on_failover(&mut self) {
        self.is_outdated = true;
    }

    pub(in crate::consumer_groups) fn member_epoch(&self, member_id: &str) -> Option<i32> {
        let mut members = self.group.as_ref()?.members.iter();
        members.find(|member| member.member_id == member_id).map(|member| member.member_epoch)
    }

    fn is_followed_by(&self, next: &DescribedGroup) -> bool {
        let is_ordered = next.assignment_epoch <= next.group_epoch
            && next.members.iter().all(|member| member.member_epoch <= next.assignment_epoch);
        let has_advanced = |last: &DescribedGroup| {
            last.group_epoch <= next.group_epoch
                && last.assignment_epoch <= next.assignment_epoch
                && next.members.iter().all(|member| {
                    member.member_epoch <= 0
                        || self.member_epoch(&member.member_id) <= Some(member.member_epoch)
                })
        };
        is_ordered
            && self.revealed_epoch <= next.assignment_epoch
            && (self.is_outdated || self.group.as_ref().is_none_or(has_advanced))
    }
}

impl World {
    /// Checks the group after a call to the coordinator.
    pub(in crate::consumer_groups) fn observe_group(&mut self) -> Result<(), String> {
        let described = self.harness.coordinator.describe_consumer_group(GROUP);
        if error(described.error_code) == ErrorCode::NotCoordinator {
            return Ok(());
        }
        let observed = &mut self.observed;
        let is_consumer_group = described.error_code == 0;
        if observed.is_outdated || observed.group.as_ref() != is_consumer_group.then_some(&described) {
            self.harness.trace.record(format_args!("group: {}", summary::group(&described)));
        }
        let is_valid = if is_consumer_group {
            observed.is_followed_by(&described)
        } else {
            !observed.is_outdated || observed.revealed_epoch == 0
        };
        if !is_valid {
            let last = observed.group.as_ref().map_or_default(|group| summary::group(group).to_string());
            let (next, revealed) = (summary::group(&described), observed.revealed_epoch);
            return Err(format!("EPOCH: [{next}] follows [{last}] and a response with epoch {revealed}"));
        }
        let is_converted = is_consumer_group != observed.group.is_some();
        observed.group = is_consumer_group.then_some(described);
        observed.is_outdated = false;
        if !is_converted {
            return Ok(());
        }
        observed.conversions += 1;
        observed.revealed_epoch = 0;
        self.check_offsets(&self.harness.coordinator)
    }

    pub(super) fn check_response_epoch(
        &mut self,
        open: &OpenRequest,
        request: &ConsumerGroupHeartbeatRequest,
        response: &ConsumerGroupHeartbeatResponse,
    ) -> Result<(), String> {
        if response.error_code != 0 || request.member_epoch < 0 {
            return Ok(());
        }
        let epoch = response.member_epoch;
        if epoch < request.member_epoch.max(1) {
            return Err(format!("EPOCH: {} got epoch {epoch}", summary::request(&open.request)));
        }
        if open.conversions == self.observed.conversions {
            self.observed.revealed_epoch = self.observed.revealed_epoch.max(epoch);
        }
        Ok(())
    }
}
