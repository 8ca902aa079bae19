//! The offsets of groups before and after a restore.

use crate::cluster::checkers::Rule;
use crate::cluster::direct::{VERSION, commit};
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::world::World;

/// The chance of a commit at each periodic check.
const COMMIT_PERCENT: u64 = 25;

impl World {
    /// Commits for a group that is ahead of the uploads, or for one that deletions overtake, if a restore will follow.
    pub(in crate::cluster) fn commit_positions(&mut self) {
        let is_restored = self.plan.remote.as_ref().is_some_and(|remote| remote.disaster.is_some());
        if !is_restored || !self.network.is_faulty || !self.rng.chance(COMMIT_PERCENT) {
            return;
        }
        let (group, divisor) = [("fast", 1), ("slow", 3)][self.rng.index(2)];
        let offsets = self.random_offsets().into_iter().filter(|((name, _), _)| name.starts_with('t'));
        let offsets = offsets.map(|(partition, offset)| (partition, offset / divisor)).collect();
        let coordinator = self.coordinator();
        self.submit(coordinator, VERSION, &commit(group, &offsets));
    }

    /// Checks the offsets of the lost cluster's groups, none of which has committed since the restore.
    pub(in crate::cluster) fn check_restored_offsets(&mut self) {
        for group in self.checkers.restorable_groups() {
            let mut offsets = match self.committed_offsets(&group) {
                Ok(offsets) => offsets,
                Err(cause) => {
                    return self.checkers.report(Rule::RestoredOffsets, format!("group {group}: {cause}"));
                }
            };
            match self.bug {
                Some(PlantedBug::AdvanceRestoredOffsets) => {
                    for offset in offsets.values_mut() {
                        *offset += 1;
                    }
                }
                Some(PlantedBug::ForgetRestoredGroups) => offsets.clear(),
                _ => {}
            }
            self.counts.restored_offsets += offsets.len() as u64;
            self.checkers.restored_offsets(&group, &offsets);
        }
    }
}
