//! The parameters that a seed chooses before its history starts: the cluster, its clients and its faults.
//!
//! Each history has a few kinds of fault, at its own rates, so that different seeds stress different code.

use super::Options;
use super::clients::OUTPUT_TOPIC;
use super::link::LinkPlan;
use super::old::draw_age_ms;
use super::registry::RegistryPlan;
use super::remote::{Disaster, KEYS_TOPIC, OperatorPlan, RemotePlan, SCHEMAS_TOPIC, TopicConfigs};
use super::removal::Removal;
use super::shares::SharePlan;
use super::tables::TablePlan;
use crate::rng::Rng;

/// A kind of fault. The network also loses, duplicates and delays single messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process is killed, and its machine keeps running.
    Crash,
    /// All processes are killed at once.
    CrashAll,
    /// A process is killed in the middle of a disk operation.
    CrashInWrite,
    /// A machine loses power, and with it some unsynced data.
    PowerLoss,
    /// A machine loses power, and restarts with any file damaged, or with an empty disk.
    PowerLossAndFile,
    /// All machines lose power at once. Histories with this fault use `flush.messages=1`.
    PowerLossAll,
    /// A process shuts down gracefully.
    Shutdown,
    /// A process is paused.
    Pause,
    /// Two nodes cannot reach each other.
    CutPair,
    /// Traffic between two nodes is blocked in one direction.
    CutOneWay,
    /// A node is isolated from all other nodes, and possibly from the clients.
    CutNode,
    /// The other nodes split into two halves, and only this node reaches both.
    Bridge,
    /// The cluster splits into two halves.
    Split,
    /// The nodes form a ring, in which each receives traffic from only one other.
    Ring,
    /// All traffic to a node, or all traffic from it, is blocked, including that of clients.
    CutOneDirection,
    /// A client and a node cannot reach each other.
    CutClient,
    /// Connections are reset.
    Reset,
    /// A sync of a log fails.
    SyncError,
    /// A disk is temporarily full.
    DiskFull,
    /// One disk read returns a flipped bit.
    FlipRead,
    /// A bit of a record is corrupt on disk until it is overwritten.
    CorruptOnDisk,
    /// A wall clock jumps, by up to an hour in either direction.
    ClockJump,
    /// A node starts a Raft election.
    Campaign,
}

impl Fault {
    /// Every kind of fault.
    pub const ALL: [Self; 23] = [
        Self::Crash,
        Self::CrashAll,
        Self::CrashInWrite,
        Self::PowerLoss,
        Self::PowerLossAndFile,
        Self::PowerLossAll,
        Self::Shutdown,
        Self::Pause,
        Self::CutPair,
        Self::CutOneWay,
        Self::CutNode,
        Self::Bridge,
        Self::Split,
        Self::Ring,
        Self::CutOneDirection,
        Self::CutClient,
        Self::Reset,
        Self::SyncError,
        Self::DiskFull,
        Self::FlipRead,
        Self::CorruptOnDisk,
        Self::ClockJump,
        Self::Campaign,
    ];
}

/// The network's latency and fault rates.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkPlan {
    /// The percentage of Raft messages that are lost.
    pub(super) lost_percent: u64,
    /// The percentage of Raft messages that are duplicated.
    pub(super) duplicated_percent: u64,
    /// The percentage of Raft messages that are delayed, so that others overtake them.
    pub(super) late_percent: u64,
    /// The rate of requests that stall their connection, often beyond the client's timeout.
    pub(super) stalled_per_mille: u64,
    /// The maximum latency of most messages.
    pub(super) delay_ms_max: u64,
    /// The maximum latency of one message in ten.
    pub(super) straggler_ms_max: u64,
}

/// The admin client's operations under load.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdminPlan {
    /// Whether topics are deleted and recreated with the same name.
    pub(super) recreates: bool,
    /// Whether records are deleted with `DeleteRecords`.
    pub(super) deletes_records: bool,
    /// Whether `min.insync.replicas` changes.
    pub(super) alters_min_insync: bool,
    /// Whether partitions are reassigned.
    pub(super) reassigns: bool,
    /// Whether many reassignments are cancelled as soon as they start. A cancellation at a random time rarely finds one
    /// in progress.
    pub(super) cancels_at_once: bool,
}

