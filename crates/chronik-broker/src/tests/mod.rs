//! End-to-end tests of the broker. They send encoded requests through [`Broker::handle`] to a complete node, which has
//! an in-memory metadata log, a simulated disk and a manual clock. Start with [`Fixture`].

mod admin_timeouts;
mod api_table;
mod audit;
mod authentication;
mod authorization;
mod balance;
mod cluster;
mod compacted_replicas;
mod concurrent_writes;
mod config_changes;
mod configs;
mod consumer_groups;
mod controller;
mod coordination;
mod coordinator_return;
mod copies;
mod counters;
mod damaged_files;
mod delegation_tokens;
mod delete_records;
mod disk;
mod disk_failover;
mod disk_syncs;
mod dropped_records;
mod features;
mod fetch;
mod fetcher_scaling;
mod fetchers;
mod first_batches;
mod followers;
mod full_disk;
mod gaps;
mod group_acls;
mod group_concurrency;
mod group_shards;
mod groups;
mod holes;
mod idle_partitions;
mod initial_sync;
mod kerberos;
mod lagging_apply;
pub(crate) mod leadership;
mod limits;
mod links;
mod list_offsets;
mod log_dirs;
mod lost_batches;
mod lost_brokers;
mod lost_transaction_state;
mod manual_pool;
mod many_partitions;
mod markers;
mod missing_logs;
mod offload;
mod placement;
mod planned_elections;
mod power_loss;
mod produce;
mod producers;
mod quorum;
mod quorum_lease;
mod quotas;
mod racks;
mod reassignment;
mod registration;
mod released;
mod remote;
mod repairs;
mod replication_address;
mod set_aside;
mod shares;
mod slow_writes;
mod telemetry;
mod threads;
mod topic_partitions;
mod topics;
mod transaction_coordinator;
mod transactions;
mod unissued_ids;
mod upgrade;
mod without_security;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_disk::Crash;
use chronik_log::{AppendOrigin, Cleaner, CleanerOptions, ManagerOptions};
use chronik_metadata::{
    BarrierDone, Command, CommandBatch, CommandKind, Endpoint, FenceBroker, InMemoryMetadata, LivenessChange,
    LivenessListener, MetadataImage, MetadataListener, MetadataLog, ProposalDone, ProposeError, QuorumChange,
    QuorumChangeDone, QuorumState, RegisterBroker, UnfenceBroker,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, decode_response, encode_request};
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse, Message};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, LogIndex, MonotonicMs, NodeId, Now, Offset, Term, TimestampMs, TopicId};
use parking_lot::Mutex;

use crate::assembly::Recovery;
use crate::broker::Broker;
use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::connection::{Connection, ConnectionId};
use crate::node::{Node, NodeParts, Quorum, Startup, Task};
use crate::partition::Partition;
use crate::reply::{Reply, ResponsePart};
use crate::{PeerClient, PreviousRegistration};

use disk::TestDisk;
use threads::Threads;

/// The broker under test.
const NODE: NodeId = NodeId(1);
/// The broker's log directory.
const LOG_DIR: &str = "/data";
/// The address that the client connects to.
const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9092);

/// A clock that advances only when a test moves it.
#[derive(Default)]
struct ManualClock(Mutex<u64>, Mutex<u64>);

impl ManualClock {
    /// Makes work between two reads take this many milliseconds.
    fn advance_with_each_read(&self, ms: u64) {
        *self.1.lock() = ms;
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Now {
        let ms = {
            let mut ms = self.0.lock();
            *ms += *self.1.lock();
            *ms
        };
        Now { monotonic: MonotonicMs(ms), wall: TimestampMs(1_000_000 + i64::try_from(ms).unwrap()) }
    }
}

/// An in-memory metadata log that can hold back proposals and barriers until a test releases them.
struct HeldMetadata {
    inner: InMemoryMetadata,
    held: Mutex<Option<Vec<(CommandBatch, ProposalDone)>>>,
    held_barriers: Mutex<Option<Vec<BarrierDone>>>,
    /// A batch that is committed just before the controller's next replica change.
    competing: Mutex<Option<CommandBatch>>,
    /// An image that is already readable, but that the listener has not been notified of.
    unannounced_image: Mutex<Option<Arc<MetadataImage>>>,
    lease_until: Mutex<MonotonicMs>,
    /// The quorum state, if the test sets one. Proposed quorum changes are applied to it.
    quorum: Mutex<Option<QuorumState>>,
    /// The quorum changes proposed so far.
    quorum_changes: Mutex<Vec<QuorumChange>>,
    /// The liveness listener of the most recently started node.
    liveness_listener: Mutex<Option<LivenessListener>>,
    /// The broker whose apply task runs after each proposal and barrier. Empty while a test runs that task itself.
    applying: Arc<Mutex<Weak<Broker>>>,
    /// The incarnation that sends heartbeats.
    incarnation: Mutex<Option<u128>>,
    /// The deletions that the next process applies before its broker subscribes.
    missed_deletions: Mutex<Vec<TopicId>>,
}

impl HeldMetadata {
    fn new() -> Self {
        Self {
            inner: InMemoryMetadata::new(NODE),
            held: Mutex::new(None),
            held_barriers: Mutex::new(None),
            competing: Mutex::new(None),
            unannounced_image: Mutex::new(None),
            lease_until: Mutex::new(MonotonicMs(u64::MAX)),
            quorum: Mutex::new(None),
            quorum_changes: Mutex::default(),
            liveness_listener: Mutex::default(),
            applying: Arc::default(),
            incarnation: Mutex::default(),
            missed_deletions: Mutex::default(),
        }
    }

