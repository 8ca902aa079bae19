//! Converts settings with units, such as `retention=30d`, to and from Kafka's names and values.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::{AdminError, parse_integer, parse_size, without_units};

use crate::error::CliError;
use crate::output::note;

/// A setting and its new value. `None` restores the cluster default.
pub(crate) type Change = (String, Option<String>);

/// Splits arguments into distinct names and settings. Arguments that contain `=` are settings, and must not conflict.
pub(crate) fn split(words: &[String]) -> Result<(Vec<String>, Vec<Change>), CliError> {
    let (settings, names): (Vec<&String>, Vec<&String>) = words.iter().partition(|word| word.contains('='));
    let changes: Vec<Change> = settings.into_iter().map(|word| parse(word)).collect::<Result<_, _>>()?;
    let mut values = BTreeMap::new();
    for (name, value) in &changes {
        if values.insert(name, value).is_some_and(|earlier| earlier != value) {
            return Err(CliError::Usage(format!(
                "{name} is given twice with different values; remove one of them"
            )));
        }
    }
    let mut seen = BTreeSet::new();
    Ok((names.into_iter().filter(|name| seen.insert(*name)).cloned().collect(), changes))
}

/// Removes `partitions=N` or `replicas=N`, which are not Kafka configs, from `changes` and returns `N`.
pub(crate) fn take_count<N: TryFrom<u32>>(
    changes: &mut Vec<Change>,
    name: &str,
) -> Result<Option<N>, String> {
    let Some(index) = changes.iter().position(|change| change.0 == name) else { return Ok(None) };
    let count =
        changes.remove(index).1.and_then(|count| parse_integer::<u32>(&count)).filter(|count| *count > 0);
    count
        .and_then(|count| N::try_from(count).ok())
        .map(Some)
        .ok_or_else(|| format!("{name}=N requires a positive integer"))
}

/// Parses `NAME=VALUE`. Durations and sizes may have units (`30d`, `10GB`). An empty value unsets the setting. An invalid
/// value has the same exit code as one that the cluster rejects.
pub(crate) fn parse(text: &str) -> Result<Change, CliError> {
    let Some((name, value)) = text.split_once('=').map(|(name, value)| (name.trim(), value.trim())) else {
        return Err(CliError::Usage(format!(
            "invalid setting '{text}'; expected NAME=VALUE, such as retention.ms=7d"
        )));
    };
    if name.is_empty() {
        return Err(CliError::Usage(format!("invalid setting '{text}': the name before '=' is missing")));
    }
    if value.is_empty() {
        return Ok((full_name(name).to_owned(), None));
    }
    if let Some(notice) = missing_unit_notice(name, value) {
        note(&notice);
    }
    let (name, number) = match name {
        "retention" => retention(value),
        name => (name, without_units(name, value)),
    };
    let invalid = |cause| AdminError::Invalid(format!("invalid value '{value}' for {name}: {cause}"));
    let number = number.map_err(|cause| CliError::Rejected(invalid(cause)))?;
    Ok((name.to_owned(), Some(number)))
}

/// Converts the short setting `retention`, which is a duration or a size, and returns Kafka's name for it.
fn retention(value: &str) -> (&'static str, Result<String, String>) {
    // `30m` is a duration. `6M` may be meant as months, and would delete nearly everything as a size.
    if value.ends_with('M') && parse_size(value).is_ok() {
        let remedy = "the unit M is ambiguous; write min for minutes, mo for months, or MB for megabytes";
        return ("retention", Err(remedy.to_owned()));
    }
    match without_units("retention.ms", value) {
        Err(_) if parse_size(value).is_ok() && !value.ends_with('m') => {
            ("retention.bytes", without_units("retention.bytes", value))
        }
        Err(cause) => {
            ("retention", Err(format!("{cause}; a size such as 10GB limits retention.bytes instead")))
        }
        ms @ Ok(_) => ("retention.ms", ms),
    }
}

/// Explains a duration without a unit that is probably not meant as milliseconds: the name does not say so, or it is a
/// retention of less than a second.
fn missing_unit_notice(name: &str, value: &str) -> Option<String> {
    let ms = value.parse::<u64>().ok().filter(|ms| *ms > 0)?;
    (name == "retention" || name.ends_with("retention.ms") && ms < 1_000).then(|| {
        format!("{name}={value} has no unit and means {ms} ms (milliseconds); for another unit, write 7d, 12h or 30m")
    })
}

/// Expands a short setting name to Kafka's name.
pub(crate) fn full_name(name: &str) -> &str {
    if name == "retention" { "retention.ms" } else { name }
}

/// Formats a value with a unit if possible: 2592000000 ms becomes `30d`.
pub(crate) fn format_value(name: &str, value: &str) -> String {
    const UNITS_MS: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    let number =
        value.parse::<u64>().ok().filter(|number| *number > 0 && name.rsplit('.').next() == Some("ms"));
    let unit = number.and_then(|number| {
        let unit = UNITS_MS.iter().find(|(_, unit_ms)| number.is_multiple_of(*unit_ms))?;
        Some(format!("{}{}", number / unit.1, unit.0))
    });
    unit.unwrap_or_else(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_parsed_and_formatted() {
        let check = |text: &str, name: &str, value: Option<&str>| {
            assert_eq!(parse(text).unwrap(), (name.to_owned(), value.map(ToOwned::to_owned)), "{text}");
        };
        check("retention=30d", "retention.ms", Some("2592000000"));
        check("retention=10GB", "retention.bytes", Some("10000000000"));
        check("retention=5.9 MB", "retention.bytes", Some("5900000"));
        check("retention=30m", "retention.ms", Some("1800000"));
        check("retention=1y", "retention.ms", Some("31536000000"));
        check("retention=10G", "retention.bytes", Some("10737418240"));
        assert!(parse("retention=6M").unwrap_err().to_string().contains("ambiguous"));
        assert!(parse("retention=soon").unwrap_err().to_string().contains("the units ms, s"));
        check("retention.ms=1,500", "retention.ms", Some("1500"));
        check("retention.ms=-1", "retention.ms", Some("-1"));
        check("segment.bytes=64MiB", "segment.bytes", Some("67108864"));
        check("leader.replication.throttled.rate=1MB", "leader.replication.throttled.rate", Some("1000000"));
        check("cluster.move.bytes.per.second=1KiB/s", "cluster.move.bytes.per.second", Some("1024"));
        check("log.cleaner.io.buffer.size=1KiB", "log.cleaner.io.buffer.size", Some("1024"));
        check("cleanup.policy=compact,delete", "cleanup.policy", Some("compact,delete"));
        check("retention.ms=", "retention.ms", None);
        assert_eq!(format_value("retention.ms", "2592000000"), "30d");
        assert_eq!(format_value("segment.ms", "5400000"), "90m");
        assert_eq!(format_value("flush.ms", "9223372036854775807"), "9223372036854775807");
        assert_eq!(format_value("segment.bytes", "60000"), "60000");
        assert_eq!(["=1", "retention", "retention=x"].map(|it| parse(it).unwrap_err().code()), [2, 2, 1]);
    }
}
