//! The failures of `docs/contributing/double-faults.md` that histories can reach (ADR 76).
//!
//! A checker recognizes one only on evidence that both faults have happened to the same member, partition or object. It
//! then allows the documented effect and nothing else.

use std::fmt;
use std::ops::AddAssign;

use super::plan::Plan;

/// A run may exceed each rate by this many histories, so that a short one cannot fail by chance.
const SLACK: u64 = 6;

/// A documented failure that needs two faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoubleFault {
    /// A compacted topic is deleted before its lost manifest is repaired, and its objects do not show that they are complete.
    ///
    /// If the undeleted partition has a lost manifest or page, no log, and gaps between its objects, its leader may
    /// report a loss. The operator then puts the object back.
    UnrepairedManifest,
    /// A leader repairs objects in an older copy of the bucket, and the right one returns during an eviction.
    ///
    /// TIER-5 allows the eviction if an object that is only in the copy replaces one that a node has seen in the right
    /// bucket.
    RepairInOlderCopy,
    /// An upload ends within a transaction, and an unclean election chooses a replica that has lost its marker.
    ///
    /// If the leader's log starts after that transaction, it may stay open on a follower, or have another outcome
    /// there.
    LostMarker,
    /// Tiering is turned off, and on again before a stalled leader has recorded that.
    ///
    /// The log start offset may return to the one that its head had meanwhile.
    UndoneUntiering,
    /// Committed records may be lost, and a partition ends up starting after segments that a power loss has destroyed.
    ///
    /// A replica's recovery must have reported them as lost.
    LostFirstSegments,
    /// The registry has skipped ids, and a restored or promoted cluster lacks even the record of that skip.
    ///
    /// An id that the earlier cluster assigned after the skip may name another schema.
    SameSkippedIds,
    /// A topic is not flushed, and its in-sync replicas fail together.
    ///
    /// If a replica has recovered less than it had, a leader was elected from outside the ISR, or a producer has given
    /// up its batches, that partition's records may be missing, replaced or reordered.
    LostRecords,
    /// A mistake affects a table's writes: one reaches the wrong bucket, is lost with the bucket, or comes from a clone.
    ///
    /// Only TABLE-6 holds for that table.
    DivergedTable,
    /// A clone ends a transaction and uploads its marker, and all nodes restart before they have written a checkpoint.
    ///
    /// The cluster adopts that upload, so a replica may have its own marker there, with the same outcome. TIER-6
    /// does not apply to the clone's head, whose offsets the cluster has not written.
    AdoptedMarker,
    /// The latest checkpoint is lost, and three downloads of a manifest in a row are corrupt.
    ///
    /// The controller may take the bucket for an older copy. The operator then reclaims it, as the hold advises.
    UnreadableManifest,
    /// An object is lost, and a follower with its records lags behind its leader's local start.
    ///
    /// TIER-5 allows that follower to discard its whole log, if it restarts exactly there.
    DiscardedLaggingLog,
    /// A power loss undoes or precedes the deletion of a removed replica, and the remaining replicas lose records too.
    ///
    /// REPL-6 allows those records to be in a directory that the removed replica has renamed as stray. It may delete
    /// them if its removal was committed before its process exited.
    UndoneRemoval,
}

impl DoubleFault {
    /// Every double fault.
    pub const ALL: [Self; 12] = [
        Self::UnrepairedManifest,
        Self::RepairInOlderCopy,
        Self::LostMarker,
        Self::UndoneUntiering,
        Self::LostFirstSegments,
        Self::SameSkippedIds,
        Self::LostRecords,
        Self::DivergedTable,
        Self::AdoptedMarker,
        Self::UnreadableManifest,
        Self::DiscardedLaggingLog,
        Self::UndoneRemoval,
    ];

    /// Whether a plan has the features that this double fault needs.
    fn is_possible_in(self, plan: &Plan) -> bool {
        let has_mistake = plan.remote.as_ref().is_some_and(|it| it.operator.mistake.is_some());
        let has_restore = plan.remote.as_ref().is_some_and(|it| it.disaster.is_some());
        match self {
            Self::UnrepairedManifest
            | Self::RepairInOlderCopy
            | Self::AdoptedMarker
            | Self::UnreadableManifest
            | Self::DiscardedLaggingLog => has_mistake,
            Self::LostMarker | Self::LostFirstSegments | Self::LostRecords => plan.is_lossy(),
            Self::UndoneRemoval => plan.cuts_power,
            Self::UndoneUntiering => plan.remote.is_some(),
            Self::SameSkippedIds => plan.registry.is_some() && (plan.link.is_some() || has_restore),
            Self::DivergedTable => plan.tables.is_some() && has_mistake,
        }
    }

