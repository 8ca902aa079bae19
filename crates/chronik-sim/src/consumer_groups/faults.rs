//! The events that disturb the group: changes to clients, subscriptions and topics, and failovers.

use std::collections::BTreeSet;

use chronik_coordinator::Coordinator as _;

use super::clients::Subscription;
use super::plan::Protocols;
use super::topics::NAMES;
use super::world::World;
use crate::harness::Simulation as _;

impl World {
    pub(super) fn inject_fault(&mut self) -> Result<(), String> {
        let index = self.harness.rng.index(self.clients.len());
        let duration_ms = [500, 5_000, 30_000][self.harness.rng.index(3)];
        let until = self.now().plus_ms(self.harness.rng.below(duration_ms));
        let (client, trace) = (&mut self.clients[index], &mut self.harness.trace);
        match self.harness.rng.below(20) {
            0..2 => {
                trace.record(format_args!("client {index} dies, and restarts at {} ms", until.0));
                client.exit();
                client.paused_until = until;
            }
            2 => {
                trace.record(format_args!("client {index} stalls until {} ms", until.0));
                client.paused_until = until;
            }
            3..5 => {
                trace.record(format_args!("client {index} stops polling until {} ms", until.0));
                client.hangs_until = until;
            }
            5..7 => {
                client.paused_until = until;
                let exits = self.harness.rng.chance(60);
                return self.leave(index, exits);
            }
            7..10 => return self.restart_next_client(index),
            10..14 => {
                client.member.subscription = Subscription::random(&mut self.harness.rng);
                trace.record(format_args!("client {index} changes to {:?}", client.member.subscription));
            }
            14..17 => return self.change_topic(),
            _ => {
                let crashes = self.harness.rng.chance(50);
                self.fail_over(crashes)?;
                return self.check_offsets(&self.harness.coordinator);
            }
        }
        Ok(())
    }

    fn leave(&mut self, index: usize, exits: bool) -> Result<(), String> {
        self.harness.trace.record(format_args!("client {index} leaves"));
        let request = self.clients[index].leave(&mut self.harness.rng);
        if exits {
            self.clients[index].exit();
        }
        request.map_or(Ok(()), |request| self.send(index, request, false))
    }

    /// Restarts a client gracefully. A rolling migration chooses one with the old protocol, or else turns around.
    fn restart_next_client(&mut self, random_index: usize) -> Result<(), String> {
        if self.plan.protocols != Protocols::Rolling {
            return self.leave(random_index, true);
        }
        let outdated = self
            .clients
            .iter()
            .position(|client| client.is_running() && client.is_classic() != self.rolls_to_classic);
        self.rolls_to_classic ^= outdated.is_none();
        self.leave(outdated.unwrap_or(random_index), true)
    }

    fn change_topic(&mut self) -> Result<(), String> {
        let position = self.harness.rng.index(NAMES.len());
        let name = NAMES[position];
        let deletes = self.image.topics.contains_key(name) && self.harness.rng.chance(50);
        if deletes {
            self.image.delete(name);
        }
        if !deletes || self.harness.rng.chance(30) {
            self.image.grow(position, self.harness.rng.version(1, 2).into());
        }
        self.published.0.lock().clone_from(&self.image);
        self.harness.trace.record(format_args!("topic {name} is now {:?}", self.image.topics.get(name)));
        if !deletes {
            return Ok(());
        }
        let names = BTreeSet::from([name.to_owned()]);
        let effects = self.harness.coordinator.topics_deleted(self.harness.clock.now(), &names);
        self.apply_effects(effects)
    }
}
