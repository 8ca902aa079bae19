//! Keeps the leader epochs of a mirror apart from those of its source (ADR 58).
//!
//! A client may bring an offset together with an epoch of the source. Epochs are divided into ranges, and a mirror uses
//! a higher range than its source. An epoch outside that range is foreign, and ends where the copied records end.

use std::ops::Range;

/// The number of epochs in a range. Stored mirrors depend on it.
const RANGE: i32 = 100_000;
/// How far a promotion raises an epoch if the source's is unknown.
const UNKNOWN_MARGIN: i32 = 10_000;

const fn range_start(epoch: i32) -> i32 {
    epoch - epoch % RANGE
}

/// The epoch that a mirror must begin, unless its own is in a higher range than the source's.
pub fn raised(own: i32, source: i32) -> Option<i32> {
    // Elections need room above it.
    Some(range_start(source.max(0)).checked_add(2 * RANGE)? - RANGE).filter(|first| own < *first)
}

/// The first epoch after a promotion.
pub fn promoted(own: i32, source: Option<i32>) -> i32 {
    let highest =
        source.map_or(own.saturating_add(UNKNOWN_MARGIN), |source| raised(own, source).unwrap_or(own));
    highest.saturating_add(1)
}

/// If a client's epoch may be the source's, returns the last local epoch with copied records, whose end applies to it.
pub fn last_copied(client: i32, current: i32, promoted: Option<i32>) -> Option<i32> {
    let last = promoted.map_or(current, |first| first.saturating_sub(1));
    let is_foreign = if last < client {
        promoted.is_none()
    } else {
        // In the first range, the epochs of both clusters overlap.
        last < RANGE || client < range_start(last)
    };
    (0 <= client && is_foreign).then_some(last)
}

/// Whether a client's epoch that may be the source's belongs to the deleted topic that the mirror has replaced (ADR 110).
///
/// That topic used the last range of the `foreign` epochs. If the source is in a higher one, it was a mirror of that topic,
/// and has the same records. `last` is the result of [`last_copied`].
pub fn is_replaced(client: i32, foreign: &Range<i32>, last: i32) -> bool {
    let range = client / RANGE;
    foreign.contains(&client) && range == (foreign.end - 1) / RANGE && last / RANGE <= range + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_moves_to_the_range_above_its_source() {
        for (own, source, expected) in [
            (0, -1, Some(100_000)),
            (7, 3, Some(100_000)),
            (100_000, 99_999, None),
            (100_009, 100_000, Some(200_000)),
            (0, 110_001, Some(200_000)),
            (0, i32::MAX, None),
        ] {
            assert_eq!(raised(own, source), expected, "{own} {source}");
        }
        let all = [promoted(2, Some(5)), promoted(100_004, Some(5)), promoted(100_004, None)];
        assert_eq!(all, [100_001, 100_005, 110_005]);
    }

    #[test]
    fn only_epochs_of_the_source_end_with_the_copy() {
        for (case, client, current, first, expected) in [
            ("no epoch", -1, 100_002, None, None),
            ("mirror", 3, 100_002, None, Some(100_002)),
            ("read from the mirror", 100_001, 100_002, None, None),
            ("not raised yet", 1, 2, None, Some(2)),
            ("the source is ahead", 9, 2, None, Some(2)),
            ("promoted", 0, 100_009, Some(100_003), Some(100_002)),
            ("read before the promotion", 100_000, 100_009, Some(100_003), None),
            ("written here", 100_003, 100_009, Some(100_003), None),
            ("promoted in the first range", 0, 9, Some(4), Some(3)),
            ("written here in the first range", 4, 9, Some(4), None),
            ("failback", 110_001, 200_001, Some(200_001), Some(200_000)),
        ] {
            assert_eq!(last_copied(client, current, first), expected, "{case}");
        }
    }

    #[test]
    fn epochs_of_a_replaced_topic_do_not_pass_for_those_of_the_source() {
        for (case, client, foreign, last, expected) in [
            ("a new name", 0, 0..0, 100_000, false),
            ("an ordinary topic was replaced", 2, 0..3, 100_000, true),
            ("not raised yet", 2, 0..3, 3, true),
            ("only the source has reached the epoch", 3, 0..3, 100_000, false),
            ("a mirror was replaced", 2, 0..100_003, 100_003, false),
            ("failback", 2, 0..3, 200_000, false),
        ] {
            assert_eq!(is_replaced(client, &foreign, last), expected, "{case}");
        }
    }

    #[test]
    fn source_in_the_last_ranges_does_not_use_up_the_epochs_of_its_mirror() {
        assert_eq!(raised(7, 2_147_299_999), Some(2_147_300_000));
        for source in [2_147_300_000, i32::MAX] {
            assert_eq!((raised(7, source), promoted(7, Some(source))), (None, 8));
            assert_eq!(last_copied(source, 7, None), Some(7));
        }
    }
}
