//! Tests of one behaviour at a time, on three nodes with instant message delivery. The simulation covers combinations
//! of faults.

mod faults;
mod full_disk;
mod lease;
mod liveness;
mod quorum;
mod raft_pitfalls;
mod recovery;
mod rejoin;
mod replaced_disks;
mod slow_disks;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::{Disk, SimDisk};
use chronik_metadata::{
    Applied, Command, CreateTopic, Endpoint, ProposeError, RegisterBroker, UnfenceBroker,
};
use chronik_types::{LogIndex, MonotonicMs, NodeId, TopicId};
use parking_lot::Mutex;

use super::*;
use crate::driver::TICK_MS;
use crate::frame::Frame;
use crate::inspect::{MessageKind, summarize_message};
use crate::store::StoreError;
use crate::transport::{Dropped, PeerMessage};

const DIR: &str = "/data/raft";

/// The step for sampling test cases: 1 with `scripts/test --long`, otherwise `short`.
fn case_step(short: usize) -> usize {
    if std::env::var_os("CHRONIK_EVERY_CASE").is_some() { 1 } else { short }
}

/// The messages in flight: sender, receiver, message.
type Wires = Arc<Mutex<Vec<(usize, usize, PeerMessage)>>>;

/// A transport that accepts every message, except to peers whose queue is full.
struct Wire {
    from: usize,
    wires: Wires,
    full_queues: Arc<Mutex<BTreeSet<(usize, usize)>>>,
}

impl Transport for Wire {
    fn send(&mut self, to: NodeId, message: PeerMessage) -> Result<(), Dropped> {
        let to = index_of(to);
        if self.full_queues.lock().contains(&(self.from, to)) {
            return Err(Dropped);
        }
        self.wires.lock().push((self.from, to, message));
        Ok(())
    }
}

struct Ignored;

impl Observer for Ignored {
    fn image_changed(&mut self, _image: &Arc<MetadataImage>, _delta: &Delta) {}
}

fn index_of(node: NodeId) -> usize {
    usize::try_from(node.get()).unwrap()
}

fn node(index: usize) -> NodeId {
    NodeId(i32::try_from(index).unwrap())
}

/// The result of a proposal or a barrier, once it has completed.
type ResultSlot<T> = Arc<Mutex<Option<Result<T, ProposeError>>>>;

struct Cluster {
    nodes: Vec<Option<RaftNode>>,
    disks: Vec<SimDisk>,
    now: MonotonicMs,
    wires: Wires,
    full_queues: Arc<Mutex<BTreeSet<(usize, usize)>>>,
    /// The directions in which all messages are lost.
    cut: BTreeSet<(usize, usize)>,
    /// The message kinds that are lost everywhere.
    lost_kinds: Vec<MessageKind>,
    /// The messages delivered since the test last cleared this list.
    delivered: Vec<(usize, usize, MessageKind)>,
    incarnations: u64,
    config: fn(&mut RaftConfig),
    /// For the nodes that start from now on.
    timeouts: RaftTimeouts,
    /// Why a node has stopped.
    stopped: Vec<Option<RaftError>>,
}

impl Cluster {
    /// Three nodes that have started, none of which leads.
    fn new() -> Self {
        Self::with_config(|_| {})
    }

    fn with_config(config: fn(&mut RaftConfig)) -> Self {
        let mut cluster = Self {
            nodes: vec![None, None, None],
            disks: (0..3).map(|_| SimDisk::new()).collect(),
            now: MonotonicMs(0),
            wires: Wires::default(),
            full_queues: Arc::default(),
            cut: BTreeSet::new(),
            lost_kinds: Vec::new(),
            delivered: Vec::new(),
            incarnations: 0,
            config,
            timeouts: RaftTimeouts::default(),
            stopped: vec![None, None, None],
        };
        for at in 0..3 {
            cluster.disks[at].create_dir_all(Path::new("/data")).unwrap();
            cluster.disks[at].sync_dir(Path::new("/")).unwrap();
            cluster.start(at).unwrap();
        }
        cluster
    }

