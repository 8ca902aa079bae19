//! The state of one history, and its random steps.

use std::collections::BTreeMap;

use chronik_coordinator::{
    Completion, Coordinator as _, Record, RequestId, TransactionConfig, TransactionCoordinator,
    TransactionResponse,
};

use super::answers::Outcome;
use super::broker::UnderWay;
use super::checkers::{CommittedLog, Fates, Given};
use super::client::Client;
use super::partitions::Partition;
use super::requests::Sent;
use crate::harness::{Harness, Simulation};
use crate::rng::Rng;

/// A bug that a test can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// The broker reports a write as committed before it is.
    AnswerBeforeCommit,
    /// One partition never receives markers.
    LoseMarkers,
    /// Partitions apply a duplicate of a marker that ended an earlier transaction.
    TakeOldMarkers,
    /// Leaders let a batch open a transaction without checking with the coordinator.
    AdmitEverything,
    /// The coordinator cannot tell a client's connections apart.
    MixConnections,
    /// A producer id is assigned twice.
    GiveProducerIdAgain,
    /// A record is omitted when the log is replayed for comparison.
    SkipReplayedRecord,
    /// A response is sent twice.
    AnswerTwice,
}

/// One history.
pub(super) struct World {
    pub(super) sabotage: Option<Sabotage>,
    pub(super) harness: Harness<TransactionCoordinator>,
    pub(super) clients: Vec<Client>,
    /// The delayed requests.
    pub(super) late: Vec<Sent>,
    pub(super) asked: BTreeMap<RequestId, Sent>,
    pub(super) answers: BTreeMap<RequestId, Outcome>,
    pub(super) under_way: Vec<UnderWay>,
    pub(super) partitions: BTreeMap<i32, Partition>,
    /// The transactional id of each transaction.
    pub(super) transactions: BTreeMap<u64, String>,
    pub(super) next_connection: u64,
    pub(super) next_transaction: u64,
    pub(super) next_producer_id: i64,
    pub(super) next_marker: u64,
    pub(super) committed: CommittedLog,
    pub(super) given: Given,
    pub(super) fates: Fates,
}

impl World {
    pub(super) fn new(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        // In some histories, transactional ids expire while clients still use them.
        let expires = rng.chance(20);
        let config = TransactionConfig {
            transactional_id_expiration_ms: if expires { 5_000 } else { 604_800_000 },
            expiration_check_interval_ms: 1_000,
            ..TransactionConfig::default()
        };
        let mut clients = Vec::new();
        for id in 0..=rng.below(2) {
            for _ in 0..=rng.below(2) {
                clients.push(Client::new(format!("id-{id}"), rng.chance(50)));
            }
        }
        let mut harness = Harness::new(rng, config, 0, is_traced);
        harness.reports_commit_early = sabotage == Some(Sabotage::AnswerBeforeCommit);
        harness.skips_replayed_record = sabotage == Some(Sabotage::SkipReplayedRecord);
        let mut world = Self {
            sabotage,
            harness,
            clients,
            late: Vec::new(),
            asked: BTreeMap::new(),
            answers: BTreeMap::new(),
            under_way: Vec::new(),
            partitions: BTreeMap::new(),
            transactions: BTreeMap::new(),
            next_connection: 0,
            next_transaction: 0,
            next_producer_id: 0,
            next_marker: 0,
            committed: CommittedLog::default(),
            given: Given::default(),
            fates: Fates::default(),
        };
        for index in 0..world.clients.len() {
            world.connect(index);
        }
        world.finish_loading().expect("loading an empty log has no effects");
        world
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
            130..160 => self.run_errand(),
            160..180 => {
                let ms = [1, 10, 10, 50, 50, 200, 200, 4_000][self.harness.rng.index(8)];
                self.advance(ms)
            }
            180..184 if !self.late.is_empty() => {
                let index = self.harness.rng.index(self.late.len());
                let sent = self.late.remove(index);
                self.harness.trace.note(format_args!("delayed request {} arrives", sent.request_id.0));
                self.deliver(sent)
            }
            184..187 => {
                let index = self.harness.rng.index(self.clients.len());
                self.harness.trace.note(format_args!("client {index} crashes"));
                self.clients[index].crash();
                self.connect(index);
                Ok(())
            }
            187..189 => {
                let index = self.harness.rng.index(self.clients.len());
                let away_ms = self.harness.rng.below(15_000);
                self.harness.trace.note(format_args!("client {index} stalls for {away_ms} ms"));
                self.clients[index].away_until = self.harness.clock.now().monotonic.plus_ms(away_ms);
                Ok(())
            }
            189 => self.fail_over(false),
            190 => self.fail_over(true),
            191 => self.check_replay(),
            _ => Ok(()),
        }
    }

    fn recover_and_check(&mut self) -> Result<(), String> {
        self.heal_and_check()
    }

    fn commit(&mut self, count: usize) -> Result<(), String> {
        self.commit_writes(count)
    }

    fn on_response(&mut self, completion: Completion<TransactionResponse>) -> Result<(), String> {
        self.answer(completion)
    }

    fn on_record(&mut self, record: &Record) -> Result<(), String> {
        self.committed.add(record)
    }

    fn on_coordinator_crash(&mut self) {
        for index in 0..self.clients.len() {
            let awaits = self.clients[index].awaits;
            if awaits.is_some_and(|id| !self.answers.contains_key(&id)) {
                self.connect(index);
            }
        }
        self.asked.retain(|id, _| self.answers.contains_key(id));
    }

    fn before_replay(&mut self) {
        // Delayed requests were sent to the previous coordinator and cannot reach the new one.
        self.late.clear();
    }

    fn after_effects(&mut self) {
        for errand in self.harness.coordinator.take_errands() {
            self.under_way.push(UnderWay { coordinator: self.harness.incarnation, errand });
        }
    }
}
