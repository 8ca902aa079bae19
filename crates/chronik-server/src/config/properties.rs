//! Reads settings from a Kafka `server.properties`.
//!
//! Unsupported settings are logged and ignored, so that Chronik can be tried with an existing file. Supported settings
//! must have valid values.

use std::path::Path;

use chronik_broker::config::is_kafka_broker_config;
use chronik_client::parse_properties;

use super::load::{ConfigError, Origin, SettingSource, Values, translated_names};
use super::options::option;
use super::secured::is_jaas;
use super::security::{is_for_listener, reject_plugin};
use super::timeouts::{KAFKA_TIMEOUTS, check_kafka_timeouts};

/// Kafka's defaults that differ from Chronik's, and that a file written for Kafka relies on.
const KAFKA_DEFAULTS: [(&str, &str); 1] = [("num.partitions", "1")];

/// Reads the settings from a properties file.
pub(super) fn read_properties(values: &mut Values, path: &Path, text: &str) -> Result<(), ConfigError> {
    let properties = parse_properties(text).map_err(|(line, message)| ConfigError::Syntax {
        path: path.to_owned(),
        line: Some(line),
        message,
    })?;
    let written = |name: &str| SettingSource { name: name.to_owned(), origin: Origin::File(path.to_owned()) };
    for (name, default) in KAFKA_DEFAULTS {
        values.set_default(name, default);
    }
    if let (Some(node_id), Some(broker_id)) = (properties.get("node.id"), properties.get("broker.id"))
        && node_id.trim() != broker_id.trim()
    {
        return Err(ConfigError::Contradiction(format!(
            "{} is '{node_id}', but {} is '{broker_id}'; make them equal, or remove one",
            written("node.id"),
            written("broker.id"),
        )));
    }
    let timeouts = check_kafka_timeouts(&properties);
    if let Err(reason) = &timeouts {
        values.warn(format!(
            "The session, heartbeat and election timeouts of {} are ignored: {reason}",
            path.display()
        ));
    }
    for (name, value) in &properties {
        if timeouts.is_err() && KAFKA_TIMEOUTS.contains(&name.as_str()) {
            continue;
        }
        let value = value.trim();
        // If both names are present, Kafka's newer one wins.
        let newer = match name.as_str() {
            "broker.id" => Some("node.id"),
            "log.dir" => Some("log.dirs"),
            _ => None,
        };
        if newer.is_some_and(|newer| properties.contains_key(newer)) {
            continue;
        }
        reject_plugin(&written(name), value)?;
        let is_known = option(name).is_some() || translated_names().any(|translated| translated == name);
        if is_known || is_for_listener(name) || is_jaas(&written(name)) {
            values.set(name, Origin::File(path.to_owned()), value)?;
        } else if is_kafka_broker_config(name) {
            values.warn(format!(
                "{} sets {name}, a Kafka setting that Chronik does not support; it has no effect",
                path.display()
            ));
        } else {
            values.warn(format!(
                "{} sets {name}, which is not a Chronik or Kafka setting; it has no effect",
                path.display()
            ));
        }
    }
    values.end_source()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Java rejects the first three. It accepts a lone surrogate, which no path or name can contain.
    #[test]
    fn invalid_unicode_escapes_are_reported_with_their_line() {
        for escape in ["\\users", "\\u00e", "\\u+041", "\\ud83d."] {
            let text = format!("a=1\nb=\\\n2\nlog.dirs={escape}\n");
            let error = read_properties(&mut Values::default(), Path::new("x"), &text).expect_err(escape);
            assert!(error.to_string().starts_with("x, line 4: "), "{error}");
        }
    }

    #[test]
    fn unsupported_settings_cause_a_warning() {
        let mut values = Values::default();
        let text = "num.io.threads=8\nnum.partition=3\nnum.partitions=4 \nnode.id=7\nbroker.id=7\nlog.dirs=/a\nlog.dir=/b\n";
        read_properties(&mut values, Path::new("x.properties"), text).expect("possible");
        let shown = |name: &str| option(name).and_then(|spec| values.text(spec)).map(str::to_owned);
        assert_eq!(shown("num.partitions").as_deref(), Some("4"));
        assert_eq!(shown("node.id").as_deref(), Some("7"));
        assert_eq!(shown("data.dir").as_deref(), Some("/a"));
        let [first, second] = values.warnings() else { panic!("{:?}", values.warnings()) };
        assert!(first.contains("x.properties sets num.io.threads, a Kafka setting"), "{first}");
        assert!(
            second.contains("x.properties sets num.partition, which is not a Chronik or Kafka setting"),
            "{second}"
        );
    }

    #[test]
    fn invalid_or_unenforceable_settings_are_rejected() {
        let refused = |text: &str, parts: &[&str]| {
            let error = read_properties(&mut Values::default(), Path::new("x"), text).expect_err(text);
            let line = error.to_string();
            for part in parts {
                assert!(line.contains(part), "'{line}' lacks '{part}'");
            }
        };
        refused("sasl.oauthbearer.jwt.validator.class=com.example.Strict", &["cannot run Java"]);
        refused("log.dirs=/a,/b", &["log.dirs in x"]);
        refused("node.id=7\nbroker.id=8", &["node.id in x is '7'", "broker.id in x is '8'"]);
    }
}
