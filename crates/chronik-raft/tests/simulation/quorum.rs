//! Random quorum changes during the faults, and convergence afterwards.

use std::collections::BTreeMap;

use chronik_controller::{
    ALIVE_TIMEOUT_MS, MemberStatus, NodeHealth, QuorumView, next_change, wanted_voter_count,
};
use chronik_metadata::{MetadataLog, QuorumChange, QuorumState};
use chronik_types::MonotonicMs;

use crate::world::World;

/// The maximum number of voters after the faults end. Some runs have more nodes.
const VOTERS_MAX: usize = 5;

/// How often the controller checks the quorum.
const CHECK_INTERVAL_MS: u64 = 100;

impl World {
    fn is_changing(&self) -> bool {
        self.initial_voter_count < self.nodes.len()
    }

    /// Sometimes proposes a random change at every node that considers itself the leader.
    pub(crate) fn random_quorum_change(&mut self) {
        // Skip this while a disk is being replaced, because the lost disk may have held part of the quorum's state.
        let is_in_doubt = self.is_replacing && 0 < self.replaced_count;
        if !self.is_changing() || is_in_doubt || self.random.below(60) != 0 {
            return;
        }
        let node = self.nodes[self.random.index(self.nodes.len())].id;
        let change = match self.random.below(16) {
            0..6 => QuorumChange::AddLearner(node),
            6..13 => QuorumChange::AddVoter(node),
            13..15 => QuorumChange::RemoveLearner(node),
            _ => QuorumChange::TransferLeadership(node),
        };
        for at in 0..self.nodes.len() {
            self.propose_change(at, change);
        }
    }

    fn propose_change(&mut self, at: usize, change: QuorumChange) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[at];
        let Some(driver) = &node.driver else { return };
        let quorum = driver.handle().quorum();
        if quorum.is_leader {
            driver.handle().change_quorum(quorum.term, change, Box::new(drop));
            node.wake_at = now_ms;
            self.change_count += 1;
        }
    }

    /// Whether it is safe to replace another disk: all nodes agree on the quorum and have applied the same entries.
    pub(crate) fn can_lose_a_disk(&self) -> bool {
        let mut known = Vec::new();
        for node in &self.nodes {
            let Some(driver) = &node.driver else { return false };
            let QuorumState { voters, learners, applied_index, .. } = driver.node().quorum();
            if driver.node().last_index() != applied_index || voters.len() < 3 {
                return !self.is_changing();
            }
            known.push((voters, learners, applied_index));
        }
        !self.is_changing() || known.windows(2).all(|pair| pair[0] == pair[1])
    }

    /// Runs the controller's quorum logic, with all nodes as members.
    pub(crate) fn reconcile_quorum(&mut self) {
        if !self.is_changing() || !self.now_ms.is_multiple_of(CHECK_INTERVAL_MS) {
            return;
        }
        for at in 0..self.nodes.len() {
            let Some(driver) = &self.nodes[at].driver else { continue };
            if let Some(change) = self.wanted_change(&driver.handle().quorum()) {
                self.propose_change(at, change);
            }
        }
    }

    fn wanted_change(&self, quorum: &QuorumState) -> Option<QuorumChange> {
        let members = self.nodes.iter().map(|node| (node.id, MemberStatus::Active)).collect();
        let now = MonotonicMs(self.now_ms);
        let ago_ms = |at: Option<MonotonicMs>| at.map_or(u64::MAX, |at| now.since_ms(at));
        let health = |replica: &chronik_metadata::ReplicaState| NodeHealth {
            // No node is permanently offline here.
            silent_ms: ago_ms(replica.last_fetch).min(ALIVE_TIMEOUT_MS),
            is_caught_up: ago_ms(replica.last_caught_up) < ALIVE_TIMEOUT_MS,
            active_ms: u64::MAX,
        };
        let health: BTreeMap<_, _> =
            quorum.replicas.iter().map(|replica| (replica.node, health(replica))).collect();
        let view = QuorumView {
            leader: quorum.leader?,
            voters: &quorum.voters,
            learners: &quorum.learners,
            racks: &BTreeMap::new(),
        };
        next_change(&members, VOTERS_MAX, view, &health).filter(|_| quorum.is_leader)
    }

    /// Whether the quorum has the target number of voters, and all other nodes are learners.
    pub(crate) fn is_quorum_reconciled(&self) -> bool {
        let count = self.nodes.len();
        !self.is_changing()
            || self.nodes.iter().all(|node| {
                let quorum = node.driver.as_ref().map_or_default(|driver| driver.node().quorum());
                quorum.voters.len() == wanted_voter_count(&vec![None; count], VOTERS_MAX)
                    && quorum.voters.len() + quorum.learners.len() == count
            })
    }
}
