//! Parses durations, sizes and rates as people type them, for the CLI and the server (ADR 113).
//!
//! An error gives the cause and the accepted units, but does not quote the text.

use std::time::Duration;

use chronik_config::{SETTINGS, SettingDef};

use crate::text::parse_integer;

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

const DURATION_FORM: &str = "expected a duration such as 30s, 1.5h or 1d12h, with the units ms, s, min, h, \
    d, w, mo (30 d) and y (365 d)";
const SIZE_FORM: &str = "expected a size such as 10GB or 1.5 GiB, with the units B, kB, MB, GB, TB and \
    PB, or KiB, MiB, GiB, TiB and PiB";

/// The setting whose value has bounds of other settings.
const POLICY_RANGES: &str = "topic.policy.ranges";

/// Parses a duration such as `1.5h`, `1h 30m` or `2weeks`, or as the commands print it: `12 days`, `5,000 ms`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    duration_ms(text).map(Duration::from_millis)
}

fn duration_ms(text: &str) -> Result<u64, String> {
    let (mut rest, mut sum_ms) = (text, 0_u64);
    loop {
        let (number, unit, after) = split_term(rest);
        let unit_ms = match unit.to_ascii_lowercase().as_str() {
            _ if unit == "M" => {
                return Err("the unit M is ambiguous; write min for minutes, or mo for months".to_owned());
            }
            "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => 1,
            "s" | "sec" | "secs" | "second" | "seconds" => SECOND_MS,
            "m" | "min" | "mins" | "minute" | "minutes" => MINUTE_MS,
            "h" | "hr" | "hrs" | "hour" | "hours" => HOUR_MS,
            "d" | "day" | "days" => DAY_MS,
            "w" | "wk" | "wks" | "week" | "weeks" => 7 * DAY_MS,
            "mo" | "month" | "months" => 30 * DAY_MS,
            "y" | "yr" | "yrs" | "year" | "years" => 365 * DAY_MS,
            _ => return Err(DURATION_FORM.to_owned()),
        };
        let (ms, is_exact) = scale(number, unit_ms).ok_or(DURATION_FORM)?;
        if !is_exact {
            return Err("the duration must be a whole number of milliseconds".to_owned());
        }
        sum_ms =
            u64::try_from(ms).ok().and_then(|ms| sum_ms.checked_add(ms)).ok_or("the duration is too long")?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Ok(sum_ms);
        }
    }
}

/// Parses a size in bytes, rounded down. `10GB` is decimal. `10GiB`, `10Gi` and `10G` are binary, as for the JVM.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit, rest) = split_term(text);
    let unit = unit.to_ascii_lowercase();
    let (prefix, suffix) = unit.split_at_checked(1).filter(|_| rest.is_empty()).ok_or(SIZE_FORM)?;
    let exponent = "bkmgtp".find(prefix).and_then(|index| u32::try_from(index).ok()).ok_or(SIZE_FORM)?;
    let base: u64 = match suffix {
        "" | "i" | "ib" => 1024,
        "b" => 1000,
        "yte" | "ytes" if exponent == 0 => 1,
        _ => return Err(SIZE_FORM.to_owned()),
    };
    let (bytes, _) = scale(number, base.pow(exponent)).ok_or(SIZE_FORM)?;
    u64::try_from(bytes).map_err(|_| "the size is too large".to_owned())
}

/// Parses bytes per second: a size with an optional `/s`. Units that may mean bits, such as `M` and `Mb`, are rejected.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let size = text.strip_suffix("/s").unwrap_or(text);
    let (bytes, (_, unit, _)) = (parse_size(size)?, split_term(size));
    let is_bare_prefix = unit.len() == 1 && !unit.eq_ignore_ascii_case("b");
    if is_bare_prefix || unit.ends_with('b') && unit != unit.to_ascii_lowercase() {
        return Err(format!("in a rate, the unit {unit} may mean bits; write bytes, such as 10MB or 10MiB"));
    }
    Ok(bytes)
}

