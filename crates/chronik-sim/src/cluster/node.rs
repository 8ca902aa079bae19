//! A simulated machine and its process. The process is the production node, with a simulated clock, network and disk.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use chronik_broker::config::{BrokerValues, ClusterNode};
use chronik_broker::node::{NodeParts, OpenMetadata, Shutdown, Startup, Task as NodeTask, open_metadata};
use chronik_broker::{Broker, BrokerConfig, Clock, Recovery};
use chronik_config::Settings;
use chronik_disk::{Disk, DiskLock, DiskState, SimDisk};
use chronik_log::{Cleaner, CleanerOptions, CleanerWorker, LogManager, ManagerOptions};
use chronik_metadata::MetadataLog as _;
use chronik_raft::{RaftConfig, RaftDriver, RaftHandle, RaftWriter};
use chronik_remote::Store;
use chronik_types::{DiskId, MonotonicMs, NodeId, Now, TimestampMs, TopicPartition};

use super::budget::Damage;
use super::clients::SESSION_TIMEOUT_MS;
use super::disks::DiskOutage;
use super::effects::{
    Channels, Effect, Effects, Incarnation, Metadata, Outbox, PeersUp, Task, node_id, position,
};
use super::jobs::Jobs;
use super::link::NodeConnector;
use super::liveness;
use super::plan::Plan;
use super::planted_bugs::PlantedBug;
use super::remote::{NodeBucket, Operator};
use super::removal::Membership;
use super::tables::NodePublisher;
use super::watched_disk::{DiskFaults, WatchedDisk};

/// The data directory of every node.
pub(super) const DATA_DIR: &str = "/data";
/// The wall clock time when the monotonic clock is 0, in November 2023.
pub(super) const START_MS: i64 = 1_700_000_000_000;

/// The time shared by all nodes, and the skew of one node's wall clock.
#[derive(Clone)]
pub(super) struct NodeClock {
    pub(super) now_ms: Arc<AtomicU64>,
    pub(super) off_by_ms: Arc<AtomicI64>,
}

impl Clock for NodeClock {
    fn now(&self) -> Now {
        let ms = self.now_ms.load(Ordering::Relaxed);
        let wall_ms =
            START_MS.saturating_add_unsigned(ms).saturating_add(self.off_by_ms.load(Ordering::Relaxed));
        Now { monotonic: MonotonicMs(ms), wall: TimestampMs(wall_ms) }
    }
}

/// The cleaner's backoff and read size. Reads are small, so that faults hit the cleaner in the middle of a log.
const CLEANER_PAUSE_MS: u64 = 200;
const CLEANER_READS_BYTES: usize = 2 << 10;
/// Shorter than most outages, so that transaction markers expire while a replica is offline.
const DELETE_RETENTION_MS: u64 = 300;
/// The maximum age of a record before it is eligible for compaction.
const COMPACTION_LAG_MS: u64 = 700;
/// With `balances_soon`: how long a node is offline before its replicas are replaced, and active before it receives its
/// share.
const REPLACED_AFTER_MS: u64 = 700;
const SETTLING_MS: u64 = 300;

/// `transaction.max.timeout.ms`, after which a leader looks for the coordinator of an open transaction.
const TRANSACTION_TIMEOUT_MS_MAX: i32 = 10_000;

/// A running broker process.
pub(super) struct Process {
    pub(super) incarnation: Incarnation,
    pub(super) driver: RaftDriver,
    /// `None` unless the disks are slow: a write without a delay is part of the driver's poll.
    pub(super) writer: Option<RaftWriter>,
    pub(super) handle: RaftHandle,
    pub(super) node: Arc<chronik_broker::node::Node>,
    pub(super) logs: Arc<LogManager>,
    pub(super) broker: Arc<Broker>,
    pub(super) cleaner: CleanerWorker,
    pub(super) jobs: Jobs,
    pub(super) startup: Startup,
    /// Set once a graceful shutdown has started.
    pub(super) shutdown: Option<Shutdown>,
    /// The lock on the metadata log's directory.
    _lock: Box<dyn DiskLock>,
    /// The next run time of each task.
    pub(super) due_ms: [u64; Task::COUNT],
}

