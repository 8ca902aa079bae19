//! Remote storage in a history with `--remote`: its parameters, and the broker and topic configs for them.

mod bucket;
mod calls;
pub(super) mod contents;
mod offsets;
mod operator;
mod planted_bugs;
mod progress;
mod restore;

use chronik_broker::BrokerConfig;
use chronik_broker::config::RemoteConfig;
use chronik_remote::Store;

use super::checkers::Value;
use super::clients::OUTPUT_TOPIC;
use super::plan::{AdminPlan, NetworkPlan, Plan, lossy_configs};
use crate::rng::Rng;

pub(super) use bucket::{Call, NodeBucket, Operation, URL};
pub(super) use calls::{BucketEvent, SharedBucket};
pub use operator::OperatorCounts;
pub(super) use operator::{Mistake, Operator, OperatorPlan, SCHEMAS_TOPIC, UNDELETED_TOPIC};

/// The size of the smallest read cache.
const CACHE_BYTES_MIN: u64 = 8 << 10;

/// A compacted topic whose producer deletes keys, and never writes them again.
pub(super) const KEYS_TOPIC: &str = "keys";
/// Topic configs, by name.
pub(super) type TopicConfigs = Vec<(&'static str, String)>;

/// The bucket's latency and fault rates.
#[derive(Clone, Copy, Debug)]
struct BucketPlan {
    /// The maximum latency of most requests, and of most responses.
    delay_ms_max: u64,
    /// The percentage of operations that take up to two seconds.
    slow_percent: u64,
    /// The percentage of operations that fail. A failed write may take effect before its error, after it, or never.
    failed_percent: u64,
    /// The percentage of reads that return a flipped bit or too few bytes.
    corrupt_percent: u64,
    /// The mean time between two outages, if there are any.
    outage_pause_ms: Option<u64>,
}

/// When all disks are lost, and a new cluster is restored from the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disaster {
    UnderLoad,
    AtTheEnd,
}

/// The origin of a restored cluster.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    cluster_id: String,
    /// The time that the restore names.
    time_ms: Option<i64>,
    /// When the other cluster was lost.
    pub(super) lost_at_ms: u64,
}

/// The parameters of remote storage.
#[derive(Clone, Debug)]
pub(super) struct RemotePlan {
    bucket: BucketPlan,
    object_bytes: u64,
    upload_objects_max: u64,
    cache_bytes: u64,
    upload_interval_ms: u64,
    task_interval_ms: u64,
    pub(super) checkpoint_retention_ms: u64,
    pub(super) retention_check_ms: u64,
    /// Whether `t0`, `t1` and the output of the transactions start tiered. Otherwise they are only backed up.
    pub(super) tiered: [bool; 3],
    /// `local.retention.ms` and `local.retention.bytes`.
    local_retention: (i64, i64),
    /// `retention.ms` of the tiered `t` topics.
    pub(super) retention_ms: Option<i64>,
    /// `retention.bytes` of the tiered `t` topics.
    pub(super) retention_bytes: Option<u64>,
    pub(super) has_copy_lag: bool,
    skips_tiered_records: bool,
    /// Whether the admin client turns tiering, uploads and backups on and off.
    pub(super) alters_tiering: bool,
    /// Whether power losses and unclean elections may lose committed records, so that leaders adopt uploaded ones.
    pub(super) is_lossy: bool,
    /// Whether the only fault is one long outage of the bucket.
    pub(in crate::cluster) is_quiet: bool,
    pub(super) has_output_topic: bool,
    pub(super) operator: OperatorPlan,
    pub(super) disaster: Option<Disaster>,
    /// Set if this cluster is restored.
    pub(super) origin: Option<Origin>,
}

impl RemotePlan {
    /// Draws the parameters with a generator of its own, and adapts the rest of the plan to them.
    pub(super) fn draw(seed: u64, plan: &mut Plan, may_change_faults: bool, within_budget: bool) -> Self {
        let rng = &mut Rng::new(seed ^ 0x7e1e_0405);
        let sometimes = |rng: &mut Rng, below| if rng.chance(50) { 1 + rng.below(below) } else { 0 };
        let kind = rng.below(100);
        let may_lose =
            plan.shares.is_none() && plan.link.is_none() && !plan.is_link_destination && !within_budget;
        let (is_quiet, is_lossy) = (kind < 6 && may_change_faults, 70 <= kind && may_lose);
        if is_quiet {
            make_quiet(plan);
        } else if is_lossy {
            plan.make_lossy(may_change_faults);
        }
        plan.segment_bytes = [1_024, 4_096, 16_384][rng.index(3)];
        if is_quiet && plan.is_flushed {
            // A follower fetches and syncs one segment at a time. With the smallest ones, producers can overload it.
            plan.segment_bytes = plan.segment_bytes.max(4_096);
        }
        plan.is_compacted |= rng.chance(10) && !plan.faults.iter().any(|fault| fault.changes_bits());
        if rng.chance(50) && plan.transactor_count == 0 {
            plan.transactor_count = 1 + rng.index(3);
        }
        let local_retention = [(100, -2), (600, -2), (-2, 1), (-2, 5_000)][rng.index(4)];
        let (changes, task_interval_ms) = (rng.below(10), [100, 250, 500][rng.index(3)]);
        Self {
            bucket: BucketPlan {
                delay_ms_max: [2, 5, 25][rng.index(3)],
                slow_percent: sometimes(rng, 4),
                failed_percent: sometimes(rng, 25),
                corrupt_percent: sometimes(rng, 15),
                outage_pause_ms: rng.chance(50).then(|| 500 + rng.below(2_000)),
            },
            object_bytes: [600, 2_000, 8_000, 1 << 20][rng.index(4)],
            cache_bytes: [CACHE_BYTES_MIN, 64 << 10, 4 << 20][rng.index(3)],
            upload_interval_ms: [80, 300, 1_500][rng.index(3)],
            task_interval_ms,
            checkpoint_retention_ms: (task_interval_ms * [1, 2, 6][rng.index(3)]).min(1_000),
            retention_check_ms: [100, 400][rng.index(2)],
            tiered: [(); 3].map(|()| rng.chance(75) && !plan.is_compacted),
            local_retention,
            retention_ms: (changes == 0).then_some(1_500),
            retention_bytes: (changes == 1).then_some(20_000),
            has_copy_lag: rng.chance(10),
            skips_tiered_records: rng.chance(30),
            alters_tiering: matches!(changes, 2 | 3) && !is_quiet,
            is_lossy,
            is_quiet,
            has_output_topic: 0 < plan.transactor_count,
            disaster: [Disaster::UnderLoad, Disaster::AtTheEnd]
                .get(rng.index(6))
                .copied()
                .filter(|_| !within_budget),
            upload_objects_max: [RemoteConfig::UPLOAD_OBJECTS_MIN, 16][rng.index(2)],
            origin: None,
            operator: OperatorPlan::default(),
        }
    }

