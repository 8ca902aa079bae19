//! The state of one history, and its random steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_coordinator::{
    Completion, Effects, GroupCoordinator, Record, RequestId, Response, SharedCatalog,
};
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use super::checkers::{Observed, OpenRequest};
use super::clients::{Client, Subscription};
use super::compaction::compact;
use super::network::Message;
use super::plan::{Plan, Protocols};
use super::planted_bugs::PlantedBug;
use super::topics::{Image, NAMES, Partition, PublishedImage};
use crate::harness::{Harness, Simulation};
use crate::rng::Rng;

/// One history.
pub(super) struct World {
    pub(super) bug: Option<PlantedBug>,
    pub(super) plan: Plan,
    pub(super) harness: Harness<GroupCoordinator>,
    pub(super) image: Image,
    pub(super) published: Arc<PublishedImage>,
    pub(super) clients: Vec<Client>,
    /// The protocol of new processes during a rolling migration.
    pub(super) rolls_to_classic: bool,
    pub(super) delayed: Vec<Message>,
    /// The number of requests that have reached a coordinator.
    pub(super) arrival_count: i64,
    /// Whether a write has failed since the coordinator last had time to retry.
    pub(super) has_failed_write: bool,
    /// The requests that the coordinator has yet to complete.
    pub(super) open: BTreeMap<RequestId, OpenRequest>,
    pub(super) observed: Observed,
    /// The highest acknowledged offset of each partition.
    pub(super) acknowledged: BTreeMap<Partition, i64>,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<PlantedBug>, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan::new(&mut rng);
        let mut image = Image::default();
        for position in 0..NAMES.len() {
            image.grow(position, rng.version(1, 3).into());
        }
        let shared = Subscription::random(&mut rng);
        let client = |index| {
            let instance_id = rng.chance(plan.static_percent).then(|| format!("i{index}"));
            Client::new(
                instance_id,
                if rng.chance(70) { shared.clone() } else { Subscription::random(&mut rng) },
            )
        };
        let clients = (0..plan.client_count).map(client).collect();
        let published = Arc::new(PublishedImage(Mutex::new(image.clone())));
        let config = plan.config(SharedCatalog::new(published.clone()));
        let mut world = Self {
            bug,
            plan,
            harness: Harness::new(rng, config, Self::coordinator_seed(0), is_traced),
            image,
            published,
            clients,
            rolls_to_classic: true,
            delayed: Vec::new(),
            arrival_count: 0,
            has_failed_write: false,
            open: BTreeMap::new(),
            observed: Observed::default(),
            acknowledged: BTreeMap::new(),
        };
        world.harness.trace.record(format_args!("{plan:?}"));
        world.finish_loading().expect("loading an empty log has no effects");
        world
    }

    pub(super) fn now(&self) -> MonotonicMs {
        self.harness.clock.now().monotonic
    }

    /// Performs a client's next action.
    pub(super) fn tick(&mut self, index: usize) -> Result<(), String> {
        let now = self.now();
        if self.clients[index].paused_until > now {
            return Ok(());
        }
        if !self.clients[index].is_running() {
            self.start(index);
        }
        if self.harness.injects_fault(25)
            && let Some(commit) = self.clients[index].commit(&mut self.harness.rng)
        {
            return self.send(index, commit, false);
        }
        if let Some(id) = self.clients[index].awaited {
            if self.harness.injects_fault(4) {
                self.break_connection(index, id);
            }
            return Ok(());
        }
        let request = self.clients[index].next_request(now, &self.image);
        request.map_or(Ok(()), |request| self.send(index, request, true))
    }

    fn start(&mut self, index: usize) {
        let is_classic = match self.plan.protocols {
            Protocols::Consumer => false,
            Protocols::Mixed => self.harness.rng.chance(60),
            Protocols::Rolling => self.rolls_to_classic,
        };
        let member_id = format!("m{index}.{}", self.harness.next_request_id().0);
        self.clients[index].start(&mut self.harness.rng, is_classic, member_id);
        self.harness.trace.record(format_args!("client {index} starts: {:?}", self.clients[index]));
    }
}

impl Simulation for World {
    type Coordinator = GroupCoordinator;
    const STEPS: u64 = 600;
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
            0..110 => {
                let index = self.harness.rng.index(self.clients.len());
                self.tick(index)
            }
            110..132 => self.deliver_delayed(),
            132..150 => self.commit_some(),
            150..170 => self.commit(self.harness.appended.len()),
            170..187 => {
                let ms = [10, 100, 500, 1_000, 3_000][self.harness.rng.index(5)];
                self.advance(ms)
            }
            187..199 => self.inject_fault(),
            _ => self.check_fold(),
        }
    }

    fn recover_and_check(&mut self) -> Result<(), String> {
        self.converge()?;
        self.check_fold()
    }

    fn commit(&mut self, count: usize) -> Result<(), String> {
        self.commit_writes(count)
    }

    fn apply_effects(&mut self, effects: Effects<Response>) -> Result<(), String> {
        self.observe_group()?;
        self.execute(effects)
    }

    fn on_response(&mut self, completion: Completion<Response>) -> Result<(), String> {
        self.with_planted_bug(completion)
            .into_iter()
            .try_for_each(|completion| self.complete_request(completion))
    }

    fn on_record(&mut self, record: &Record) -> Result<(), String> {
        self.plant_bug_in_log(record);
        Ok(())
    }

    fn on_coordinator_crash(&mut self) {
        for (id, open) in std::mem::take(&mut self.open) {
            self.break_connection(open.request.client, id);
        }
    }

    fn before_replay(&mut self) {
        self.lose_delayed_requests();
        self.observed.on_failover();
        if self.harness.rng.chance(50) {
            self.harness.log = compact(&self.harness.log, &mut self.harness.rng);
            self.harness.trace.record(format_args!("the log is compacted"));
        }
    }
}