/// A machine.
pub(super) struct Node {
    pub(super) id: NodeId,
    /// The current host name.
    pub(super) host: String,
    pub(super) disk: SimDisk,
    pub(super) disk_faults: Arc<DiskFaults>,
    /// The fault of a disk other than the first.
    pub(super) outage: Option<DiskOutage>,
    pub(super) clock: NodeClock,
    /// The number of times the machine has booted.
    pub(super) boot: u64,
    /// The number of processes started so far.
    pub(super) incarnation_count: u64,
    pub(super) process: Option<Process>,
    /// The membership state. It is tracked only for a node that is being decommissioned.
    pub(super) membership: Membership,
    /// Every partition that was ever moved off this node. Only the planted bug `DeleteByReplay` uses it.
    pub(super) moved_away: BTreeSet<TopicPartition>,
    /// Whether the machine is powered off.
    pub(super) is_off: bool,
    /// Whether the operator keeps the node stopped.
    pub(super) is_held: bool,
    /// The process is paused until this time.
    pub(super) paused_until_ms: u64,
    /// The disk is full until this time.
    pub(super) full_until_ms: u64,
    /// The number of writes rejected for lack of space before the disk last became full.
    rejected_before: u64,
    /// The losses that the node has not recovered from.
    pub(super) damages: Vec<Damage>,
    /// Whether a sync has failed, which only a restart repairs.
    pub(super) sync_failed: bool,
    /// The number of failed syncs before the process started.
    pub(super) failed_syncs_before: u64,
    /// Whether the disk is set to stop in the middle of an operation.
    pub(super) is_stopping: bool,
    /// The faults that justify a process exiting or failing to start.
    pub(super) excuse: Excuse,
}

/// The process failures that disk faults justify.
#[derive(Clone, Copy, Default)]
pub(super) struct Excuse {
    /// Processes up to this incarnation may exit or fail to start. The disk's faults end with that process.
    pub(super) incarnation: u64,
    /// Any process may fail until this time, because the disk is full or was recently.
    pub(super) until_ms: u64,
}

impl Excuse {
    fn covers(self, incarnation: u64, now_ms: u64) -> bool {
        incarnation <= self.incarnation || now_ms < self.until_ms
    }
}

impl Node {
    pub(super) fn new(position: usize, now_ms: &Arc<AtomicU64>) -> Self {
        let clock = NodeClock { now_ms: Arc::clone(now_ms), off_by_ms: Arc::default() };
        // The server also creates its data directory first.
        let disk = SimDisk::new();
        let made = disk.create_dir_all(Path::new(DATA_DIR)).and_then(|()| disk.sync_dir(Path::new("/")));
        debug_assert!(made.is_ok(), "creating a directory on an empty disk succeeds");
        Self {
            id: node_id(position),
            host: first_host(node_id(position)),
            disk,
            disk_faults: Arc::default(),
            outage: None,
            clock,
            boot: 1,
            incarnation_count: 0,
            process: None,
            membership: Membership::default(),
            moved_away: BTreeSet::new(),
            is_off: false,
            is_held: false,
            paused_until_ms: 0,
            full_until_ms: 0,
            rejected_before: 0,
            damages: Vec::new(),
            sync_failed: false,
            failed_syncs_before: 0,
            is_stopping: false,
            excuse: Excuse::default(),
        }
    }

    /// Limits the disk's free space until the given time.
    pub(super) fn fill_disk(&mut self, free_bytes: u64, until_ms: u64) {
        if self.full_until_ms == 0 {
            self.rejected_before = self.disk_faults.rejected_count();
        }
        self.full_until_ms = self.full_until_ms.max(until_ms);
        self.disk.set_capacity_bytes(Some(self.disk.used_bytes() + free_bytes));
    }

    /// Keeps a full disk full. Space freed by a power loss is assumed to be taken by other programs.
    pub(super) fn keep_disk_full(&self) {
        if self.full_until_ms > 0 {
            self.disk.set_capacity_bytes(Some(self.disk.used_bytes()));
        }
    }

    /// Reports the disk's state to the process, as the server's watchdog does.
    pub(super) fn report_disk(&self, state: DiskState) {
        if let Some(process) = &self.process {
            process.broker.controller.follow_disk(state);
        }
    }

    /// Removes the disk's space limit. Returns whether a write was rejected while the disk was full.
    pub(super) fn empty_disk(&mut self) -> bool {
        self.disk.set_capacity_bytes(None);
        self.report_disk(DiskState::Healthy);
        let was_full = self.full_until_ms > 0;
        self.full_until_ms = 0;
        was_full && self.rejected_before < self.disk_faults.rejected_count()
    }

    /// Disarms the faults meant for the current process, so that they do not hit the next one.
    pub(super) fn clear_faults(&self) {
        self.disk.clear_faults();
        self.disk_faults.disarm();
    }

    /// Whether a fault justifies the latest process exiting or failing to start.
    pub(super) fn is_excused(&self, now_ms: u64) -> bool {
        self.excuse.covers(self.incarnation_count, now_ms)
    }

