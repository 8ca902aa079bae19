//! The simulated nodes, disks and network, and their faults.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::{Crash, Disk, SimDisk};
use chronik_metadata::{
    Command, CommandBatch, Endpoint, FenceBroker, LivenessChange, MetadataImage, MetadataLog, RegisterBroker,
    SetClusterId, UnfenceBroker,
};
use chronik_raft::inspect::summarize_message;
use chronik_raft::{Dropped, PeerMessage, RaftConfig, RaftDriver, RaftHandle, RaftWriter, Transport};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;

use crate::checkers::{Checkers, Rule, Violation};
use crate::client::{self, Client, SharedClient};
use crate::lying_disk::LyingDisk;
use crate::planted_bugs::PlantedBug;
use crate::random::Random;

const DIR: &str = "/data/__raft";

/// The maximum number of requests in one run.
const REQUESTS_MAX: usize = 30;

pub(crate) struct Node {
    pub(crate) id: NodeId,
    disk: SimDisk,
    pub(crate) driver: Option<RaftDriver>,
    /// Runs the process's writes, unless it writes inline.
    writer: Option<RaftWriter>,
    /// The pending write completes no earlier than this.
    writes_at: u64,
    /// Incremented at every start.
    incarnation: u64,
    pub(crate) wake_at: u64,
    restart_at: u64,
    /// When the broker next checks its registration.
    register_at: u64,
    /// The process is paused until this time, and incoming messages wait in its sockets.
    paused_until: u64,
    outbox: Arc<Mutex<Vec<(NodeId, PeerMessage)>>>,
}

struct InFlight {
    from: usize,
    to: usize,
    message: PeerMessage,
}

pub(crate) struct World {
    seed: u64,
    bug: PlantedBug,
    pub(crate) random: Random,
    pub(crate) now_ms: u64,
    pub(crate) nodes: Vec<Node>,
    /// The number of initial voters. Any other nodes join later, and the quorum then changes constantly.
    pub(crate) initial_voter_count: usize,
    network: BTreeMap<(u64, u64), InFlight>,
    sent_count: u64,
    /// The blocked directions, and when they heal.
    blocked: BTreeMap<(usize, usize), u64>,
    /// The full disks, and when they are freed.
    full: BTreeMap<usize, u64>,
    /// Whether a node with a replaced disk has yet to regain its vote. Also set until all nodes have started.
    pub(crate) is_replacing: bool,
    pub(crate) replaced_count: u64,
    faulty: bool,
    checkers: Arc<Mutex<Checkers>>,
    client: SharedClient,
    trace: u32,
    pub(crate) crash_count: u64,
    pub(crate) background_write_count: u64,
    pub(crate) snapshot_count: u64,
    pub(crate) full_disk_count: u64,
    /// The number of proposed quorum changes.
    pub(crate) change_count: u64,
    fence_count: Arc<Mutex<u64>>,
}

impl World {
    /// Creates three nodes, or five for every fourth seed. For every third seed the quorum changes, with one to seven
    /// nodes. If `only` is set, only that rule is checked.
    pub(crate) fn new(seed: u64, bug: PlantedBug, only: Option<Rule>) -> Self {
        let mut world = Self {
            seed,
            bug,
            random: Random(seed),
            now_ms: 0,
            nodes: Vec::new(),
            initial_voter_count: 0,
            network: BTreeMap::new(),
            sent_count: 0,
            blocked: BTreeMap::new(),
            full: BTreeMap::new(),
            is_replacing: true,
            replaced_count: 0,
            faulty: true,
            checkers: Arc::new(Mutex::new(Checkers::new(only))),
            client: Arc::new(Mutex::new(Client::default())),
            trace: 0,
            crash_count: 0,
            background_write_count: 0,
            snapshot_count: 0,
            full_disk_count: 0,
            change_count: 0,
            fence_count: Arc::default(),
        };
        let (initial_voter_count, count) = match (seed % 3, seed % 4) {
            (2, initial_voters) => (1 + initial_voters, 5 + seed / 12 % 3),
            (_, 3) => (5, 5),
            _ => (3, 3),
        };
        world.initial_voter_count = usize::try_from(initial_voter_count).unwrap();
        let count = i32::try_from(count).unwrap();
        for number in 0..count {
            let disk = SimDisk::new();
            disk.create_dir_all(Path::new("/data")).unwrap();
            disk.sync_dir(Path::new("/")).unwrap();
            // A full disk stalls a node immediately only if its log has no reserved space.
            if seed / 4 % 2 == 1 {
                disk.disable_reservations();
            }
            world.nodes.push(Node {
                // Includes node id 0, which is not a valid raft id.
                id: NodeId(number),
                disk,
                driver: None,
                writer: None,
                writes_at: 0,
                incarnation: 0,
                wake_at: 0,
                restart_at: world.random.below(300),
                register_at: 0,
                paused_until: 0,
                outbox: Arc::default(),
            });
        }
        world
    }

