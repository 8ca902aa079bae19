//! Chooses the checkpoints that are deleted before they expire. The older they are, the further apart the others are.

use crate::checkpoint::{CheckpointId, CheckpointInfo};

/// All checkpoints are kept up to this age.
const DENSE_MS: u64 = 3_600_000;
/// Or, if the interval is short, for this many intervals.
const DENSE_INTERVALS: u64 = 120;
/// Beyond that, the distance between two checkpoints is at most their age divided by this, plus an interval.
const AGE_PER_DISTANCE: u64 = 16;

/// The checkpoints that are redundant when the last one is taken. The first and the last are never among them, nor
/// those next to the beginning or the end of a flush's completeness.
pub(super) fn redundant(retained: &[(CheckpointId, CheckpointInfo)]) -> Vec<CheckpointId> {
    let newest_ms = retained.last().map_or(0, |(_, info)| info.taken_at_ms);
    let is_redundant = |[earlier, own, later]: &[(CheckpointId, CheckpointInfo); 3]| {
        let age_ms = newest_ms.saturating_sub(own.1.taken_at_ms).max(0).cast_unsigned();
        // Each slot keeps its last checkpoint. A slot is a power of two wide, so it joins whole earlier slots.
        let slot = |info: &CheckpointInfo| info.taken_at_ms >> (age_ms / AGE_PER_DISTANCE).max(1).ilog2();
        DENSE_MS.min(own.1.interval_ms.saturating_mul(DENSE_INTERVALS)) < age_ms
            && [earlier.1.is_complete, later.1.is_complete] == [own.1.is_complete; 2]
            && slot(&own.1) == slot(&later.1)
    };
    retained.array_windows().filter(|window| is_redundant(window)).map(|[_, (id, _), _]| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL_MS: i64 = 30_000;
    const DAY_MS: i64 = 86_400_000;

    /// The checkpoints that are left after a day with a pass after each one.
    fn after_a_day(complete_index: Option<u64>) -> Vec<(CheckpointId, CheckpointInfo)> {
        let mut retained = Vec::new();
        for step in 0..=DAY_MS / INTERVAL_MS {
            let (index, interval_ms) = (step.cast_unsigned(), INTERVAL_MS.cast_unsigned());
            let (is_complete, taken_at_ms) = (complete_index == Some(index), step * INTERVAL_MS);
            let info = CheckpointInfo { taken_at_ms, is_complete, interval_ms, ..CheckpointInfo::default() };
            retained.push((CheckpointId { generation: 1, index }, info));
            let deleted = redundant(&retained);
            retained.retain(|(id, _)| !deleted.contains(id));
        }
        retained
    }

    #[test]
    fn distance_grows_with_age() {
        let times_ms: Vec<_> = after_a_day(None).iter().map(|(_, info)| info.taken_at_ms).collect();
        assert!((180..=200).contains(&times_ms.len()), "{}", times_ms.len());
        assert_eq!((times_ms.first(), times_ms.last()), (Some(&0), Some(&DAY_MS)));
        for [earlier, later] in times_ms.array_windows() {
            let age_ms = DAY_MS - earlier;
            let allowed_ms = if age_ms <= 3_600_000 { 0 } else { age_ms / 16 };
            assert!(later - earlier <= allowed_ms + INTERVAL_MS, "at the age of {age_ms} ms");
        }
    }

    #[test]
    fn checkpoint_of_a_flush_is_kept() {
        let retained = after_a_day(Some(33));
        let is_kept = |index| retained.iter().any(|(id, _)| id.index == index);
        assert_eq!([33, 50].map(is_kept), [true, false]);
    }
}
