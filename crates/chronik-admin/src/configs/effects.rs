//! Warns of valid configs that have no effect: in Chronik, until a restart, in their scope, or without another config.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_controller::configs::{
    SettingDef, TOPIC_CONFIGS, TopicConfigDef, VALIDATION_SWITCHES, is_read_by_controller, list_items,
};

use super::names::{BrokerSettings, suggestion};
use super::{Resource, Source};
use crate::groups::{SHARE, list_groups};
use crate::probe::is_chronik;
use crate::remote_status::IS_ENABLED;
use crate::text::name_nodes;

/// The dynamic configs of brokers, topics and groups that Chronik accepts only for compatibility, by reason.
const IGNORED: [(&[&str], &str); 13] = [
    (
        &[
            "background.threads",
            "num.io.threads",
            "remote.log.manager.copier.thread.pool.size",
            "remote.log.manager.expiration.thread.pool.size",
            "remote.log.manager.follower.thread.pool.size",
            "remote.log.reader.threads",
        ],
        "Chronik sizes its own thread pools",
    ),
    (&["num.network.threads", "config.providers"], "Chronik reads it only from a node's own configuration"),
    (
        &["group.coordinator.cached.buffer.max.bytes", "share.coordinator.cached.buffer.max.bytes"],
        "Chronik sizes its own buffers",
    ),
    (
        &["remote.log.index.file.cache.total.size.bytes"],
        "remote.cache.bytes limits the cache of remote indexes",
    ),
    (&["metric.reporters"], "Chronik serves its metrics at /metrics"),
    (&["transaction.partition.verification.enable"], "Chronik always verifies transactional writes"),
    (&["compression.lz4.level"], "Chronik's LZ4 encoder has a single level"),
    (&["preallocate", "log.preallocate"], "Chronik's segments grow as records are appended"),
    (
        &[
            "consumer.assignor.offload.enable",
            "group.consumer.assignor.offload.enable",
            "group.share.assignor.offload.enable",
            "group.streams.assignor.offload.enable",
            "share.assignor.offload.enable",
            "streams.assignor.offload.enable",
        ],
        "Chronik decides on which thread assignors run",
    ),
    (&["streams.num.warmup.replicas"], "Chronik's sticky assignor assigns no warm-up tasks"),
    (
        &[
            "sasl.kerberos.kinit.cmd",
            "sasl.kerberos.min.time.before.relogin",
            "sasl.kerberos.service.name",
            "sasl.kerberos.ticket.renew.jitter",
            "sasl.kerberos.ticket.renew.window.factor",
            "sasl.login.refresh.buffer.seconds",
            "sasl.login.refresh.min.period.seconds",
            "sasl.login.refresh.window.factor",
            "sasl.login.refresh.window.jitter",
        ],
        "it configures the broker as a client, and Chronik's nodes authenticate each other with a shared secret",
    ),
    (&["ssl.protocol"], "ssl.enabled.protocols selects the TLS versions"),
    (&["ssl.secure.random.implementation"], "the TLS library has its own random number generator"),
];

/// The values of those configs that describe what Chronik does anyway.
const EQUIVALENT: [(&str, &str); 3] = [
    ("preallocate", "false"),
    ("log.preallocate", "false"),
    ("transaction.partition.verification.enable", "true"),
];

/// The dynamic broker settings that a Chronik node reads when it starts.
const READ_AT_STARTUP: [&str; 3] =
    ["log.cleaner.threads", "num.recovery.threads.per.data.dir", "producer.id.expiration.ms"];

/// The limits on a total of the whole cluster, which only the node that handles a request checks.
const CLUSTER_TOTALS: [&str; 2] = ["max.delegation.tokens", "max.schemas.bytes"];
const BALANCE_ENABLED: &str = "cluster.balance.enabled";

/// Returns why Chronik ignores a config with this value.
pub(crate) fn ignored_reason(name: &str, value: &str) -> Option<&'static str> {
    let of_listener = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    let name = of_listener.map_or(name, |(_, setting)| setting);
    let is_equivalent = EQUIVALENT.iter().any(|it| it.0 == name && it.1.eq_ignore_ascii_case(value));
    IGNORED.iter().find(|it| !is_equivalent && it.0.contains(&name)).map(|it| it.1)
}