    pub(crate) fn violations(&self) -> Vec<Violation> {
        self.checkers.lock().violations.clone()
    }

    pub(crate) fn term_max(&self) -> u64 {
        self.checkers.lock().term_max()
    }

    pub(crate) fn trace_hash(&self) -> u32 {
        self.trace
    }

    pub(crate) fn client(&self) -> &SharedClient {
        &self.client
    }

    pub(crate) fn fence_count(&self) -> u64 {
        *self.fence_count.lock()
    }

    pub(crate) fn run_with_faults(&mut self, until_ms: u64) {
        while self.now_ms < until_ms && self.checkers.lock().violations.is_empty() {
            self.random_fault();
            self.random_request();
            self.random_quorum_change();
            self.step();
        }
    }

    /// Ends all faults, and waits until every node has caught up and every broker is unfenced.
    pub(crate) fn heal_and_settle(&mut self, within_ms: u64) {
        self.faulty = false;
        self.blocked.clear();
        for node in &mut self.nodes {
            node.restart_at = node.restart_at.min(self.now_ms);
            node.paused_until = 0;
            node.writes_at = 0;
            node.disk.set_capacity_bytes(None);
        }
        self.full.clear();
        let until_ms = self.now_ms + within_ms;
        while self.checkers.lock().violations.is_empty() {
            self.step();
            self.reconcile_quorum();
            if self.settled() {
                return;
            }
            if until_ms <= self.now_ms {
                let quorums: Vec<_> = self
                    .nodes
                    .iter()
                    .map(|node| node.driver.as_ref().map(|driver| driver.node().quorum()))
                    .collect();
                let idle = self.client.lock().waiting();
                let brokers: Vec<_> = self
                    .nodes
                    .iter()
                    .map(|node| {
                        let image = node.driver.as_ref().map(|driver| driver.handle().image());
                        let broker = image.as_ref().and_then(|image| image.broker(node.id));
                        (node.incarnation, broker.map(|broker| (broker.incarnation, broker.fenced)))
                    })
                    .collect();
                let text = format!("not settled, clients wait: {idle}, brokers {brokers:?}, {quorums:?}");
                self.checkers.lock().report(Rule::Liveness, text);
            }
        }
    }

    fn settled(&self) -> bool {
        if !self.client.lock().is_idle() || !self.network_is_quiet() || !self.is_quorum_reconciled() {
            return false;
        }
        let mut images = Vec::new();
        for node in &self.nodes {
            let Some(driver) = &node.driver else { return false };
            let image = driver.handle().image();
            let broker = image.broker(node.id);
            if broker.is_none_or(|broker| broker.fenced || broker.incarnation != u128::from(node.incarnation))
            {
                return false;
            }
            images.push(image);
        }
        if images.windows(2).any(|pair| *pair[0] != *pair[1]) {
            return false;
        }
        self.client.lock().check(&images[0], &mut self.checkers.lock());
        true
    }

    /// Whether all long-delayed messages from the fault phase have arrived. They could still have an effect.
    fn network_is_quiet(&self) -> bool {
        self.network.keys().all(|(at, _)| *at <= self.now_ms + 60)
    }

