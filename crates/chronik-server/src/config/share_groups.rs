//! The settings of share groups (KIP-932), their dead-letter queues and the share coordinator.

use chronik_broker::config::{Overridable, ShareConfig, ShareCoordinatorConfig, ShareGroupConfig};

use super::options::Config;

/// The minimum of the topic config `segment.bytes`. Kafka starts with a smaller setting, and then fails to create the
/// topic.
const SEGMENT_BYTES_MIN: i32 = 1_048_576;

impl Config {
    /// The settings that the group coordinator uses.
    pub(super) fn share_groups(&self) -> ShareGroupConfig {
        ShareGroupConfig { timing: self.group_timing("share"), max_size: self.group_share_max_size }
    }

    /// The settings that partition leaders and the share coordinator use.
    pub(super) fn shares(&self) -> ShareConfig {
        ShareConfig {
            record_lock_duration_ms: Overridable {
                default: self.group_share_record_lock_duration_ms,
                range: self.group_share_min_record_lock_duration_ms
                    ..=self.group_share_max_record_lock_duration_ms,
            },
            delivery_count_limit: Overridable {
                default: self.group_share_delivery_count_limit,
                range: self.group_share_min_delivery_count_limit..=self.group_share_max_delivery_count_limit,
            },
            record_locks_max: Overridable {
                default: self.group_share_partition_max_record_locks,
                range: self.group_share_min_partition_max_record_locks
                    ..=self.group_share_max_partition_max_record_locks,
            },
            sessions_max: self.group_share_max_share_sessions,
            creates_dead_letter_topics: self.errors_deadletterqueue_auto_create_topics_enable,
            dead_letter_topic_prefix: self
                .errors_deadletterqueue_topic_name_prefix
                .clone()
                .unwrap_or_default(),
            coordinator: ShareCoordinatorConfig {
                write_timeout_ms: self.share_coordinator_write_timeout_ms,
                updates_per_snapshot: self.share_coordinator_snapshot_update_records_per_snapshot,
                prune_interval_ms: self.share_coordinator_state_topic_prune_interval_ms,
                ..ShareCoordinatorConfig::default()
            },
            state_topic_num_partitions: self.share_coordinator_state_topic_num_partitions,
            state_topic_replication_factor: self.share_coordinator_state_topic_replication_factor,
            state_topic_min_isr: self.share_coordinator_state_topic_min_isr,
            state_topic_segment_bytes: self
                .share_coordinator_state_topic_segment_bytes
                .max(SEGMENT_BYTES_MIN),
        }
    }
}
