//! The broker: its parts, put together, and the ways into it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use chronik_log::LogManager;
use chronik_metadata::{Delta, MetadataImage};
use chronik_security::Mechanism;
use chronik_types::{LogIndex, MonotonicMs, Now, PartitionIndex, Term, TopicId};

use crate::authentication::{Authenticator, TokenCheck, Worker};
use crate::authorization::{AccessControl, DenialCounts};
use crate::clock::SharedClock;
use crate::cluster::Cluster;
use crate::config::{BrokerConfig, Loggers, ValuesListener};
use crate::connection::Connection;
use crate::controller::{BalanceStatus, Controller, RestartState};
use crate::fetch_session::FetchSessions;
use crate::groups::Groups;
use crate::partitions::{MetadataQueue, Partitions};
use crate::peer::PeerClient;
use crate::producer_ids::ProducerIds;
use crate::quorum_lease::QuorumLease;
use crate::quotas::Quotas;
use crate::random::Random;
use crate::replication::Followers;
use crate::reply::RecordMemory;
use crate::stats::{PartitionChangeCounters, PartitionChanges};
use crate::transactions::Transactions;
use crate::transactions::admission::{Admissions, Coordinators};
use crate::transactions::hanging::{ActiveProducers, HangingTransactions};
use crate::transactions::peers::Peers;
use crate::transactions::receiver::MarkerReceiver;

/// How soon the apply thread tries a postponed role change again, in milliseconds.
const ROLE_CHANGE_RETRY_MS: u64 = 20;

/// What a broker is made of. Everything that touches the world comes in here.
pub(crate) struct BrokerParts {
    /// Its settings.
    pub(crate) config: BrokerConfig,
    /// The metadata log, with an image that is up to date with this node's disk.
    pub(crate) metadata: Arc<MetadataQueue>,
    /// The logs, recovered.
    pub(crate) logs: Arc<LogManager>,
    /// The way to other brokers.
    pub(crate) peers: Arc<dyn PeerClient>,
    /// The clock.
    pub(crate) clock: SharedClock,
    /// What is known of the processes before this one.
    pub(crate) restart_state: RestartState,
    /// Seeds every random choice: topic ids, fetch session ids, the name of this incarnation.
    pub(crate) seed: [u8; 32],
}

/// One broker of a cluster: parts of which each owns its state and knows only those above it here. The handlers of requests see
/// them all.
///
/// Every method may be called from any thread at any time. None blocks on anything but a disk.
pub struct Broker {
    /// What it knows of its cluster.
    pub cluster: Arc<Cluster>,
    /// The partitions that it has replicas of.
    pub partitions: Arc<Partitions>,
    /// What it copies from other brokers.
    pub followers: Arc<Followers>,
    /// The groups that it coordinates.
    pub groups: Arc<Groups>,
    /// The transactions that it coordinates.
    pub transactions: Arc<Transactions>,
    /// What it decides and proposes, for the cluster and for itself.
    pub controller: Arc<Controller>,
    /// Who may come in.
    pub(crate) authenticator: Arc<Authenticator>,
    /// What they may do.
    pub(crate) access_control: Arc<AccessControl>,
    /// How much of it.
    pub(crate) quotas: Quotas,
    pub(crate) fetch_sessions: FetchSessions,
    pub(crate) record_memory: Arc<RecordMemory>,
    pub(crate) producer_ids: Arc<ProducerIds>,
    /// Batches that wait for the coordinators of their transactions.
    pub(crate) admissions: Arc<Admissions>,
    /// Ends transactions in partitions.
    pub(crate) marker_receiver: Arc<MarkerReceiver>,
    pub(crate) quorum_lease: QuorumLease,
    changes: PartitionChangeCounters,
    metadata_queue: Arc<MetadataQueue>,
}