    fn random_fault(&mut self) {
        let count = self.nodes.len();
        let node = self.random.index(count);
        self.is_replacing &= !self.are_all_nodes_recovered();
        match self.random.below(2_500) {
            24..84 if !self.is_replacing && self.can_lose_a_disk() => self.replace_disk(node),
            // The machine crashes within the next few disk operations, possibly in the middle of a write.
            0..3 => {
                let count = self.random.below(6);
                self.nodes[node].disk.stop_after(count);
            }
            3..5 => self.crash(node),
            5..13 => {
                // One direction, or both.
                let other = (node + 1 + self.random.index(count - 1)) % count;
                let until_ms = self.now_ms + 50 + self.random.below(1_500);
                self.blocked.insert((node, other), until_ms);
                if self.random.below(2) == 0 {
                    self.blocked.insert((other, node), until_ms);
                }
            }
            13..17 => {
                if let Some(driver) = &self.nodes[node].driver {
                    driver.handle().leader_gone();
                    self.nodes[node].wake_at = self.now_ms;
                }
            }
            17..19 => {
                let to = self.nodes[(node + 1) % count].id;
                if let Some(driver) = &self.nodes[node].driver {
                    driver.handle().transfer_leadership(to);
                    self.nodes[node].wake_at = self.now_ms;
                }
            }
            20..24 => {
                let long = self.random.below(4) == 0;
                self.nodes[node].paused_until =
                    self.now_ms + 20 + self.random.below(if long { 3_000 } else { 700 });
            }
            84..89 => self.nodes[node].writes_at = self.now_ms + self.random.below(1_000),
            19..20 => {
                let free = self.random.below(400);
                let until_ms = self.now_ms + 50 + self.random.below(1_000);
                let disk = &self.nodes[node].disk;
                disk.set_capacity_bytes(Some(disk.used_bytes() + free));
                self.full.insert(node, until_ms);
                self.full_disk_count += 1;
            }
            _ => {}
        }
    }

    /// Whether all nodes are running, and every node with a replaced disk has regained its vote.
    fn are_all_nodes_recovered(&self) -> bool {
        self.nodes.iter().all(|node| {
            node.driver.as_ref().is_some_and(|driver| 4 < driver.handle().image().applied_index().get())
                && node.disk.read_file(&Path::new(DIR).join("rejoining")).is_err()
        })
    }

    /// Replaces a node's disk. The old process's messages arrive before the node restarts.
    fn replace_disk(&mut self, number: usize) {
        self.crash(number);
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        if self.seed / 4 % 2 == 1 {
            disk.disable_reservations();
        }
        self.full.remove(&number);
        self.nodes[number].disk = disk;
        self.nodes[number].restart_at = self.now_ms + 1_100 + self.random.below(700);
        self.checkers.lock().forget_disk(self.nodes[number].id);
        self.is_replacing = true;
        self.replaced_count += 1;
    }

    fn crash(&mut self, number: usize) {
        let crash = if self.random.below(4) == 0 {
            Crash::Process
        } else {
            Crash::PowerLoss { seed: self.random.next() }
        };
        // Some nodes stay offline long enough for their sessions to expire.
        let down_ms = if self.random.below(4) == 0 { 2_500 } else { self.random.below(1_200) };
        let noticed = self.random.below(2) == 0;
        let node = &mut self.nodes[number];
        let id = node.id;
        node.driver = None;
        node.writer = None;
        node.paused_until = 0;
        node.outbox.lock().clear();
        node.disk.crash(crash);
        node.restart_at = self.now_ms + down_ms;
        self.crash_count += 1;
        self.add_to_trace(&[0xc0, u8::try_from(number).unwrap()]);
        for other in &self.nodes {
            if let Some(driver) = &other.driver {
                driver.handle().peer_unreachable(id);
                if noticed {
                    driver.handle().peer_gone(id);
                }
            }
        }
    }