/// Splits a text into its first number, that number's unit, and the rest.
fn split_term(text: &str) -> (&str, &str, &str) {
    let end = |text: &str, is_part: fn(char) -> bool| text.len() - text.trim_start_matches(is_part).len();
    let (number, rest) = text.split_at(end(text, |char| char.is_ascii_digit() || "+,.".contains(char)));
    let rest = rest.trim_start();
    let (unit, rest) = rest.split_at(end(rest, |char| char.is_ascii_alphabetic()));
    (number, unit, rest)
}

/// Multiplies a decimal number without floating point. Returns the product, rounded down, and whether it is exact.
fn scale(number: &str, factor: u64) -> Option<(u128, bool)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let whole = if whole.is_empty() { 0 } else { parse_integer::<u128>(whole)? };
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = fraction.parse::<u128>().ok().filter(|_| !number.is_empty())?.checked_mul(factor.into())?;
    Some((whole.saturating_mul(factor.into()).saturating_add(part / divisor), part.is_multiple_of(divisor)))
}

/// What a numeric setting measures. Kafka's names end with their unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantity {
    /// A duration, in the named unit of that many milliseconds.
    Time(&'static str, u64),
    /// A size in bytes.
    Size,
    /// Bytes per second.
    Rate,
    /// A number of records.
    Count,
}

impl Quantity {
    /// The quantity of the setting or config with this name.
    pub fn of(name: &str) -> Option<Self> {
        let endings = [
            (".ms", Self::Time("milliseconds", 1)),
            (".seconds", Self::Time("seconds", SECOND_MS)),
            (".minutes", Self::Time("minutes", MINUTE_MS)),
            (".hours", Self::Time("hours", HOUR_MS)),
            (".bytes", Self::Size),
            (".buffer.size", Self::Size),
            (".receive.size", Self::Size),
            (".throttled.rate", Self::Rate),
            (".bytes.per.second", Self::Rate),
            (".messages", Self::Count),
        ];
        endings.into_iter().find(|(ending, _)| name.ends_with(ending)).map(|(_, quantity)| quantity)
    }

    fn parse(self, text: &str) -> Result<u64, String> {
        match self {
            Self::Time(unit, unit_ms) => match duration_ms(text)? {
                ms if ms.is_multiple_of(unit_ms) => Ok(ms / unit_ms),
                _ => Err(format!("the duration must be a whole number of {unit}")),
            },
            Self::Size => parse_size(text),
            Self::Rate => parse_rate(text),
            Self::Count => Err("expected a number of records".to_owned()),
        }
    }
}

/// Converts the value of a setting to the plain numbers that Kafka's APIs take. Values without a quantity, plain
/// numbers and the placeholders of config providers stay as they are.
pub fn without_units(name: &str, text: &str) -> Result<String, String> {
    if name == POLICY_RANGES {
        return Ok(text.split(',').map(range_without_units).collect::<Result<Vec<_>, _>>()?.join(","));
    }
    let is_plain = text.is_empty() || text.contains("${") || text.parse::<f64>().is_ok_and(f64::is_finite);
    let Some(quantity) = Quantity::of(name).filter(|_| !is_plain) else { return Ok(text.to_owned()) };
    if let Some(number) = parse_integer::<i64>(text) {
        return Ok(number.to_string());
    }
    let is_named = |def: &&SettingDef| {
        def.name == name || def.group == Some(name) || def.topic.is_some_and(|(topic, _)| topic == name)
    };
    let has_32_bits = SETTINGS.iter().find(is_named).is_some_and(|def| def.range.1 == i64::from(i32::MAX));
    let max = if has_32_bits { i32::MAX.into() } else { i64::MAX }.unsigned_abs();
    match quantity.parse(text)? {
        number if number <= max => Ok(number.to_string()),
        number => Err(format!("that is {number}, but the maximum is {max}")),
    }
}

