//! Constraints between broker configs: the rules of Kafka's `KafkaConfig.validateValues`, `DynamicLogConfig` and
//! `GroupCoordinatorConfig` that apply to Chronik.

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

/// A rule between two `group.consumer.*` configs.
macro_rules! consumer_rule {
    ($one:literal >= $other:literal) => {
        consumer_rule!($one, "greater than or equal to", $other, |one, other| one >= other)
    };
    ($one:literal <= $other:literal) => {
        consumer_rule!($one, "less than or equal to", $other, |one, other| one <= other)
    };
    ($one:literal < $other:literal) => {
        consumer_rule!($one, "less than", $other, |one, other| one < other)
    };
    ($one:literal, $relation:literal, $other:literal, $holds:expr) => {
        BrokerRule {
            names: [concat!("group.consumer.", $one), concat!("group.consumer.", $other)],
            requirement: concat!("group.consumer.", $one, " must be ", $relation, " group.consumer.", $other),
            holds: $holds,
        }
    };
}

/// All rules.
pub const BROKER_RULES: &[BrokerRule] = &[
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
    consumer_rule!("max.heartbeat.interval.ms" >= "min.heartbeat.interval.ms"),
    consumer_rule!("heartbeat.interval.ms" >= "min.heartbeat.interval.ms"),
    consumer_rule!("heartbeat.interval.ms" <= "max.heartbeat.interval.ms"),
    consumer_rule!("max.session.timeout.ms" >= "min.session.timeout.ms"),
    consumer_rule!("session.timeout.ms" >= "min.session.timeout.ms"),
    consumer_rule!("session.timeout.ms" <= "max.session.timeout.ms"),
    consumer_rule!("max.assignment.interval.ms" >= "min.assignment.interval.ms"),
    consumer_rule!("assignment.interval.ms" >= "min.assignment.interval.ms"),
    consumer_rule!("assignment.interval.ms" <= "max.assignment.interval.ms"),
    consumer_rule!("heartbeat.interval.ms" < "session.timeout.ms"),
];

/// −2 inherits the total limit and −1 is unlimited. A `local` of 5 is within 7 and within −1; 9 and −1 are not within
/// 7.
fn is_local_within(local: i64, whole: i64) -> bool {
    local == -2 || whole < 0 || (0..=whole).contains(&local)
}

impl BrokerRule {
    /// The rules that these values violate. A rule is skipped if `number` returns `None` for either config.
    pub fn violated(number: impl Fn(&str) -> Option<i64>) -> impl Iterator<Item = &'static Self> {
        BROKER_RULES.iter().filter(move |rule| {
            let [one, other] = rule.names;
            number(one).zip(number(other)).is_some_and(|(one, other)| !(rule.holds)(one, other))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let rule = BROKER_RULES.iter().find(|rule| rule.names[0] == name).unwrap();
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
