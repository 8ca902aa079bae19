//! The invariants that are checked after every tick, and the state that every episode must reach.

use chronik_identity::Peer;
use chronik_metadata::MetadataLog as _;
use chronik_raft::TICK_MS;

use super::node::{Machine, Role, State};
use super::world::{Checked, World};

/// How long a cluster may take to become healthy, in milliseconds.
const SETTLE_MS_MAX: u64 = 30_000;

impl World {
    fn with_role(&self, role: Role) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(move |machine| machine.role == role)
    }

    pub(super) fn check(&self) -> Checked {
        self.with_role(Role::Member).try_for_each(|machine| self.check_member(machine))?;
        for restored in self.with_role(Role::Restored) {
            let links = restored.running().into_iter().flat_map(|running| running.links.values());
            let mut dialled = links.filter_map(|link| link.dialled.as_ref());
            let is_original = |address: &&Peer| {
                self.with_role(Role::Member).any(|it| it.node_address.has_address_of(address))
            };
            if let Some(address) = dialled.find(is_original) {
                return Err(format!(
                    "ISOLATED: the copy {} has dialled the original {address}",
                    restored.node_address
                ));
            }
        }
        Ok(())
    }

    fn check_member(&self, machine: &Machine) -> Checked {
        let node_address = &machine.node_address;
        if let (Some(served), Some(first)) = (machine.serves(self.now_ms), &self.cluster_id)
            && served != *first
            && self.split_allowed_until_ms < self.now_ms
        {
            return Err(format!("SPLIT: {node_address} serves {served} beside {first}"));
        }
        if let State::Refused(reason) = &machine.state
            && !machine.directory.has_conflict
        {
            return Err(format!("DISPLACED: the member {node_address} has exited: {reason}"));
        }
        let Some(image) = machine.running().map(|running| running.raft.image()) else { return Ok(()) };
        let members: Vec<Peer> = image.members().map(|member| Peer::of(member)).collect();
        for member in &members {
            if self.machines.iter().any(|other| other.role != Role::Member && other.node_address == *member) {
                return Err(format!(
                    "DISPLACED: the metadata of {node_address} has {member}, which is not a member"
                ));
            }
            if members.iter().any(|other| other.id != member.id && other.has_address_of(member)) {
                return Err(format!("DISPLACED: the metadata of {node_address} has two members at {member}"));
            }
        }
        Ok(())
    }

    /// Describes why a machine is not a healthy voter among the machines with its role, if it is not.
    fn unhealthy(&self, machine: &Machine) -> Option<String> {
        let node_address = &machine.node_address;
        let (Some(running), Some(served)) = (machine.running(), machine.serves(self.now_ms)) else {
            return Some(format!("{node_address} is not serving"));
        };
        let (image, quorum) = (running.raft.image(), running.raft.quorum());
        let is_current = |other: &Machine| {
            let (id, running) = (other.node_address.id, other.running());
            let is_registered =
                image.broker(id).zip(running).is_some_and(|(it, own)| it.incarnation == own.process.id);
            is_registered && image.member(id).is_some_and(|member| Peer::of(member) == other.node_address)
        };
        let is_healthy = self.cluster_id.as_ref().is_none_or(|first| *first == served)
            && quorum.voters.len() == 3
            && self.with_role(machine.role).all(is_current);
        (!is_healthy).then(|| format!("{node_address} serves {served} with the voters {:?}", quorum.voters))
    }

    /// Runs until all machines of this role serve one cluster at their addresses.
    pub(super) fn settle(&mut self, role: Role) -> Checked {
        let mut remaining_ticks = SETTLE_MS_MAX / TICK_MS;
        loop {
            let Some(reason) = self.with_role(role).find_map(|machine| self.unhealthy(machine)) else {
                // The commit index reaches every node with the next heartbeat.
                return self.run_for(500);
            };
            remaining_ticks = remaining_ticks.checked_sub(1).ok_or_else(|| format!("LIVENESS: {reason}"))?;
            self.tick()?;
        }
    }
}
