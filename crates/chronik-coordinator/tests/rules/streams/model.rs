//! A seeded model of a streams application. Heartbeats and responses are lost, delayed and repeated, members come and
//! go, writes fail, and the coordinator fails over.
//!
//! After every step, no task is active on two members or is twice in one process. No running member is ever fenced.
//! After the faults end, the group becomes stable and every member runs its target.

use std::collections::BTreeSet;

use super::*;

const SEEDS: std::ops::Range<u64> = 0..30;
const PROCESS_COUNT: usize = 3;
const MEMBER_COUNT: usize = 5;
/// Half are stateful.
const TASK_COUNT: usize = 8;
/// The steps between two convergence checks. They take less time than any timeout.
const FAULTY_STEPS: usize = 600;

/// Task names as in [`Outcome`].
type Tasks = BTreeSet<String>;

/// A stream thread. Like Kafka's, it has one heartbeat in flight, and lists its tasks after a change or a failure.
#[derive(Default)]
struct Client {
    id: String,
    instance: Option<String>,
    process: usize,
    epoch: i32,
    assigned: Tasks,
    /// It lags behind `assigned` until a revocation has finished.
    running: Tasks,
    listed: Option<Tasks>,
    connection: u64,
    is_waiting: bool,
    /// The request in flight, once the coordinator has it.
    request: Option<RequestId>,
}

struct Model {
    group: Group,
    random: u64,
    clients: Vec<Client>,
    /// The requests in transit, with their connections.
    network: Vec<(u64, Request)>,
    last_number: u64,
    /// A planted bug: members confirm a revocation before it has finished.
    confirms_early: bool,
}

impl Model {
    fn run(seed: u64, confirms_early: bool) -> Result<(), String> {
        let mut group = Group::new();
        group.auto_commit = false;
        for topic in ["t0", "t1", "changelog"] {
            group.set_topic(topic, (TASK_COUNT / 2).try_into().unwrap());
        }
        let clients = (0..MEMBER_COUNT).map(|_| Client::default()).collect();
        let mut model =
            Self { group, random: seed, clients, network: Vec::new(), last_number: 0, confirms_early };
        (0..MEMBER_COUNT).for_each(|at| model.restart(at));
        for _ in 0..3 {
            for _ in 0..FAULTY_STEPS {
                model.step()?;
                model.check_owners()?;
            }
            model.converge()?;
        }
        Ok(())
    }