    /// Three nodes, of which 0 leads term 1 and all have applied its first entry.
    fn with_leader() -> Self {
        Self::new().elect_first()
    }

    fn elect_first(mut self) -> Self {
        self.pass_ms(1_000);
        assert_eq!(self.leaders(), [0], "the first voter's timeout is the shortest");
        self
    }

    fn start(&mut self, at: usize) -> Result<(), RaftError> {
        self.incarnations += 1;
        let initial_voters = if at < 3 { (0..3).map(node).collect() } else { Vec::new() };
        let mut config = RaftConfig::new(node(at), initial_voters, self.incarnations);
        (self.config)(&mut config);
        let wire =
            Wire { from: at, wires: Arc::clone(&self.wires), full_queues: Arc::clone(&self.full_queues) };
        let disk: Arc<dyn Disk> = Arc::new(self.disks[at].clone());
        let node = RaftNode::open_with_timeouts(
            config,
            self.timeouts,
            disk,
            Path::new(DIR),
            Box::new(wire),
            Box::new(Ignored),
        )?;
        self.nodes[at] = Some(node);
        self.stopped[at] = None;
        Ok(())
    }

    /// Another node starts, with an empty disk and no list.
    fn add_node(&mut self) -> usize {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        self.disks.push(disk);
        self.nodes.push(None);
        self.stopped.push(None);
        let at = self.nodes.len() - 1;
        self.start(at).unwrap();
        at
    }

    /// Stops the process, keeping its disk.
    fn stop(&mut self, at: usize) {
        self.nodes[at] = None;
        self.wires.lock().retain(|(from, to, _)| *from != at && *to != at);
    }

