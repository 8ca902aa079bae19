//! Episodes: operator actions and disk failures that hit a healthy cluster. The cluster must be healthy again after
//! each.

use chronik_identity::Peer;
use chronik_metadata::{CommandBatch, MetadataLog as _, SetClusterId};
use chronik_types::NodeId;

use super::node::{Directory, Machine, Role, State};
use super::world::{Checked, World};

/// The machines of the first cluster.
const MEMBERS: [usize; 3] = [0, 1, 2];
/// How long a second cluster may serve after a member of the first has returned, in milliseconds: a few redials.
const DETECTION_MS_MAX: u64 = 2_000;
/// Long enough for a bootstrap, an election or a rejection, in milliseconds.
const DECISION_MS: u64 = 4_000;

impl World {
    pub(super) fn launch(&mut self) -> Checked {
        self.start_in_any_order(MEMBERS.into())?;
        self.settle(Role::Member)?;
        self.cluster_id = self.machines[0].serves(self.now_ms);
        // A node persists the commit index only with the next entry. Until then, a restart loses the last quorum
        // change.
        if let (Some(running), Some(cluster_id)) = (self.machines[0].running(), &self.cluster_id) {
            running
                .raft
                .propose(CommandBatch::new(vec![SetClusterId::new(cluster_id).into()]), Box::new(drop));
        }
        self.run_for(DECISION_MS)
    }

    pub(super) fn run_episode(&mut self) -> Checked {
        let member = self.rng.index(MEMBERS.len());
        match self.rng.below(7) {
            0 => self.wipe_and_start(member),
            1 if self.machines[0].list.len() == 1 => self.wipe_while_others_are_offline(),
            1 => self.wipe_majority(member),
            2 => self.restore_from_copies(),
            3 => self.clone_member(member),
            4 => self.move_member(member),
            5 => self.move_cluster(),
            _ => self.reuse_address(member),
        }?;
        self.settle(Role::Member)?;
        self.machines.truncate(MEMBERS.len());
        Ok(())
    }

    fn wipe(&mut self, index: usize) {
        self.stop(index);
        self.record(index, "is wiped");
        self.machines[index].directory = Directory::empty();
    }

    fn wipe_and_start(&mut self, index: usize) -> Checked {
        self.wipe(index);
        let delay_ms = self.rng.below(3_000);
        self.run_for(delay_ms)?;
        self.start(index)
    }

    /// Node 1 lists only itself, so it bootstraps a second cluster. That must stop when a member returns.
    fn wipe_while_others_are_offline(&mut self) -> Checked {
        let is_paused = self.rng.chance(50);
        for index in [1, 2] {
            self.machines[index].is_paused = is_paused;
            if !is_paused {
                self.stop(index);
            }
        }
        self.split_allowed_until_ms = u64::MAX;
        self.wipe_and_start(0)?;
        self.run_for(DECISION_MS)?;
        for index in [1, 2] {
            self.split_allowed_until_ms = self.split_allowed_until_ms.min(self.now_ms + DETECTION_MS_MAX);
            self.machines[index].is_paused = false;
            if !is_paused {
                self.start(index)?;
            }
            self.run_for(DECISION_MS)?;
        }
        // A supervisor restarts it, and then an operator empties the directory.
        self.start(0)?;
        self.run_for(DECISION_MS)?;
        self.wipe_and_start(0)
    }

    /// Two empty nodes must not outvote the survivor. They recover its metadata once an operator lets them vote.
    fn wipe_majority(&mut self, survivor: usize) -> Checked {
        let wiped: Vec<usize> = MEMBERS.into_iter().filter(|index| *index != survivor).collect();
        for &index in &wiped {
            self.wipe(index);
        }
        self.start_in_any_order(wiped.clone())?;
        self.run_for(DECISION_MS)?;
        for &index in &wiped {
            self.stop(index);
            self.machines[index].votes_after_loss = true;
        }
        self.start_in_any_order(wiped.clone())?;
        self.settle(Role::Member)?;
        for index in wiped {
            self.machines[index].votes_after_loss = false;
        }
        Ok(())
    }

    fn add_copy(&mut self, of: usize, role: Role, node_address: Peer, list: Vec<Peer>) -> usize {
        let directory = self.machines[of].directory.copy();
        self.machines.push(Machine { directory, ..Machine::new(role, node_address, list) });
        self.machines.len() - 1
    }

    fn new_addresses(&mut self) -> Vec<Peer> {
        (1..=3).map(|id| self.new_address(NodeId(id))).collect()
    }

    /// Two or three copies start with their own peer list, in any order with the originals, and some machines restart.
    fn restore_from_copies(&mut self) -> Checked {
        let list = self.new_addresses();
        let omitted = self.rng.index(2 * MEMBERS.len());
        for index in MEMBERS {
            self.stop(index);
            if index != omitted {
                self.add_copy(index, Role::Restored, list[index].clone(), list.clone());
            }
        }
        let mut starting: Vec<usize> = (0..self.machines.len()).collect();
        for _ in 0..2 {
            for &index in &starting {
                self.stop(index);
            }
            self.start_in_any_order(starting.clone())?;
            starting.retain(|_| self.rng.chance(60));
        }
        self.settle(Role::Restored)
    }

    /// An older copy of one directory starts at another address, while its original runs, is paused or is stopped.
    fn clone_member(&mut self, index: usize) -> Checked {
        self.stop(index);
        let node_address = self.new_address(self.machines[index].node_address.id);
        let list = with_entry(&self.machines[index].list, &node_address);
        let clone = self.add_copy(index, Role::Intruder, node_address, list);
        self.start(index)?;
        self.settle(Role::Member)?;
        let is_stopped = self.rng.chance(40);
        self.machines[index].is_paused = !is_stopped && self.rng.chance(40);
        if is_stopped {
            self.stop(index);
        }
        self.await_rejection(clone)?;
        self.machines[index].is_paused = false;
        if is_stopped { self.start(index) } else { Ok(()) }
    }

    fn await_rejection(&mut self, index: usize) -> Checked {
        self.start(index)?;
        self.run_for(DECISION_MS)?;
        let Machine { state, node_address, .. } = &self.machines[index];
        if matches!(state, State::Refused(_)) {
            Ok(())
        } else {
            Err(format!("LIVENESS: {node_address} is not refused"))
        }
    }

    fn move_member(&mut self, index: usize) -> Checked {
        self.stop(index);
        let node_address = self.new_address(self.machines[index].node_address.id);
        // The others read their new list at their next start.
        for machine in &mut self.machines {
            machine.list = with_entry(&machine.list, &node_address);
        }
        self.machines[index].node_address = node_address;
        self.start(index)
    }

    fn move_cluster(&mut self) -> Checked {
        let list = self.new_addresses();
        for index in MEMBERS {
            self.stop(index);
            (self.machines[index].node_address, self.machines[index].list) =
                (list[index].clone(), list.clone());
        }
        self.start_in_any_order(MEMBERS.into())
    }

    /// A new node joins at the address of a stopped member.
    fn reuse_address(&mut self, index: usize) -> Checked {
        self.stop(index);
        let node_address = Peer { id: NodeId(4), ..self.machines[index].node_address.clone() };
        self.machines.push(Machine::new(Role::Intruder, node_address, Vec::new()));
        self.await_rejection(MEMBERS.len())?;
        self.start(index)
    }
}

/// Returns the peer list with this node's new address.
fn with_entry(list: &[Peer], node_address: &Peer) -> Vec<Peer> {
    list.iter().map(|peer| if peer.id == node_address.id { node_address } else { peer }.clone()).collect()
}