/// The parameters of a history.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) node_count: usize,
    /// The number of disks of each node.
    pub(super) disk_count: usize,
    /// The monotonic time at which the first cluster of the history starts.
    pub(super) age_ms: u64,
    /// Whether offsets, sequence numbers, producer ids and producer epochs start near their limits.
    pub(super) is_old: bool,
    /// Whether any files are deleted, shortened and corrupted.
    pub(super) deletes_files: bool,
    /// Whether any number of machines lose power, while the topics are not flushed and allow no unclean elections.
    pub(super) cuts_power: bool,
    /// Whether metadata writes and log syncs are slow, and sometimes stall.
    pub(super) has_slow_disks: bool,
    /// Whether nodes, paths, ports, racks and name lookups fail partly.
    pub(super) has_partial_failures: bool,
    /// Whether the nodes are in three racks.
    pub(super) has_racks: bool,
    pub(super) probe_interval_ms: u64,
    pub(super) standing_period_ms: u64,
    /// Whether console sessions are stored and ended, with frequent metadata snapshots.
    pub(super) has_sessions: bool,
    /// Whether a producer pipelines its first batches, and disks are sometimes nearly full.
    pub(super) has_pipelining: bool,
    /// Whether the history has the applications of the liveness check.
    pub(super) checks_liveness: bool,
    /// The number of nodes that bootstrap the cluster. The others join once the faults start.
    pub(super) bootstrap_count: usize,
    /// The node to decommission once the faults start.
    pub(super) removal: Option<Removal>,
    /// Whether nodes restart at new addresses.
    pub(super) changes_addresses: bool,
    pub(super) replication_factor: i16,
    pub(super) min_insync: i16,
    /// Whether every record is synced before it is acknowledged (`flush.messages=1`).
    pub(super) is_flushed: bool,
    pub(super) topic_count: usize,
    pub(super) partition_count: i32,
    /// Whether the logs are compacted.
    pub(super) is_compacted: bool,
    pub(super) segment_bytes: u64,
    pub(super) tail_ring_bytes: u64,
    pub(super) checkpoint_ms: u64,
    /// The interval between scrubs.
    pub(super) scrub_ms: u64,
    /// Whether the balancer quickly replaces the replicas of offline nodes, and quickly gives new or returning nodes
    /// their share.
    pub(super) balances_soon: bool,
    pub(super) replica_lag_ms: u64,
    pub(super) replica_wait_ms: i32,
    /// The maximum duration of a sync.
    pub(super) sync_ms_max: u64,
    /// The duration of the phase with load and faults.
    pub(super) load_ms: u64,
    pub(super) faults: Vec<Fault>,
    /// The mean time between two faults.
    pub(super) fault_pause_ms: u64,
    pub(super) network: NetworkPlan,
    pub(super) admin: AdminPlan,
    pub(super) producer_count: usize,
    pub(super) produce_pause_ms: u64,
    pub(super) consumer_count: usize,
    pub(super) group_count: usize,
    /// The number of members in one additional group.
    pub(super) member_count: usize,
    /// The number of members in a group with the consumer protocol, and in a streams group.
    pub(super) consumer_member_count: usize,
    pub(super) streams_member_count: usize,
    /// The number of transactional producers. The first two share a transactional id.
    pub(super) transactor_count: usize,
    /// The share group, if the history has one.
    pub(super) shares: Option<SharePlan>,
    /// Remote storage, if the history has a bucket.
    pub(super) remote: Option<RemotePlan>,
    /// The Iceberg tables, if the history has any.
    pub(super) tables: Option<TablePlan>,
    /// The link from this cluster, if the history has one.
    pub(super) link: Option<LinkPlan>,
    /// The schema registry, if the history has one.
    pub(super) registry: Option<RegistryPlan>,
    /// Whether the cluster only mirrors another one. It has no clients but those of the registry.
    pub(super) is_link_destination: bool,
}

