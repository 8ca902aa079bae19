//! The state of one history, and its random steps.

use std::collections::{BTreeMap, BTreeSet};

use chronik_coordinator::{Completion, GroupConfig, GroupCoordinator, Record, RequestId, Response};

use super::checkers::{CommittedLog, Generations, Growth, Owners, Seen};
use super::client::{Client, Stage};
use super::requests::Asked;
use crate::harness::{Harness, Simulation};
use crate::rng::Rng;

/// The number of partitions in the topic that every group consumes.
pub(super) const PARTITION_COUNT: u8 = 6;

/// A bug that a test can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// The broker reports a write as committed before it is.
    ReplyBeforeCommit,
    /// A failover loses the last committed offset.
    LoseCommittedOffsets,
    /// Group leaders assign a partition to two members.
    AssignTwice,
    /// The other members receive the wrong leader id.
    NameAnotherLeader,
    /// Members receive an old generation.
    TellAnOldGeneration,
    /// A record is omitted when the log is replayed for comparison.
    SkipReplayedRecord,
    /// A response is sent twice.
    AnswerTwice,
    /// Heartbeats get no response.
    ForgetHeartbeats,
    /// Responses are encoded in an unsupported version.
    AnswerInAnotherVersion,
    /// `SyncGroup` responses are lost.
    LoseAnswers,
}

/// One history.
pub(super) struct World {
    pub(super) sabotage: Option<Sabotage>,
    pub(super) harness: Harness<GroupCoordinator>,
    pub(super) clients: Vec<Client>,
    pub(super) groups: BTreeSet<String>,
    pub(super) asked: BTreeMap<RequestId, (i16, Asked)>,
    pub(super) answers: BTreeMap<RequestId, Response>,
    pub(super) committed: CommittedLog,
    pub(super) owners: Owners,
    pub(super) generations: Generations,
    pub(super) growth: Growth,
    pub(super) seen: Seen,
}

impl World {
    pub(super) fn new(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        let config = GroupConfig {
            group_initial_rebalance_delay_ms: [0, 500, 3_000][rng.index(3)],
            group_max_size: if rng.chance(10) { 3 } else { 100 },
            ..GroupConfig::default()
        };
        let mut clients = Vec::new();
        for group in 0..=rng.below(2) {
            for number in 0..2 + rng.below(3) {
                let instance = rng.chance(30).then(|| format!("instance-{number}"));
                clients.push(Client::new(format!("g{group}"), instance));
            }
        }
        let mut harness = Harness::new(rng, config, seed, is_traced);
        harness.reports_commit_early = sabotage == Some(Sabotage::ReplyBeforeCommit);
        harness.skips_replayed_record = sabotage == Some(Sabotage::SkipReplayedRecord);
        let mut world = Self {
            sabotage,
            harness,
            groups: clients.iter().map(|client| client.group.clone()).collect(),
            clients,
            asked: BTreeMap::new(),
            answers: BTreeMap::new(),
            committed: CommittedLog::default(),
            owners: Owners::default(),
            generations: Generations::default(),
            growth: Growth::default(),
            seen: Seen::default(),
        };
        world.finish_loading().expect("loading an empty log has no effects");
        world
    }

    fn tick_someone(&mut self) -> Result<(), String> {
        let index = self.harness.rng.index(self.clients.len());
        if self.clients[index].away_until > self.harness.clock.now().monotonic {
            return Ok(());
        }
        self.tick(index)
    }

    /// Performs a client's next action.
    pub(super) fn tick(&mut self, index: usize) -> Result<(), String> {
        if let Some(awaited) = self.clients[index].awaits() {
            if let Some(response) = self.answers.get(&awaited) {
                let lost = self.sabotage == Some(Sabotage::LoseAnswers)
                    && matches!(response, Response::SyncGroup(_));
                if lost {
                    return Ok(());
                }
                self.clients[index].take(response);
            } else {
                if self.harness.injects_fault(2) {
                    self.harness.trace.note(format_args!("client {index} loses its connection"));
                    self.clients[index].rejoin();
                }
                return Ok(());
            }
        }
        match self.clients[index].stage.clone() {
            Stage::Out => self.send_join(index),
            Stage::Joined { members, assigns } => self.send_sync(index, &members, assigns),
            Stage::Member => match self.harness.rng.below(100) {
                0..60 => self.send_commit(index),
                60..61 if self.harness.faults => self.send_leave(index),
                61..62 if self.harness.faults => {
                    self.clients[index].metadata = self.clients[index].metadata.wrapping_add(1);
                    self.clients[index].rejoin();
                    Ok(())
                }
                _ => self.send_heartbeat(index),
            },
            Stage::Joining(_) | Stage::Syncing(_) => Ok(()),
        }
    }
}

impl Simulation for World {
    type Coordinator = GroupCoordinator;
    const STEPS: u64 = 250;
    const TRACES_TIMERS: bool = true;

    fn harness(&mut self) -> &mut Harness<Self::Coordinator> {
        &mut self.harness
    }

    fn coordinator_seed(incarnation: u64) -> u64 {
        // Coordinators with the same seed would generate the same member ids.
        incarnation.wrapping_add(1_000_003)
    }

    fn step(&mut self) -> Result<(), String> {
        match self.harness.rng.below(200) {
            0..154 => self.tick_someone()?,
            154..172 => {
                let ms = [10, 200, 1_500, 4_000][self.harness.rng.index(4)];
                self.advance(ms)?;
            }
            172..188 => self.commit_some()?,
            188..190 => {
                let index = self.harness.rng.index(self.clients.len());
                let away_ms = self.harness.rng.below(25_000);
                self.harness.trace.note(format_args!("client {index} crashes, and restarts in {away_ms} ms"));
                let client = &mut self.clients[index];
                client.away_until = self.harness.clock.now().monotonic.plus_ms(away_ms);
                client.crash();
            }
            190..194 => {
                let index = self.harness.rng.index(self.clients.len());
                let away_ms = self.harness.rng.below(40_000);
                self.harness.trace.note(format_args!("client {index} stalls for {away_ms} ms"));
                self.clients[index].away_until = self.harness.clock.now().monotonic.plus_ms(away_ms);
            }
            194 => self.fail_over(false)?,
            195 => self.fail_over(true)?,
            196..198 => self.delete_a_group()?,
            _ => self.check_replay()?,
        }
        self.check_offsets()
    }

    fn recover_and_check(&mut self) -> Result<(), String> {
        self.heal_and_check()
    }

    fn commit(&mut self, count: usize) -> Result<(), String> {
        self.commit_writes(count)
    }

    fn on_response(&mut self, completion: Completion<Response>) -> Result<(), String> {
        self.answer(completion)
    }

    fn on_record(&mut self, record: &Record) -> Result<(), String> {
        self.committed.add(record);
        Ok(())
    }

    fn on_coordinator_crash(&mut self) {
        for client in &mut self.clients {
            if client.awaits().is_some_and(|id| !self.answers.contains_key(&id)) {
                client.rejoin();
            }
        }
        self.asked.retain(|id, _| self.answers.contains_key(id));
    }

    fn before_replay(&mut self) {
        if self.sabotage == Some(Sabotage::LoseCommittedOffsets) {
            let offset = self.harness.log.iter().rposition(|record| record.key[1] == 1);
            offset.map(|at| self.harness.log.remove(at));
        }
    }
}
