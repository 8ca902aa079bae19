//! One history: its actors, its time, and what may happen next.

use std::collections::{BTreeMap, VecDeque};

use chronik_coordinator::{
    Coordinator as _, Record, RequestId, TransactionConfig, TransactionCoordinator, Write,
};

use super::answers::Outcome;
use super::broker::UnderWay;
use super::checkers::{CommittedLog, Fates, Given};
use super::client::Client;
use super::partitions::Partition;
use super::requests::Sent;
use crate::clock::VirtualClock;
use crate::rng::Rng;
use crate::trace::Trace;

/// What is broken on purpose, so that a checker bites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// The broker calls a write committed before it is.
    AnswerBeforeCommit,
    /// One partition never hears of an end.
    LoseMarkers,
    /// Partitions take a marker again that has ended an earlier transaction.
    TakeOldMarkers,
    /// Leaders append what opens a transaction without asking the coordinator.
    AdmitEverything,
    /// The coordinator cannot tell a client's connections apart.
    MixConnections,
    /// A producer id is given out twice.
    GiveProducerIdAgain,
    /// A record is left out when the log is replayed for comparison.
    SkipReplayedRecord,
    /// An answer is sent twice.
    AnswerTwice,
}

/// One history.
pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) sabotage: Option<Sabotage>,
    pub(super) config: TransactionConfig,
    pub(super) coordinator: TransactionCoordinator,
    /// Counts the coordinators that have led.
    pub(super) incarnation: u64,
    pub(super) clock: VirtualClock,
    /// What is committed.
    pub(super) log: Vec<Record>,
    /// What is appended and not yet committed.
    pub(super) appended: VecDeque<Write>,
    pub(super) clients: Vec<Client>,
    /// Requests that are held up.
    pub(super) late: Vec<Sent>,
    pub(super) asked: BTreeMap<RequestId, Sent>,
    pub(super) answers: BTreeMap<RequestId, Outcome>,
    pub(super) under_way: Vec<UnderWay>,
    pub(super) partitions: BTreeMap<i32, Partition>,
    /// Under which id each transaction has begun.
    pub(super) transactions: BTreeMap<u64, String>,
    pub(super) next_request: u64,
    pub(super) next_connection: u64,
    pub(super) next_transaction: u64,
    pub(super) next_producer_id: i64,
    pub(super) next_marker: u64,
    pub(super) faults: bool,
    pub(super) committed: CommittedLog,
    pub(super) given: Given,
    pub(super) fates: Fates,
    pub(super) trace: Trace,
}

impl World {
    pub(super) fn new(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        // In some histories ids expire while others still use them.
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
        let mut world = Self {
            coordinator: TransactionCoordinator::new(config.clone(), 0),
            rng,
            sabotage,
            config,
            incarnation: 0,
            clock: VirtualClock::default(),
            log: Vec::new(),
            appended: VecDeque::new(),
            clients,
            late: Vec::new(),
            asked: BTreeMap::new(),
            answers: BTreeMap::new(),
            under_way: Vec::new(),
            partitions: BTreeMap::new(),
            transactions: BTreeMap::new(),
            next_request: 0,
            next_connection: 0,
            next_transaction: 0,
            next_producer_id: 0,
            next_marker: 0,
            faults: true,
            committed: CommittedLog::default(),
            given: Given::default(),
            fates: Fates::default(),
            trace: Trace::new(is_traced),
        };
        for index in 0..world.clients.len() {
            world.connect(index);
        }
        let effects = world.coordinator.loaded(world.clock.now());
        world.carry_out(effects).expect("nothing happens when an empty log is loaded");
        world
    }

    /// Does whatever the seed has next.
    pub(super) fn step(&mut self) -> Result<(), String> {
        match self.rng.below(200) {
            0..90 => {
                let index = self.rng.index(self.clients.len());
                self.tick(index)
            }
            90..130 => {
                let count = self.rng.index(self.appended.len() + 1);
                self.commit(count)
            }
            130..160 => self.run_errand(),
            160..180 => {
                let ms = [1, 10, 10, 50, 50, 200, 200, 4_000][self.rng.index(8)];
                self.advance(ms)
            }
            180..184 if !self.late.is_empty() => {
                let index = self.rng.index(self.late.len());
                let sent = self.late.remove(index);
                self.trace.note(format_args!("request {} arrives at last", sent.request_id.0));
                self.deliver(sent)
            }
            184..187 => {
                let index = self.rng.index(self.clients.len());
                self.trace.note(format_args!("client {index} crashes"));
                self.clients[index].crash();
                self.connect(index);
                Ok(())
            }
            187..189 => {
                let index = self.rng.index(self.clients.len());
                let away_ms = self.rng.below(15_000);
                self.trace.note(format_args!("client {index} stalls for {away_ms} ms"));
                self.clients[index].away_until = self.clock.now().monotonic.plus_ms(away_ms);
                Ok(())
            }
            189 => self.fail_over(false),
            190 => self.fail_over(true),
            191 => self.check_replay(),
            _ => Ok(()),
        }
    }

    /// Lets time pass, with every timer of the coordinator at its time.
    pub(super) fn advance(&mut self, ms: u64) -> Result<(), String> {
        let end = self.clock.now().monotonic.plus_ms(ms);
        while let Some(deadline) = self.coordinator.next_deadline()
            && deadline <= end
        {
            self.clock.advance_to(deadline);
            let effects = self.coordinator.poll(self.clock.now());
            self.carry_out(effects)?;
        }
        self.clock.advance_to(end);
        self.trace.note(format_args!("it is {} ms", self.clock.now().monotonic.0));
        Ok(())
    }
}