/// Short enough for the scrubber to find corruption before a history ends.
const SCRUB_MS: u64 = 1_500;

/// Short enough for a standing to begin, end and begin again within a history.
const STANDING_PERIOD_MS: u64 = 1_000;

/// The percentage of histories in which nodes join.
const JOINS_PERCENT: u64 = 20;
/// The percentage of histories with a spare node in which one node leaves, and the percentage of those in which it may
/// fail first.
const LEAVES_PERCENT: u64 = 50;
const DIES_PERCENT: u64 = 50;
/// The percentage of histories in which nodes restart at new addresses.
const NEW_ADDRESSES_PERCENT: u64 = 10;

impl Plan {
    /// The plan of a seed, and the generator for its history. Each feature draws from a generator of its own.
    pub(super) fn of_seed(seed: u64, mut options: Options) -> (Self, Rng) {
        options.complete(seed);
        let mut rng = Rng::new(seed ^ 0x5eed_c1a5);
        let mut plan = Self::draw(&mut rng, options.nodes, &options.faults, options.compacted);
        let count = |is_on, number: u64| if is_on { 1 + usize::try_from(number % 3).unwrap_or(0) } else { 0 };
        plan.transactor_count = count(options.transactions, seed);
        plan.consumer_member_count = count(options.consumer_protocol, seed / 3);
        plan.streams_member_count = count(options.streams, seed / 9);
        plan.admin.reassigns |= options.cancels;
        plan.disk_count = if options.disks { 2 + usize::from(seed.is_multiple_of(5)) } else { 1 };
        plan.admin.cancels_at_once = options.cancels;
        plan.shares = options.shares.then(|| SharePlan::draw(seed, &plan));
        plan.link = options
            .link
            .then_some(LinkPlan { has_bucket: options.destination_remote, truncates: options.truncation });
        plan.registry = options.registry.then(|| RegistryPlan::draw(seed, &plan, options.within_budget));
        if options.remote {
            let may_change_faults =
                options.faults.is_empty() && !options.new_addresses && !options.truncation;
            let remote = RemotePlan::draw(seed, &mut plan, may_change_faults, options.within_budget);
            let disaster = remote.disaster.or(options.restore.then_some(Disaster::UnderLoad));
            plan.remote.insert(remote).disaster = disaster;
            OperatorPlan::add_to(&mut plan, seed, &options);
        }
        if options.power_cuts {
            plan.cuts_power = true;
            plan.make_lossy(options.faults.is_empty());
        }
        if options.new_addresses {
            plan.changes_addresses = true;
            plan.faults.push(Fault::Crash);
        }
        if let Some(link) = plan.link {
            link.adapt_source(&mut plan, options.faults.is_empty());
        }
        (plan.is_old, plan.age_ms) = (options.old, if options.old { draw_age_ms(seed) } else { 0 });
        // An automatic unclean election accepts the loss of records.
        plan.deletes_files = options.missing_files && !plan.is_lossy();
        plan.has_slow_disks = options.slow_disks;
        plan.has_sessions = options.sessions;
        plan.has_pipelining = options.pipelining;
        plan.checks_liveness = options.liveness;
        if options.partial_failures {
            plan.add_partial_failures(seed);
        }
        if options.tables {
            plan.tables = TablePlan::draw(seed, &mut plan);
        }
        (plan, rng)
    }

    /// Lets power losses destroy committed records, but only in the topics that override `flush.messages`.
    pub(super) fn make_lossy(&mut self, may_change_faults: bool) {
        self.is_flushed = true;
        self.faults.retain(|fault| !fault.destroys_synced_data());
        self.faults.extend([Fault::PowerLossAll, Fault::PowerLoss].into_iter().filter(|_| may_change_faults));
    }

    /// Whether committed records may be lost.
    pub(super) fn is_lossy(&self) -> bool {
        self.cuts_power || self.has_unclean_elections()
    }