    fn isolate(&mut self, at: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            self.cut.insert((at, other));
            self.cut.insert((other, at));
        }
    }

    fn heal(&mut self) {
        self.cut.clear();
        self.lost_kinds.clear();
        self.full_queues.lock().clear();
    }

    fn node(&self, at: usize) -> &RaftNode {
        self.nodes[at].as_ref().unwrap()
    }

    fn node_mut(&mut self, at: usize) -> &mut RaftNode {
        self.nodes[at].as_mut().unwrap()
    }

    fn leaders(&self) -> Vec<usize> {
        let leads = |at: &usize| self.nodes[*at].as_ref().is_some_and(RaftNode::is_leader);
        (0..self.nodes.len()).filter(leads).collect()
    }

    fn terms(&self) -> Vec<u64> {
        self.nodes.iter().flatten().map(|node| node.term().get()).collect()
    }

    /// Runs one step of a node.
    fn turn(&mut self, at: usize) {
        let now = self.now;
        if let Some(node) = &mut self.nodes[at]
            && let Err(error) = node.advance(now)
        {
            node.fail_pending(&error.to_string());
            self.nodes[at] = None;
            self.stopped[at] = Some(error);
        }
    }

    /// Runs steps and delivers messages until none are left, without advancing time.
    fn settle(&mut self) {
        for _ in 0..1_000 {
            for at in 0..self.nodes.len() {
                self.turn(at);
            }
            let sent = std::mem::take(&mut *self.wires.lock());
            if sent.is_empty() {
                return;
            }
            for (from, to, message) in sent {
                self.deliver(from, to, &message);
            }
        }
        panic!("the nodes never stop sending messages");
    }

    fn deliver(&mut self, from: usize, to: usize, message: &PeerMessage) {
        let kind = summarize_message(message.bytes.clone()).unwrap().kind;
        assert_eq!(
            message.is_snapshot,
            kind == MessageKind::Snapshot,
            "snapshots have a stream of their own"
        );
        let lost = self.cut.contains(&(from, to)) || self.lost_kinds.contains(&kind);
        let now = self.now;
        if let (false, Some(receiver)) = (lost, &mut self.nodes[to]) {
            self.delivered.push((from, to, kind));
            if let Err(StepError::Fatal(error)) = receiver.step(now, node(from), message.bytes.clone()) {
                receiver.fail_pending(&error.to_string());
                self.nodes[to] = None;
                self.stopped[to] = Some(error);
            }
        }
    }

    fn pass_ms(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now = self.now.plus_ms(TICK_MS);
            for node in self.nodes.iter_mut().flatten() {
                node.tick();
            }
            self.settle();
        }
    }

    /// Randomly either advances time or delivers only a few rounds of messages. `below` returns a random number below
    /// its argument.
    fn advance_randomly(&mut self, below: &mut impl FnMut(u64) -> u64) {
        if below(3) > 0 {
            self.pass_ms(50 * (1 + below(20)));
            return;
        }
        for _ in 0..below(12) {
            (0..self.nodes.len()).for_each(|at| self.turn(at));
            let sent = std::mem::take(&mut *self.wires.lock());
            for (from, to, message) in sent {
                self.deliver(from, to, &message);
            }
        }
    }

    fn delivered_count(&self, kind: MessageKind) -> usize {
        self.delivered.iter().filter(|(_, _, delivered)| *delivered == kind).count()
    }

    /// Proposes at a node without running any step.
    fn submit(&mut self, at: usize, batch: CommandBatch) -> ResultSlot<Applied> {
        let result = ResultSlot::default();
        let slot = Arc::clone(&result);
        let now = self.now;
        let done = Box::new(move |outcome| {
            assert!(slot.lock().replace(outcome).is_none(), "completed twice");
        });
        self.node_mut(at).propose(now, batch, None, done);
        result
    }

    /// Proposes a topic at a node, and expects it to succeed without time passing.
    fn create(&mut self, at: usize, number: u32) -> Applied {
        let result = self.submit(at, topic(number));
        self.settle();
        let result = result.lock().take().expect("it completes immediately");
        result.unwrap()
    }

    fn barrier(&mut self, at: usize) -> ResultSlot<Arc<MetadataImage>> {
        let result = ResultSlot::default();
        let slot = Arc::clone(&result);
        self.node_mut(at).barrier(Box::new(move |outcome| {
            assert!(slot.lock().replace(outcome).is_none(), "completed twice");
        }));
        result
    }

    fn has(&self, at: usize, number: u32) -> bool {
        self.node(at).image().topic(&format!("topic-{number}")).is_some()
    }

    /// Registers a broker with this incarnation, and optionally unfences it.
    fn register(&mut self, at: usize, incarnation: u128, is_unfenced: bool) {
        self.node_mut(at).set_broker_incarnation(incarnation);
        let endpoint = Endpoint { listener: "L".into(), host: "h".into(), port: 1, security_protocol: 0 };
        let mut commands: Vec<Command> =
            vec![RegisterBroker::new(node(at), incarnation, vec![endpoint]).into()];
        if is_unfenced {
            commands.push(UnfenceBroker::new(node(at), None).into());
        }
        let result = self.submit(at, CommandBatch::new(commands));
        self.settle();
        result.lock().take().expect("it completes immediately").unwrap();
    }
}

fn topic(number: u32) -> CommandBatch {
    let id = TopicId(u128::from(number) + 1);
    CommandBatch::new(vec![CreateTopic::new(format!("topic-{number}"), id, 1, 1).into()])
}

#[test]
fn any_node_accepts_proposals_and_completes_them_after_applying() {
    let mut cluster = Cluster::with_leader();
    for (number, at) in [(1, 0), (2, 1), (3, 2)] {
        let result = cluster.submit(at, topic(number));
        for _ in 0..100 {
            let completed = result.lock().is_some();
            assert!(
                !completed || cluster.has(at, number),
                "node {at} completes the proposal before applying it"
            );
            for turn in 0..3 {
                cluster.turn(turn);
            }
            let sent = std::mem::take(&mut *cluster.wires.lock());
            for (from, to, message) in sent {
                cluster.deliver(from, to, &message);
            }
        }
        result.lock().take().expect("it has completed").unwrap();
        assert!((0..3).all(|at| cluster.has(at, number)));
    }
    // Every node returns the state machine's full error.
    for at in 0..3 {
        let result = cluster.submit(at, topic(1));
        cluster.settle();
        let refused = result.lock().take().expect("it has completed");
        let expected = "topic 'topic-1' already exists";
        assert!(
            matches!(&refused, Err(ProposeError::Refused { error, .. }) if error.to_string() == expected),
            "{refused:?}"
        );
    }
}

