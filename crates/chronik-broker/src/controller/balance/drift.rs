//! Detects imbalance that develops without membership changes: a disk fills up, or topic churn leaves one node with far
//! more leaderships than another.
//!
//! An imbalance triggers one plan after it has persisted for a period with no reassignment. The period then restarts,
//! so that dropped replicas are deleted and reported before the next plan. It also restarts on a new controller.

use std::collections::BTreeMap;

use chronik_controller::balance::{Cause, Disk, full_disks};
use chronik_metadata::MetadataImage;
use chronik_types::{MonotonicMs, NodeId};

/// The minimum time between two checks, in milliseconds. No timer is needed: the controller already wakes to request
/// disk reports.
const CHECK_INTERVAL_MS: u64 = 15_000;
/// How long a disk must stay full before replicas move off it, in milliseconds. Retention may free space first.
const FULL_DISK_MS: u64 = 600_000;
/// How long leaderships must stay uneven before they are rebalanced, in milliseconds.
const UNEVEN_LEADERSHIPS_MS: u64 = 300_000;
/// Leaderships are uneven if two nodes differ by more than this count and by more than [`LEADERSHIP_GAP_PERCENT_MAX`].
const LEADERSHIP_GAP_MAX: usize = 3;
/// The tolerated difference as a percentage of the larger count.
const LEADERSHIP_GAP_PERCENT_MAX: usize = 10;

/// The imbalances that the controller has observed.
#[derive(Debug, Default)]
pub(super) struct Drift {
    next_check: MonotonicMs,
    /// When each imbalance will have persisted long enough.
    due_at: BTreeMap<Cause, MonotonicMs>,
}

impl Drift {
    /// Checks disks and leaderships if a check is due. Returns true if a plan is needed, or if a postponed plan may now
    /// be obsolete.
    pub(super) fn check(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        disk_of: impl Fn(NodeId) -> Option<Disk>,
    ) -> bool {
        if now < self.next_check {
            return false;
        }
        self.next_check = now.plus_ms(CHECK_INTERVAL_MS);
        let was_due = !self.due(now).is_empty();
        let leaving = image.leaving();
        let nodes = || image.active_brokers().map(|broker| broker.id).filter(|node| !leaving.contains(node));
        // Disk usage counts only if all brokers have reported.
        let disks: Option<BTreeMap<_, _>> = nodes().map(|node| Some((node, disk_of(node)?))).collect();
        let full = full_disks(&disks.unwrap_or_default());
        let full = full.into_iter().map(|node| (Cause::FullDisk(node), FULL_DISK_MS));
        let uneven =
            are_leaderships_uneven(image, nodes()).then_some((Cause::LeaderImbalance, UNEVEN_LEADERSHIPS_MS));
        let due_at = |(cause, ms)| (cause, self.due_at.get(&cause).copied().unwrap_or(now.plus_ms(ms)));
        self.due_at = full.chain(uneven).map(due_at).collect();
        was_due
    }

    /// Returns the imbalances that have persisted long enough, full disks first.
    pub(super) fn due(&self, now: MonotonicMs) -> Vec<Cause> {
        self.due_at.iter().filter(|(_, at)| **at <= now).map(|(cause, _)| *cause).collect()
    }

    /// Clears an imbalance that has been planned for.
    pub(super) fn forget(&mut self, cause: Cause) {
        self.due_at.remove(&cause);
    }

    /// Clears all imbalances, because reassignments make the reports and counts stale.
    pub(super) fn forget_all(&mut self) {
        self.due_at.clear();
    }
}

/// Counts preferred leaders, because elections move the leaderships to them.
fn are_leaderships_uneven(image: &MetadataImage, nodes: impl Iterator<Item = NodeId>) -> bool {
    let counts: Vec<usize> = nodes.map(|node| image.preferred_count(node)).collect();
    counts.iter().min().zip(counts.iter().max()).is_some_and(|(least, most)| {
        LEADERSHIP_GAP_MAX < most - least && most * LEADERSHIP_GAP_PERCENT_MAX < (most - least) * 100
    })
}