    /// The lowest `min.insync.replicas` that a topic may have.
    pub(super) fn lowest_min_insync(&self) -> usize {
        if self.admin.alters_min_insync { 1 } else { self.min_insync.unsigned_abs().into() }
    }

    /// Whether the clients' topics allow unclean elections.
    pub(super) fn has_unclean_elections(&self) -> bool {
        self.link.is_some_and(|link| link.truncates)
            || self.remote.as_ref().is_some_and(|remote| remote.is_lossy)
    }

    /// The configs that remote storage, tables and a link's source need in a new topic.
    pub(super) fn topic_configs(&self, name: &str) -> TopicConfigs {
        let mut configs = self.remote.as_ref().map_or_default(|remote| remote.topic_configs(name));
        configs.extend(self.tables.iter().flat_map(|tables| tables.topic_configs(name)));
        // A mirror that lags by more than this misses tombstones and markers.
        if self.link.is_some() && [KEYS_TOPIC, OUTPUT_TOPIC].contains(&name) {
            configs.push(("delete.retention.ms", 86_400_000.to_string()));
        }
        // A lost marker would leave a transaction open, which rightly blocks a promotion.
        if self.link.is_some_and(|link| link.truncates) && name.starts_with('t') {
            configs.extend(lossy_configs());
        }
        if self.cuts_power && name.starts_with('t') {
            configs.push(("flush.messages", i64::MAX.to_string()));
        }
        configs
    }

    pub(super) fn draw(rng: &mut Rng, nodes: Option<usize>, chosen: &[Fault], compacted: bool) -> Self {
        let five = rng.chance(20);
        let node_count = nodes.unwrap_or(if five { 5 } else { 3 });
        let wide = rng.chance(30);
        let replication_factor: i16 = if node_count >= 5 && wide { 5 } else { 3 };
        let min_insync = if replication_factor == 5 { 3 } else { 2 };
        let mut faults = Vec::new();
        if !rng.chance(4) {
            let count = 1 + rng.below(4);
            for _ in 0..count {
                let fault = Fault::ALL[rng.index(Fault::ALL.len())];
                if !faults.contains(&fault) {
                    faults.push(fault);
                }
            }
        }
        if !chosen.is_empty() {
            faults = chosen.to_vec();
        }
        let all_lose_power = faults.contains(&Fault::PowerLossAll);
        let is_flushed = rng.chance(10) || all_lose_power;
        let sometimes =
            |rng: &mut Rng, percent, below| if rng.chance(percent) { 1 + rng.below(below) } else { 0 };
        let network = NetworkPlan {
            lost_percent: sometimes(rng, 30, 15),
            duplicated_percent: sometimes(rng, 30, 10),
            late_percent: sometimes(rng, 30, 10),
            stalled_per_mille: sometimes(rng, 30, 20),
            delay_ms_max: [2, 5, 20][rng.index(3)],
            straggler_ms_max: 30,
        };
        let admin = AdminPlan {
            recreates: rng.chance(25),
            deletes_records: rng.chance(20),
            // `min.insync.replicas=1` has no budget for such faults.
            alters_min_insync: rng.chance(15) && !faults.iter().any(|fault| fault.loses_records()),
            reassigns: rng.chance(40),
            cancels_at_once: false,
        };
        // A misread offset goes unnoticed if gaps are allowed.
        let changes_bits = faults.iter().any(|fault| fault.changes_bits());
        let is_compacted = (compacted || rng.chance(20)) && !changes_bits;
        // These draws use a copy of the generator, so that they do not shift the other draws.
        let mut aside = rng.clone();
        let can_join = nodes.is_none() && replication_factor == 3;
        let joining_count = if can_join && aside.chance(JOINS_PERCENT) { 1 + aside.index(2) } else { 0 };
        let all_count = node_count + joining_count;
        // Without a spare node, no node could take over the leaving node's replicas.
        let has_spare = can_join && usize::from(replication_factor.unsigned_abs()) < all_count;
        let removal = (has_spare && aside.chance(LEAVES_PERCENT))
            .then(|| Removal { node: aside.index(all_count), may_die: aside.chance(DIES_PERCENT) });
        Self {
            is_compacted,
            node_count: all_count,
            disk_count: 1,
            age_ms: 0,
            is_old: false,
            deletes_files: false,
            cuts_power: false,
            has_slow_disks: false,
            has_partial_failures: false,
            has_racks: false,
            probe_interval_ms: 1_000,
            standing_period_ms: STANDING_PERIOD_MS,
            has_sessions: false,
            has_pipelining: false,
            checks_liveness: false,
            bootstrap_count: node_count,
            removal,
            changes_addresses: aside.chance(NEW_ADDRESSES_PERCENT),
            replication_factor,
            min_insync,
            is_flushed,
            topic_count: 1 + rng.index(2),
            partition_count: 1 + i32::from(rng.chance(60)),
            segment_bytes: [4_096, 16_384, if is_compacted { 4_096 } else { 1 << 20 }][rng.index(3)],
            tail_ring_bytes: [0, 2_048, 4 << 20][rng.index(3)],
            checkpoint_ms: [500, 2_000, 5_000][rng.index(3)],
            scrub_ms: SCRUB_MS,
            balances_soon: has_spare,
            replica_lag_ms: 600 + rng.below(2_000),
            replica_wait_ms: 50 + i32::try_from(rng.below(450)).unwrap_or(0),
            sync_ms_max: [1, 3, 15][rng.index(3)],
            load_ms: 3_000 + rng.below(4_000),
            faults,
            fault_pause_ms: 150 + rng.below(1_200),
            network,
            admin,
            producer_count: 1 + rng.index(2),
            produce_pause_ms: 20 + rng.below(60),
            consumer_count: 1,
            group_count: rng.index(2),
            member_count: if rng.chance(40) { 1 + rng.index(3) } else { 0 },
            consumer_member_count: 0,
            streams_member_count: 0,
            link: None,
            transactor_count: 0,
            shares: None,
            remote: None,
            tables: None,
            registry: None,
            is_link_destination: false,
        }
    }

