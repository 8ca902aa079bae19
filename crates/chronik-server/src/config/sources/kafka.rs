//! The settings of Kafka's sources, merged into one configuration and read by Kafka's rules.

use std::collections::BTreeMap;

use super::Setting;
use crate::config::load::{ConfigError, Errors, Origin, SettingSource, Values};
use crate::config::security::reject_plugin;
use crate::config::timeouts::{KAFKA_TIMEOUTS, fit_kafka_timeouts};
use crate::config::verdicts::{self, Outcome};

/// The settings for which Kafka reads every negative number as -1.
const NEGATIVE_IS_UNLIMITED: [&str; 6] = [
    "connections.max.idle.ms",
    "log.retention.bytes",
    "log.retention.hours",
    "log.retention.minutes",
    "log.retention.ms",
    "queued.max.request.bytes",
];

/// Settings under Kafka's names. A later value replaces an earlier one.
#[derive(Default)]
pub(super) struct KafkaSettings(BTreeMap<String, Setting>);

impl KafkaSettings {
    pub(super) fn extend(&mut self, settings: impl IntoIterator<Item = Setting>) {
        self.0.extend(settings.into_iter().map(|setting| (setting.written.name.clone(), setting)));
    }

    /// Adds a setting that an image derives from `source`, unless it is set already.
    pub(super) fn derive(&mut self, name: &str, source: &str, text: &str) {
        if self.text(name).is_none() {
            self.replace(name, source, text);
        }
    }