/// Returns the warnings about the new values that Chronik ignores, or ignores until a restart. Kafka gets none.
pub(crate) fn ignored_warnings(
    client: &Client,
    changes: &[(String, Option<String>)],
    deadline: Deadline,
) -> Vec<String> {
    let warnings = changes.iter().filter_map(|(name, value)| {
        if READ_AT_STARTUP.contains(&name.as_str()) {
            return Some(format!("a change of {name} takes effect when a node restarts"));
        }
        if name == "leader.racks" {
            let nodes = client.nodes();
            let is_unknown = |rack: &&str| nodes.iter().all(|node| node.rack.as_deref() != Some(rack));
            let rack = list_items(value.as_deref()?).find(is_unknown)?;
            return Some(format!("{name} skips rack {rack}: no active node is in it"));
        }
        ignored_reason(name, value.as_deref()?).map(|reason| format!("{name} has no effect: {reason}"))
    });
    let warnings: Vec<String> = warnings.collect();
    if warnings.is_empty() || is_chronik(client, deadline).unwrap_or(false) { warnings } else { Vec::new() }
}

/// Returns the warnings about new values of broker settings that do not apply to the nodes that `resource` names.
pub(super) fn scope_warnings(
    resource: &Resource,
    changes: &[(String, Option<String>)],
    settings: &BrokerSettings,
) -> Vec<String> {
    let has = |name: &str, value: &str| {
        settings.0.values().flatten().any(|it| it.name == name && it.value.as_deref() == Some(value))
    };
    let is_changed = |wanted: &str| changes.iter().any(|(name, _)| name == wanted);
    let warnings = changes.iter().filter_map(|(name, value)| {
        let value = value.as_deref()?;
        if SettingDef::find(name).is_some_and(SettingDef::needs_bucket)
            && !settings.0.is_empty()
            && !has(IS_ENABLED, "true")
        {
            return Some(format!("{name} applies only to remote storage, which no node has"));
        }
        if name == "cluster.nodes.joining" && has(BALANCE_ENABLED, "false") && !is_changed(BALANCE_ENABLED) {
            return Some(format!("{name} moves no replica while {BALANCE_ENABLED} is false"));
        }
        let Resource::Node(node) = resource else {
            let overriding = settings.0.iter().filter(|(_, configs)| {
                configs.iter().any(|it| it.name == *name && it.source == Source::Node)
            });
            let nodes: Vec<i32> = overriding.map(|(node, _)| *node).collect();
            let first = nodes.first()?;
            return Some(format!(
                "the own value of {name} takes precedence on {}; run 'chronik config unset {name} --node {first}'",
                name_nodes(nodes.iter().copied())
            ));
        };
        if is_read_by_controller(name) {
            return Some(format!(
                "{name} applies only while node {node} is the controller, and then to the whole cluster; omit --node"
            ));
        }
        if settings.0.len() < 2 {
            return None;
        }
        if CLUSTER_TOTALS.contains(&name.as_str()) {
            return Some(format!("{name} limits a total of the cluster, but only node {node} would check it; omit --node"));
        }
        (name == "log.remote.backup.enable" && value.eq_ignore_ascii_case("false"))
            .then(|| format!("{name}=false ends no backup while another node keeps it; omit --node"))
    });
    warnings.collect()
}

/// Returns the warnings about new values that belong to another type of group. A config's name begins with its type.
pub(super) fn group_warnings(
    client: &Client,
    id: &str,
    changes: &[(String, Option<String>)],
    deadline: Deadline,
) -> Vec<String> {
    let Some(group) = list_groups(client, deadline).groups.into_iter().find(|group| group.id == id) else {
        return Vec::new();
    };
    let warnings = changes.iter().filter(|(_, value)| value.is_some()).filter_map(|(name, _)| {
        let kind =
            if name.starts_with("errors.deadletterqueue.") { SHARE } else { name.split('.').next()? };
        (kind != group.kind).then(|| {
            format!(
                "{name} has no effect on {id} while its type is {}; it applies to the type {kind}",
                group.kind
            )
        })
    });
    warnings.collect()
}

/// Returns the warnings about a change of a topic's configs. `current` has its effective values, as far as they are
/// known.
pub(crate) fn topic_warnings<'a>(
    topic: &str,
    changes: &'a [(String, Option<String>)],
    current: impl Iterator<Item = (&'a str, &'a str)>,
) -> Vec<String> {
    let mut values: BTreeMap<&str, &str> = current.collect();
    let mut warnings = Vec::new();
    let has_table =
        |values: &BTreeMap<&str, &str>| values.get("iceberg.mode").is_some_and(|mode| *mode != "off");
    let before = values.clone();
    for (name, value) in changes {
        if let Some(value) = value {
            values.insert(name.as_str(), value.as_str());
        } else if values.remove(name.as_str()).is_none() && TopicConfigDef::find(name).is_none() {
            // A broker unsets any name without an error.
            let similar = suggestion(name, TOPIC_CONFIGS.iter().map(|def| def.name));
            warnings.push(format!("{name} is not a topic config{}", similar.unwrap_or_default()));
        }
    }
    warnings.extend(changes.iter().filter_map(|(name, value)| {
        let value = value.as_deref()?;
        let is_neutral =
            TopicConfigDef::find(name)?.default == value || name == "retention.ms" && value == "-1";
        let requirement = unmet_requirement(name, &values).filter(|_| !is_neutral)?;
        Some(format!("{name} has no effect on {topic} without {requirement}"))
    }));
    let layout = ["iceberg.mode", "iceberg.upsert", "iceberg.partition.by", "cleanup.policy"];
    if let Some(name) = layout.into_iter().find(|name| before.get(name) != values.get(name))
        && has_table(&before)
        && has_table(&values)
    {
        warnings.push(format!("changing {name} can pause the table of {topic} until it is rebuilt"));
    }
    warnings
}

