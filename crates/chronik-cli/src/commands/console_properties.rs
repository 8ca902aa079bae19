//! Translates the `--property` settings of Kafka's console producer and consumer.

use std::collections::BTreeMap;

use crate::error::CliError;
use crate::output::{Pattern, note};

const KEY_SEPARATOR: &str = "key.separator";

/// The values of `--property`.
struct Properties<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Properties<'a> {
    fn parse(words: &'a [String], supported: &[&str], alternative: &str) -> Result<Self, CliError> {
        let pairs = words.iter().map(|word| {
            word.split_once('=').filter(|(name, _)| supported.contains(name)).ok_or_else(|| {
                let supported = supported.join(", ");
                CliError::Usage(format!(
                    "--property {word} is not supported; set {supported}, or use {alternative}"
                ))
            })
        });
        pairs.collect::<Result<_, _>>().map(Self)
    }

    fn text(&self, name: &str, default: &'a str) -> &'a str {
        self.0.get(name).unwrap_or(&default)
    }

    fn is_true(&self, name: &str, default: bool) -> bool {
        let Some(value) = self.0.get(name).map(|value| value.trim().to_ascii_lowercase()) else {
            return default;
        };
        if value != "true" && value != "false" {
            note(&format!("warning: {name}={value} counts as false, as in Kafka; write {name}=true"));
        }
        value == "true"
    }

    /// Warns if a separator is set, but separates nothing without the property `needed`.
    fn warn_of_unused_separator(&self, needed: &str) {
        if self.0.contains_key(KEY_SEPARATOR) {
            note(&format!("warning: {KEY_SEPARATOR} has no effect without --property {needed}=true"));
        }
    }
}

/// Returns the producer's key separator if the properties enable keys.
pub(super) fn key_separator(words: &[String]) -> Result<Option<String>, CliError> {
    let properties = Properties::parse(words, &["parse.key", KEY_SEPARATOR], "--null, -H or --format json")?;
    if !properties.is_true("parse.key", false) {
        properties.warn_of_unused_separator("parse.key");
        return Ok(None);
    }
    Ok(Some(properties.text(KEY_SEPARATOR, "\t").to_owned()))
}

/// Returns the consumer's output format, or `None` without properties.
pub(super) fn record_pattern(words: &[String]) -> Result<Option<Pattern>, CliError> {
    const FIELDS: [(&str, &str); 4] = [
        ("print.partition", "Partition:%p"),
        ("print.offset", "Offset:%o"),
        ("print.key", "%k"),
        ("print.value", "%s"),
    ];
    if words.is_empty() {
        return Ok(None);
    }
    let supported =
        [&FIELDS.map(|(name, _)| name)[..], &[KEY_SEPARATOR, "line.separator", "null.literal"]].concat();
    let properties = Properties::parse(words, &supported, "-f or --format json")?;
    let literal = |name, default| properties.text(name, default).replace('\\', r"\\").replace('%', "%%");
    let fields = FIELDS.into_iter().filter(|(name, _)| properties.is_true(name, *name == "print.value"));
    let fields: Vec<&str> = fields.map(|(_, field)| field).collect();
    if fields == ["%s"] {
        properties.warn_of_unused_separator("print.key");
    }
    let text = fields.join(&literal(KEY_SEPARATOR, "\t")) + &literal("line.separator", "\n");
    let pattern: Pattern = text.parse().map_err(CliError::Usage)?;
    Ok(Some(pattern.with_null(properties.text("null.literal", "null"))))
}