    fn start(&mut self, number: usize) {
        if self.nodes[number].disk.read_dir(Path::new(DIR)).is_err() {
            // No message from the old process arrives after the node starts with a new disk.
            self.network.retain(|_, in_flight| in_flight.from != number);
        }
        let initial_voters =
            if number < self.initial_voter_count { &self.nodes[..self.initial_voter_count] } else { &[] };
        let voters = initial_voters.iter().map(|node| node.id).collect();
        let node = &mut self.nodes[number];
        node.incarnation += 1;
        node.register_at = self.now_ms;
        let mut config = RaftConfig::new(node.id, voters, node.incarnation);
        // Take snapshots often, at a different interval on each node.
        config.snapshot_entries_max = 4 + 3 * (number as u64) + self.seed % 5;
        config.retained_entries_max = number;
        let transport = Box::new(Outbox {
            id: node.id,
            disk: node.disk.clone(),
            queue: Arc::clone(&node.outbox),
            checkers: Arc::clone(&self.checkers),
        });
        let disk: Arc<dyn Disk> = if self.bug == PlantedBug::LyingDisk {
            Arc::new(LyingDisk(node.disk.clone()))
        } else {
            Arc::new(node.disk.clone())
        };
        match RaftDriver::open(config, disk, Path::new(DIR), transport) {
            Ok(mut driver) => {
                // Some processes write inline, as those of earlier releases do.
                node.writer =
                    (self.random.below(5) != 0).then(|| driver.write_in_background(Box::new(|| {})));
                let handle = driver.handle();
                let (id, checkers, bug) = (node.id, Arc::clone(&self.checkers), self.bug);
                handle.subscribe(Box::new(move |image, delta| {
                    let mut checkers = checkers.lock();
                    checkers.image(id, image);
                    checkers.partitions(id, delta);
                    bug.inject_partition_change(id, delta, &mut checkers);
                }));
                handle.set_broker_incarnation(u128::from(node.incarnation));
                let (log, fence_count) = (handle.clone(), Arc::clone(&self.fence_count));
                handle.set_liveness_listener(Box::new(move |term, changes| {
                    for change in changes {
                        *fence_count.lock() += 1;
                        let command = fencing(*change, &log.image());
                        log.propose_as_leader(term, CommandBatch::new(vec![command]), Box::new(drop));
                    }
                }));
                node.driver = Some(driver);
                node.wake_at = self.now_ms;
            }
            // A machine that crashed during startup or has a full disk restarts later. Any other error is a violation.
            Err(error) => {
                let text = format!("node {number} does not start: {error:?}");
                if !text.contains("has stopped") && !text.contains("NoSpace") && !text.contains("StorageFull")
                {
                    self.checkers.lock().report(Rule::CommittedSurvives, text);
                }
                self.crash(number);
            }
        }
    }

    fn random_request(&mut self) {
        let dice = self.random.below(100);
        if 5 < dice {
            return;
        }
        let at = self.random.index(self.nodes.len());
        let nodes: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let Some(driver) = &self.nodes[at].driver else { return };
        let handle: RaftHandle = driver.handle();
        match dice {
            0..3 => {
                if self.client.lock().request_count() < REQUESTS_MAX {
                    let node = (self.nodes[at].id, &handle);
                    client::send_request(&self.client, &self.checkers, node, &mut self.random, &nodes);
                }
            }
            3 => client::change_partition(&handle, &mut self.random),
            _ => client::barrier(&self.client, &self.checkers, &handle),
        }
        self.nodes[at].wake_at = self.now_ms;
    }

    /// One millisecond passes.
    fn step(&mut self) {
        self.now_ms += 1;
        self.blocked.retain(|_, until_ms| self.now_ms < *until_ms);
        let healed: Vec<usize> =
            self.full.extract_if(.., |_, until_ms| *until_ms <= self.now_ms).map(|(node, _)| node).collect();
        for node in healed {
            self.nodes[node].disk.set_capacity_bytes(None);
        }
        while let Some(entry) = self.network.first_entry() {
            if self.now_ms < entry.key().0 {
                break;
            }
            let InFlight { from, to, message } = entry.remove();
            self.deliver(from, to, message);
        }
        for number in 0..self.nodes.len() {
            if self.nodes[number].driver.is_none() && self.nodes[number].restart_at <= self.now_ms {
                self.start(number);
            }
            self.register(number);
            self.write(number);
            if self.nodes[number].driver.is_some()
                && self.nodes[number].wake_at.max(self.nodes[number].paused_until) <= self.now_ms
            {
                self.poll(number);
            }
        }
    }

    /// Completes a node's pending write after a random delay, unless its disk has stalled.
    fn write(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        if node.writes_at <= self.now_ms {
            node.writes_at = self.now_ms + self.random.below(2 + self.seed % 7 * 4);
            if node.writer.as_ref().is_some_and(RaftWriter::run) {
                node.wake_at = self.now_ms;
                self.background_write_count += 1;
            }
        }
    }

    /// A broker registers after it starts. It registers again if that had no effect, or if a delayed message has
    /// registered the node's previous process in its place.
    fn register(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        let Some(driver) = &node.driver else { return };
        if self.now_ms < node.register_at {
            return;
        }
        let handle = driver.handle();
        let incarnation = u128::from(node.incarnation);
        if handle.image().broker(node.id).is_some_and(|broker| broker.incarnation == incarnation) {
            node.register_at = self.now_ms + 200;
            return;
        }
        let endpoint =
            Endpoint { listener: "PLAINTEXT".into(), host: "h".into(), port: 1, security_protocol: 0 };
        let command = RegisterBroker::new(node.id, incarnation, vec![endpoint]);
        handle.propose(
            CommandBatch::new(vec![SetClusterId::new("one").into(), command.into()]),
            Box::new(drop),
        );
        node.register_at = self.now_ms + 700;
        node.wake_at = self.now_ms;
    }