    /// Reports a change in a broker's liveness, as observed by the Raft leader of term 1.
    fn report_liveness(&self, change: LivenessChange) {
        self.liveness_listener.lock().as_ref().expect("a node has registered a listener")(Term(1), &[change]);
    }

    /// Calls `done`, and then does the work of the apply thread.
    fn then_apply<T: 'static>(&self, done: Box<dyn FnOnce(T) + Send>) -> Box<dyn FnOnce(T) + Send> {
        let applying = Arc::clone(&self.applying);
        Box::new(move |outcome| {
            done(outcome);
            let broker = applying.lock().upgrade();
            if let Some(broker) = broker {
                broker.apply_metadata();
            }
        })
    }

    fn hold(&self) {
        *self.held.lock() = Some(Vec::new());
    }

    /// Holds read barriers, so that requests that need an up-to-date image wait.
    fn hold_barriers(&self) {
        *self.held_barriers.lock() = Some(Vec::new());
    }

    /// Completes the held barriers and returns their number.
    fn release_barriers(&self) -> usize {
        let held = self.held_barriers.lock().take().unwrap_or_default();
        let count = held.len();
        for done in held {
            self.inner.barrier(done);
        }
        count
    }

    /// Fails the held proposals, stops holding, and returns their number.
    fn reject_held(&self) -> usize {
        self.end_hold(|_, done| done(Err(ProposeError::Busy)))
    }

    /// Applies the held proposals, stops holding, and returns their number.
    fn release(&self) -> usize {
        self.end_hold(|batch, done| self.inner.propose(batch, done))
    }

    fn end_hold(&self, complete: impl Fn(CommandBatch, ProposalDone)) -> usize {
        let held = self.held.lock().take().unwrap_or_default();
        let count = held.len();
        for (batch, done) in held {
            complete(batch, done);
        }
        count
    }
}

impl MetadataLog for HeldMetadata {
    fn propose(&self, batch: CommandBatch, done: ProposalDone) {
        let done = self.then_apply(done);
        if let Some(held) = &mut *self.held.lock() {
            held.push((batch, done));
            return;
        }
        self.inner.propose(batch, done);
    }

    fn propose_as_leader(&self, term: Term, batch: CommandBatch, done: ProposalDone) {
        let is_move = |command: &Command| matches!(command.kind, Some(CommandKind::SetReplicas(_)));
        let first = self.competing.lock().take_if(|_| batch.commands.iter().any(is_move));
        if let Some(first) = first {
            self.inner.propose(first, Box::new(|applied| assert!(applied.is_ok(), "{applied:?}")));
        }
        self.inner.propose_as_leader(term, batch, self.then_apply(done));
    }

    fn barrier(&self, done: BarrierDone) {
        let done = self.then_apply(done);
        if let Some(held) = &mut *self.held_barriers.lock() {
            held.push(done);
            return;
        }
        self.inner.barrier(done);
    }

    fn set_broker_incarnation(&self, incarnation: u128) {
        *self.incarnation.lock() = Some(incarnation);
    }

    fn contact_until(&self) -> MonotonicMs {
        *self.lease_until.lock()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.unannounced_image.lock().clone().unwrap_or_else(|| self.inner.image())
    }

    fn quorum(&self) -> QuorumState {
        self.quorum.lock().clone().unwrap_or_else(|| self.inner.quorum())
    }

