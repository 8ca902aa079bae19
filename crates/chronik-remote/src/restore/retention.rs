//! Keeps a restored cluster from expiring data that the lost one would have kept (ADR 56).
//!
//! Of the old brokers' values of a setting, the one that keeps the most counts. It becomes a cluster-wide dynamic config
//! if a new broker would keep less.

use std::sync::LazyLock;

use chronik_config::SettingDef;
use chronik_metadata::{ConfigMap, ConfigResource, MetadataImage};

use super::is_internal_topic;

/// The retention of checkpoints and deleted topics, which the controller applies.
pub const CHECKPOINT_RETENTION: &str = "remote.checkpoint.retention.ms";
/// The retention of committed offsets. The settings below are defaults of topic configs.
pub const OFFSETS_RETENTION: &str = "offsets.retention.minutes";
/// The setting whose maximum stops compaction.
pub const MIN_COMPACTION_LAG: &str = "log.cleaner.min.compaction.lag.ms";
const MAX_COMPACTION_LAG: &str = "log.cleaner.max.compaction.lag.ms";
const CLEANUP_POLICY: &str = "log.cleanup.policy";
const BACKUP_ENABLE: &str = "log.remote.backup.enable";
const INT_MAX: &str = "2147483647";
const LONG_MAX: &str = "9223372036854775807";

/// The broker settings that decide how long data is kept, with their defaults.
pub static SETTINGS: LazyLock<[(&str, &str); 9]> = LazyLock::new(|| {
    [
        "log.cleaner.delete.retention.ms",
        MAX_COMPACTION_LAG,
        MIN_COMPACTION_LAG,
        CLEANUP_POLICY,
        BACKUP_ENABLE,
        "log.retention.bytes",
        "log.retention.ms",
        OFFSETS_RETENTION,
        CHECKPOINT_RETENTION,
    ]
    .map(|name| (name, &*SettingDef::find(name).expect("it has a row").effective_default().leak()))
});

/// The values that are assumed for a cluster that has not recorded its own.
const NO_EXPIRY: [(&str, &str); 4] = [
    (BACKUP_ENABLE, "true"),
    ("log.retention.bytes", "-1"),
    ("log.retention.ms", "-1"),
    (OFFSETS_RETENTION, INT_MAX),
];
/// These are assumed too if one of its topics would be compacted.
const NO_COMPACTION: [(&str, &str); 2] = [(MAX_COMPACTION_LAG, LONG_MAX), (MIN_COMPACTION_LAG, LONG_MAX)];

/// Whether the brokers of a checkpoint have recorded their settings.
pub fn is_recorded(old: &MetadataImage) -> bool {
    old.brokers().any(|broker| old.retention_settings_of(broker.id).is_some())
}

/// Whether a cluster still has the unlimited retention that its restore has assumed.
pub fn is_assumed(image: &MetadataImage) -> bool {
    cluster_wide(image, OFFSETS_RETENTION) == Some(INT_MAX)
}

/// The retention that a controller with the setting `own_ms` applies. One node cannot shorten that of the others.
pub fn checkpoint_retention_ms(image: &MetadataImage, own_ms: u64) -> u64 {
    let reported = image.registrations().filter_map(|node| {
        image.retention_settings_of(node.id)?.get(CHECKPOINT_RETENTION)?.parse::<u64>().ok()
    });
    let carried = cluster_wide(image, CHECKPOINT_RETENTION).and_then(|value| value.parse().ok());
    carried.unwrap_or_else(|| reported.fold(own_ms, u64::max))
}

/// The effective settings of a checkpoint's brokers, as far as they are known.
pub fn recorded(old: &MetadataImage) -> ConfigMap {
    effective(old, &[])
}

/// The cluster-wide configs that a cluster needs whose brokers have these static settings. Absent ones are the defaults.
pub fn to_carry_over(old: &MetadataImage, new_brokers: &[&ConfigMap]) -> ConfigMap {
    let on_any_broker = |name: &str, holds: &dyn Fn(&str) -> bool| {
        let default = value_in(&*SETTINGS, name);
        let values = new_brokers.iter().map(|given| given.get(name).map(String::as_str));
        values.filter_map(|given| cluster_wide(old, name).or(given).or(default)).any(holds)
    };
    let mut assumed = Vec::new();
    if !is_recorded(old) {
        let compacts = |policy: &str| policy.contains("compact");
        let has_compacted_topic = old.topics().filter(|topic| !is_internal_topic(&topic.name)).any(|topic| {
            let own = old.config(&ConfigResource::Topic(topic.name.clone()), "cleanup.policy");
            own.map_or_else(|| on_any_broker(CLEANUP_POLICY, &compacts), compacts)
        });
        assumed.extend(NO_EXPIRY);
        if has_compacted_topic {
            assumed.extend(NO_COMPACTION);
        }
    }
    let mut values = effective(old, &assumed);
    values.retain(|name, value| on_any_broker(name, &|new| !keeps_as_much(name, new, value)));
    values
}

fn effective(old: &MetadataImage, assumed: &[(&str, &str)]) -> ConfigMap {
    let combine = |name: &str| {
        let nodes =
            old.registrations().filter(|node| name == CHECKPOINT_RETENTION || old.broker(node.id).is_some());
        let values = nodes.filter_map(|broker| {
            let dynamic = old.config(&ConfigResource::Broker(broker.id), name).or(cluster_wide(old, name));
            let given = old.retention_settings_of(broker.id).and_then(|values| values.get(name));
            dynamic.or(given.map(String::as_str)).or(value_in(assumed, name))
        });
        let value = values.reduce(|one, other| {
            match (keeps_as_much(name, one, other), keeps_as_much(name, other, one)) {
                (true, _) => one,
                (false, true) => other,
                // `delete` and `compact` remove different records, and the empty policy removes none.
                (false, false) => "",
            }
        });
        Some((name.to_owned(), value?.to_owned()))
    };
    SETTINGS.iter().filter_map(|(name, _)| combine(name)).collect()
}

/// Whether one value of a setting keeps everything that the other keeps.
fn keeps_as_much(name: &str, one: &str, other: &str) -> bool {
    // A negative number sets no limit.
    let limit = |value: &str| value.parse::<u64>().unwrap_or(u64::MAX);
    match name {
        CLEANUP_POLICY => one.split(',').all(|policy| other.contains(policy.trim())),
        BACKUP_ENABLE => one != "false" || other == "false",
        _ => limit(other) <= limit(one),
    }
}

fn cluster_wide<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a str> {
    image.config(&ConfigResource::BrokerDefault, name)
}

fn value_in<'a>(values: &[(&str, &'a str)], name: &str) -> Option<&'a str> {
    values.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
}
