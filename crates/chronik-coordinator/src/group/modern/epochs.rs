//! The order of the epochs of consumer groups and streams groups, which wrap (ADR 79).

use super::FIRST_EPOCH;

/// Half of all epochs.
const DISTANCE_MAX: i32 = 1 << 30;

/// The epoch after `epoch`. The maximum is followed by the epoch of a new group's first rebalance.
pub(crate) fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(FIRST_EPOCH + 1)
}

/// Whether `epoch` is older than `other`. The shorter distance decides, except for [`FIRST_EPOCH`] and the epochs of
/// joining and leaving members, which are older than all others.
pub(crate) fn precedes(epoch: i32, other: i32) -> bool {
    if epoch.min(other) <= FIRST_EPOCH {
        epoch < other
    } else {
        (1..DISTANCE_MAX).contains(&((other - epoch) & i32::MAX))
    }
}
