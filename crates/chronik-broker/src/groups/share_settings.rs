//! The effective settings with which a partition leader serves one share group.

use chronik_config::{Settings, clamped};
use chronik_metadata::{ConfigMap, MetadataImage, SHARE_VERSION};

pub(crate) use crate::config::OffsetReset;
use crate::config::group_configs::{
    DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, SHARE_DELIVERY_COUNT_LIMIT, SHARE_ISOLATION_LEVEL,
    SHARE_LOCK_DURATION, SHARE_OFFSET_RESET, SHARE_RECORD_LOCKS, SHARE_RENEWAL, SHARE_RETRY_BACKOFF,
    SHARE_RETRY_BACKOFF_MAX,
};
use crate::partition::Isolation;

/// The level of `share.version` that enables dead-letter queues.
const DEAD_LETTER_LEVEL: i16 = 2;
/// The default of `share.retry.backoff.max.ms`.
const BACKOFF_MAX_MS: u64 = 300_000;

/// A share group's configs, combined with the broker's defaults and bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShareSettings {
    /// The settings of each of its share partitions.
    pub(crate) partition: chronik_share::Settings,
    /// `share.renew.acknowledge.enable`.
    pub(crate) allows_renewal: bool,
    /// Whether `share.isolation.level` is `read_committed`.
    pub(crate) reads_committed: bool,
    /// `share.auto.offset.reset`.
    pub(crate) offset_reset: OffsetReset,
    /// `errors.deadletterqueue.topic.name`, unless it is empty or the feature level is too low.
    pub(crate) dead_letter_topic: Option<String>,
    /// `errors.deadletterqueue.copy.record.enable`.
    pub(crate) copies_dead_letters: bool,
}

impl ShareSettings {
    pub(crate) fn isolation(&self) -> Isolation {
        if self.reads_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
    }
}

/// Returns a group's settings. Costs at most one lookup of the group, so every request can call it.
pub(crate) fn share_settings(config: &Settings, image: &MetadataImage, group_id: &str) -> ShareSettings {
    let none = ConfigMap::new();
    let own = image.group_configs(group_id).map_or(&none, |found| found);
    let dead_letter_topic = own
        .get(DEAD_LETTER_TOPIC.name)
        .filter(|name| !name.is_empty() && DEAD_LETTER_LEVEL <= image.feature_level(&SHARE_VERSION))
        .cloned();
    let bounds =
        [config.group_share_min_record_lock_duration_ms, config.group_share_max_record_lock_duration_ms];
    let lock_duration_ms = clamped(SHARE_LOCK_DURATION.value_in(own), bounds)
        .unwrap_or(config.group_share_record_lock_duration_ms);
    let bounds = [config.group_share_min_delivery_count_limit, config.group_share_max_delivery_count_limit];
    let delivery_count_limit = clamped(SHARE_DELIVERY_COUNT_LIMIT.value_in(own), bounds)
        .unwrap_or(config.group_share_delivery_count_limit);
    let bounds = [
        config.group_share_min_partition_max_record_locks,
        config.group_share_max_partition_max_record_locks,
    ];
    let record_locks_max = clamped(SHARE_RECORD_LOCKS.value_in(own), bounds)
        .unwrap_or(config.group_share_partition_max_record_locks);
    let initial_ms = SHARE_RETRY_BACKOFF.value_in(own).unwrap_or(0);
    let max_ms = SHARE_RETRY_BACKOFF_MAX.value_in(own).unwrap_or(BACKOFF_MAX_MS.max(initial_ms));
    ShareSettings {
        partition: chronik_share::Settings {
            lock_duration_ms: u64::try_from(lock_duration_ms).unwrap_or(0),
            delivery_count_limit: i16::try_from(delivery_count_limit).unwrap_or(i16::MAX),
            record_locks_max: record_locks_max.into(),
            has_dead_letter_queue: dead_letter_topic.is_some(),
            backoff: chronik_share::Backoff { initial_ms, max_ms },
        },
        allows_renewal: SHARE_RENEWAL.value_in(own).unwrap_or(true),
        reads_committed: own.get(SHARE_ISOLATION_LEVEL.name).is_some_and(|level| level == "read_committed"),
        offset_reset: SHARE_OFFSET_RESET.value_in(own).unwrap_or(OffsetReset::Latest),
        dead_letter_topic,
        copies_dead_letters: DEAD_LETTER_COPY.value_in(own).unwrap_or(false),
    }
}