impl Broker {
    /// Puts a broker together. It serves what the metadata image says from the first request on.
    pub(crate) fn new(parts: BrokerParts) -> Arc<Self> {
        let BrokerParts { config, metadata, logs, peers, clock, restart_state, seed } = parts;
        let random = Random::new(seed);
        let session_seed = random.next_u32();
        let metadata_queue = Arc::clone(&metadata);
        let cluster = Arc::new(Cluster::new(config, metadata, clock, random));
        let partitions = Arc::new(Partitions::new(Arc::clone(&cluster), logs));
        let groups = Arc::new(Groups::new(&partitions, cluster.config.groups.clone()));
        let producer_ids = Arc::new(ProducerIds::new(Arc::clone(&cluster)));
        let marker_receiver = MarkerReceiver::new(&partitions, &groups);
        let transactions = Transactions::new(
            &partitions,
            &producer_ids,
            &marker_receiver,
            Peers::new(&cluster, Arc::clone(&peers)),
            cluster.config.transactions.clone(),
        );
        let coordinators = Arc::clone(&transactions) as Arc<dyn Coordinators>;
        let followers = Arc::new(Followers::new(Arc::clone(&partitions), peers));
        Arc::new(Self {
            controller: Arc::new(Controller::new(
                Arc::clone(&groups),
                Arc::clone(&followers),
                restart_state,
                &partitions,
            )),
            followers,
            fetch_sessions: FetchSessions::new(
                cluster.config.max_incremental_fetch_session_cache_slots,
                cluster.config.fetch_session_bytes_max,
                session_seed,
            ),
            record_memory: RecordMemory::new(cluster.config.response_record_bytes_max),
            authenticator: Arc::new(Authenticator::new(&cluster, &seed)),
            access_control: Arc::new(AccessControl::new(&cluster)),
            quotas: Quotas::new(&cluster),
            admissions: Admissions::new(Arc::clone(&cluster), coordinators),
            marker_receiver,
            transactions,
            producer_ids,
            quorum_lease: QuorumLease::default(),
            changes: PartitionChangeCounters::default(),
            metadata_queue,
            groups,
            partitions,
            cluster,
        })
    }

    /// The client is gone; what is parked for it is dropped.
    pub fn connection_closed(&self, connection: &Arc<Connection>) {
        connection.close();
    }

    /// Ends the wait of every parked request whose time is up, and gives the next deadline.
    pub fn run_timers(&self, now: Now) -> Option<MonotonicMs> {
        self.cluster.timers.run(now)
    }

    /// This broker is about to end: whoever waits is answered with what there is, and nobody waits from now on.
    pub fn stop_waiting(&self, now: Now) {
        self.cluster.stop_waiting(now);
    }

    /// Sets what is called, from any thread, when a deadline appears that is earlier than all others. Only the
    /// first call counts.
    pub fn set_timer_waker(&self, waker: Box<dyn Fn(MonotonicMs) + Send + Sync>) {
        let is_first = self.cluster.timers.set_waker(waker);
        debug_assert!(is_first, "the timer waker is set once");
    }

    /// Sets who hears of the broker configs in force whenever they change, and tells them at once. Only the first call
    /// counts.
    pub fn set_values_listener(&self, listener: ValuesListener) {
        let is_first = self.cluster.configs.set_listener(listener);
        debug_assert!(is_first, "the config listener is set once");
    }

    /// Sets who hashes passwords, off the threads that serve clients. Only the first call counts.
    pub fn set_password_worker(&self, worker: Worker) {
        let is_first = self.authenticator.set_worker(worker);
        debug_assert!(is_first, "the password worker is set once");
    }

    /// Sets who checks the tokens of OAUTHBEARER. Only the first call counts.
    pub fn set_token_check(&self, check: TokenCheck) {
        let is_first = self.authenticator.set_token_check(check);
        debug_assert!(is_first, "the token validator is set once");
    }

    /// How many clients have logged in, and how many failed, by the mechanism and whether they are in.
    pub fn login_counts(&self) -> BTreeMap<(Mechanism, bool), u64> {
        self.authenticator.counts()
    }

    /// Whether anybody has a quota, so that the time of requests is to be counted.
    pub fn has_quotas(&self) -> bool {
        self.quotas.are_set()
    }

    /// A request has kept a thread busy for so many seconds.
    pub fn spend_time(&self, now: MonotonicMs, connection: &Connection, seconds: f64) {
        self.quotas.spend_time(now, connection, seconds);
    }

