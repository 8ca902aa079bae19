//! The replay check, and the check that all transactions complete after the faults end.

use chronik_types::MonotonicMs;

use super::checkers::{ONGOING, PREPARE_ABORT, PREPARE_COMMIT};
use super::partitions::Partition;
use super::requests::TIMEOUT_MS;
use super::world::World;
use crate::harness::Simulation as _;

/// The maximum number of rounds for every producer to commit.
const ROUNDS_MAX: u32 = 300;
/// How long one round takes, in milliseconds.
const ROUND_MS: u64 = 50;

impl World {
    /// Commits all pending writes, and compares the coordinator with one that replays the log.
    pub(super) fn check_replay(&mut self) -> Result<(), String> {
        self.commit_all()?;
        let replica = self.harness.load_replica(Self::coordinator_seed(u64::from(u32::MAX)))?;
        for client in &self.clients {
            let ours = self.harness.coordinator.describe_transaction(&client.id);
            let theirs = replica.describe_transaction(&client.id);
            if ours != theirs {
                return Err(format!("REPLAY: {ours:?} is replayed as {theirs:?}"));
            }
        }
        Ok(())
    }

    /// Runs until every producer has committed, and checks the outcome of all transactions.
    pub(super) fn converge_and_check(&mut self) -> Result<(), String> {
        let mut ids = std::collections::BTreeSet::new();
        for client in &mut self.clients {
            client.paused_until = MonotonicMs(0);
            client.committed_count = 0;
            // Two clients with the same transactional id would keep fencing each other.
            client.is_retired = !ids.insert(client.id.clone());
        }
        for _ in 0..ROUNDS_MAX {
            self.run_round(true)?;
            if self.clients.iter().all(|client| client.is_retired || client.committed_count > 1) {
                break;
            }
        }
        for (index, client) in self.clients.iter().enumerate() {
            if !client.is_retired && client.committed_count < 2 {
                return Err(format!("LIVENESS: client {index} cannot commit: {client:?}"));
            }
        }
        for client in &mut self.clients {
            client.is_retired = true;
        }
        // Wait for abandoned transactions to time out.
        let rounds = u64::from(TIMEOUT_MS.unsigned_abs()) / ROUND_MS + 100;
        for _ in 0..rounds {
            self.run_round(false)?;
        }
        self.check_replay()?;
        for (id, value) in self.committed.ids() {
            if [ONGOING, PREPARE_ABORT, PREPARE_COMMIT].contains(&value.transaction_status) {
                return Err(format!("LIVENESS: {id} stays in {value:?}"));
            }
        }
        let open: Vec<u64> = self.partitions.values().flat_map(Partition::open).collect();
        if !open.is_empty() {
            return Err(format!("LIVENESS: {open:?} stay open"));
        }
        for (id, sent) in &self.requests {
            if !self.responses.contains_key(id) {
                return Err(format!("RESPONSES: {id:?} got no response: {sent:?}"));
            }
        }
        self.outcomes.check()
    }

    /// Runs one round: the clients if `clients` is set, then the pending writes and actions.
    fn run_round(&mut self, clients: bool) -> Result<(), String> {
        if clients {
            for index in 0..self.clients.len() {
                self.tick(index)?;
            }
        }
        self.commit(self.harness.appended.len())?;
        for _ in 0..self.pending_actions.len() {
            self.run_action()?;
        }
        self.advance(ROUND_MS)
    }
}
