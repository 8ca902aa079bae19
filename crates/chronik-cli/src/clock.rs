//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

use chronik_types::TimestampMs;

/// The present.
#[expect(clippy::disallowed_methods, reason = "people say '2h' and mean two hours before now")]
pub(crate) fn now() -> TimestampMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimestampMs(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
