//! The topic configs of Iceberg tables, and their conflicts with other configs.

use chronik_metadata::{ConfigResource, MetadataImage, TABLE_FORMAT};

use super::remote_rules::{BACKUP_ENABLE, check_format, is_compacted};
use super::topic::number;
use super::{BrokerValues, RemoteSettings, TopicOverrides};
use crate::roles::{TopicOperation, allows};

/// The topic config that turns a table on.
pub const TABLE_MODE: &str = "iceberg.mode";
pub(super) const INTERVAL: &str = "iceberg.commit.interval.ms";
pub(super) const PARTITION_BY: &str = "iceberg.partition.by";
pub(super) const RETENTION: &str = "iceberg.retention.ms";
pub(super) const SNAPSHOT_RETENTION: &str = "iceberg.snapshot.retention.ms";
pub(super) const UPSERT: &str = "iceberg.upsert";
/// A topic keeps its records for at least this many commit intervals.
const RETAINED_INTERVALS_MIN: u64 = 4;

/// The effective configs of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableSettings {
    /// `iceberg.mode`.
    pub mode: String,
    /// `iceberg.upsert`.
    pub is_upsert: bool,
    /// `iceberg.partition.by`.
    pub partition_by: String,
    /// `iceberg.commit.interval.ms`.
    pub commit_interval_ms: u64,
    /// `iceberg.retention.ms`.
    pub retention_ms: Option<u64>,
    /// `iceberg.snapshot.retention.ms`.
    pub snapshot_retention_ms: u64,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstone_retention_ms: Option<u64>,
}

impl TableSettings {
    /// The settings of a topic with these overrides, unless its table is off.
    pub fn resolve(overrides: &TopicOverrides, broker: &BrokerValues) -> Option<Self> {
        let ms = |name| number::<u64>(name, overrides, broker);
        Some(Self {
            mode: overrides.get(TABLE_MODE).filter(|mode| *mode != "off")?.clone(),
            is_upsert: number(UPSERT, overrides, broker),
            partition_by: number(PARTITION_BY, overrides, broker),
            commit_interval_ms: ms(INTERVAL),
            retention_ms: number::<i64>(RETENTION, overrides, broker).try_into().ok(),
            snapshot_retention_ms: ms(SNAPSHOT_RETENTION),
            tombstone_retention_ms: is_compacted(overrides, broker).then(|| ms("delete.retention.ms")),
        })
    }
}

pub(super) fn is_table_config(name: &str) -> bool {
    name.starts_with("iceberg.")
}

/// The default of a config, if the topic's other configs change it.
pub(super) fn derived_default(
    name: &str,
    overrides: &TopicOverrides,
    broker: &BrokerValues,
) -> Option<&'static str> {
    match name {
        UPSERT => is_compacted(overrides, broker).then_some("true"),
        PARTITION_BY => number::<bool>(UPSERT, overrides, broker).then_some("none"),
        _ => None,
    }
}

/// Why a topic with these configs cannot have the table that they ask for. Each text gives the remedy.
pub fn table_conflicts(overrides: &TopicOverrides, broker: &BrokerValues) -> Vec<String> {
    let Some(table) = TableSettings::resolve(overrides, broker) else { return Vec::new() };
    let (remote, mut found) = (RemoteSettings::resolve(overrides, broker), Vec::new());
    let mode = format!("{TABLE_MODE}={}", table.mode);
    if !broker.has_remote_storage() {
        found.push(format!("{mode} requires a bucket. Set remote.storage.url on all nodes, or for a throwaway cluster run `chronik dev`."));
    }
    let value = |name| number::<String>(name, overrides, broker);
    let has_own = |name: &str, harmless: &[&str]| {
        overrides.get(name).is_some_and(|it| !harmless.contains(&it.as_str()))
    };
    for (name, harmless, is_in_effect) in [
        (BACKUP_ENABLE, &["true"][..], !remote.keeps_objects()),
        ("remote.log.copy.disable", &["false"], false),
        ("remote.copy.lag.ms", &["0"], remote.copy_lag.is_some()),
        ("remote.copy.lag.bytes", &["0", "-1"], false),
    ] {
        if is_in_effect || has_own(name, harmless) {
            found.push(format!(
                "{mode} conflicts with {name}={}, because a table reads the topic's uploads. Set {name}={} on the topic, \
                 or {TABLE_MODE}=off.",
                value(name),
                harmless[0]
            ));
        }
    }
    let interval_ms = table.commit_interval_ms;
    if let Some(ms) = remote.retention.ms.filter(|ms| ms / RETAINED_INTERVALS_MIN < interval_ms)
        && value("cleanup.policy").contains("delete")
    {
        found.push(format!(
            "{mode} conflicts with retention.ms={ms}, which is less than {RETAINED_INTERVALS_MIN} times \
             {INTERVAL}={interval_ms}. Raise the retention, or lower the interval."
        ));
    }
    let origin =
        if overrides.contains_key(UPSERT) { "" } else { ", the default with cleanup.policy=compact," };
    for (name, harmless) in [(PARTITION_BY, "none"), (RETENTION, "-1")] {
        if table.is_upsert && has_own(name, &[harmless]) {
            found.push(format!(
                "{UPSERT}=true{origin} conflicts with {name}={}. Remove {name}, or set {UPSERT}=false.",
                value(name)
            ));
        }
    }
    found
}

/// Fails with the conflicts that a change adds. The others must not block it.
fn check_added(before: &[String], mut after: Vec<String>) -> Result<(), String> {
    after.retain(|conflict| !before.contains(conflict));
    if after.is_empty() { Ok(()) } else { Err(after.join(" ")) }
}

/// Checks the configs `next` that a new or existing topic is to have.
pub(crate) fn check_table_constraints(
    image: &MetadataImage,
    topic: &str,
    next: &TopicOverrides,
    broker: &BrokerValues,
) -> Result<(), String> {
    let none = TopicOverrides::new();
    let current = image.configs(&ConfigResource::Topic(topic.into())).map_or(&none, |configs| configs);
    next.iter()
        .filter(|(name, value)| is_table_config(name) && current.get(*name) != Some(value))
        .try_for_each(|(name, _)| check_format(image, name, TABLE_FORMAT))?;
    if TableSettings::resolve(next, broker).is_some() && !allows(image, topic, TopicOperation::HaveTable) {
        return Err(format!("Cannot set {TABLE_MODE} on internal topic {topic}."));
    }
    check_added(&table_conflicts(current, broker), table_conflicts(next, broker))
}

/// Checks that no table inherits a conflict from the broker values `next`.
pub(super) fn check_inherited(
    image: &MetadataImage,
    current: &BrokerValues,
    next: &BrokerValues,
) -> Result<(), String> {
    for (resource, configs) in image.config_resources() {
        if let ConfigResource::Topic(topic) = resource {
            check_added(&table_conflicts(configs, current), table_conflicts(configs, next)).map_err(
                |conflict| format!("Topic {topic} would inherit this change, and then {conflict}"),
            )?;
        }
    }
    Ok(())
}