    fn poll(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        let Some(driver) = &mut node.driver else { return };
        let outcome = driver.poll(MonotonicMs(self.now_ms));
        self.checkers.lock().node(node.id, driver.node());
        match outcome {
            Ok(wake_at) => {
                node.wake_at = wake_at.map_or(u64::MAX, |at| at.0.max(self.now_ms + 1));
                let sent = std::mem::take(&mut *node.outbox.lock());
                for (to, message) in sent {
                    self.send(number, usize::try_from(to.get()).unwrap(), &message);
                }
            }
            Err(error) => {
                let text = format!("node {number} stopped: {error:?}");
                if !text.contains("has stopped") {
                    self.checkers.lock().report(Rule::CommittedSurvives, text);
                }
                self.crash(number);
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, message: &PeerMessage) {
        if message.is_snapshot {
            self.snapshot_count += 1;
        }
        let copies = match self.random.below(100) {
            0..5 if self.faulty => 0,
            5..8 if self.faulty => 2,
            _ => 1,
        };
        // The transport reports lost snapshots.
        if message.is_snapshot
            && copies == 0
            && let Some(driver) = &self.nodes[from].driver
        {
            driver.handle().snapshot_finished(self.nodes[to].id, false);
        }
        for _ in 0..copies {
            let delay_ms = match self.random.below(if self.faulty { 20 } else { 19 }) {
                0..15 => 1 + self.random.below(4),
                15..19 => 1 + self.random.below(20),
                _ => 50 + self.random.below(1_000),
            };
            self.put(delay_ms, InFlight { from, to, message: message.clone() });
        }
        if let Some(bytes) = self.bug.extra_copy(&message.bytes) {
            let message = PeerMessage { bytes, is_snapshot: false };
            self.put(30, InFlight { from, to, message });
        }
    }

    fn put(&mut self, delay_ms: u64, in_flight: InFlight) {
        self.sent_count += 1;
        self.network.insert((self.now_ms + delay_ms, self.sent_count), in_flight);
    }

    fn deliver(&mut self, from: usize, to: usize, message: PeerMessage) {
        let deaf = self.bug == PlantedBug::DeafNode && to == 1;
        let lost = deaf || self.blocked.contains_key(&(from, to)) || self.nodes[to].driver.is_none();
        if message.is_snapshot
            && let Some(driver) = &self.nodes[from].driver
        {
            driver.handle().snapshot_finished(self.nodes[to].id, !lost);
        }
        if lost {
            return;
        }
        let bytes = self.bug.corrupt(message.bytes, &mut self.random);
        self.add_to_trace(&bytes);
        if let Some(driver) = &self.nodes[to].driver {
            driver.handle().receive(self.nodes[from].id, bytes);
            self.nodes[to].wake_at = self.now_ms;
        }
    }

    fn add_to_trace(&mut self, bytes: &[u8]) {
        self.trace = chronik_types::crc32c_append(self.trace, &self.now_ms.to_be_bytes());
        self.trace = chronik_types::crc32c_append(self.trace, bytes);
    }
}

/// The controller's command for a liveness change.
fn fencing(change: LivenessChange, image: &MetadataImage) -> Command {
    let node = change.node();
    let epoch = image.broker(node).map(|broker| broker.epoch);
    match change {
        LivenessChange::Silent { .. } | LivenessChange::Gone { .. } => FenceBroker::new(node, epoch).into(),
        LivenessChange::Returned { .. } => UnfenceBroker::new(node, epoch).into(),
    }
}

/// A transport that verifies each outgoing message against the node's disk.
struct Outbox {
    id: NodeId,
    disk: SimDisk,
    queue: Arc<Mutex<Vec<(NodeId, PeerMessage)>>>,
    checkers: Arc<Mutex<Checkers>>,
}

impl Transport for Outbox {
    fn send(&mut self, to: NodeId, message: PeerMessage) -> Result<(), Dropped> {
        let summary = summarize_message(Bytes::clone(&message.bytes)).unwrap();
        self.checkers.lock().message(self.id, &summary, &self.disk, Path::new(DIR));
        self.queue.lock().push((to, message));
        Ok(())
    }
}