    /// `SplitMix64`.
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % bound as u64).unwrap()
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn step(&mut self) -> Result<(), String> {
        let at = self.below(MEMBER_COUNT);
        self.group.advance(10);
        match self.below(200) {
            0..45 => self.send(at),
            45..85 if !self.network.is_empty() => {
                let chosen = self.below(self.network.len());
                let message = self.network.swap_remove(chosen);
                if self.below(10) != 0 {
                    self.deliver(&message);
                }
            }
            85..135 => self.receive(at)?,
            135..160 => self.group.commit_all(),
            160..178 => self.clients[at].running = self.clients[at].assigned.clone(),
            178..192 => self.time_out(at),
            192..194 => self.group.append_error = Some(ErrorCode::NotEnoughReplicas),
            194 => {
                self.network.clear();
                self.group.log = storage::compacted(&self.group.log);
                self.group.fail_over();
            }
            195 => {
                let count = self.below(3).try_into().unwrap();
                self.group.configure(|overrides| overrides.standby_replicas = Some(count));
            }
            196 => self.restart(at),
            197.. => {
                let Client { id, instance, connection, .. } = &self.clients[at];
                let epoch = if instance.is_some() { -2 } else { -1 };
                self.network
                    .push((*connection, Request { instance_id: instance.clone(), ..beat(id, epoch) }));
                self.restart(at);
            }
            _ => {}
        }
        Ok(())
    }

    /// Replaces a member by a new one, in any process. The first two members are static.
    fn restart(&mut self, at: usize) {
        let (connection, process) = (self.next_number(), self.below(PROCESS_COUNT));
        let instance = (at < 2).then(|| format!("instance-{at}"));
        self.clients[at] =
            Client { id: format!("m{connection}"), instance, process, connection, ..Client::default() };
    }

    fn send(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if std::mem::replace(&mut client.is_waiting, true) {
            return;
        }
        let tasks = if self.confirms_early { &client.assigned } else { &client.running };
        let request = if client.epoch == 0 {
            let subtopologies = vec![stateful(reading(&["t0"])), reading(&["t1"])];
            in_process(&client.process.to_string(), join_with(&client.id, subtopologies))
        } else if client.listed.as_ref() == Some(tasks) {
            beat(&client.id, client.epoch)
        } else {
            owning(&client.id, client.epoch, &tasks.iter().cloned().collect::<Vec<_>>().join(" "))
        };
        client.listed = Some(tasks.clone());
        self.network.push((client.connection, Request { instance_id: client.instance.clone(), ..request }));
    }

    fn deliver(&mut self, (connection, request): &(u64, Request)) {
        let id = self.group.send_on(1, *connection, request);
        if let Some(client) = self.clients.iter_mut().find(|client| client.connection == *connection) {
            client.request = Some(id);
        }
    }

    /// Abandons the connection. Its request may still arrive, even after the one that repeats it.
    fn time_out(&mut self, at: usize) {
        let connection = self.next_number();
        let client = &mut self.clients[at];
        if std::mem::take(&mut client.is_waiting) {
            (client.connection, client.request, client.listed) = (connection, None, None);
        }
    }

    fn receive(&mut self, at: usize) -> Result<(), String> {
        let client = &mut self.clients[at];
        let Some(id) = client.request.take_if(|id| self.group.received(*id).is_some()) else { return Ok(()) };
        client.is_waiting = false;
        match self.group.outcome(id) {
            Ok((epoch, _)) if epoch < client.epoch => {
                return Err(format!("the epoch of {} decreased", client.id));
            }
            Ok((epoch, tasks)) => {
                client.epoch = epoch;
                if let Some(tasks) = tasks {
                    client.assigned = tasks.split_whitespace().map(str::to_owned).collect();
                }
                // New tasks and promotions take effect at once. A demoted task stays active until it is revoked.
                for task in &client.assigned {
                    let active = task.trim_start_matches('s');
                    if !client.running.contains(active) {
                        client.running.remove(&format!("s{active}"));
                        client.running.insert(task.clone());
                    }
                }
            }
            Err(ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable) => client.listed = None,
            Err(ErrorCode::UnreleasedInstanceId) if client.epoch == 0 => {}
            Err(error) => return Err(format!("{} got {error}", client.id)),
        }
        Ok(())
    }

    fn check_owners(&self) -> Result<(), String> {
        let (mut active, mut in_process) = (BTreeSet::new(), BTreeSet::new());
        for client in &self.clients {
            for task in &client.running {
                if !task.starts_with('s') && !active.insert(task) {
                    return Err(format!("{task} is active on two members"));
                } else if !in_process.insert((client.process, task.trim_start_matches('s'))) {
                    return Err(format!("{task} is twice in process {}", client.process));
                }
            }
        }
        Ok(())
    }

    /// Runs without faults. An instance id may be held first by a crashed member, and then by its delayed successor.
    fn converge(&mut self) -> Result<(), String> {
        self.group.append_error = None;
        (0..MEMBER_COUNT).for_each(|at| self.time_out(at));
        for _ in 0..(2 * SESSION_MS + REBALANCE_MS) / 2_000 {
            (0..MEMBER_COUNT).for_each(|at| self.send(at));
            for message in std::mem::take(&mut self.network) {
                self.deliver(&message);
            }
            self.group.commit_all();
            for at in 0..MEMBER_COUNT {
                self.receive(at)?;
                self.check_owners()?;
                self.clients[at].running = self.clients[at].assigned.clone();
            }
            if self.has_converged() {
                self.group.assert_survives_failover();
                return Ok(());
            }
            self.group.advance(2_000);
        }
        Err(format!("no convergence: {:?}", self.group.describe()))
    }

    fn has_converged(&self) -> bool {
        let described = self.group.describe();
        let runs_target = |client: &Client| {
            described.members.iter().find(|member| member.member_id == client.id).is_some_and(|member| {
                let target = &member.target_assignment;
                let mut tasks = Tasks::new();
                for (role, list) in [("", &target.active_tasks), ("s", &target.standby_tasks)] {
                    for entry in list {
                        tasks.extend(
                            entry.partitions.iter().map(|at| format!("{role}{}_{at}", entry.subtopology_id)),
                        );
                    }
                }
                (client.epoch, &client.running) == (described.group_epoch, &tasks)
            })
        };
        let active =
            self.clients.iter().flat_map(|client| &client.running).filter(|task| !task.starts_with('s'));
        (described.group_state.as_str(), described.members.len()) == ("Stable", MEMBER_COUNT)
            && active.count() == TASK_COUNT
            && self.clients.iter().all(runs_target)
    }
}

#[test]
fn tasks_have_one_owner_under_faults_and_the_group_converges() {
    for seed in SEEDS {
        assert_eq!(Model::run(seed, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn planted_early_confirmation_is_detected_as_a_double_owner() {
    let mut failures = SEEDS.filter_map(|seed| Model::run(seed, true).err());
    assert!(failures.any(|failure| failure.ends_with("is active on two members")));
}