    /// The percentage of those histories that may have it.
    fn percent_max(self) -> u64 {
        match self {
            Self::UnrepairedManifest
            | Self::RepairInOlderCopy
            | Self::AdoptedMarker
            | Self::UndoneRemoval
            | Self::DiscardedLaggingLog
            | Self::UnreadableManifest
            | Self::UndoneUntiering => 2,
            Self::LostMarker | Self::LostFirstSegments => 15,
            Self::SameSkippedIds => 20,
            Self::DivergedTable => 30,
            Self::LostRecords => 95,
        }
    }
}

/// The number of histories with each double fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DoubleFaultCounts {
    recognized: [u64; DoubleFault::ALL.len()],
    /// The histories that could have had it.
    possible: [u64; DoubleFault::ALL.len()],
}

impl DoubleFaultCounts {
    /// The counts with which a history begins.
    pub(super) fn new(plan: &Plan) -> Self {
        Self { possible: DoubleFault::ALL.map(|fault| fault.is_possible_in(plan).into()), ..Self::default() }
    }

    /// Describes a double fault that is too frequent, so that its allowance may hide a bug.
    pub fn find_excess(&self) -> Option<String> {
        DoubleFault::ALL.into_iter().find_map(|fault| {
            let (count, possible) = (self.of(fault), self.possible[fault as usize]);
            let bound = SLACK + possible * fault.percent_max() / 100;
            (bound < count).then(|| {
                format!(
                    "{fault:?} was recognized in {count} of {possible} histories, but the bound is {bound}"
                )
            })
        })
    }

    /// Records that this history has a double fault.
    pub(super) fn recognize(&mut self, fault: DoubleFault) {
        self.recognized[fault as usize] = 1;
    }

    /// Adds the double faults of another cluster in this history.
    pub(super) fn merge(&mut self, other: Self) {
        self.recognized = std::array::from_fn(|index| self.recognized[index].max(other.recognized[index]));
    }

    /// The count for one double fault.
    pub fn of(&self, fault: DoubleFault) -> u64 {
        self.recognized[fault as usize]
    }
}

impl AddAssign for DoubleFaultCounts {
    fn add_assign(&mut self, other: Self) {
        for index in 0..DoubleFault::ALL.len() {
            self.recognized[index] += other.recognized[index];
            self.possible[index] += other.possible[index];
        }
    }
}

impl fmt::Display for DoubleFaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |fault| format!("{fault:?} {} of {}", self.of(fault), self.possible[fault as usize]);
        f.write_str(&DoubleFault::ALL.map(describe).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Options;

    /// The verdict on a run of mixed seeds in which the first `count` histories that can have a double fault have it.
    fn excess(fault: DoubleFault, count: u64, seed_count: u64) -> Option<String> {
        let mut total = DoubleFaultCounts::default();
        for seed in 0..seed_count {
            let (plan, _) = Plan::of_seed(seed, Options { mixed: true, ..Options::default() });
            let mut counts = DoubleFaultCounts::new(&plan);
            if fault.is_possible_in(&plan) && total.of(fault) < count {
                counts.recognize(fault);
            }
            total += counts;
        }
        total.find_excess()
    }

    #[test]
    fn double_fault_in_every_possible_history_fails_a_long_run_but_not_a_short_one() {
        for fault in DoubleFault::ALL {
            assert_eq!(excess(fault, u64::MAX, 6), None);
            assert!(
                excess(fault, u64::MAX, 3_000).is_some_and(|it| it.starts_with(&format!("{fault:?} "))),
                "{fault:?}"
            );
        }
    }

    #[test]
    fn measured_counts_pass_and_three_times_as_many_fail() {
        assert_eq!(excess(DoubleFault::SameSkippedIds, 43, 3_000), None);
        assert!(excess(DoubleFault::SameSkippedIds, 3 * 43, 3_000).is_some());
    }
}