    fn change_quorum(&self, _term: Term, change: QuorumChange, done: QuorumChangeDone) {
        self.quorum_changes.lock().push(change);
        if let Some(quorum) = &mut *self.quorum.lock()
            && !matches!(change, QuorumChange::TransferLeadership(_))
        {
            quorum.voters.retain(|node| *node != change.node());
            quorum.learners.retain(|node| *node != change.node());
            match change {
                QuorumChange::AddVoter(node) => quorum.voters.push(node),
                QuorumChange::AddLearner(node) => quorum.learners.push(node),
                QuorumChange::RemoveLearner(_) | QuorumChange::TransferLeadership(_) => {}
            }
        }
        done(Ok(()));
    }

    fn subscribe(&self, listener: MetadataListener) {
        self.inner.subscribe(listener);
    }
}

impl Quorum for HeldMetadata {
    fn set_liveness_listener(&self, listener: LivenessListener) {
        *self.liveness_listener.lock() = Some(listener);
    }

    fn transfer_leadership(&self, to: NodeId) {
        self.quorum_changes.lock().push(QuorumChange::TransferLeadership(to));
    }

    fn take_missed_deletions(&self) -> Vec<TopicId> {
        std::mem::take(&mut *self.missed_deletions.lock())
    }
}

/// The state that outlives a node's process.
struct StoppedNode {
    config: BrokerConfig,
    metadata: Arc<HeldMetadata>,
    clock: Arc<ManualClock>,
    disk: TestDisk,
}

impl StoppedNode {
    /// Moves the node and its disk to a new cluster with empty metadata.
    fn in_new_cluster(self) -> Self {
        Self { metadata: Arc::new(HeldMetadata::new()), ..self }
    }

    /// Starts a new process and takes it as far through startup as possible.
    fn start(self) -> Fixture {
        self.start_unregistered(None).finish_startup()
    }

    /// Starts a new process without registering it.
    fn start_unregistered(self, previous_registration: Option<PreviousRegistration>) -> Fixture {
        self.start_unregistered_with(previous_registration, Arc::new(crate::NoPeerClient))
    }

    /// Starts a new, unregistered process that sends inter-broker requests to `peers`.
    fn start_unregistered_with(
        self,
        previous_registration: Option<PreviousRegistration>,
        peers: Arc<dyn PeerClient>,
    ) -> Fixture {
        let Self { config, metadata, clock, disk } = self;
        let recovery = Recovery::begin(
            Arc::new(disk.clone()),
            (std::path::Path::new(LOG_DIR), vec![PathBuf::from(LOG_DIR)]),
            ManagerOptions::default(),
            &config,
            metadata.image(),
            clock.now(),
        );
        let mut recovered = recovery.unwrap().finish(clock.now(), Box::new(|| ()));
        // A different seed gives the new process a different incarnation.
        let seed = if previous_registration.is_some() { [8; 32] } else { [7; 32] };
        recovered.previous_registration = previous_registration;
        let are_syncs_held = Arc::new(AtomicBool::new(false));
        let (logs, is_held) = (Arc::downgrade(&recovered.logs), Arc::clone(&are_syncs_held));
        // Tests run background tasks explicitly. Only the sync before a log's first record runs automatically.
        let wake = move |task, _| {
            if task == Task::Sync
                && !is_held.load(Ordering::Relaxed)
                && let Some(logs) = logs.upgrade()
            {
                logs.flush_queue().sync_queued_topic_ids();
            }
        };
        let threads = Arc::<Threads>::default();
        let node = Node::start(NodeParts {
            // Each test raises the format as far as it needs.
            config: BrokerConfig { initial_format: 1, ..config },
            recovered,
            raft: Arc::clone(&metadata) as Arc<dyn Quorum>,
            metadata: Arc::clone(&metadata) as Arc<dyn MetadataLog>,
            replayed_to: (LogIndex(0), Term(0)),
            peers,
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            seed,
            wake: Arc::new(wake),
            disk_threads: Arc::<Threads>::clone(&threads),
            pools: threads.pools(),
            removal_wait: Duration::ZERO,
        });
        let broker = Arc::clone(&node.broker);
        *metadata.applying.lock() = Arc::downgrade(&broker);
        Fixture { broker, node, threads, are_syncs_held, metadata, clock, connection: connection(1), disk }
    }
}

/// A running node and one client connection to it.
pub(crate) struct Fixture {
    pub(crate) broker: Arc<Broker>,
    node: Node,
    threads: Arc<Threads>,
    are_syncs_held: Arc<AtomicBool>,
    metadata: Arc<HeldMetadata>,
    clock: Arc<ManualClock>,
    connection: Arc<Connection>,
    disk: TestDisk,
}