    /// When the history starts. That of a restored cluster continues the time of the lost one.
    pub(super) fn start_ms(&self) -> u64 {
        self.remote
            .as_ref()
            .and_then(|remote| remote.origin.as_ref())
            .map_or(self.age_ms, |origin| origin.lost_at_ms)
    }

    /// Whether the cluster is restored from the bucket of a lost one.
    pub(super) fn is_restored(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| remote.origin.is_some())
    }

    /// Whether the cluster has the topic that transactions write to. A restored one has it without their producers.
    pub(super) fn has_output_topic(&self) -> bool {
        0 < self.transactor_count || self.remote.as_ref().is_some_and(|remote| remote.has_output_topic)
    }

    /// Whether a topic is written by Kafka clients, rather than by the brokers or their schema registry.
    pub(super) fn is_client_topic(&self, name: &str) -> bool {
        !name.starts_with("__") && (self.registry.is_none() || name != SCHEMAS_TOPIC)
    }

    /// Whether the cluster has the topic with deleted keys.
    pub(super) fn has_keys_topic(&self) -> bool {
        self.is_compacted && self.remote.is_some()
    }
}

/// The configs of a topic that may lose committed records.
pub(super) fn lossy_configs() -> TopicConfigs {
    vec![("flush.messages", i64::MAX.to_string()), ("unclean.leader.election.enable", true.to_string())]
}

impl Fault {
    /// Whether the fault can destroy a replica's copy of a record.
    pub(super) fn loses_records(self) -> bool {
        matches!(self, Self::PowerLoss | Self::PowerLossAll | Self::SyncError) || self.destroys_synced_data()
    }

    /// Whether the fault can alter an offset that a broker reads.
    pub(super) fn changes_bits(self) -> bool {
        self == Self::FlipRead
    }

    /// Whether the fault can destroy or corrupt synced data.
    pub(super) fn destroys_synced_data(self) -> bool {
        matches!(self, Self::FlipRead | Self::CorruptOnDisk | Self::PowerLossAndFile)
    }
}