#[test]
fn a_proposal_survives_lost_messages_and_takes_effect_once() {
    for lost in [MessageKind::Forward, MessageKind::ForwardReply] {
        let mut cluster = Cluster::with_leader();
        cluster.lost_kinds = vec![lost];
        let result = cluster.submit(1, topic(1));
        cluster.pass_ms(700);
        assert_eq!(
            result.lock().is_some(),
            lost == MessageKind::ForwardReply,
            "applying the entry completes the proposal"
        );
        cluster.heal();
        cluster.pass_ms(1_000);
        result.lock().take().expect("it has completed").unwrap();
        assert!((0..3).all(|at| cluster.has(at, 1)));
    }
}

#[test]
fn a_proposal_survives_its_leader() {
    // The leader has the entry in its log, and is partitioned before replicating it.
    for at in [0, 1] {
        let mut cluster = Cluster::with_leader();
        cluster.lost_kinds = vec![MessageKind::Append];
        let result = cluster.submit(at, topic(1));
        cluster.settle();
        cluster.heal();
        cluster.isolate(0);
        cluster.pass_ms(2_000);
        assert_ne!(cluster.leaders(), [0]);
        assert_eq!(result.lock().is_some(), at == 1, "only a connected node gets a result");
        cluster.heal();
        cluster.pass_ms(1_000);
        result.lock().take().expect("it has completed").unwrap();
        assert!((0..3).all(|at| cluster.has(at, 1)));
        // The proposal took effect once, however often it was appended.
        let ids: Vec<_> = cluster.node(0).image().topics().map(|topic| topic.id).collect();
        assert_eq!(ids, [TopicId(2)]);
    }
}

#[test]
fn without_a_leader_nothing_is_written() {
    let mut cluster = Cluster::new();
    cluster.isolate(0);
    let result = cluster.submit(0, topic(1));
    cluster.pass_ms(4_900);
    assert!(result.lock().is_none());
    cluster.pass_ms(200);
    let result = result.lock().take().expect("it has timed out");
    assert!(matches!(result, Err(ProposeError::NotLeader { leader: None })), "{result:?}");
}

#[test]
fn a_leader_only_proposal_is_never_forwarded() {
    let mut cluster = Cluster::with_leader();
    let submit = |cluster: &mut Cluster, at: usize, term: u64, number: u32| {
        let result: ResultSlot<Applied> = ResultSlot::default();
        let slot = Arc::clone(&result);
        let now = cluster.now;
        let done = Box::new(move |outcome| *slot.lock() = Some(outcome));
        cluster.node_mut(at).propose(now, topic(number), Some(Term(term)), done);
        cluster.settle();
        result.lock().take()
    };
    assert!(matches!(submit(&mut cluster, 0, 1, 1), Some(Ok(_))));
    for (at, term) in [(0, 2), (1, 1)] {
        let result = submit(&mut cluster, at, term, 2);
        assert!(matches!(result, Some(Err(ProposeError::NotLeader { leader: Some(NodeId(0)) }))));
    }
    // A partitioned leader proposes and is deposed. The outcome is unknown, and the proposal is not retried.
    cluster.isolate(0);
    let now = cluster.now;
    let result: ResultSlot<Applied> = ResultSlot::default();
    let slot = Arc::clone(&result);
    cluster.node_mut(0).propose(
        now,
        topic(3),
        Some(Term(1)),
        Box::new(move |outcome| *slot.lock() = Some(outcome)),
    );
    cluster.pass_ms(2_000);
    assert!(matches!(result.lock().take(), Some(Err(ProposeError::LeadershipLost))));
    cluster.heal();
    cluster.pass_ms(2_000);
    assert!((0..3).all(|at| cluster.has(at, 1) && !cluster.has(at, 2) && !cluster.has(at, 3)));
}