/// Receives the reply to a request. Empty while the request is in flight.
type Pending = Arc<Mutex<Option<Reply>>>;

impl Fixture {
    fn new() -> Self {
        Self::with_config(BrokerConfig::default())
    }

    fn with_config(config: BrokerConfig) -> Self {
        let metadata = Arc::new(HeldMetadata::new());
        StoppedNode { config, metadata, clock: Arc::default(), disk: TestDisk::default() }.start()
    }

    /// Shuts down gracefully, and starts a new broker on the same disk and metadata.
    fn restart(self) -> Self {
        self.shut_down().start()
    }

    /// Kills the process, and starts a new one that sends inter-broker requests to `peers`.
    fn kill_and_restart(self, peers: Arc<dyn PeerClient>) -> Self {
        self.crash(Crash::Process).start_unregistered_with(None, peers).finish_startup()
    }

    /// Shuts the process down gracefully.
    fn shut_down(self) -> StoppedNode {
        self.broker.stop_waiting(self.clock.now());
        self.node.shut_down(self.clock.now()).unwrap();
        self.into_stopped()
    }

    /// Crashes the process or its whole machine.
    fn crash(self, crash: Crash) -> StoppedNode {
        let stopped = self.into_stopped();
        stopped.disk.crash(crash);
        stopped
    }

    fn into_stopped(self) -> StoppedNode {
        let Self { broker, metadata, clock, disk, .. } = self;
        StoppedNode { config: broker.cluster.config.clone(), metadata, clock, disk }
    }

    /// Takes the node through startup. A cluster node stops one step short of serving clients, because the controller
    /// has not assigned `__meta` yet.
    fn finish_startup(self) -> Self {
        let mut startup = Startup::default();
        self.node.advance_startup(&mut startup, self.clock.now()).unwrap();
        // A single node is unfenced as soon as it registers. In a cluster, the controller must first see that it is
        // alive.
        self.metadata.report_liveness(LivenessChange::Returned { node: NODE });
        if self.broker.remote.store().is_some() {
            // The node checks who owns its bucket.
            self.node.advance_startup(&mut startup, self.clock.now()).unwrap();
            (0..10).for_each(|_| _ = self.run(Task::Remote));
        }
        let is_serving = self.node.advance_startup(&mut startup, self.clock.now()).unwrap();
        assert!(self.broker.cluster.is_unfenced());
        assert_eq!(is_serving, self.broker.cluster.is_initialized());
        self
    }