    /// How long a new connection from an address is to be held before it is closed, in milliseconds: too many have come from there.
    /// `None` where it is welcome.
    pub fn connection_delay_ms(&self, now: MonotonicMs, from: IpAddr) -> Option<u64> {
        self.quotas.connection_delay_ms(now, from)
    }

    /// How often clients were refused, or would have been.
    pub fn denial_counts(&self) -> DenialCounts {
        self.access_control.counts()
    }

    /// Sets whose log levels are shown and changed as the configs of this broker's loggers. Only the first call counts.
    pub fn set_loggers(&self, loggers: Box<dyn Loggers>) {
        let is_first = self.cluster.configs.set_loggers(loggers);
        debug_assert!(is_first, "the loggers are set once");
    }

    /// The metadata log of this node ended at this entry of this term when the process started: what follows is new.
    pub(crate) fn set_replayed_to(&self, index: LogIndex, term: Term) {
        self.controller.set_replayed_to(index, term);
    }

    /// The metadata image has changed. Called by the metadata log's listener, in order, before any proposal that
    /// is part of the change is answered. This is the Raft thread: all that touches a partition is left to
    /// [`apply_metadata`](Self::apply_metadata).
    pub(crate) fn metadata_changed(&self, image: &Arc<MetadataImage>, delta: &Delta) {
        let now = self.cluster.clock.now().monotonic;
        let is_replayed = self.controller.is_replayed(image);
        self.partitions.deleted_topics.record(image, delta, now, is_replayed);
        self.controller.log_changes(image, delta, is_replayed);
        self.changes.record(delta);
        self.quotas.follow_image(image);
        self.cluster.lost_brokers.record(image, delta, self.cluster.clock.now().monotonic);
        let broker_configs_changed = self.cluster.configs.apply(image, delta);
        self.partitions.record_removals(delta);
        self.groups.record_deletions(image, delta);
        self.controller.follow_image(image, delta);
        self.metadata_queue.push(self.cluster.node_id(), image, delta, broker_configs_changed);
    }

    /// Applies the queued metadata changes to partitions, fetchers and coordinators, and completes the proposals and barriers
    /// that waited for them. Returns when to call it again if it is not woken before.
    pub fn apply_metadata(&self) -> Option<MonotonicMs> {
        self.metadata_queue.drain(|changes| {
            let delta = &changes.delta;
            self.partitions.apply(delta, changes.broker_configs_changed);
            self.followers.follow_image(&changes.image, delta);
            self.groups.apply(delta);
            self.transactions.apply(delta);
            // Last, because it takes longest and no other partition waits for it.
            self.partitions.remove(delta);
        });
        if self.partitions.has_postponed() {
            self.partitions.retry_postponed();
            self.followers.follow_blocked();
        }
        let has_postponed = self.partitions.has_postponed();
        has_postponed.then(|| self.cluster.clock.now().monotonic.plus_ms(ROLE_CHANGE_RETRY_MS))
    }

    /// From now on this broker looks for replicas that have fallen behind, and for transactions that nobody ends, on all partitions
    /// that it leads, and whether it still has contact with its cluster. Called once.
    pub fn start_replica_checks(self: &Arc<Self>, now: Now) {
        self.followers.start_checks(now);
        self.start_lease_checks(now);
        let active_producers = Arc::clone(&self.transactions) as Arc<dyn ActiveProducers>;
        HangingTransactions::watch(now, &self.partitions, &self.marker_receiver, active_producers);
    }

    /// What the cluster is about to do by itself; meaningful on the controller.
    pub fn balance_status(&self) -> BalanceStatus {
        self.controller.balance_status()
    }

    /// How much is still to be copied of the partitions that this broker leads and that move, in bytes.
    pub fn bytes_to_copy(&self) -> BTreeMap<(TopicId, PartitionIndex), u64> {
        let open = self.partitions.open_partitions();
        let left = open
            .iter()
            .map(|partition| Some(((partition.topic_id, partition.index), partition.bytes_to_copy()?)));
        left.flatten().collect()
    }

    /// How often leaders and in-sync replicas have changed since this process started.
    pub fn partition_changes(&self) -> PartitionChanges {
        self.changes.read()
    }
}
