//! The state of one history, and its random steps.

use std::collections::{BTreeMap, BTreeSet};

use chronik_config::Settings;
use chronik_coordinator::{
    Completion, Coordinator as _, Record, RequestId, TransactionConfig, TransactionCoordinator,
    TransactionResponse,
};

use super::broker::PendingAction;
use super::checkers::{AssignedEpochs, CommittedLog, TransactionOutcomes};
use super::client::Client;
use super::old::old_transactional_id;
use super::partitions::Partition;
use super::requests::{SentRequest, TIMEOUT_MS};
use super::responses::Outcome;
use crate::harness::{Harness, Simulation};
use crate::rng::Rng;

/// The percentage of histories whose epochs start near their limit.
const OLD_PERCENT: u64 = 33;

/// A bug that a test can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// The broker reports a write as committed before it is.
    ReplyBeforeCommit,
    /// One partition never receives markers.
    LoseMarkers,
    /// Partitions apply a duplicate of a marker that ended an earlier transaction.
    ApplyOldMarkers,
    /// Leaders let a batch open a transaction without checking with the coordinator.
    SkipVerification,
    /// The coordinator cannot tell a client's connections apart.
    MixConnections,
    /// A producer id is assigned twice.
    ReuseProducerId,
    /// A new producer id is unknown until the markers of the previous one are written.
    RejectNextProducerId,
    /// A record is omitted when the log is replayed for comparison.
    SkipReplayedRecord,
    /// A response is sent twice.
    RespondTwice,
}

/// One history.
pub(super) struct World {
    pub(super) bug: Option<PlantedBug>,
    pub(super) harness: Harness<TransactionCoordinator>,
    pub(super) clients: Vec<Client>,
    /// The delayed requests.
    pub(super) delayed: Vec<SentRequest>,
    pub(super) requests: BTreeMap<RequestId, SentRequest>,
    pub(super) responses: BTreeMap<RequestId, Outcome>,
    pub(super) pending_actions: Vec<PendingAction>,
    pub(super) partitions: BTreeMap<i32, Partition>,
    /// The transactional id of each transaction.
    pub(super) transactions: BTreeMap<u64, String>,
    pub(super) next_connection: u64,
    pub(super) next_transaction: u64,
    pub(super) next_producer_id: i64,
    pub(super) next_marker: u64,
    pub(super) committed: CommittedLog,
    pub(super) assigned: AssignedEpochs,
    pub(super) outcomes: TransactionOutcomes,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        // In some histories, transactional ids expire while clients still use them.
        let expires = rng.chance(20);
        let config = TransactionConfig {
            settings: Settings {
                transactional_id_expiration_ms: if expires { 5_000 } else { 604_800_000 },
                transaction_remove_expired_transaction_cleanup_interval_ms: 1_000,
                ..Settings::default()
            }
            .into(),
            ..TransactionConfig::default()
        };
        let mut clients = Vec::new();
        for id in 0..=rng.below(2) {
            for _ in 0..=rng.below(2) {
                clients.push(Client::new(format!("id-{id}"), rng.chance(50)));
            }
        }
        let mut harness = Harness::new(rng, config, 0, is_traced);
        harness.reports_commit_early = bug == Some(PlantedBug::ReplyBeforeCommit);
        harness.skips_replayed_record = bug == Some(PlantedBug::SkipReplayedRecord);
        let mut world = Self {
            bug,
            harness,
            clients,
            delayed: Vec::new(),
            requests: BTreeMap::new(),
            responses: BTreeMap::new(),
            pending_actions: Vec::new(),
            partitions: BTreeMap::new(),
            transactions: BTreeMap::new(),
            next_connection: 0,
            next_transaction: 0,
            next_producer_id: 0,
            next_marker: 0,
            committed: CommittedLog::default(),
            assigned: AssignedEpochs::default(),
            outcomes: TransactionOutcomes::default(),
        };
        for index in 0..world.clients.len() {
            world.connect(index);
        }
        let mut rng = Rng::new(seed ^ 0x01d_e90c);
        if rng.chance(OLD_PERCENT) {
            world.grow_old(&mut rng).expect("the old records are valid");
        }
        world.finish_loading().expect("loading idle transactional ids has no effects");
        world
    }

    /// Gives the coordinator a log in which the transactional ids have almost used up their epochs.
    fn grow_old(&mut self, rng: &mut Rng) -> Result<(), String> {
        let ids: BTreeSet<_> = self.clients.iter().map(|client| client.id.clone()).collect();
        for id in ids {
            self.next_producer_id += 1;
            let record = old_transactional_id(
                &id,
                self.next_producer_id,
                TIMEOUT_MS,
                self.harness.clock.now().wall,
                rng,
            );
            self.on_record(&record)?;
            self.harness.log.push(record);
        }
        self.harness.coordinator = self.harness.replay(&self.harness.log, 0)?;
        Ok(())
    }
}