    /// Allows the current process, and no later one, to exit because of a fault.
    pub(super) fn excuse_incarnation(&mut self) {
        self.excuse.incarnation = self.incarnation_count;
    }

    /// The process, if it is serving clients.
    pub(super) fn serving(&self) -> Option<&Process> {
        self.process.as_ref().filter(|process| process.startup.is_serving())
    }
}

/// The parameters for starting a process.
pub(super) struct Start<'a> {
    pub(super) seed: u64,
    pub(super) plan: &'a Plan,
    pub(super) effects: &'a Effects,
    pub(super) up: &'a PeersUp,
    pub(super) operator: &'a Operator,
    pub(super) bug: Option<PlantedBug>,
}

/// Starts a process on the machine's disk.
pub(super) fn start(node: &mut Node, start: &Start<'_>) -> Result<Process, String> {
    node.incarnation_count += 1;
    node.apply_outage();
    let incarnation =
        Incarnation { node: usize::try_from(node.id.get() - 1).unwrap_or(0), number: node.incarnation_count };
    let describe = |error: &dyn std::error::Error| {
        let mut text = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            text = format!("{text}: {cause}");
            source = cause.source();
        }
        text
    };
    let disk: Arc<dyn Disk> =
        Arc::new(WatchedDisk { disk: node.disk.clone(), disk_faults: Arc::clone(&node.disk_faults) });
    let disk = match start.bug {
        Some(bug) => bug.disk(disk),
        None => disk,
    };
    let now = node.clock.now();
    let (plan, effects) = (start.plan, start.effects);
    let mut config = broker_config(node.id, plan);
    if start.bug == Some(PlantedBug::TruncateSurvivors) {
        config.initial_format = chronik_metadata::RECOVERY_FORMAT - 1;
    }
    // Later formats distrust every node that was not shut down.
    if start.bug == Some(PlantedBug::HideUncleanShutdowns) {
        config.initial_format = chronik_metadata::GUARANTEE_FORMAT - 1;
    }
    if start.bug == Some(PlantedBug::KeepDegradedNodes) {
        config.cluster_demote_enabled = false;
    }
    if let Some(shares) = &plan.shares {
        shares.configure(&mut config, plan, start.bug);
    }
    if let Some(registry) = plan.registry {
        registry.configure(&mut config);
    }
    if let Some((remote, url)) = plan.remote.as_ref().zip(start.operator.mistake.url_of(incarnation)) {
        remote.configure(
            &mut config,
            Store::new(Arc::new(NodeBucket { incarnation, url, effects: effects.clone() })),
        );
    } else if let Some(remote) = &plan.remote {
        // The longest retention of all nodes applies, and the default would outlast the history.
        config.remote_checkpoint_retention_ms = remote.checkpoint_retention_ms;
    }
    if let Some(tables) = plan.tables {
        config.remote.table_memory_bytes = tables.memory_bytes;
        config.remote.table_thread_backlog_bytes = 1;
        Arc::make_mut(&mut config.settings).iceberg_threads = tables.thread_count;
    }
    if plan.changes_addresses && start.bug != Some(PlantedBug::KeepOldAddresses) {
        config.default_address.0.clone_from(&node.host);
        config.replication_address = Some(config.default_address.clone());
        config.cluster_nodes.retain(|listed| listed.id != node.id);
        config.cluster_nodes.push(ClusterNode { host: node.host.clone(), ..listed(node.id) });
    }

    // A joining node starts without voters.
    let bootstrap_count = if incarnation.node < plan.bootstrap_count { plan.bootstrap_count } else { 0 };
    let voters = (0..bootstrap_count).map(node_id).collect();
    let process_seed = start.seed.wrapping_mul(1_000_003)
        ^ (u64::try_from(incarnation.node).unwrap_or(0) << 32)
        ^ incarnation.number;
    let mut raft = RaftConfig::new(node.id, voters, process_seed);
    if plan.has_sessions {
        (raft.snapshot_entries_max, raft.retained_entries_max) = (super::sessions::SNAPSHOT_ENTRIES, 10);
    }
    let outbox = Outbox { incarnation, up: start.up.clone(), effects: effects.clone() };
    let opened = open_metadata(&disk, Path::new(DATA_DIR), raft, Box::new(outbox), now.monotonic);
    let OpenMetadata { mut driver, handle, replayed_to, lock } = opened.map_err(|error| describe(&error))?;

    let mut options = ManagerOptions {
        boot_id: format!("boot-{}", node.boot),
        checkpoint_interval_ms: plan.checkpoint_ms,
        tail_ring_bytes_max: plan.tail_ring_bytes,
        open_files_max: 64,
        ..ManagerOptions::default()
    };
    if let Some(remote) = &plan.remote {
        options.retention_check_interval_ms = remote.retention_check_ms;
    }
    if plan.checks_liveness {
        options.retention_check_interval_ms = liveness::EXPIRY_CHECK_MS;
        config.offsets_retention_check_interval_ms = liveness::EXPIRY_CHECK_MS;
        config.offsets_retention_minutes = liveness::EXPIRY_MINUTES;
    }
    if plan.has_slow_disks {
        // Histories are too short, and their segments too small, to reach the defaults.
        (options.background_sync_interval_ms, options.rescan_bytes_max) = (700, 256);
    }
    options.dirs.seed = u128::from(process_seed) << 8;
    let recovery =
        Recovery::begin(disk, (Path::new(DATA_DIR), plan.log_dirs()), options, &config, handle.image(), now);
    let failed = effects.clone();
    let mut recovered = recovery
        .map_err(|error| describe(&error))?
        .finish(now, Box::new(move || failed.push(Effect::Failed { incarnation })));
    if let Some(bug) = start.bug {
        recovered.previous_registration =
            bug.previous_registration(recovered.previous_registration, &handle.image(), node.id);
    }
    let channels = Arc::new(Channels { incarnation, effects: effects.clone() });
    let mut seed = [0; 32];
    seed[..8].copy_from_slice(&process_seed.to_be_bytes());
    seed[8..16].copy_from_slice(&start.seed.to_be_bytes());
    let jobs = Jobs::new(process_seed, incarnation, effects.clone());
    let wakes = effects.clone();
    let running = Arc::new(chronik_broker::node::Node::start(NodeParts {
        config,
        recovered,
        raft: Arc::new(handle.clone()),
        metadata: Arc::new(Metadata {
            handle: handle.clone(),
            bug: start.bug,
            incarnation,
            effects: effects.clone(),
        }),
        replayed_to,
        peers: channels.clone(),
        clock: Arc::new(node.clock.clone()),
        seed,
        wake: Arc::new(move |task, at| wakes.due(incarnation, Task::Node(task), at.0)),
        disk_threads: jobs.threads.clone(),
        pools: jobs.pools(),
        // No job can run while this thread waits.
        removal_wait: Duration::ZERO,
    }));
    running.broker.cluster.set_controller_channel(channels);
    running.broker.links.set_connector(Arc::new(NodeConnector { incarnation, effects: effects.clone() }));
    if plan.tables.is_some_and(|tables| tables.publishes) {
        running
            .broker
            .tables
            .set_publisher(Arc::new(NodePublisher { incarnation, effects: effects.clone() }));
    }
    let cleaner_options = CleanerOptions {
        dedupe_buffer_bytes: 1 << 20,
        io_buffer_bytes: CLEANER_READS_BYTES,
        backoff_ms: CLEANER_PAUSE_MS,
        ..CleanerOptions::default()
    };
    let replicas = Arc::clone(&running.broker.fetchers);
    let cleaner = Cleaner::with_replicas(Arc::clone(&running.logs), cleaner_options, replicas).worker();
    let cleans = plan.is_compacted.then_some(Task::Clean);
    let tasks = [
        Task::Raft,
        Task::Node(NodeTask::Timers),
        Task::Node(NodeTask::Controller),
        Task::Node(NodeTask::Maintenance),
        Task::Node(NodeTask::Scrub),
        Task::Ready,
    ];
    for task in tasks.into_iter().chain(cleans) {
        effects.due(incarnation, task, 0);
    }
    Ok(Process {
        incarnation,
        writer: plan.has_slow_disks.then(|| start_writer(&mut driver, incarnation, effects.clone())),
        driver,
        handle,
        logs: Arc::clone(&running.logs),
        broker: Arc::clone(&running.broker),
        node: running,
        cleaner,
        jobs,
        startup: Startup::default(),
        shutdown: None,
        _lock: lock,
        due_ms: [u64::MAX; Task::COUNT],
    })
}

