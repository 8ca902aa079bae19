//! The share group (KIP-932) of a history with `--shares`: its parameters, and the broker and group configs for them.

mod observer;
pub(super) mod planted_bugs;

use chronik_broker::BrokerConfig;

use super::plan::Plan;
use super::planted_bugs::PlantedBug;
use crate::rng::Rng;

pub(super) use observer::ObservedRequest;

/// The id of the share group.
pub(super) const SHARE_GROUP: &str = "workers";
/// The group's dead-letter queue.
pub(super) const DEAD_LETTER_TOPIC: &str = "dlq.workers";
/// The topic of the share coordinators.
pub(super) const STATE_TOPIC: &str = "__share_group_state";
/// The members' session timeout. It is shorter than many outages.
pub(super) const SESSION_TIMEOUT_MS: u16 = 1_200;
const HEARTBEAT_INTERVAL_MS: i32 = 200;

/// Whether the group has a dead-letter queue, and who creates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeadLetterQueue {
    None,
    CreatedByAdmin,
    CreatedByBroker,
}

/// The parameters of the share group.
#[derive(Clone, Copy, Debug)]
pub(super) struct SharePlan {
    pub(super) consumer_count: usize,
    pub(super) lock_ms: u16,
    pub(super) delivery_limit: i16,
    /// The maximum length of a share partition's window.
    record_locks_max: i32,
    pub(super) queue: DeadLetterQueue,
    /// Whether dead letters contain the key and the value.
    copies_records: bool,
    state_partition_count: i32,
    updates_per_snapshot: u32,
    prune_interval_ms: u64,
    write_timeout_ms: u64,
    /// Whether `share.isolation.level` is `read_committed`.
    pub(super) is_read_committed: bool,
    /// `share.retry.backoff.ms`. Its maximum is three times as long.
    retry_backoff_ms: u64,
}

impl SharePlan {
    /// Uses a generator of its own, so that a seed has the same cluster and faults with and without a share group.
    pub(super) fn draw(seed: u64, plan: &Plan) -> Self {
        let mut rng = Rng::new(seed ^ 0x5a4e_0932);
        Self {
            consumer_count: 2 + rng.index(3),
            lock_ms: [150, 300, 800][rng.index(3)],
            delivery_limit: [2, 3, 5][rng.index(3)],
            record_locks_max: [20, 60, 200][rng.index(3)],
            queue: match rng.below(5) {
                0 => DeadLetterQueue::None,
                1 if !plan.is_compacted => DeadLetterQueue::CreatedByBroker,
                _ => DeadLetterQueue::CreatedByAdmin,
            },
            copies_records: rng.chance(70),
            state_partition_count: 1 + i32::from(rng.chance(50)),
            updates_per_snapshot: [0, 5, 500][rng.index(3)],
            prune_interval_ms: [200, 900, 300_000][rng.index(3)],
            write_timeout_ms: [300, 5_000][rng.index(2)],
            is_read_committed: rng.chance(70),
            retry_backoff_ms: [0, 0, 10, 40][rng.index(4)],
        }
    }

    /// The group configs that the admin client sets.
    pub(super) fn group_configs(&self, bug: Option<PlantedBug>) -> Vec<(&'static str, String)> {
        let mut configs = vec![("share.auto.offset.reset", "earliest".to_owned())];
        if self.is_read_committed && bug != Some(PlantedBug::IgnoreShareIsolation) {
            configs.push(("share.isolation.level", "read_committed".to_owned()));
        }
        if 0 < self.retry_backoff_ms {
            configs.push(("share.retry.backoff.ms", self.retry_backoff_ms.to_string()));
            configs.push(("share.retry.backoff.max.ms", (3 * self.retry_backoff_ms).to_string()));
        }
        if self.queue != DeadLetterQueue::None {
            configs.push(("errors.deadletterqueue.topic.name", DEAD_LETTER_TOPIC.to_owned()));
            configs.push(("errors.deadletterqueue.copy.record.enable", self.copies_records.to_string()));
        }
        configs
    }

    /// Sets the broker configs of share groups.
    pub(super) fn configure(&self, config: &mut BrokerConfig, plan: &Plan, bug: Option<PlantedBug>) {
        config.errors_deadletterqueue_auto_create_topics_enable =
            self.queue == DeadLetterQueue::CreatedByBroker;
        config.share_coordinator_write_timeout_ms = self.write_timeout_ms;
        config.share_coordinator_snapshot_update_records_per_snapshot = self.updates_per_snapshot;
        config.share_coordinator_state_topic_prune_interval_ms = self.prune_interval_ms;
        config.share_coordinator_state_topic_num_partitions = self.state_partition_count;
        config.share_coordinator_state_topic_replication_factor = plan.replication_factor;
        config.share_coordinator_state_topic_min_isr = plan.min_insync.into();
        config.share_coordinator_state_topic_segment_bytes = 1 << 20;
        config.group_share_record_lock_duration_ms = match bug {
            Some(PlantedBug::ExpireLocksEarly) => i32::from(self.lock_ms) / 2,
            Some(PlantedBug::NeverExpireLocks) => i32::MAX,
            _ => self.lock_ms.into(),
        };
        config.group_share_delivery_count_limit =
            i32::from(self.delivery_limit) + i32::from(bug == Some(PlantedBug::ExceedDeliveryLimit));
        config.group_share_partition_max_record_locks = self.record_locks_max;
        config.group_share_session_timeout_ms = SESSION_TIMEOUT_MS.into();
        config.group_share_heartbeat_interval_ms = HEARTBEAT_INTERVAL_MS;
    }
}

/// Kafka's acknowledgement types.
pub(super) mod acknowledge_type {
    pub(in crate::cluster) const GAP: i8 = 0;
    pub(in crate::cluster) const ACCEPT: i8 = 1;
    pub(in crate::cluster) const RELEASE: i8 = 2;
    pub(in crate::cluster) const REJECT: i8 = 3;
    pub(in crate::cluster) const RENEW: i8 = 4;
}

/// The version of `ShareFetch` and `ShareAcknowledge`. It is the first with renewals.
pub(super) const SHARE_VERSION: i16 = 2;
/// The epoch that closes a share session, and the member epoch that leaves the group.
pub(super) const FINAL_EPOCH: i32 = -1;
