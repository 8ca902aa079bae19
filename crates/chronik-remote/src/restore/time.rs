//! The time that a restore returns to, as operators write it.

use jiff::Timestamp;

/// Parses an RFC 3339 time into milliseconds since the epoch. The error describes the expected form.
pub fn parse_time(text: &str) -> Result<i64, &'static str> {
    let time = text.trim().parse().map(Timestamp::as_millisecond);
    time.map_err(|_| "an RFC 3339 time with its offset from UTC, such as 2026-03-01T14:30:00Z")
}

/// Formats a time so that [`parse_time`] returns it exactly.
pub fn format_time(time_ms: i64) -> String {
    Timestamp::from_millisecond(time_ms).map_or_else(|_| format!("{time_ms} ms"), |time| time.to_string())
}