/// Converts the bounds of `NAME:MIN..MAX`. The topic policy rejects any other form.
fn range_without_units(text: &str) -> Result<String, String> {
    let parts = text.split_once(':').and_then(|(name, bounds)| Some((name, bounds.split_once("..")?)));
    let Some((name, (min, max))) = parts else { return Ok(text.to_owned()) };
    let bound = |text: &str| without_units(name.trim(), text.trim());
    Ok(format!("{name}:{}..{}", bound(min)?, bound(max)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, cases: &[(&str, u64)]) {
        for (text, number) in cases {
            assert_eq!(without_units(name, text), Ok(number.to_string()), "{name}={text}");
        }
    }

    fn check_error(name: &str, texts: &[&str], part: &str) {
        for text in texts {
            let outcome = without_units(name, text);
            assert!(outcome.as_ref().is_err_and(|error| error.contains(part)), "{name}={text}: {outcome:?}");
        }
    }

    #[test]
    fn durations_have_fractions_long_units_and_any_case() {
        check("retention.ms", &[("1y", 365 * DAY_MS), ("6mo", 180 * DAY_MS), ("2weeks", 14 * DAY_MS)]);
        check(
            "retention.ms",
            &[("1.5h", 90 * MINUTE_MS), (".5 S", 500), ("7D", 7 * DAY_MS), ("5m", 300_000)],
        );
        check(
            "retention.ms",
            &[("1d12h", 36 * HOUR_MS), ("1 Hour 30 mins", 90 * MINUTE_MS), ("5,000 ms", 5_000)],
        );
        check("log.retention.hours", &[("2w", 336), ("120min", 2)]);
        check_error(
            "retention.ms",
            &["h", "m5", "-5m", "1,5h", "5 fortnights", "1h30", "1..5h", "inf", "5é"],
            "mo (30 d)",
        );
        check_error("retention.ms", &["6M", "1h30M"], "ambiguous");
        check_error("retention.ms", &["0.5ms"], "whole number of milliseconds");
        check_error("log.retention.hours", &["90m"], "whole number of hours");
        for text in ["", "5", "5 "] {
            parse_duration(text).unwrap_err();
        }
    }

    #[test]
    fn sizes_are_decimal_only_with_a_plain_b() {
        check(
            "retention.bytes",
            &[("10G", 10 << 30), ("1 GiB", 1 << 30), ("512m", 512 << 20), ("2Ti", 2 << 40)],
        );
        check(
            "retention.bytes",
            &[("10gb", 10_000_000_000), ("5.9 MB", 5_900_000), ("1KB", 1_000), ("7 bytes", 7)],
        );
        check("retention.bytes", &[("1.0001KiB", 1_024), ("1,500", 1_500)]);
        check_error("retention.bytes", &["GB", "-1GB", "1,5GB", "1GB2MB", "5XB", "1Gbit", "7d"], "KiB, MiB");
    }

    #[test]
    fn rates_reject_units_that_may_mean_bits() {
        check("cluster.move.bytes.per.second", &[("50MB/s", 50_000_000), ("1 mib", 1 << 20), ("9B", 9)]);
        check_error("leader.replication.throttled.rate", &["10M", "10Mb/s"], "may mean bits");
    }

    #[test]
    fn overflow_is_an_error() {
        check_error("retention.ms", &["99999999999999999999s", "500000000y 500000000y"], "too long");
        check_error("retention.ms", &["300000000y"], "the maximum is 9223372036854775807");
        check_error(
            "retention.bytes",
            &["16384PiB", "99999999999999999999999999999999999999PB"],
            "too large",
        );
        check_error("segment.bytes", &["2G"], "the maximum is 2147483647");
    }

    #[test]
    fn other_values_stay_as_they_are() {
        for (name, text) in [
            ("retention.ms", "-1"),
            ("retention.ms", "${env:RETENTION}"),
            ("log.cleaner.io.max.bytes.per.second", "1.0E7"),
            ("group.max.size", "1k"),
            ("topic.policy.ranges", "partitions:1..64, nonsense"),
        ] {
            assert_eq!(without_units(name, text).as_deref(), Ok(text));
        }
    }

    #[test]
    fn policy_ranges_have_units() {
        let ranges = without_units(POLICY_RANGES, "retention.ms:1.5s..1m,segment.bytes:..1k");
        assert_eq!(ranges.as_deref(), Ok("retention.ms:1500..60000,segment.bytes:..1024"));
    }

    #[test]
    fn every_setting_that_is_documented_with_a_unit_has_a_quantity() {
        for def in SETTINGS {
            let units = ["in milliseconds", "in seconds", "in minutes", "in hours", "in bytes"];
            let has_unit = units.iter().any(|unit| def.doc_line().contains(unit));
            assert!(!has_unit || Quantity::of(def.name).is_some(), "{}", def.name);
        }
    }
}
