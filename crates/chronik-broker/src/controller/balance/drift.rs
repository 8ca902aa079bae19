//! Imbalance that grows while no node comes or goes: a disk fills up, or topics come and go until one node leads far more than another.
//!
//! Either is an event once it has lasted while no partition moved. Each event gets one plan, and the time begins anew after it: by the
//! next plan dropped replicas are deleted, and brokers have reported that. A new controller begins the time anew too.

use std::collections::BTreeMap;

use chronik_controller::balance::{Cause, Disk, full_disks};
use chronik_metadata::MetadataImage;
use chronik_types::{MonotonicMs, NodeId};

/// The shortest time between two looks, in milliseconds: each counts all partitions. The controller wakes to ask for disks anyway.
const CHECK_INTERVAL_MS: u64 = 15_000;
/// How long a disk is full until it is relieved, in milliseconds. Retention may make room before.
const FULL_DISK_MS: u64 = 600_000;
/// How long leads are uneven until they are evened out, in milliseconds.
const UNEVEN_LEADERSHIPS_MS: u64 = 300_000;
/// Leads are uneven where two nodes differ by more than this many…
const LEADERSHIP_GAP_MAX: usize = 3;
/// …and by more than this share of the larger count, in percent.
const LEADERSHIP_GAP_PERCENT_MAX: usize = 10;

/// The imbalances that the controller has seen.
#[derive(Debug, Default)]
pub(super) struct Drift {
    next_check: MonotonicMs,
    /// When each will have lasted for long enough.
    due_at: BTreeMap<Cause, MonotonicMs>,
}

impl Drift {
    /// Looks at disks and leads where it is time. True where a plan is to be made, or one that waited is needless now.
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
        // Bytes count only when all brokers have reported.
        let disks: Option<BTreeMap<_, _>> = nodes().map(|node| Some((node, disk_of(node)?))).collect();
        let full = full_disks(&disks.unwrap_or_default());
        let full = full.into_iter().map(|node| (Cause::FullDisk(node), FULL_DISK_MS));
        let uneven =
            are_leaderships_uneven(image, nodes()).then_some((Cause::UnevenLeads, UNEVEN_LEADERSHIPS_MS));
        let due_at = |(cause, ms)| (cause, self.due_at.get(&cause).copied().unwrap_or(now.plus_ms(ms)));
        self.due_at = full.chain(uneven).map(due_at).collect();
        was_due
    }

    /// The imbalances that have lasted for long enough, disks first.
    pub(super) fn due(&self, now: MonotonicMs) -> Vec<Cause> {
        self.due_at.iter().filter(|(_, at)| **at <= now).map(|(cause, _)| *cause).collect()
    }

    /// An imbalance has had its plan.
    pub(super) fn forget(&mut self, cause: Cause) {
        self.due_at.remove(&cause);
    }

    /// Partitions move, so that reports and counts are out of date.
    pub(super) fn forget_all(&mut self) {
        self.due_at.clear();
    }
}

/// By preferred leaders: elections bring the leads there.
fn are_leaderships_uneven(image: &MetadataImage, nodes: impl Iterator<Item = NodeId>) -> bool {
    let mut counts: BTreeMap<NodeId, usize> = nodes.map(|node| (node, 0)).collect();
    if counts.len() < 2 {
        return false;
    }
    for (_, state) in image.topics().flat_map(|topic| topic.partitions()) {
        if let Some(count) = state.target().first().and_then(|node| counts.get_mut(node)) {
            *count += 1;
        }
    }
    counts.values().min().zip(counts.values().max()).is_some_and(|(least, most)| {
        LEADERSHIP_GAP_MAX < most - least && most * LEADERSHIP_GAP_PERCENT_MAX < (most - least) * 100
    })
}
