//! Converts quota names and values with units, such as `produce=10MB/s`, to and from Kafka's keys and numbers.

use std::net::IpAddr;

use chronik_security::CONNECTION_RATE;

use super::{QuotaEntity, QuotaEntityType, is_same_name};
use crate::units::parse_rate;

/// Kafka's quota keys, each with its short names.
const KEYS: [(&str, &[&str]); 5] = [
    ("producer_byte_rate", &["produce", "producer"]),
    ("consumer_byte_rate", &["consume", "consumer", "fetch"]),
    ("request_percentage", &["request", "requests"]),
    ("controller_mutation_rate", &["mutations", "mutation"]),
    ("connection_creation_rate", &["connections", "connection"]),
];
/// The units in which rates are shown, largest first.
const UNITS: [(&str, f64); 7] = [
    ("GiB", 1_073_741_824.0),
    ("GB", 1e9),
    ("MiB", 1_048_576.0),
    ("MB", 1e6),
    ("KiB", 1024.0),
    ("kB", 1e3),
    ("B", 1.0),
];

/// Returns Kafka's key for a quota name.
pub fn quota_key(name: &str) -> Result<&'static str, String> {
    let found = KEYS.iter().find(|(key, short)| short.iter().chain([key]).any(|it| is_same_name(it, name)));
    found.map(|(key, _)| *key).ok_or_else(|| {
        let known = KEYS.map(|(key, short)| format!("{key} ({})", short.first().unwrap_or(&key)));
        format!("unknown quota '{name}'; expected {}", known.join(", "))
    })
}

/// Fails if a new quota with Kafka's key `key` would apply to no client. `default_remedy` says how to select a default
/// entity.
pub fn check_new_quota(entity: &QuotaEntity, key: &str, default_remedy: &str) -> Result<(), String> {
    for (kind, name) in entity.0.iter().filter_map(|(kind, name)| Some((*kind, name.as_deref()?))) {
        check_name(kind, name, default_remedy)?;
    }
    match (entity.0.contains_key(&QuotaEntityType::Ip), key == CONNECTION_RATE) {
        (true, false) => {
            Err(format!("{key} applies to users and client ids; IP addresses have only {CONNECTION_RATE}"))
        }
        (false, true) => Err(format!("{key} applies only to IP addresses")),
        _ => Ok(()),
    }
}

fn check_name(kind: QuotaEntityType, name: &str, default_remedy: &str) -> Result<(), String> {
    let is_any_address =
        kind == QuotaEntityType::Ip && name.parse().is_ok_and(|it: IpAddr| it.is_unspecified());
    if matches!(name, "*" | "<default>") || is_any_address {
        return Err(format!("'{name}' is not a wildcard; {default_remedy}"));
    }
    match name.strip_prefix("User:").filter(|_| kind == QuotaEntityType::User) {
        Some(bare) => Err(format!("'{name}' is a principal; the user name is '{bare}'")),
        None => Ok(()),
    }
}

/// Parses the value of the quota with Kafka's key `key`.
pub fn parse_quota(key: &str, text: &str) -> Result<f64, String> {
    let trimmed = text.trim();
    let amount = trimmed.strip_suffix("/s").unwrap_or(trimmed);
    let digits = amount.trim_end_matches(|char: char| char.is_ascii_alphabetic() || "% ".contains(char));
    let unit = amount.get(digits.len()..).unwrap_or_default().trim();
    let (factor, example) = if is_byte_rate(key) {
        // Kafka's quotas are doubles, so only the unit is parsed as a rate.
        let factor = (!unit.is_empty()).then(|| parse_rate(&format!("1{unit}"))).transpose();
        let factor = factor.map_err(|cause| format!("invalid {key} '{text}': {cause}"))?;
        #[expect(clippy::cast_precision_loss, reason = "every unit is below 2^53")]
        let factor = factor.map(|bytes| bytes as f64);
        (factor, "bytes per second, such as 1048576, 10MB or 512KiB")
    } else if key == "request_percentage" {
        ((unit == "%").then_some(1.0), "a percentage of one thread, such as 50%")
    } else {
        (None, "a number per second, such as 10")
    };
    let value = match (digits.parse::<f64>(), factor) {
        (Ok(number), _) if unit.is_empty() => Some(number),
        (Ok(number), Some(factor)) if is_byte_rate(key) => Some((number * factor).round()),
        (Ok(number), Some(_)) => Some(number),
        _ => None,
    };
    match value.filter(|value| value.is_finite()) {
        Some(value) if value > 0.0 => Ok(value),
        Some(_) => {
            Err(format!("invalid {key} '{text}': a quota must be positive; delete it to remove the limit"))
        }
        None => Err(format!("invalid {key} '{text}'; expected {example}")),
    }
}

/// Formats a quota exactly, with the largest unit that divides it: `10 MB/s`, `1 MiB/s`, `50%`.
pub fn format_quota(key: &str, value: f64) -> String {
    if is_byte_rate(key) {
        let (unit, factor) =
            UNITS.into_iter().find(|(_, factor)| value % factor == 0.0).unwrap_or(("B", 1.0));
        format!("{} {unit}/s", value / factor)
    } else if key == "request_percentage" {
        format!("{value}%")
    } else {
        format!("{value}/s")
    }
}

fn is_byte_rate(key: &str) -> bool {
    key.ends_with("_byte_rate")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_with_units_are_parsed_and_formatted() {
        for (name, text, shown) in [
            ("produce", "10MB", "10 MB/s"),
            ("producer-byte-rate", "1048576", "1 MiB/s"),
            ("fetch", "1.5 mb/s", "1500 kB/s"),
            ("consume", "1.0E7", "10 MB/s"),
            ("consume", "1001", "1001 B/s"),
            ("request", "12.5%", "12.5%"),
            ("mutations", "0.5/s", "0.5/s"),
        ] {
            let key = quota_key(name).unwrap();
            assert_eq!(format_quota(key, parse_quota(key, text).unwrap()), shown);
            assert_eq!(parse_quota(key, shown), parse_quota(key, text));
        }
    }

    #[test]
    fn ambiguous_and_impossible_values_are_rejected() {
        for text in ["10M", "10Mb", "10Mbit", "1,5MB", "0", "-1", "NaN", "inf", "1e999", "", "5%", "10MB/h"] {
            parse_quota("producer_byte_rate", text).unwrap_err();
        }
        parse_quota("connection_creation_rate", "10MB").unwrap_err();
        assert!(quota_key("bandwidth").unwrap_err().contains("producer_byte_rate"));
    }
}
