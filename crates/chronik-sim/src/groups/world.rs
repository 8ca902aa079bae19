//! The state of one history, and its random steps.

use std::collections::{BTreeMap, BTreeSet};

use chronik_config::Settings;
use chronik_coordinator::{Completion, GroupConfig, GroupCoordinator, Record, RequestId, Response};

use super::checkers::{CommittedLog, FetchedOffsets, GenerationOrder, Generations, Owners};
use super::client::{Client, Stage};
use super::requests::RequestKind;
use crate::harness::{Harness, Simulation};
use crate::rng::Rng;

/// The number of partitions in the topic that every group consumes.
pub(super) const PARTITION_COUNT: u8 = 6;

/// A bug that a test can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// The broker reports a write as committed before it is.
    ReplyBeforeCommit,
    /// A failover loses the last committed offset.
    LoseCommittedOffsets,
    /// Group leaders assign a partition to two members.
    AssignTwice,
    /// The other members receive the wrong leader id.
    WrongLeader,
    /// Members receive an old generation.
    StaleGeneration,
    /// A record is omitted when the log is replayed for comparison.
    SkipReplayedRecord,
    /// A response is sent twice.
    RespondTwice,
    /// Heartbeats get no response.
    ForgetHeartbeats,
    /// Responses are encoded in an unsupported version.
    WrongResponseVersion,
    /// `SyncGroup` responses are lost.
    LoseResponses,
}

/// One history.
pub(super) struct World {
    pub(super) bug: Option<PlantedBug>,
    pub(super) harness: Harness<GroupCoordinator>,
    pub(super) clients: Vec<Client>,
    pub(super) groups: BTreeSet<String>,
    pub(super) requests: BTreeMap<RequestId, (i16, RequestKind)>,
    pub(super) responses: BTreeMap<RequestId, Response>,
    pub(super) committed: CommittedLog,
    pub(super) owners: Owners,
    pub(super) generations: Generations,
    pub(super) generation_order: GenerationOrder,
    pub(super) fetched: FetchedOffsets,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        let config = GroupConfig {
            settings: Settings {
                group_initial_rebalance_delay_ms: [0, 500, 3_000][rng.index(3)],
                group_max_size: if rng.chance(10) { 3 } else { 100 },
                ..Settings::default()
            }
            .into(),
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
        harness.reports_commit_early = bug == Some(PlantedBug::ReplyBeforeCommit);
        harness.skips_replayed_record = bug == Some(PlantedBug::SkipReplayedRecord);
        let mut world = Self {
            bug,
            harness,
            groups: clients.iter().map(|client| client.group.clone()).collect(),
            clients,
            requests: BTreeMap::new(),
            responses: BTreeMap::new(),
            committed: CommittedLog::default(),
            owners: Owners::default(),
            generations: Generations::default(),
            generation_order: GenerationOrder::default(),
            fetched: FetchedOffsets::default(),
        };
        world.finish_loading().expect("loading an empty log has no effects");
        world
    }

    fn tick_random_client(&mut self) -> Result<(), String> {
        let index = self.harness.rng.index(self.clients.len());
        if self.clients[index].paused_until > self.harness.clock.now().monotonic {
            return Ok(());
        }
        self.tick(index)
    }

    /// Performs a client's next action.
    pub(super) fn tick(&mut self, index: usize) -> Result<(), String> {
        if let Some(awaited) = self.clients[index].awaited_request() {
            if let Some(response) = self.responses.get(&awaited) {
                let lost =
                    self.bug == Some(PlantedBug::LoseResponses) && matches!(response, Response::SyncGroup(_));
                if lost {
                    return Ok(());
                }
                self.clients[index].on_response(response);
            } else {
                if self.harness.injects_fault(2) {
                    self.harness.trace.record(format_args!("client {index} loses its connection"));
                    self.clients[index].rejoin();
                }
                return Ok(());
            }
        }
        match self.clients[index].stage.clone() {
            Stage::Unjoined => self.send_join(index),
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
            0..154 => self.tick_random_client()?,
            154..172 => {
                let ms = [10, 200, 1_500, 4_000][self.harness.rng.index(4)];
                self.advance(ms)?;
            }
            172..188 => self.commit_some()?,
            188..190 => {
                let index = self.harness.rng.index(self.clients.len());
                let pause_ms = self.harness.rng.below(25_000);
                self.harness
                    .trace
                    .record(format_args!("client {index} crashes, and restarts in {pause_ms} ms"));
                let client = &mut self.clients[index];
                client.paused_until = self.harness.clock.now().monotonic.plus_ms(pause_ms);
                client.crash();
            }
            190..194 => {
                let index = self.harness.rng.index(self.clients.len());
                let pause_ms = self.harness.rng.below(40_000);
                self.harness.trace.record(format_args!("client {index} stalls for {pause_ms} ms"));
                self.clients[index].paused_until = self.harness.clock.now().monotonic.plus_ms(pause_ms);
            }
            194 => self.fail_over(false)?,
            195 => self.fail_over(true)?,
            196..198 => self.delete_a_group()?,
            _ => self.check_replay()?,
        }
        self.check_offsets()
    }

    fn recover_and_check(&mut self) -> Result<(), String> {
        self.converge_and_check()
    }

    fn commit(&mut self, count: usize) -> Result<(), String> {
        self.commit_writes(count)
    }

    fn on_response(&mut self, completion: Completion<Response>) -> Result<(), String> {
        self.check_response(completion)
    }

    fn on_record(&mut self, record: &Record) -> Result<(), String> {
        self.committed.add(record);
        Ok(())
    }

    fn on_coordinator_crash(&mut self) {
        for client in &mut self.clients {
            if client.awaited_request().is_some_and(|id| !self.responses.contains_key(&id)) {
                client.rejoin();
            }
        }
        self.requests.retain(|id, _| self.responses.contains_key(id));
    }

    fn before_replay(&mut self) {
        if self.bug == Some(PlantedBug::LoseCommittedOffsets) {
            let offset = self.harness.log.iter().rposition(|record| record.key[1] == 1);
            offset.map(|at| self.harness.log.remove(at));
        }
    }
}
