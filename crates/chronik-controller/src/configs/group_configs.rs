//! The group configs of Kafka 4.4, and Chronik's retry backoff for share groups.
//!
//! Most override the broker config of the same name with the prefix `group.`, within bounds that are broker configs
//! too. A group may have the configs of any type of group; only those of its own type apply.

use super::group::{GroupConfigDef, GroupDefault, STICKY_ASSIGNOR};
use super::{AllowedValues, SETTINGS};

/// A config that overrides the setting whose row names it. It has that setting's type and minimum.
const fn inherited(name: &'static str, documentation: &'static str) -> GroupConfigDef {
    let mut rows = SETTINGS;
    while let [setting, rest @ ..] = rows {
        if matches!(setting.group, Some(group) if group.eq_ignore_ascii_case(name)) {
            let mut allowed = setting.allowed_values();
            if let AllowedValues::Int(_, max) = &mut allowed {
                *max = i32::MAX;
            }
            let default = GroupDefault::Broker(setting.name);
            return GroupConfigDef { default, ..fixed(name, "", allowed, documentation) };
        }
        rows = rest;
    }
    panic!("no setting names this group config")
}

/// An integer that overrides a broker config, within the broker configs with the prefixes `min.` and `max.`.
macro_rules! bounded {
    ($type:literal, $name:literal, $documentation:literal) => {
        GroupConfigDef {
            bounds: [
                Some(concat!("group.", $type, ".min.", $name)),
                Some(concat!("group.", $type, ".max.", $name)),
            ],
            ..inherited(concat!($type, ".", $name), $documentation)
        }
    };
}

/// A config without a broker config.
const fn fixed(
    name: &'static str,
    default: &'static str,
    allowed: AllowedValues,
    documentation: &'static str,
) -> GroupConfigDef {
    let default = GroupDefault::Fixed { synonym: name, value: default };
    GroupConfigDef { name, default, bounds: [None; 2], allowed, is_internal: false, documentation }
}

/// The configs that all types of groups have.
#[derive(Clone, Copy, Debug)]
pub struct TimingConfigs {
    /// `heartbeat.interval.ms`.
    pub heartbeat_interval: GroupConfigDef,
    /// `session.timeout.ms`.
    pub session_timeout: GroupConfigDef,
    /// `assignment.interval.ms`.
    pub assignment_interval: GroupConfigDef,
    assignor_offload: GroupConfigDef,
}

macro_rules! timing {
    ($type:literal) => {
        TimingConfigs {
            heartbeat_interval: bounded!(
                $type,
                "heartbeat.interval.ms",
                "The heartbeat interval of the group's members, in milliseconds."
            ),
            session_timeout: bounded!(
                $type,
                "session.timeout.ms",
                "The time without a heartbeat after which a member is removed from the group, in milliseconds."
            ),
            assignment_interval: bounded!(
                $type,
                "assignment.interval.ms",
                "The minimum time between two target assignments of the group, in milliseconds. If neither the group \
                 nor the broker sets it, groups of up to 20 members are assigned at once."
            ),
            assignor_offload: GroupConfigDef {
                is_internal: true,
                default: GroupDefault::Broker(concat!("group.", $type, ".assignor.offload.enable")),
                ..fixed(
                    concat!($type, ".assignor.offload.enable"),
                    "",
                    AllowedValues::Boolean,
                    "Whether the assignor runs on a background thread. Has no effect: Chronik decides this itself."
                )
            },
        }
    };
}

/// The `consumer.*` configs.
pub const CONSUMER_TIMING: TimingConfigs = timing!("consumer");
/// The same configs for share groups.
pub const SHARE_TIMING: TimingConfigs = timing!("share");
/// The same configs for streams groups.
pub const STREAMS_TIMING: TimingConfigs = timing!("streams");

/// `share.record.lock.duration.ms`.
pub const SHARE_LOCK_DURATION: GroupConfigDef = bounded!(
    "share",
    "record.lock.duration.ms",
    "How long a member may hold a record before it is delivered again, in milliseconds."
);

/// `share.delivery.count.limit`.
pub const SHARE_DELIVERY_COUNT_LIMIT: GroupConfigDef =
    bounded!("share", "delivery.count.limit", "How often a record is delivered before it is archived.");

/// `share.partition.max.record.locks`.
pub const SHARE_RECORD_LOCKS: GroupConfigDef = bounded!(
    "share",
    "partition.max.record.locks",
    "The maximum number of records of one partition that are in flight."
);

/// `share.auto.offset.reset`.
pub const SHARE_OFFSET_RESET: GroupConfigDef = fixed(
    "share.auto.offset.reset",
    "latest",
    AllowedValues::OffsetReset,
    "Where the group starts in a partition that it has not read: earliest, latest, or an ISO 8601 duration before \
     now, such as by_duration:PT12H.",
);

/// `share.isolation.level`.
pub const SHARE_ISOLATION_LEVEL: GroupConfigDef = fixed(
    "share.isolation.level",
    "read_uncommitted",
    AllowedValues::OneOf(&["read_committed", "read_uncommitted"]),
    "Whether the records of open and aborted transactions are delivered (read_uncommitted) or not (read_committed).",
);

/// `share.renew.acknowledge.enable`.
pub const SHARE_RENEWAL: GroupConfigDef = fixed(
    "share.renew.acknowledge.enable",
    "true",
    AllowedValues::Boolean,
    "Whether members may renew the locks of their records.",
);

