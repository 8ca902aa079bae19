//! Parses and formats times. Times are shown in UTC, as in the logs.

use std::time::Duration;

use chronik_types::TimestampMs;
use jiff::civil::{Date, DateTime};
use jiff::{SignedDuration, Span};

use crate::units::parse_duration;

const SECOND_MS: i64 = 1_000;
const MINUTE_MS: i64 = 60 * SECOND_MS;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;

/// The Unix epoch. Civil times reach the end of the year 9999; `jiff::Timestamp` ends a day earlier.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Formats a time as `2026-12-21T22:31:48.720Z`. Returns `None` for negative timestamps and for years after 9999.
pub fn iso_time(time: TimestampMs) -> Option<String> {
    let (date, clock) = parts(time)?;
    Some(format!("{date}T{clock}Z"))
}

/// Formats a time as `2026-12-21 22:31:48.720`, omitting the date if it is today.
pub fn short_time(time: TimestampMs, now: TimestampMs) -> String {
    match (parts(time), parts(now)) {
        (Some((date, clock)), Some((today, _))) if date == today => clock,
        (Some((date, clock)), _) => format!("{date} {clock}"),
        (None, _) => "-".to_owned(),
    }
}

fn parts(time: TimestampMs) -> Option<(String, String)> {
    if time.0 < 0 {
        return None;
    }
    let time = EPOCH.checked_add(SignedDuration::from_millis(time.0)).ok()?;
    Some((time.date().to_string(), format!("{:.3}", time.time())))
}

/// Parses an ISO 8601 duration such as `PT1H30M` or `P7D`. A day has 24 hours.
fn parse_iso_duration(text: &str) -> Option<Duration> {
    let span: Span = Some(text).filter(|text| text.starts_with(['P', 'p']))?.parse().ok()?;
    span.to_duration(EPOCH).ok().filter(|_| span.get_years() == 0 && span.get_months() == 0)?.try_into().ok()
}

/// Parses milliseconds since the epoch. Rejects numbers with as many digits as a current time in seconds or in
/// microseconds, which would be misread as a time in 1970 or in the far future.
fn parse_epoch_ms(digits: &str) -> Option<TimestampMs> {
    let is_plausible =
        matches!(digits.len(), 1..=9 | 11..=13) && digits.bytes().all(|it| it.is_ascii_digit());
    digits.parse().ok().filter(|_| is_plausible).map(TimestampMs)
}

/// Parses a point in time. `2h`, `-2h`, `2 hours ago` and `PT2H` mean two hours ago. `21:30` means today, or yesterday if that would be in the future.
/// `2026-12-21`, `2026-12-21T21:30` and `2026-12-21T21:30+01:00` are also accepted, as is `@` followed by milliseconds
/// since the epoch. The default zone is UTC.
pub fn parse_timestamp(text: &str, now: TimestampMs) -> Option<TimestampMs> {
    if text == "now" {
        return Some(now);
    }
    if let Some(digits) = text.strip_prefix('@') {
        return parse_epoch_ms(digits);
    }
    let ago = text.strip_prefix('-').or_else(|| text.strip_suffix(" ago")).unwrap_or(text);
    if let Some(span) = parse_duration(ago).ok().or_else(|| parse_iso_duration(ago)) {
        let ago_ms = i64::try_from(span.as_millis()).ok()?;
        return Some(TimestampMs(now.0.saturating_sub(ago_ms).max(0)));
    }
    let (date, clock) = match text.split_once(['T', 't', ' ']) {
        Some((date, clock)) if !date.contains(':') => (Some(date), clock),
        Some(_) | None if text.contains(':') => (None, text),
        Some(_) | None => (Some(text), "00:00"),
    };
    let (clock, zone_ms) = split_zone(clock)?;
    let of_day = parse_clock(clock)?;
    let moment = if let Some(date) = date {
        parse_date(date)? + of_day - zone_ms
    } else {
        now.0 - (now.0 - (of_day - zone_ms)).rem_euclid(DAY_MS)
    };
    (moment >= 0).then_some(TimestampMs(moment))
}

/// Parses `2026-12-21` or `2026-1-5` as milliseconds since the epoch. Years before 1970 are rejected.
fn parse_date(text: &str) -> Option<i64> {
    let mut numbers = text.splitn(3, '-').map(|number| (!number.starts_with('+')).then_some(number));
    let (year, month, day) = (numbers.next()??, numbers.next()??, numbers.next()??);
    let date = Date::new(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?).ok()?;
    i64::try_from(date.duration_since(EPOCH.date()).as_millis()).ok().filter(|ms| *ms >= 0)
}

/// Parses `21:30`, `21:30:05` or `21:30:05.250` as milliseconds since midnight.
fn parse_clock(text: &str) -> Option<i64> {
    let (text, fraction) =
        text.split_once(['.', ',']).map_or((text, None), |(text, fraction)| (text, Some(fraction)));
    let mut numbers = text.split(':');
    let mut next = |max: i64| {
        let number = numbers.next()?;
        let is_number = number.len() == 2 && number.bytes().all(|byte| byte.is_ascii_digit());
        number.parse::<i64>().ok().filter(|number| is_number && *number <= max)
    };
    let (hour, minute) = (next(23)?, next(59)?);
    let second = next(59);
    if numbers.next().is_some() || text.matches(':').count() == 2 && second.is_none() {
        return None;
    }
    let ms = match fraction {
        None => 0,
        Some(digits)
            if second.is_some() && !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) =>
        {
            format!("{digits:0<3}").get(..3)?.parse().ok()?
        }
        Some(_) => return None,
    };
    Some(hour * HOUR_MS + minute * MINUTE_MS + second.unwrap_or(0) * SECOND_MS + ms)
}

