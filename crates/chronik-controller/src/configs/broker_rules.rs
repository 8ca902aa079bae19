//! Constraints between broker configs: the rules of Kafka's `KafkaConfig.validateValues`, `DynamicLogConfig`,
//! `GroupCoordinatorConfig` and `ShareGroupConfig` that apply to Chronik.

/// Each cleaner thread needs more than this many bytes of dedupe buffer.
const DEDUPE_BYTES_PER_THREAD: i64 = 1024 * 1024;

/// A constraint between two numeric configs.
#[derive(Clone, Copy, Debug)]
pub struct BrokerRule {
    /// The two configs.
    pub names: [&'static str; 2],
    /// The error message, in Kafka's wording.
    pub requirement: &'static str,
    holds: fn(i64, i64) -> bool,
}

/// Rules between the configs that start with a prefix.
macro_rules! rules {
    ($prefix:literal: $($one:literal $relation:tt $other:literal),+ $(,)?) => {
        &[$(BrokerRule {
            names: [concat!($prefix, $one), concat!($prefix, $other)],
            requirement: concat!($prefix, $one, " must be ", rules!($relation), " ", $prefix, $other),
            holds: |one, other| one $relation other,
        }),+]
    };
    (>=) => { "greater than or equal to" };
    (<=) => { "less than or equal to" };
    (<) => { "less than" };
}

/// The rules that all types of groups have in common.
macro_rules! timing_rules {
    ($prefix:literal) => {
        rules!($prefix:
            "max.heartbeat.interval.ms" >= "min.heartbeat.interval.ms",
            "heartbeat.interval.ms" >= "min.heartbeat.interval.ms",
            "heartbeat.interval.ms" <= "max.heartbeat.interval.ms",
            "max.session.timeout.ms" >= "min.session.timeout.ms",
            "session.timeout.ms" >= "min.session.timeout.ms",
            "session.timeout.ms" <= "max.session.timeout.ms",
            "max.assignment.interval.ms" >= "min.assignment.interval.ms",
            "assignment.interval.ms" >= "min.assignment.interval.ms",
            "assignment.interval.ms" <= "max.assignment.interval.ms",
            "heartbeat.interval.ms" < "session.timeout.ms",
        )
    };
}

/// All rules, by subject.
const BROKER_RULES: &[&[BrokerRule]] = &[
    LOG_AND_NETWORK_RULES,
    timing_rules!("group.consumer."),
    timing_rules!("group.share."),
    timing_rules!("group.streams."),
    rules!("group.share.":
        "max.delivery.count.limit" >= "delivery.count.limit",
        "delivery.count.limit" >= "min.delivery.count.limit",
        "max.partition.max.record.locks" >= "partition.max.record.locks",
        "partition.max.record.locks" >= "min.partition.max.record.locks",
        "record.lock.duration.ms" >= "min.record.lock.duration.ms",
        "max.record.lock.duration.ms" >= "record.lock.duration.ms",
        "max.share.sessions" >= "max.size",
    ),
    rules!("group.streams.":
        "num.standby.replicas" <= "max.standby.replicas",
        "task.offset.interval.ms" >= "min.task.offset.interval.ms",
    ),
];

const LOG_AND_NETWORK_RULES: &[BrokerRule] = &[
    BrokerRule {
        names: ["log.cleaner.dedupe.buffer.size", "log.cleaner.threads"],
        requirement: "log.cleaner.dedupe.buffer.size must be at least 1MB per cleaner thread",
        holds: |bytes, threads| 0 < threads && DEDUPE_BYTES_PER_THREAD < bytes / threads,
    },
    BrokerRule {
        names: ["replica.fetch.wait.max.ms", "replica.lag.time.max.ms"],
        requirement: "replica.fetch.wait.max.ms should always be less than or equal to replica.lag.time.max.ms to \
                      prevent frequent changes in ISR",
        holds: |wait_ms, lag_ms| wait_ms <= lag_ms,
    },
    BrokerRule {
        names: ["queued.max.request.bytes", "socket.request.max.bytes"],
        requirement: "queued.max.request.bytes must be larger or equal to socket.request.max.bytes",
        holds: |queued, longest| queued <= 0 || longest <= queued,
    },
    BrokerRule {
        names: ["log.local.retention.ms", "log.retention.ms"],
        requirement: "log.local.retention.ms must not be more than log.retention.ms",
        holds: is_local_within,
    },
    BrokerRule {
        names: ["log.local.retention.bytes", "log.retention.bytes"],
        requirement: "log.local.retention.bytes must not be more than log.retention.bytes",
        holds: is_local_within,
    },
];

/// −2 inherits the total limit and −1 is unlimited. A `local` of 5 is within 7 and within −1; 9 and −1 are not within
/// 7.
fn is_local_within(local: i64, whole: i64) -> bool {
    local == -2 || whole < 0 || (0..=whole).contains(&local)
}

impl BrokerRule {
    pub(super) fn all() -> impl Iterator<Item = &'static Self> {
        BROKER_RULES.iter().copied().flatten()
    }

    /// The rules that these values violate. A rule is skipped if `number` returns `None` for either config.
    pub fn violated(number: impl Fn(&str) -> Option<i64>) -> impl Iterator<Item = &'static Self> {
        Self::all().filter(move |rule| {
            let [one, other] = rule.names;
            number(one).zip(number(other)).is_some_and(|(one, other)| !(rule.holds)(one, other))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_of_groups_name_configs_of_kafka_and_hold_for_their_defaults() {
        let default = |name: &str| crate::configs::kafka_broker_default(name)?.parse::<i64>().ok();
        for rule in BrokerRule::all().filter(|rule| rule.names[0].starts_with("group.")) {
            let [one, other] = rule.names.map(|name| default(name).expect(name));
            assert!((rule.holds)(one, other), "{}", rule.requirement);
        }
    }

    #[test]
    fn rules_detect_inconsistent_values() {
        const MIB: i64 = 1024 * 1024;
        for (name, one, other, holds) in [
            ("log.cleaner.dedupe.buffer.size", 128 * MIB, 1, true),
            ("log.cleaner.dedupe.buffer.size", 2 * MIB + 2, 2, true),
            ("log.cleaner.dedupe.buffer.size", 2 * MIB, 2, false),
            ("log.cleaner.dedupe.buffer.size", MIB, 0, false),
            ("replica.fetch.wait.max.ms", 500, 500, true),
            ("replica.fetch.wait.max.ms", 501, 500, false),
            ("queued.max.request.bytes", -1, 100, true),
            ("queued.max.request.bytes", 0, 100, true),
            ("queued.max.request.bytes", 100, 100, true),
            ("queued.max.request.bytes", 99, 100, false),
            ("log.local.retention.ms", -2, 7, true),
            ("log.local.retention.ms", 7, 7, true),
            ("log.local.retention.ms", 8, 7, false),
            ("log.local.retention.ms", -1, 7, false),
            ("log.local.retention.bytes", -1, -1, true),
            ("log.local.retention.bytes", 8, -1, true),
        ] {
            let rule = LOG_AND_NETWORK_RULES.iter().find(|rule| rule.names[0] == name).unwrap();
            let number = |requested: &str| match rule.names.iter().position(|name| *name == requested) {
                Some(0) => Some(one),
                Some(_) => Some(other),
                None => None,
            };
            assert_eq!(BrokerRule::violated(number).count(), usize::from(!holds), "{name} {one} {other}");
        }
        assert_eq!(BrokerRule::violated(|_| None).count(), 0);
    }
}
