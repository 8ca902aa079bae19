//! The effective remote storage configs of a topic.

use super::topic::number;
use super::{BrokerValues, TableSettings, TopicOverrides};

/// The value of `local.retention.*` that means the total retention.
const SAME_AS_TOTAL: i64 = -2;

/// A time and a size. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeAndSize {
    /// The time in milliseconds.
    pub ms: Option<u64>,
    /// The size in bytes.
    pub bytes: Option<u64>,
}

/// How a topic uses remote storage, if the cluster has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a config")]
pub struct RemoteSettings {
    /// `remote.storage.enable`: whether uploaded records are evicted, and read from the bucket.
    pub is_tiered: bool,
    /// `remote.backup.enable`: whether the topic is uploaded even if it is not tiered.
    pub is_backed_up: bool,
    /// `remote.log.copy.disable`, for a tiered topic: whether uploads and eviction are suspended.
    pub is_copy_disabled: bool,
    /// `remote.lost.objects.skip`: whether records that are lost from both tiers are given up.
    pub skips_lost_objects: bool,
    /// `retention.ms` and `retention.bytes`, which cover both tiers.
    pub retention: TimeAndSize,
    /// `local.retention.ms` and `local.retention.bytes`.
    pub local_retention: TimeAndSize,
    /// `remote.copy.lag.ms` and `remote.copy.lag.bytes`. A segment's upload waits until it reaches either one. `None`
    /// if uploads do not wait.
    pub copy_lag: Option<TimeAndSize>,
    /// The limit that the commit interval of a table sets on `remote.upload.interval.ms`.
    pub upload_interval_ms_max: u64,
}

impl RemoteSettings {
    /// The effective settings of a topic with these overrides on a broker with these values.
    pub fn resolve(overrides: &TopicOverrides, broker: &BrokerValues) -> Self {
        let flag = |name| number::<bool>(name, overrides, broker);
        let long = |name| number::<i64>(name, overrides, broker);
        let limit = |value: i64| u64::try_from(value).ok().filter(|_| value < i64::MAX);
        let or = |name, inherits, inherited| match long(name) {
            value if value == inherits => inherited,
            value => limit(value),
        };
        let retention =
            TimeAndSize { ms: limit(long("retention.ms")), bytes: limit(long("retention.bytes")) };
        let local_retention = TimeAndSize {
            ms: or("local.retention.ms", SAME_AS_TOTAL, retention.ms),
            bytes: or("local.retention.bytes", SAME_AS_TOTAL, retention.bytes),
        };
        let lag = TimeAndSize {
            ms: or("remote.copy.lag.ms", -1, local_retention.ms),
            bytes: or("remote.copy.lag.bytes", -1, local_retention.bytes),
        };
        let is_tiered = flag("remote.storage.enable");
        let has_lag = is_tiered && lag.ms != Some(0) && lag.bytes != Some(0) && lag != TimeAndSize::default();
        Self {
            is_tiered,
            is_backed_up: flag("remote.backup.enable"),
            is_copy_disabled: is_tiered && flag("remote.log.copy.disable"),
            skips_lost_objects: flag("remote.lost.objects.skip"),
            retention,
            local_retention,
            copy_lag: has_lag.then_some(lag),
            upload_interval_ms_max: TableSettings::resolve(overrides, broker)
                .map_or(u64::MAX, |table| table.commit_interval_ms),
        }
    }

    /// Whether the bucket keeps the topic's records.
    pub fn keeps_objects(&self) -> bool {
        self.is_tiered || self.is_backed_up
    }

    /// Whether new records are uploaded.
    pub fn uploads(&self) -> bool {
        self.keeps_objects() && !self.is_copy_disabled
    }
}