#[test]
fn excess_proposals_are_rejected_and_the_others_complete() {
    let mut cluster = Cluster::with_leader();
    let count = chronik_metadata::REQUESTS_OUTSTANDING_MAX;
    let results: Vec<_> = (0..=count).map(|_| cluster.submit(1, CommandBatch::new(Vec::new()))).collect();
    assert!(matches!(results.last().unwrap().lock().take(), Some(Err(ProposeError::Busy))));
    cluster.pass_ms(500);
    for result in &results[..results.len() - 1] {
        result.lock().take().expect("it has completed").unwrap();
    }
    cluster.create(1, 1);
}

#[test]
fn installing_a_snapshot_completes_the_proposals_in_it() {
    let mut cluster = Cluster::with_config(|config| {
        config.snapshot_entries_max = 2;
        config.retained_entries_max = 0;
    })
    .elect_first();
    // Node 1 can send to the leader, but receives nothing.
    cluster.cut.insert((0, 1));
    cluster.cut.insert((2, 1));
    let result = cluster.submit(1, topic(1));
    let refused = cluster.submit(1, CommandBatch::new(vec![topic(1).commands[0].clone()]));
    cluster.settle();
    for number in 2..8 {
        cluster.create(0, number);
    }
    assert!(result.lock().is_none());
    cluster.heal();
    cluster.pass_ms(2_000);
    assert!(0 < cluster.delivered_count(MessageKind::Snapshot));
    result.lock().take().expect("it has completed").unwrap();
    let refused = refused.lock().take().expect("it has completed").unwrap_err();
    assert_eq!(refused.error_code(), chronik_types::ErrorCode::TopicAlreadyExists, "{refused:?}");
}

#[test]
fn a_barrier_on_any_node_includes_proposals_acknowledged_by_another() {
    let mut cluster = Cluster::with_leader();
    // Followers learn of commits late.
    for at in 0..3 {
        let number = u32::try_from(at).unwrap();
        let result = cluster.submit(0, topic(number));
        while result.lock().is_none() {
            cluster.turn(0);
            let sent = std::mem::take(&mut *cluster.wires.lock());
            for (from, to, message) in sent {
                cluster.deliver(from, to, &message);
                cluster.turn(to);
            }
        }
        let barrier = cluster.barrier(at);
        cluster.settle();
        let image = barrier.lock().take().expect("it has completed").unwrap();
        assert!(image.topic(&format!("topic-{number}")).is_some(), "node {at}");
    }
    // A partitioned node cannot complete a barrier, even if it still considers itself the leader.
    cluster.isolate(0);
    let barrier = cluster.barrier(0);
    cluster.settle();
    assert!(barrier.lock().is_none());
    cluster.pass_ms(5_050);
    assert!(matches!(barrier.lock().take(), Some(Err(ProposeError::NotLeader { .. }))));
}

#[test]
fn a_barrier_waits_for_a_leader_without_busy_polling() {
    let mut cluster = Cluster::with_leader();
    cluster.isolate(1);
    let barrier = cluster.barrier(1);
    // It retries with the last known leader, and then campaigns without success.
    cluster.pass_ms(2_000);
    assert!(barrier.lock().is_none());
    assert_eq!(cluster.node(1).quorum().leader, None);
    let next = cluster.node(1).next_deadline();
    assert!(next.is_none_or(|next| cluster.now < next), "{next:?} has already passed at {:?}", cluster.now);
    cluster.heal();
    cluster.pass_ms(2_000);
    barrier.lock().take().expect("it has completed").unwrap();
}