impl Simulation for World {
    type Coordinator = TransactionCoordinator;
    const STEPS: u64 = 600;
    const TRACES_TIMERS: bool = false;

    fn harness(&mut self) -> &mut Harness<Self::Coordinator> {
        &mut self.harness
    }

    fn coordinator_seed(incarnation: u64) -> u64 {
        // Different coordinators must not use the same ticket and marker numbers.
        incarnation << 32
    }

    fn step(&mut self) -> Result<(), String> {
        match self.harness.rng.below(200) {
            0..90 => {
                let index = self.harness.rng.index(self.clients.len());
                self.tick(index)
            }
            90..130 => self.commit_some(),
            130..160 => self.run_action(),
            160..180 => {
                let ms = [1, 10, 10, 50, 50, 200, 200, 4_000][self.harness.rng.index(8)];
                self.advance(ms)
            }
            180..184 if !self.delayed.is_empty() => {
                let index = self.harness.rng.index(self.delayed.len());
                let sent = self.delayed.remove(index);
                self.harness.trace.record(format_args!("delayed request {} arrives", sent.request_id.0));
                self.deliver(sent)
            }
            184..187 => {
                let index = self.harness.rng.index(self.clients.len());
                self.harness.trace.record(format_args!("client {index} crashes"));
                self.clients[index].crash();
                self.connect(index);
                Ok(())
            }
            187..189 => {
                let index = self.harness.rng.index(self.clients.len());
                let pause_ms = self.harness.rng.below(15_000);
                self.harness.trace.record(format_args!("client {index} stalls for {pause_ms} ms"));
                self.clients[index].paused_until = self.harness.clock.now().monotonic.plus_ms(pause_ms);
                Ok(())
            }
            189 => self.fail_over(false),
            190 => self.fail_over(true),
            191 => self.check_replay(),
            _ => Ok(()),
        }
    }

    fn recover_and_check(&mut self) -> Result<(), String> {
        self.converge_and_check()
    }

    fn commit(&mut self, count: usize) -> Result<(), String> {
        self.commit_writes(count)
    }

    fn on_response(&mut self, completion: Completion<TransactionResponse>) -> Result<(), String> {
        self.check_response(completion)
    }

    fn on_record(&mut self, record: &Record) -> Result<(), String> {
        self.committed.add(record)
    }

    fn on_coordinator_crash(&mut self) {
        for index in 0..self.clients.len() {
            let awaited_request = self.clients[index].awaited_request;
            if awaited_request.is_some_and(|id| !self.responses.contains_key(&id)) {
                self.connect(index);
            }
        }
        self.requests.retain(|id, _| self.responses.contains_key(id));
    }

    fn before_replay(&mut self) {
        // Delayed requests were sent to the previous coordinator and cannot reach the new one.
        self.delayed.clear();
    }

    fn after_effects(&mut self) {
        for action in self.harness.coordinator.take_external_actions() {
            self.pending_actions.push(PendingAction { coordinator: self.harness.incarnation, action });
        }
    }
}