/// `share.retry.backoff.ms`.
pub const SHARE_RETRY_BACKOFF: GroupConfigDef = fixed(
    "share.retry.backoff.ms",
    "0",
    AllowedValues::Int(0, i32::MAX),
    "The delay before the second delivery of a record, in milliseconds. It doubles with each further delivery.",
);

/// `share.retry.backoff.max.ms`.
pub const SHARE_RETRY_BACKOFF_MAX: GroupConfigDef = fixed(
    "share.retry.backoff.max.ms",
    "300000",
    AllowedValues::Int(0, i32::MAX),
    "The longest delay between two deliveries of a record, in milliseconds. Unless it is set, it is at least \
     share.retry.backoff.ms.",
);

/// `errors.deadletterqueue.topic.name`.
pub const DEAD_LETTER_TOPIC: GroupConfigDef = fixed(
    "errors.deadletterqueue.topic.name",
    "",
    AllowedValues::Text,
    "The topic in which a share group reports records that are rejected or reach the delivery count limit. If it is \
     empty, the group has no dead-letter queue.",
);

/// `errors.deadletterqueue.copy.record.enable`.
pub const DEAD_LETTER_COPY: GroupConfigDef = fixed(
    "errors.deadletterqueue.copy.record.enable",
    "false",
    AllowedValues::Boolean,
    "Whether records in the dead-letter queue contain the original key and value.",
);

/// `streams.num.standby.replicas`.
pub const STREAMS_STANDBY_REPLICAS: GroupConfigDef = GroupConfigDef {
    bounds: [None, Some("group.streams.max.standby.replicas")],
    ..inherited("streams.num.standby.replicas", "The number of standby replicas of each stateful task.")
};

/// `streams.initial.rebalance.delay.ms`.
pub const STREAMS_INITIAL_DELAY: GroupConfigDef = inherited(
    "streams.initial.rebalance.delay.ms",
    "How long an empty group waits for more members before it assigns tasks, in milliseconds.",
);

/// `streams.task.offset.interval.ms`.
pub const STREAMS_TASK_OFFSET_INTERVAL: GroupConfigDef = GroupConfigDef {
    bounds: [Some("group.streams.min.task.offset.interval.ms"), None],
    is_internal: true,
    ..inherited(
        "streams.task.offset.interval.ms",
        "How often members report the offsets of their tasks, in milliseconds.",
    )
};

const STREAMS_WARMUP_REPLICAS: GroupConfigDef = GroupConfigDef {
    bounds: [None, Some("group.streams.max.warmup.replicas")],
    is_internal: true,
    default: GroupDefault::Broker("group.streams.num.warmup.replicas"),
    ..fixed(
        "streams.num.warmup.replicas",
        "",
        AllowedValues::Int(0, i32::MAX),
        "The maximum number of warm-up tasks. Has no effect: the sticky assignor assigns none.",
    )
};

/// `streams.acceptable.recovery.lag`.
pub const STREAMS_RECOVERY_LAG: GroupConfigDef = GroupConfigDef {
    is_internal: true,
    ..inherited(
        "streams.acceptable.recovery.lag",
        "The changelog lag up to which members consider a task caught up, in offsets.",
    )
};

/// `streams.rack.aware.assignment.tags`.
pub const STREAMS_RACK_AWARE_TAGS: GroupConfigDef = inherited(
    "streams.rack.aware.assignment.tags",
    "The keys of the client tags that members are expected to have.",
);

pub(super) const STREAMS_ASSIGNOR: GroupConfigDef = GroupConfigDef {
    // The broker config has no effect, so its value is not inherited.
    default: GroupDefault::Fixed { synonym: "group.streams.assignors", value: STICKY_ASSIGNOR },
    ..fixed(
        "streams.assignor.name",
        STICKY_ASSIGNOR,
        AllowedValues::Text,
        "The group's task assignor. Chronik has only the sticky assignor.",
    )
};

/// Every group config, in the order in which Kafka checks their bounds.
pub const GROUP_CONFIGS: &[GroupConfigDef] = &[
    CONSUMER_TIMING.heartbeat_interval,
    CONSUMER_TIMING.session_timeout,
    CONSUMER_TIMING.assignment_interval,
    CONSUMER_TIMING.assignor_offload,
    SHARE_TIMING.heartbeat_interval,
    SHARE_TIMING.session_timeout,
    SHARE_LOCK_DURATION,
    SHARE_DELIVERY_COUNT_LIMIT,
    SHARE_RECORD_LOCKS,
    SHARE_TIMING.assignment_interval,
    SHARE_TIMING.assignor_offload,
    SHARE_OFFSET_RESET,
    SHARE_ISOLATION_LEVEL,
    SHARE_RENEWAL,
    SHARE_RETRY_BACKOFF,
    SHARE_RETRY_BACKOFF_MAX,
    STREAMS_TIMING.heartbeat_interval,
    STREAMS_TIMING.session_timeout,
    STREAMS_STANDBY_REPLICAS,
    STREAMS_TIMING.assignment_interval,
    STREAMS_TIMING.assignor_offload,
    STREAMS_INITIAL_DELAY,
    STREAMS_TASK_OFFSET_INTERVAL,
    STREAMS_WARMUP_REPLICAS,
    STREAMS_RECOVERY_LAG,
    STREAMS_RACK_AWARE_TAGS,
    STREAMS_ASSIGNOR,
    DEAD_LETTER_TOPIC,
    DEAD_LETTER_COPY,
];