    /// Registers the broker, and leaves the remaining startup steps to the test.
    fn register(self) -> Self {
        self.broker.controller.register(Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
        self
    }

    /// From now on nothing is synced until the test runs [`Task::Sync`], not even before the first record of a log.
    fn hold_syncs(&self) {
        self.are_syncs_held.store(true, Ordering::Relaxed);
    }

    /// From now on metadata changes reach the partitions only when the test runs [`Task::Apply`].
    fn hold_applies(&self) {
        *self.metadata.applying.lock() = Weak::new();
    }

    /// Runs a background task once.
    fn run(&self, task: Task) -> Option<MonotonicMs> {
        self.node.run(task, self.clock.now())
    }

    /// The number of armed timers.
    fn timer_count(&self) -> usize {
        self.broker.cluster.timers.armed_count()
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    /// Adds another broker to the cluster.
    fn add_broker(&self, id: i32, is_fenced: bool) {
        let endpoint = Endpoint {
            listener: "PLAINTEXT".to_owned(),
            host: format!("host-{id}"),
            port: 9092,
            security_protocol: 0,
        };
        let node = NodeId(id);
        let mut commands =
            vec![RegisterBroker::new(node, 5, vec![endpoint]).into(), UnfenceBroker::new(node, None).into()];
        if is_fenced {
            commands.push(FenceBroker::new(node, None).into());
        }
        self.metadata.propose(CommandBatch::new(commands), Box::new(|outcome| assert!(outcome.is_ok())));
    }

    /// Sends a request. The reply arrives in the returned slot, immediately or later.
    pub(crate) fn send<Q: Message>(&self, version: i16, request: &Q) -> Pending {
        let frame = encode_request(77, Some("tests"), request, version).unwrap();
        self.send_frame(&frame.slice(FRAME_LENGTH_BYTES..))
    }

    fn send_frame(&self, frame: &Bytes) -> Pending {
        let pending = Pending::default();
        let slot = Arc::clone(&pending);
        let responder = Box::new(move |reply| {
            let earlier = slot.lock().replace(reply);
            assert!(earlier.is_none(), "a request must get only one reply");
        });
        self.broker.handle(self.clock.now(), &self.connection, BytesMut::from(frame.as_ref()), responder);
        pending
    }

    /// Sends a request that completes immediately, and returns its response.
    pub(crate) fn call<Q: Message, R: Message>(&self, version: i16, request: &Q) -> R {
        take_response(&self.send(version, request), version)
    }

    /// Advances the clock and fires the timers that are due.
    fn advance(&self, ms: u64) {
        *self.clock.0.lock() += ms;
        self.run(Task::Timers);
    }

    /// Compacts the committed part of all compacted logs.
    fn clean_logs(&self) {
        let mut worker =
            Cleaner::new(Arc::clone(&self.broker.partitions.logs), CleanerOptions::default()).worker();
        let mut step_count = 0;
        while step_count == 0 || worker.is_busy() {
            worker.step(self.clock.now());
            step_count += 1;
            assert!(step_count < 100_000, "compaction does not finish");
        }
    }

    /// Creates a topic with a `CreateTopics` request.
    fn create_topic(&self, name: &str, partition_count: i32, configs: &[(&str, &str)]) {
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: partition_count,
            replication_factor: 1,
            configs: configs
                .iter()
                .map(|(name, value)| CreatableTopicConfig {
                    name: (*name).to_owned(),
                    value: Some((*value).to_owned()),
                })
                .collect(),
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        let response: CreateTopicsResponse = self.call(7, &request);
        assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    }

    fn partition(&self, topic: &str, index: i32) -> Arc<Partition> {
        self.broker.partitions.partition_by_name(topic, index).unwrap()
    }

    /// Appends one batch with a record for each timestamp, and returns its base offset.
    fn append(&self, topic: &str, index: i32, timestamps: &[i64], options: BatchOptions) -> i64 {
        let mut builder = BatchBuilder::new(options);
        for timestamp in timestamps {
            builder.append(TimestampMs(*timestamp), None, Some(b"value"), &[]).unwrap();
        }
        let first = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&first);
        // The coordinator origin skips transaction verification.
        let origin = if options.is_transactional { AppendOrigin::Coordinator } else { AppendOrigin::Client };
        self.partition(topic, index).append(
            self.clock.now(),
            builder.finish().unwrap(),
            origin,
            Box::new(move |_, appended| *slot.lock() = Some(appended.unwrap().first_offset)),
        );
        let first: Offset = first.lock().take().expect("the append completes immediately");
        first.get()
    }
}

fn connection(id: u64) -> Arc<Connection> {
    let peer = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 50_000);
    Arc::new(Connection::new(ConnectionId(id), LOCAL, peer))
}

/// Runs a test on another thread, so that a deadlock fails the test instead of hanging it.
fn without_deadlock(test: impl FnOnce() + Send + 'static) {
    let (done, is_done) = mpsc::channel();
    std::thread::spawn(move || {
        test();
        done.send(())
    });
    assert_eq!(is_done.recv_timeout(Duration::from_mins(1)), Ok(()), "the test panicked or deadlocked");
}

/// Takes and decodes the response, which must have arrived.
fn take_response<R: Message>(pending: &Pending, version: i16) -> R {
    let reply = pending.lock().take();
    let Some(Reply::Response(response)) = reply else { panic!("no {} was received: {reply:?}", R::NAME) };
    let mut frame = BytesMut::new();
    for part in &response.parts {
        match part {
            ResponsePart::Bytes(bytes) => frame.extend_from_slice(bytes),
            ResponsePart::File { file, position, len_bytes } => {
                let start = frame.len();
                frame.resize(start + usize::try_from(*len_bytes).unwrap(), 0);
                assert_eq!(file.read_at(&mut frame[start..], *position).unwrap() as u64, *len_bytes);
            }
        }
    }
    let frame = frame.freeze();
    let length = i32::from_be_bytes(frame[..FRAME_LENGTH_BYTES].try_into().unwrap());
    assert_eq!(usize::try_from(length), Ok(frame.len() - FRAME_LENGTH_BYTES));
    let (correlation_id, message) = decode_response(&frame.slice(FRAME_LENGTH_BYTES..), version).unwrap();
    assert_eq!(correlation_id, 77);
    message
}

/// Converts a numeric error code, for readable assertions.
fn code(number: i16) -> ErrorCode {
    ErrorCode::from_code(number).unwrap()
}

/// Collects error codes by name, for responses whose order is unspecified.
fn by_name<'a>(results: impl Iterator<Item = (&'a str, i16)>) -> BTreeMap<&'a str, ErrorCode> {
    results.map(|(name, number)| (name, code(number))).collect()
}
