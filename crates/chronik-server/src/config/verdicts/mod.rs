//! Classifies each of Kafka's broker configs as honoured, harmless or refused.
//!
//! A config is honoured if Chronik has a setting of that name. `table` has the verdicts on all others.

mod table;

use std::fmt::Write as _;

use chronik_admin::similar_name;
use chronik_broker::config::{is_kafka_broker_config, kafka_broker_configs, kafka_broker_default};
use chronik_client::is_provider_setting;
use chronik_config::{SETTINGS, SettingDef};

use super::load::{Origin, SettingSource, translated_names};
use super::secured::is_jaas;
use super::security::{LISTENER_PREFIX, is_for_listener};
use table::{REMOTE_PLUGIN, ROWS, Verdict};

/// The config that Kafka uses as the default of `log.flush.interval.ms`.
pub(super) const FLUSH_SCHEDULER_INTERVAL: &str = "log.flush.scheduler.interval.ms";

/// The prefixes of the configs that Kafka applies per listener and that protect it.
const PROTECT_LISTENER: [&str; 5] =
    ["ssl.", "sasl.", "connections.max.reauth.ms", "max.connections", "security.providers"];

/// The prefixes of the settings that Kafka passes to its remote storage plugins.
const REMOTE_PLUGIN_PREFIXES: [&str; 2] = ["rsm.config.", "rlmm.config."];

/// The setting with which Aiven's remote storage plugin encrypts segments before their upload.
const REMOTE_ENCRYPTION: &str = "encryption.enabled";

/// A misspelt listener name in this setting would leave the listener without its limit.
const CONNECTIONS: &str = "max.connections";

/// Configs that Kafka 4 has removed, and that older deployments still set. Those of `ZooKeeper` are not listed.
const REMOVED: [&str; 12] = [
    "auto.include.jmx.reporter",
    "broker.id.generation.enable",
    "control.plane.listener.name",
    "controlled.shutdown.max.retries",
    "controlled.shutdown.retry.backoff.ms",
    "inter.broker.protocol.version",
    "leader.imbalance.per.broker.percentage",
    "log.message.downconversion.enable",
    "log.message.format.version",
    "log.message.timestamp.difference.max.ms",
    "offsets.commit.required.acks",
    "reserved.broker.max.id",
];

/// What happens to a setting in one of Kafka's sources.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It takes effect.
    Honoured,
    /// Its value asks for what Chronik does anyway.
    Equivalent,
    /// It has no effect, for this reason.
    Ignored(String),
    /// It prevents startup.
    Refused { reason: String, remedy: String },
}

/// Whether Chronik reads the setting.
fn is_honoured(name: &str) -> bool {
    SettingDef::find(name).is_some()
        || translated_names().any(|translated| translated == name)
        || is_for_listener(name)
        || is_jaas(&SettingSource { name: name.to_owned(), origin: Origin::Default })
        || is_provider_setting(name)
        || name == FLUSH_SCHEDULER_INTERVAL
}

/// Whether only Kafka has the setting, so that a TOML file treats it as a `server.properties` does.
pub(super) fn is_kafka_only(name: &str) -> bool {
    let has_prefix = REMOTE_PLUGIN_PREFIXES.into_iter().chain(["zookeeper."]).any(|it| name.starts_with(it));
    name == FLUSH_SCHEDULER_INTERVAL
        || !is_honoured(name) && (has_prefix || is_kafka_broker_config(name) || REMOVED.contains(&name))
}

/// Whether the value of a setting matters, so that its placeholders must be resolved.
pub(super) fn uses_value(name: &str) -> bool {
    is_honoured(name)
        || name.ends_with(REMOTE_ENCRYPTION)
        || matches!(verdict(base_name(name)), Some(Verdict::Refused { .. } | Verdict::Plugin))
}

/// The verdict of the first row that matches a name without a listener prefix.
fn verdict(name: &str) -> Option<Verdict> {
    let matches =
        |pattern: &&str| pattern.strip_suffix('*').map_or(*pattern == name, |start| name.starts_with(start));
    let row = ROWS.iter().find(|(patterns, _)| patterns.iter().any(matches));
    row.filter(|_| is_kafka_broker_config(name)).map(|(_, verdict)| *verdict)
}

/// A name without its prefixes for a listener and a SASL mechanism.
fn base_name(name: &str) -> &str {
    let Some(rest) = name.strip_prefix(LISTENER_PREFIX) else { return name };
    let mut tails = [2, 3].into_iter().filter_map(|count| rest.splitn(count, '.').last());
    tails.find(|tail| is_kafka_broker_config(tail)).unwrap_or(name)
}

/// Whether the listener in a prefix is not among Kafka's listeners. `KAFKA_LISTENER_NAME_SASL_SSL_…` has this effect,
/// since the listener `SASL_SSL` needs two underscores there.
fn names_unknown_listener<'a>(name: &str, value_of: impl Fn(&str) -> Option<&'a str>) -> bool {
    let prefixed = name.strip_prefix(LISTENER_PREFIX).and_then(|rest| rest.split_once('.'));
    let (Some((listener, _)), Some(listeners)) = (prefixed, value_of("listeners")) else { return false };
    let mut names = listeners.split(',').filter_map(|one| one.trim().split_once("://"));
    !names.any(|(name, _)| name.eq_ignore_ascii_case(listener))
}

