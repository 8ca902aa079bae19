//! Prevents write skew: two changes that are validated on the same image can each be valid, and break a rule together.
//!
//! So a change also sets the configs that its validation has read to their current values, with a compare-and-set. If
//! one of them has changed meanwhile, the metadata log refuses the batch, and the change is planned again.

use std::collections::BTreeSet;

use chronik_metadata::{ConfigResource, SCHEMA_REGISTRY_MANAGED, SetConfig};

use super::BrokerRule;
use super::group_configs::{CONSUMER_TIMING, SHARE_TIMING, STREAMS_TIMING};
use super::managed::PROTECTED;
use super::remote_rules::{BACKUP_ENABLE, COPY_DISABLE, ENABLE};
use super::table::{INTERVAL, PARTITION_BY, RETENTION, TABLE_MODE, UPSERT};
use super::topic::COMPACTION_LAGS;

/// The topic configs that are validated together. A new rule between configs needs a row.
const TOPIC_RULES: &[&[&str]] = &[
    &COMPACTION_LAGS,
    &[ENABLE, "cleanup.policy"],
    &[ENABLE, "remote.log.delete.on.disable"],
    &[TABLE_MODE, ENABLE, COPY_DISABLE, "retention.bytes", "local.retention.bytes", "remote.copy.lag.bytes"],
    &[TABLE_MODE, ENABLE, COPY_DISABLE, "retention.ms", "local.retention.ms", "remote.copy.lag.ms"],
    &[TABLE_MODE, ENABLE, BACKUP_ENABLE, "remote.copy.lag.bytes", "remote.copy.lag.ms"],
    &[TABLE_MODE, "cleanup.policy", "retention.ms", INTERVAL],
    &[TABLE_MODE, "cleanup.policy", UPSERT, PARTITION_BY, RETENTION],
];

/// The unchanged configs of a resource that share a rule with a changed one.
pub(super) fn related_names(
    resource: &ConfigResource,
    is_changed: impl Fn(&str) -> bool,
) -> BTreeSet<&'static str> {
    let mut related = BTreeSet::new();
    let mut add = |names: &[&'static str]| {
        if names.iter().any(|name| is_changed(name)) {
            related.extend(names.iter().copied().filter(|name| !is_changed(name)));
        }
    };
    match resource {
        ConfigResource::Topic(_) => {
            TOPIC_RULES.iter().copied().for_each(&mut add);
            for (name, _) in PROTECTED {
                add(&[SCHEMA_REGISTRY_MANAGED, name]);
            }
        }
        ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
            BrokerRule::all().for_each(|rule| add(&rule.names));
        }
        ConfigResource::Group(_) => {
            for timing in [&CONSUMER_TIMING, &SHARE_TIMING, &STREAMS_TIMING] {
                add(&[timing.session_timeout.name, timing.heartbeat_interval.name]);
            }
        }
        ConfigResource::ClientMetrics(_) => {}
    }
    related
}

/// Whether a planned command changes nothing, and only requires a config to have its value.
pub fn is_condition(command: &SetConfig) -> bool {
    command.expected.as_ref().is_some_and(|expected| expected.value == command.value)
}