fn start_writer(driver: &mut RaftDriver, incarnation: Incarnation, effects: Effects) -> RaftWriter {
    driver.write_in_background(Box::new(move || effects.due(incarnation, Task::RaftWrite, 0)))
}

/// The number of voters that a controller aims for. Nodes disagree, so that a change of controller also changes the
/// quorum.
pub(super) fn voters_max(controller: NodeId) -> usize {
    if controller.get() % 2 == 0 { 3 } else { 5 }
}

fn first_host(id: NodeId) -> String {
    format!("node-{id}")
}

/// A node's entry in the peer list.
fn listed(id: NodeId) -> ClusterNode {
    ClusterNode { id, host: first_host(id), kafka_port: 9_092, raft_port: 9_093 }
}

/// The id of a node's disk, which never changes. The cluster uses it to reject a removed node.
pub(super) fn disk_id(id: NodeId) -> DiskId {
    DiskId(id.get().unsigned_abs().into())
}

fn broker_config(id: NodeId, plan: &Plan) -> BrokerConfig {
    let mut topic_values = BrokerValues::new();
    let mut give = |name: &str, value: String| topic_values.insert(name.to_owned(), value);
    give("min.insync.replicas", plan.min_insync.to_string());
    give("log.segment.bytes", plan.segment_bytes.to_string());
    if plan.has_slow_disks {
        // Recovery resumes only at an index entry.
        give("log.index.interval.bytes", 256.to_string());
    }
    if plan.is_compacted {
        // `DeleteRecords` requires the `delete` policy.
        let policy = if plan.admin.deletes_records { "compact,delete" } else { "compact" };
        give("log.cleanup.policy", policy.to_owned());
        give("log.cleaner.min.cleanable.ratio", "0.01".to_owned());
        give("log.cleaner.delete.retention.ms", DELETE_RETENTION_MS.to_string());
        // Segments of `__consumer_offsets` hold at least a megabyte, so this lag is needed to roll them.
        give("log.cleaner.max.compaction.lag.ms", COMPACTION_LAG_MS.to_string());
    }
    if plan.is_flushed {
        give("log.flush.interval.messages", "1".to_owned());
    }
    let cluster_nodes = (0..plan.bootstrap_count).map(node_id).map(listed);
    let mut config = BrokerConfig {
        settings: Settings {
            node_id: id,
            rack: plan.rack_of(position(id)).map(str::to_owned),
            cluster_voters_max: voters_max(id),
            replication_factor: plan.replication_factor,
            auto_create_topics_enable: false,
            replica_lag_time_max_ms: plan.replica_lag_ms,
            replica_fetch_wait_max_ms: plan.replica_wait_ms,
            log_scrub_max_bytes_per_second: Some(f64::MAX),
            log_scrub_interval_ms: plan.scrub_ms,
            // Small, so that a lagging follower needs several fetches.
            replica_fetch_max_bytes: 16 << 10,
            offsets_topic_num_partitions: 1,
            offsets_topic_replication_factor: plan.replication_factor,
            offsets_topic_segment_bytes: 1 << 20,
            transaction_max_timeout_ms: TRANSACTION_TIMEOUT_MS_MAX,
            transaction_state_log_num_partitions: 2,
            transaction_state_log_replication_factor: plan.replication_factor,
            transaction_state_log_min_isr: plan.min_insync.into(),
            transaction_state_log_segment_bytes: 1 << 20,
            group_initial_rebalance_delay_ms: 50,
            group_min_session_timeout_ms: SESSION_TIMEOUT_MS,
            group_streams_initial_rebalance_delay_ms: 50,
            group_consumer_session_timeout_ms: SESSION_TIMEOUT_MS,
            group_consumer_heartbeat_interval_ms: SESSION_TIMEOUT_MS / 5,
            group_streams_session_timeout_ms: SESSION_TIMEOUT_MS,
            group_streams_heartbeat_interval_ms: SESSION_TIMEOUT_MS / 5,
            ..Settings::default()
        }
        .into(),
        disk_id: disk_id(id),
        cluster_nodes: cluster_nodes.collect(),
        default_address: (first_host(id), 9_092),
        replica_fetchers: if id.get() % 3 == 0 { 2 } else { 4 },
        replica_fetchers_follow_load: id.get() % 3 != 0,
        // Small, so that partitions move between fetchers.
        replica_fetcher_bytes_per_ms: if id.get() % 3 == 1 { 4 } else { 32 },
        topic_values,
        probe_interval_ms: plan.probe_interval_ms,
        standing_period_ms: plan.standing_period_ms,
        ..BrokerConfig::default()
    };
    if plan.balances_soon {
        config.cluster_replace_after_ms = REPLACED_AFTER_MS;
        config.settling_ms = SETTLING_MS;
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c12_fault_excuses_its_incarnation_and_full_disk_excuses_a_period() {
        let hit = Excuse { incarnation: 3, until_ms: 0 };
        assert!(hit.covers(3, 10) && !hit.covers(4, 10));
        let full = Excuse { incarnation: 0, until_ms: 1_000 };
        assert!(full.covers(3, 999) && !full.covers(3, 1_000));
        assert!(!Excuse::default().covers(1, 0), "no fault was injected");
    }
}