/// Returns what a topic with these values lacks for a config to apply.
fn unmet_requirement(name: &str, values: &BTreeMap<&str, &str>) -> Option<&'static str> {
    let is_on = |switch: &str| values.get(switch).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    // An unknown value may be the broker's default.
    let lacks = |config: &str, item: &str| {
        values.get(config).is_some_and(|value| list_items(value).all(|listed| listed != item))
    };
    let (is_unmet, requirement) = match name {
        "retention.ms" | "retention.bytes" => {
            (lacks("cleanup.policy", "delete"), "'delete' in cleanup.policy")
        }
        "delete.retention.ms"
        | "max.compaction.lag.ms"
        | "min.compaction.lag.ms"
        | "min.cleanable.dirty.ratio" => (lacks("cleanup.policy", "compact"), "'compact' in cleanup.policy"),
        "local.retention.ms"
        | "local.retention.bytes"
        | "remote.copy.lag.ms"
        | "remote.copy.lag.bytes"
        | "remote.log.copy.disable" => (!is_on("remote.storage.enable"), "remote.storage.enable=true"),
        "compression.gzip.level" => (lacks("compression.type", "gzip"), "compression.type=gzip"),
        "compression.zstd.level" => (lacks("compression.type", "zstd"), "compression.type=zstd"),
        "schema.validation.payload" => {
            (!VALIDATION_SWITCHES.into_iter().any(is_on), "confluent.value.schema.validation=true")
        }
        _ if name.starts_with("iceberg.") => (!values.contains_key("iceberg.mode"), "iceberg.mode"),
        _ => return None,
    };
    is_unmet.then_some(requirement)
}

#[cfg(test)]
mod tests {
    use chronik_controller::configs::GROUP_CONFIGS;

    use super::*;

    #[test]
    fn topic_and_group_configs_are_ignored_as_their_documentation_says() {
        let topics = TOPIC_CONFIGS.iter().map(|def| (def.name, def.documentation));
        for (name, documentation) in
            topics.chain(GROUP_CONFIGS.iter().map(|def| (def.name, def.documentation)))
        {
            assert_eq!(
                ignored_reason(name, "1").is_some(),
                documentation.contains("Has no effect"),
                "{name}"
            );
        }
        assert_eq!(ignored_reason("preallocate", "False"), None);
    }

    #[test]
    fn change_of_a_tables_layout_gets_a_warning() {
        for (mode, count) in [("bytes", 1), ("text", 0), ("off", 0)] {
            let changes = [("iceberg.mode".to_owned(), Some(mode.to_owned()))];
            assert_eq!(topic_warnings("t", &changes, [("iceberg.mode", "text")].into_iter()).len(), count);
        }
    }

    #[test]
    fn config_that_depends_on_another_gets_a_warning_only_without_it() {
        for (words, expected) in [
            ("retention.ms=5", "'delete' in cleanup.policy"),
            ("retention.ms=-1", ""),
            ("retention.ms=5 cleanup.policy=compact,delete", ""),
            ("retention.ms=5 cleanup.policy", ""),
            ("min.compaction.lag.ms=5", ""),
            ("min.compaction.lag.ms=5 cleanup.policy=delete", "'compact' in cleanup.policy"),
            ("local.retention.ms=5", "remote.storage.enable=true"),
            ("local.retention.ms=5 remote.storage.enable=True", ""),
            ("schema.validation.payload=true", "schema.validation=true"),
            ("schema.validation.payload=true redpanda.key.schema.id.validation=true", ""),
            ("retenton.ms", "did you mean retention.ms?"),
            ("segment.ms", ""),
            ("iceberg.upsert=true", "without iceberg.mode"),
            ("iceberg.upsert=true iceberg.mode=text", ""),
        ] {
            let changes = words.split(' ').map(|word| match word.split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (word.to_owned(), None),
            });
            let changes: Vec<_> = changes.collect();
            let warnings =
                topic_warnings("t", &changes, [("cleanup.policy", "compact")].into_iter()).concat();
            assert!(warnings.ends_with(expected), "{words}: {warnings}");
            assert_eq!(warnings.is_empty(), expected.is_empty(), "{words}: {warnings}");
        }
    }
}