/// Decides about one setting. `value_of` returns the other settings of the same configuration.
pub(super) fn judge<'a>(name: &str, text: &str, value_of: impl Fn(&str) -> Option<&'a str>) -> Outcome {
    let is_listener_limit = name != CONNECTIONS && base_name(name) == CONNECTIONS;
    if is_honoured(name) && !(is_listener_limit && names_unknown_listener(name, &value_of)) {
        return Outcome::Honoured;
    }
    let plugin_prefix =
        value_of("remote.log.storage.manager.impl.prefix").unwrap_or(REMOTE_PLUGIN_PREFIXES[0]);
    if name.strip_prefix(plugin_prefix) == Some(REMOTE_ENCRYPTION)
        && !["", "false"].contains(&&*text.to_ascii_lowercase())
    {
        return Outcome::Refused {
            reason: "Chronik does not encrypt records before it uploads them".to_owned(),
            remedy: "turn on the bucket's server-side encryption, and remove this setting".to_owned(),
        };
    }
    let base = base_name(name);
    let equals = |other: Option<&str>| other.is_some_and(|other| other.eq_ignore_ascii_case(text));
    if base != name && is_honoured(base) {
        return if text.is_empty() || equals(value_of(base).or_else(|| kafka_broker_default(base))) {
            Outcome::Equivalent
        } else if names_unknown_listener(name, &value_of) {
            Outcome::Ignored("this node has no listener of that name".to_owned())
        } else if PROTECT_LISTENER.iter().any(|start| base.starts_with(start)) {
            Outcome::Refused {
                reason: "Chronik applies this setting only to all listeners together".to_owned(),
                remedy: format!("set {base} instead"),
            }
        } else {
            Outcome::Ignored(format!("{base} applies to all listeners"))
        };
    }
    match verdict(base) {
        Some(Verdict::Harmless(reason)) => Outcome::Ignored(reason.to_owned()),
        // `reject_plugin` has checked the class.
        Some(Verdict::Plugin) => Outcome::Equivalent,
        Some(Verdict::Refused { accepted, .. })
            if text.is_empty()
                || equals(kafka_broker_default(base))
                || accepted.iter().any(|value| equals(Some(value))) =>
        {
            Outcome::Equivalent
        }
        Some(Verdict::Refused { reason, remedy, .. }) => {
            Outcome::Refused { reason: reason.to_owned(), remedy: remedy.to_owned() }
        }
        None if REMOTE_PLUGIN_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) => {
            Outcome::Ignored(REMOTE_PLUGIN.to_owned())
        }
        None => {
            let known = SETTINGS.iter().map(|spec| spec.name).chain(kafka_broker_configs().iter().copied());
            let suggestion = similar_name(name, known.map(str::to_owned));
            let suggestion = suggestion.map_or_default(|name| format!("; did you mean {name}?"));
            Outcome::Ignored(format!("it is not a setting of Chronik or Kafka 4.4{suggestion}"))
        }
    }
}

/// `docs/kafka-settings.md`.
pub(super) fn markdown() -> String {
    let mut text = String::from(
        "<!-- Generated by `chronik-server config-docs --kafka` from crates/chronik-server/src/config/verdicts. -->\n\
         # Kafka's broker settings\n\n\
         This page lists every broker config of Apache Kafka 4.4, including the internal ones, with its effect in a\n\
         `server.properties`, a TOML file, [Kafka's variables](kafka-compatibility.md#variables-of-kafkas-images) or `--override`.\n\n\
         - **honoured**: it takes effect. [Configuration](configuration.md) describes it.\n\
         - **harmless**: it has no effect, and the node logs a warning.\n\
         - **refused**: the node does not start, unless the value is empty, Kafka's default or one of those listed.\n\n\
         A harmless or refused setting has the same verdict with the prefix `listener.name.NAME.`. An honoured setting\n\
         that protects a listener either applies to that listener, or is refused if it differs from the general value.\n\
         `rsm.config.encryption.enabled=true` is refused. Other names, such as those that Kafka has removed, cause a warning.\n\n\
         | Setting | Verdict | Reason |\n|---|---|---|\n",
    );
    for name in kafka_broker_configs() {
        let (word, reason) = match (verdict(name), SettingDef::find(name)) {
            (Some(Verdict::Harmless(reason)), _) => ("harmless", reason.to_owned()),
            (Some(Verdict::Plugin), _) => (
                "refused",
                "Chronik cannot run Java plugins; Kafka's built-in classes are accepted".to_owned(),
            ),
            (Some(Verdict::Refused { reason, accepted: [], .. }), _) => ("refused", reason.to_owned()),
            (Some(Verdict::Refused { reason, accepted, .. }), _) => {
                ("refused", format!("{reason}; `{}` is accepted", accepted.join("` or `")))
            }
            (None, Some(spec)) if spec.name != *name => ("honoured", format!("read as `{}`", spec.name)),
            (None, _) => ("honoured", honoured_note(name).to_owned()),
        };
        writeln!(text, "| `{name}` | {word} | {reason} |").expect("writing to a String cannot fail");
    }
    text
}

fn honoured_note(name: &str) -> &'static str {
    match name {
        "log.dirs" => "one directory is read as `data.dir`; several hold the partitions",
        "config.providers" => "Kafka's env, file and directory providers; other classes are refused",
        "remote.log.storage.system.enable" => "`true` requires `remote.storage.url`",
        FLUSH_SCHEDULER_INTERVAL => "the default of `log.flush.interval.ms`",
        _ => "",
    }
}

#[cfg(test)]
mod tests;