    /// Sets the broker configs of remote storage.
    pub(super) fn configure(&self, config: &mut BrokerConfig, store: Store) {
        config.remote = RemoteConfig {
            restore_time_ms: self.origin.as_ref().and_then(|origin| origin.time_ms),
            store: Some(store),
            object_bytes: self.object_bytes,
            upload_objects_max: self.upload_objects_max,
            ..RemoteConfig::default()
        };
        config.restore = self.origin.as_ref().map(|origin| origin.cluster_id.clone());
        config.remote_log_manager_task_interval_ms = self.task_interval_ms;
        config.remote_checkpoint_retention_ms = self.checkpoint_retention_ms;
        config.remote_upload_interval_ms = self.upload_interval_ms;
        config.log_retention_check_interval_ms = self.retention_check_ms;
        config.remote_cache_bytes = self.cache_bytes;
        let skips = self.skips_tiered_records.to_string();
        config.topic_values.insert("follower.fetch.last.tiered.offset.enable".to_owned(), skips);
    }

    /// The configs of a new topic.
    pub(super) fn topic_configs(&self, name: &str) -> TopicConfigs {
        let name = if name == operator::PAGED_TOPIC { OUTPUT_TOPIC } else { name };
        let Some(at) = ["t0", "t1", OUTPUT_TOPIC, KEYS_TOPIC].iter().position(|known| *known == name) else {
            return Vec::new();
        };
        let mut configs = Vec::new();
        if self.tiered.get(at) == Some(&true) {
            configs = self.tiering_configs();
            if name != OUTPUT_TOPIC {
                configs.extend(self.retention_ms.map(|ms| ("retention.ms", ms.to_string())));
                configs.extend(self.retention_bytes.map(|bytes| ("retention.bytes", bytes.to_string())));
            }
        }
        if self.is_lossy {
            configs.extend(lossy_configs());
        }
        configs
    }

    fn tiering_configs(&self) -> TopicConfigs {
        vec![
            ("remote.storage.enable", true.to_string()),
            ("remote.log.copy.disable", false.to_string()),
            ("local.retention.ms", self.local_retention.0.to_string()),
            ("local.retention.bytes", self.local_retention.1.to_string()),
            ("remote.copy.lag.ms", if self.has_copy_lag { 100 } else { 0 }.to_string()),
        ]
    }

    /// A random change of a topic's remote storage configs. The controller rejects some of them.
    pub(super) fn random_change(&self, rng: &mut Rng) -> TopicConfigs {
        let configs: &[_] = match rng.below(8) {
            0 | 1 => &[("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")],
            2 => &[
                ("remote.log.copy.disable", "true"),
                ("local.retention.ms", "-2"),
                ("local.retention.bytes", "-2"),
            ],
            3 => &[("remote.backup.enable", "false")],
            4 => &[("remote.backup.enable", "true")],
            _ => return self.tiering_configs(),
        };
        configs.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
    }
}

/// Removes everything from a plan that could delay a producer.
fn make_quiet(plan: &mut Plan) {
    plan.faults.clear();
    (plan.node_count, plan.removal, plan.balances_soon) = (plan.bootstrap_count, None, false);
    plan.network = NetworkPlan {
        lost_percent: 0,
        duplicated_percent: 0,
        late_percent: 0,
        stalled_per_mille: 0,
        ..plan.network
    };
    plan.admin = AdminPlan { recreates: false, reassigns: false, ..plan.admin };
}

/// The key of a value in [`KEYS_TOPIC`], and whether its record is a tombstone. A key is written once, and is
/// overwritten or deleted 30 records later.
pub(super) fn key_of(value: Value) -> (u64, bool) {
    let first = if value.number % 2 == 1 { value.number } else { value.number.saturating_sub(31) };
    (first, value.number.is_multiple_of(4))
}
