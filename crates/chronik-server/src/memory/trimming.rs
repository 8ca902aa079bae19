//! Returns free memory to the operating system if the process nears `memory.bytes`.
//!
//! The budgets limit allocated memory. Free memory between live allocations also stays resident until the allocator is
//! trimmed.

use std::time::Duration;

use super::MIB;
use crate::os::allocator;
use crate::os::platform::resident_bytes;

/// The fastest growth that is detected in time, in bytes per millisecond. A process far below its limit is checked
/// rarely.
const GROWTH_BYTES_PER_MS: u64 = MIB;
/// The shortest and the longest pause between two checks.
const PAUSE_MS_MIN: u64 = 100;
const PAUSE_MS_MAX: u64 = 10_000;
/// The pause after a trim that left the process near its limit: the memory is in use, and another trim would find
/// little.
const PAUSE_MS_IN_USE: u64 = 1_000;

/// Trims whenever more than three quarters of `memory_bytes` are resident, and warns if the process still exceeds the
/// setting.
pub(crate) async fn trim_near_limit(memory_bytes: u64) {
    let threshold = memory_bytes / 4 * 3;
    let mut has_warned = false;
    while let Some(mut resident) = resident_bytes() {
        if threshold < resident {
            allocator::trim();
            resident = resident_bytes().unwrap_or(resident);
        }
        if memory_bytes < resident && !has_warned {
            tracing::warn!(
                "The process uses {} MiB, more than memory.bytes ({} MiB). Raise CHRONIK_MEMORY_BYTES, or reduce the partitions, \
                 groups or connections of this node",
                resident / MIB,
                memory_bytes / MIB
            );
            has_warned = true;
        }
        let pause_ms = match threshold.checked_sub(resident) {
            Some(headroom) => {
                has_warned = false;
                (headroom / GROWTH_BYTES_PER_MS).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX)
            }
            None => PAUSE_MS_IN_USE,
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}
