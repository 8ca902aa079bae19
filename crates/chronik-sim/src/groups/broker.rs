//! Commits the group coordinator's writes in batches, as a broker does.

use chronik_coordinator::{Coordinator as _, Effects, Record, WriteId};
use chronik_types::Offset;

use super::world::World;
use crate::harness::Simulation as _;

/// Whether the record deletes a group.
fn is_group_tombstone(record: &Record) -> bool {
    record.value.is_none() && record.key.starts_with(&[0, 2])
}

impl World {
    /// Commits the first `count` appended writes together. A write that deletes a group is committed on its own, so
    /// that the checkers do not attribute earlier responses to a later group with the same id.
    pub(super) fn commit_writes(&mut self, count: usize) -> Result<(), String> {
        let mut unreported = Vec::new();
        for write in self.harness.appended.drain(..count).collect::<Vec<_>>() {
            let deletes_group = write.records().iter().any(is_group_tombstone);
            if deletes_group {
                self.report_committed(std::mem::take(&mut unreported))?;
            }
            unreported.push((write.id, self.harness.end_offset()));
            self.persist(&write)?;
            if deletes_group {
                self.report_committed(std::mem::take(&mut unreported))?;
            }
        }
        self.report_committed(unreported)
    }

    fn report_committed(&mut self, writes: Vec<(WriteId, Offset)>) -> Result<(), String> {
        let Some((last, _)) = writes.last() else { return Ok(()) };
        self.harness.trace.record(format_args!("writes up to {} are committed", last.0));
        let mut effects = Effects::default();
        for (id, first_offset) in writes {
            let of_one = self.harness.coordinator.committed(self.harness.clock.now(), id, first_offset);
            effects.writes.extend(of_one.writes);
            effects.completions.extend(of_one.completions);
        }
        self.apply_effects(effects)
    }
}
