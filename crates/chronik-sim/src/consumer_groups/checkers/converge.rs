//! CONVERGE: after the faults end, the group is `Stable`, and each client consumes exactly its target.
//!
//! A group with only classic members is downgraded if the policy allows it.

use std::collections::BTreeSet;

use chronik_config::MigrationPolicy;
use chronik_types::MonotonicMs;

use super::described_partitions;
use crate::consumer_groups::clients::Client;
use crate::consumer_groups::plan::GROUP;
use crate::consumer_groups::summary;
use crate::consumer_groups::world::World;
use crate::harness::Simulation as _;

/// The time limit: a session timeout (10 s), a rebalance timeout (15 s), the longest assignment interval (3 s), a regex
/// refresh (10 s), and a few rounds of requests.
const SECONDS_MAX: u32 = 45;

impl World {
    /// Runs the clients until the group has converged. Some of the stopped clients never return.
    pub(in crate::consumer_groups) fn converge(&mut self) -> Result<(), String> {
        while !self.delayed.is_empty() {
            self.deliver_delayed()?;
        }
        let mut active = Vec::new();
        for (index, client) in self.clients.iter_mut().enumerate() {
            (client.paused_until, client.hangs_until) = (MonotonicMs(0), MonotonicMs(0));
            if index == 0 || client.is_running() || self.harness.rng.chance(50) {
                active.push(index);
            }
        }
        for _ in 0..SECONDS_MAX {
            for index in active.repeat(2) {
                self.tick(index)?;
                self.commit_all()?;
            }
            if self.check_converged(&active).is_ok() {
                return Ok(());
            }
            self.advance(1_000)?;
        }
        self.settle()?;
        self.check_converged(&active).map_err(|problem| format!("CONVERGE: {problem}"))
    }

    fn check_converged(&self, active: &[usize]) -> Result<(), String> {
        let clients: Vec<&Client> = active.iter().map(|index| &self.clients[*index]).collect();
        let (state, members) = self.state_and_members();
        let expected: BTreeSet<String> = clients.iter().map(|client| client.member.id.clone()).collect();
        if state != "Stable" || members != expected {
            return Err(format!("the group is {state} with {members:?}, and the clients are {expected:?}"));
        }
        for partition in self.image.partitions() {
            let subscribes = |client: &&Client| client.member.subscription.includes(partition.topic());
            let owns = |client: &&Client| client.member.ownership.acquisition(partition).is_some();
            let owners: Vec<&Client> = clients.iter().copied().filter(owns).collect();
            if owners.len() != usize::from(clients.iter().any(subscribes)) || !owners.iter().all(subscribes) {
                let owners: Vec<&String> = owners.iter().map(|client| &client.member.id).collect();
                return Err(format!("the owners of {partition:?} are {owners:?}"));
            }
        }
        self.check_targets(&clients)
    }

    fn state_and_members(&self) -> (String, BTreeSet<String>) {
        if let Some(group) = &self.observed.group {
            return (
                group.group_state.clone(),
                group.members.iter().map(|member| member.member_id.clone()).collect(),
            );
        }
        let group = self.harness.coordinator.describe_group(5, GROUP);
        (group.group_state, group.members.into_iter().map(|member| member.member_id).collect())
    }

    /// The checks that apply only to a consumer group.
    fn check_targets(&self, clients: &[&Client]) -> Result<(), String> {
        let Some(group) = &self.observed.group else { return Ok(()) };
        if self.plan.migration_policy == MigrationPolicy::Bidirectional
            && clients.iter().all(|client| client.is_classic())
        {
            return Err("the group has only classic members, but is not downgraded".to_owned());
        }
        for client in clients {
            let owned = client.member.ownership.partitions();
            let has_target = group.members.iter().any(|member| {
                member.member_id == client.member.id
                    && member.member_epoch == client.member.epoch
                    && described_partitions(&member.assignment) == owned
                    && described_partitions(&member.target_assignment) == owned
            });
            if !has_target {
                return Err(format!(
                    "{} consumes {owned:?} in [{}]",
                    client.member.id,
                    summary::group(group)
                ));
            }
        }
        Ok(())
    }
}