    /// Sets a setting that an image derives from `source`, unless the command line overrides it.
    pub(super) fn replace(&mut self, name: &str, source: &str, text: &str) {
        if self.0.get(name).is_none_or(|setting| setting.written.origin != Origin::Override) {
            self.extend([Setting::new(name, Origin::Derived(source.into()), text)]);
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| keep(name));
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Setting> {
        self.0.values_mut()
    }

    /// A setting, unless it is empty.
    pub(super) fn get(&self, name: &str) -> Option<&Setting> {
        self.0.get(name).filter(|setting| !setting.text.is_empty())
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.get(name).map(|setting| setting.text.as_str())
    }

    /// The non-empty items of a comma-separated setting.
    pub(super) fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.text(name).unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty())
    }

    /// The name and protocol, in upper case, of each listener that this node opens or connects to.
    pub(super) fn listener_protocols(&self) -> BTreeMap<String, String> {
        let opened = self.list("listeners").filter_map(|listener| Some(listener.split_once("://")?.0));
        let with_protocol = |name: &str| {
            let mut mapped =
                self.list("listener.security.protocol.map").filter_map(|entry| entry.split_once(':'));
            let found = mapped.find(|(mapped, _)| mapped.trim().eq_ignore_ascii_case(name));
            (
                name.to_ascii_uppercase(),
                found.map_or(name, |(_, protocol)| protocol.trim()).to_ascii_uppercase(),
            )
        };
        opened.chain(self.list("controller.listener.names")).map(with_protocol).collect()
    }

    /// Returns the settings that take effect. Adds a warning for each harmless or unknown one, and rejects the others.
    pub(super) fn into_honoured(mut self, values: &mut Values, errors: &mut Errors) -> Vec<Setting> {
        errors.note(self.merge_node_ids());
        self.merge_directories();
        self.apply_special_values(values);
        self.fit_timeouts(values);
        self.drop_zookeeper(values);
        let mut honoured = Vec::new();
        for setting in self.0.values() {
            let Setting { written, text } = setting;
            if errors.note(reject_plugin(written, text)).is_none() {
                continue;
            }
            match verdicts::judge(&written.name, text, |name| self.text(name)) {
                Outcome::Honoured => honoured.push(setting.clone()),
                Outcome::Equivalent => values.ignore(setting),
                // A line of a private key becomes a name if the line before it lacks a backslash.
                Outcome::Ignored(_) if !resembles_a_name(&written.name) => {
                    let hidden = SettingSource { name: "A line".to_owned(), origin: written.origin.clone() };
                    values.warn(format!(
                        "{hidden} is not a setting; if it continues a value, end the line before it with a backslash"
                    ));
                }
                Outcome::Ignored(reason) => {
                    values.warn(format!("{written} has no effect: {reason}"));
                    values.ignore(setting);
                }
                Outcome::Refused { reason, remedy } => {
                    errors.add(ConfigError::Unprotected(format!("{written} is set, but {reason}; {remedy}")));
                }
            }
        }
        honoured
    }

    /// Keeps one of `node.id` and `broker.id`. Kafka's default for both is -1.
    fn merge_node_ids(&mut self) -> Result<(), ConfigError> {
        let number = |setting: &Setting| setting.text.parse::<i64>().ok();
        for name in ["node.id", "broker.id"] {
            if self.get(name).is_none_or(|setting| number(setting) == Some(-1)) {
                self.0.remove(name);
            }
        }
        let (Some(node), Some(broker)) = (self.get("node.id"), self.get("broker.id")) else { return Ok(()) };
        if number(node) != number(broker) {
            return Err(ConfigError::Contradiction(format!(
                "{} is '{}', but {} is '{}'; make them equal, or remove one",
                node.written, node.text, broker.written, broker.text,
            )));
        }
        self.0.remove("broker.id");
        Ok(())
    }

    /// `log.dirs` overrides `log.dir`. A controller without either keeps its data in `metadata.log.dir`.
    fn merge_directories(&mut self) {
        if self.get("log.dirs").is_some() {
            self.0.remove("log.dir");
        }
        let has_directory = ["log.dirs", "log.dir", "data.dir"].iter().any(|name| self.get(name).is_some());
        if !has_directory && self.text("process.roles") == Some("controller") {
            self.rename("metadata.log.dir", "log.dirs");
        }
    }

    /// Moves the value of `from` to `to`.
    fn rename(&mut self, from: &str, to: &str) {
        if let Some(Setting { written, text }) = self.0.remove(from) {
            self.extend([Setting::new(to, Origin::Derived(written.to_string().into()), &text)]);
        }
    }

    /// Rewrites the values that mean something else in Kafka's sources than in Chronik's.
    fn apply_special_values(&mut self, values: &mut Values) {
        for name in NEGATIVE_IS_UNLIMITED {
            if let Some(setting) = self.0.get_mut(name)
                && setting.text.parse::<i64>().is_ok_and(i64::is_negative)
            {
                "-1".clone_into(&mut setting.text);
            }
        }
        // Without a policy, Kafka keeps all records. Without a prefix, it allows any name.
        for name in ["log.cleanup.policy", "errors.deadletterqueue.topic.name.prefix"] {
            if self.0.get(name).is_some_and(|setting| setting.text.is_empty()) {
                values.set_default(name, "");
            }
        }
        let flush_default = verdicts::FLUSH_SCHEDULER_INTERVAL;
        if self.get("log.flush.interval.ms").is_none() {
            self.rename(flush_default, "log.flush.interval.ms");
        }
        self.0.remove(flush_default);
    }

    fn fit_timeouts(&mut self, values: &mut Values) {
        let given = KAFKA_TIMEOUTS.iter().filter_map(|name| self.0.get(*name));
        let given = given.map(|setting| (setting.written.name.clone(), setting.text.clone())).collect();
        for (name, value, reason) in fit_kafka_timeouts(&given) {
            let Some(Setting { written, text }) = self.0.get_mut(name) else { continue };
            let effect = value.map_or("it is ignored".to_owned(), |value| format!("{value} is used instead"));
            values.warn(format!("{written} is '{text}', but {reason}; {effect}"));
            *text = value.map_or_default(|value| value.to_string());
        }
    }

    /// Removes the `zookeeper.*` settings, and records whether the configuration sets `zookeeper.connect`.
    fn drop_zookeeper(&mut self, values: &mut Values) {
        if let Some(setting) = self.get("zookeeper.connect") {
            values.set_zookeeper(setting.written.clone());
            self.retain(|name| !name.starts_with("zookeeper."));
        }
    }
}

/// Whether text may be a setting's name rather than part of a secret.
fn resembles_a_name(text: &str) -> bool {
    text.contains('.') || text.chars().all(|char| char.is_ascii_lowercase() || matches!(char, '_' | '-'))
}
