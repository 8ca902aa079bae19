//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

use chronik_types::TimestampMs;

/// Returns the current time.
#[expect(
    clippy::disallowed_methods,
    reason = "relative times such as '2h' are measured from the current time"
)]
pub(crate) fn now() -> TimestampMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimestampMs(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