#[test]
fn the_leader_reports_the_progress_of_each_replica() {
    let mut cluster = Cluster::with_leader();
    cluster.create(1, 1);
    cluster.isolate(2);
    let cut_at = cluster.now;
    cluster.create(0, 2);
    cluster.pass_ms(400);
    let quorum = cluster.node(0).quorum();
    let ends: Vec<_> = quorum.replicas.iter().map(|replica| (replica.node, replica.log_end_index)).collect();
    let end = quorum.commit_index;
    assert_eq!(ends, [(node(0), end), (node(1), end), (node(2), LogIndex(end.get() - 1))]);
    let now = cluster.now;
    let recent = |at: Option<MonotonicMs>| now.since_ms(at.unwrap()) <= 150;
    for replica in &quorum.replicas[..2] {
        assert!(recent(replica.last_fetch) && recent(replica.last_caught_up), "{replica:?}");
    }
    let behind = quorum.replicas[2];
    assert!(behind.last_fetch.unwrap() <= cut_at && behind.last_caught_up.unwrap() <= cut_at, "{behind:?}");
    assert!(cluster.node(1).quorum().replicas.is_empty());
    let metrics = cluster.node(0).metrics();
    assert_eq!((metrics.elections_won_count, metrics.proposal_latency_ms.count()), (1, 1));
    assert!(0 < metrics.log_bytes && metrics.elections_started_count == 1);
}

#[test]
fn replicas_that_lag_only_by_a_long_round_trip_count_as_caught_up() {
    let mut cluster = Cluster::with_leader();
    let mut in_flight = std::collections::VecDeque::<Vec<(usize, usize, PeerMessage)>>::new();
    for number in 0..100 {
        cluster.now = cluster.now.plus_ms(TICK_MS);
        cluster.nodes.iter_mut().flatten().for_each(RaftNode::tick);
        cluster.submit(0, topic(number));
        // Each message takes two ticks.
        for (from, to, message) in in_flight.drain(..in_flight.len().saturating_sub(1)).flatten() {
            cluster.deliver(from, to, &message);
        }
        (0..3).for_each(|at| cluster.turn(at));
        in_flight.push_back(std::mem::take(&mut *cluster.wires.lock()));
    }
    for replica in cluster.node(0).quorum().replicas {
        assert!(cluster.now.since_ms(replica.last_caught_up.unwrap()) <= 12 * TICK_MS, "{replica:?}");
    }
}

/// The commit notification and `MsgTimeoutNow` arrive together.
#[test]
fn a_transfer_target_knows_that_the_old_leader_applied_the_last_entry() {
    let mut cluster = Cluster::with_leader();
    let result = cluster.submit(0, topic(1));
    loop {
        (0..3).for_each(|at| cluster.turn(at));
        if cluster.has(0, 1) {
            break;
        }
        let sent = std::mem::take(&mut *cluster.wires.lock());
        for (from, to, message) in &sent {
            cluster.deliver(*from, *to, message);
        }
    }
    assert!(!cluster.has(1, 1));
    cluster.node_mut(0).transfer_leadership(node(1));
    cluster.settle();
    assert_eq!(cluster.leaders(), [1]);
    let index = result.lock().take().expect("it has completed").unwrap().index;
    assert_eq!(cluster.node(1).quorum().leader_applied_index, index);
}

#[test]
fn a_follower_learns_the_applied_index_of_its_leader() {
    let mut cluster = Cluster::with_leader();
    let known = |cluster: &Cluster| cluster.node(1).quorum().leader_applied_index;
    cluster.pass_ms(200);
    let first = known(&cluster);
    assert_eq!(first, cluster.node(0).image().applied_index());
    let created = cluster.create(0, 1);
    assert!(cluster.has(1, 1));
    assert_eq!(known(&cluster), first, "appends are sent before applying");
    let barrier = cluster.barrier(0);
    cluster.settle();
    barrier.lock().take().expect("the quorum has confirmed the leader").unwrap();
    assert_eq!(known(&cluster), first, "ReadIndex heartbeats may be too");
    cluster.pass_ms(200);
    assert_eq!(known(&cluster), created.index);
    // A leader that transfers leadership has applied everything. The new leader's own value then stays unchanged.
    let created = cluster.create(0, 2);
    cluster.node_mut(0).transfer_leadership(node(1));
    cluster.settle();
    assert_eq!(cluster.leaders(), [1]);
    cluster.pass_ms(200);
    assert_eq!(known(&cluster), created.index);
    assert_eq!(cluster.node(0).quorum().leader_applied_index, cluster.node(1).image().applied_index());
}
