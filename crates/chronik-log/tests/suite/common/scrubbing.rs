//! Helpers for driving a scrubber.

use chronik_log::{Corruption, Scrubber, ScrubberOptions};

use super::now_at;

pub(crate) fn scrubbing() -> ScrubberOptions {
    ScrubberOptions { max_bytes_per_second: Some(f64::MAX), interval_ms: 1_000 }
}

/// Runs one scrubber pass and returns the corruption that it found.
pub(crate) fn pass(scrubber: &mut Scrubber, now_ms: &mut u64) -> Vec<Corruption> {
    let mut found = Vec::new();
    let end = *now_ms + 1_000;
    while *now_ms < end {
        let step = scrubber.step(now_at(*now_ms));
        found.extend(step.corruption);
        *now_ms = step.next.0.clamp(*now_ms + 1, end);
    }
    found
}