/// Splits `Z`, `UTC`, `+01:00`, `+0100` or `+01` off a time of day. Returns the time and the zone's offset from UTC in
/// milliseconds.
fn split_zone(text: &str) -> Option<(&str, i64)> {
    if let Some(clock) = ["Z", "z", "UTC", "GMT"].into_iter().find_map(|zone| text.strip_suffix(zone)) {
        return Some((clock.trim_end(), 0));
    }
    let Some(index) = text.find(['+', '-']) else { return Some((text, 0)) };
    let (clock, zone) = text.split_at(index);
    let (hours, minutes) = zone.get(1..)?.split_at_checked(2)?;
    let minutes = if minutes.is_empty() { "00" } else { minutes.strip_prefix(':').unwrap_or(minutes) };
    let offset = parse_clock(&format!("{hours}:{minutes}"))?;
    Some((clock.trim_end(), if zone.starts_with('-') { -offset } else { offset }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-22T04:05:06.789Z.
    const NOW: TimestampMs = TimestampMs(1_797_912_306_789);

    #[test]
    fn relative_and_absolute_times_are_parsed() {
        let check = |text: &str, wanted: Option<&str>| {
            let moment = parse_timestamp(text, NOW).and_then(iso_time);
            assert_eq!(moment.as_deref(), wanted, "{text}");
        };
        check("now", Some("2026-12-22T04:05:06.789Z"));
        check("2h", Some("2026-12-22T02:05:06.789Z"));
        check("1h30m", Some("2026-12-22T02:35:06.789Z"));
        check("7d", Some("2026-12-15T04:05:06.789Z"));
        check("03:30", Some("2026-12-22T03:30:00.000Z"));
        check("21:30", Some("2026-12-21T21:30:00.000Z"));
        check("2026-12-21", Some("2026-12-21T00:00:00.000Z"));
        check("2026-1-5", Some("2026-01-05T00:00:00.000Z"));
        check("2026-12-21T21:30+01:00", Some("2026-12-21T20:30:00.000Z"));
        check("2026-12-21 21:30:05.25Z", Some("2026-12-21T21:30:05.250Z"));
        check("2024-02-29T23:59:59.999-00:30", Some("2024-03-01T00:29:59.999Z"));
        for zone in ["+0000", " +0000", "+00", "-00:00", "z", " UTC"] {
            check(&format!("2026-12-21T21:30:00{zone}"), Some("2026-12-21T21:30:00.000Z"));
        }
        check("2026-12-21 21:30:05,250 -0530", Some("2026-12-22T03:00:05.250Z"));
        check("21:30 UTC", Some("2026-12-21T21:30:00.000Z"));
        // A time of day is never in the future, whatever its zone.
        check("23:30-08:00", Some("2026-12-21T07:30:00.000Z"));
        check("-2h", Some("2026-12-22T02:05:06.789Z"));
        check("P1DT2H", Some("2026-12-21T02:05:06.789Z"));
        check("@1797912306789", Some("2026-12-22T04:05:06.789Z"));
        for wrong in
            ["@", "@-1", "@1797912306", "@1797912306789000", "P1M", "21:30+1", "21:30+0é0", "21:30 CET"]
        {
            check(wrong, None);
        }
        for wrong in
            ["", "2x", "25:00", "21:3", "2026-02-29", "2026-13-01", "h", "yesterday", "21:30:", "1969-01-01"]
        {
            check(wrong, None);
        }
    }

    #[test]
    fn formatted_times_round_trip() {
        for ms in [0, 951_782_400_000, 1_709_164_799_999, NOW.0, 253_402_300_799_999] {
            let time = TimestampMs(ms);
            assert_eq!(parse_timestamp(&iso_time(time).unwrap(), NOW), Some(time));
        }
        assert_eq!(iso_time(TimestampMs::NONE), None);
        assert_eq!(iso_time(TimestampMs(i64::MAX)), None);
        assert_eq!(short_time(NOW, NOW), "04:05:06.789");
        assert_eq!(short_time(TimestampMs(0), NOW), "1970-01-01 00:00:00.000");
    }

    #[test]
    fn printed_durations_are_parsed() {
        for unit_ms in [1, SECOND_MS, MINUTE_MS, HOUR_MS, DAY_MS, 1_000 * DAY_MS] {
            for ms in [unit_ms, 12 * unit_ms] {
                let text = crate::text::format_duration(ms);
                assert_eq!(parse_duration(&text), Ok(Duration::from_millis(ms.unsigned_abs())), "{text}");
            }
        }
        assert_eq!(parse_duration("5,000 ms"), Ok(Duration::from_secs(5)));
        assert_eq!(parse_timestamp("2 hours ago", NOW), Some(TimestampMs(NOW.0 - 2 * HOUR_MS)));
    }
}
