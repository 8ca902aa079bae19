//! The broker around the coordinator: its log, whose appends fail, and the change of coordinators.

use chronik_coordinator::{Coordinator as _, Effects, GroupCoordinator, Record, Response, WriteId};
use chronik_types::{ErrorCode, Offset};

use super::world::{Sabotage, World};

/// What an append fails with.
const APPEND_ERRORS: [ErrorCode; 3] =
    [ErrorCode::NotEnoughReplicas, ErrorCode::KafkaStorageError, ErrorCode::NotLeaderOrFollower];

/// Whether the record says that a group is no more.
fn is_group_tombstone(record: &Record) -> bool {
    record.value.is_none() && record.key.starts_with(&[0, 2])
}

/// The offset of the next record.
fn end_of(log: &[Record]) -> Offset {
    Offset(i64::try_from(log.len()).expect("a history is short"))
}

impl World {
    pub(super) fn carry_out(&mut self, effects: Effects<Response>) -> Result<(), String> {
        for completion in effects.completions {
            self.answer(completion)?;
        }
        for write in effects.writes {
            let id = write.id;
            if self.faults && self.rng.chance(4) {
                let error = APPEND_ERRORS[self.rng.index(APPEND_ERRORS.len())];
                self.trace.note(format_args!("write {} fails: {error}", id.0));
                let effects = self.coordinator.failed(self.clock.now(), id, error);
                self.carry_out(effects)?;
                continue;
            }
            self.trace.note(format_args!("write {} of {} records", id.0, write.records().len()));
            self.appended.push_back(write);
            if self.sabotage == Some(Sabotage::ReplyBeforeCommit) {
                let effects = self.coordinator.committed(self.clock.now(), id, end_of(&self.log));
                self.carry_out(effects)?;
            }
        }
        Ok(())
    }

    /// Commits the first `count` writes that are appended: all at once, but for those that end a group. What is told of
    /// the group's life before such a write must not be taken for its next.
    pub(super) fn commit(&mut self, count: usize) -> Result<(), String> {
        let mut untold = Vec::new();
        for write in self.appended.drain(..count).collect::<Vec<_>>() {
            let ends_group = write.records().iter().any(is_group_tombstone);
            if ends_group {
                self.tell_committed(std::mem::take(&mut untold))?;
            }
            untold.push((write.id, end_of(&self.log)));
            self.keep(write.records());
            if ends_group {
                self.tell_committed(std::mem::take(&mut untold))?;
            }
        }
        self.tell_committed(untold)
    }

    fn tell_committed(&mut self, writes: Vec<(WriteId, Offset)>) -> Result<(), String> {
        let Some((last, _)) = writes.last() else { return Ok(()) };
        self.trace.note(format_args!("writes up to {} are committed", last.0));
        let mut effects = Effects::default();
        for (id, first_offset) in writes {
            let of_one = self.coordinator.committed(self.clock.now(), id, first_offset);
            effects.writes.extend(of_one.writes);
            effects.completions.extend(of_one.completions);
        }
        self.carry_out(effects)
    }

    /// Commits everything that is appended, and what follows from that.
    pub(super) fn commit_all(&mut self) -> Result<(), String> {
        while !self.appended.is_empty() {
            self.commit(self.appended.len())?;
        }
        Ok(())
    }

    fn keep(&mut self, records: &[Record]) {
        for record in records {
            self.committed.add(record);
            self.log.push(record.clone());
        }
    }

    /// Another coordinator takes over. What was appended survives up to some point, whether it was committed or not.
    /// One that is deposed sends everyone away; one that crashes says nothing, and every connection to it breaks.
    pub(super) fn fail_over(&mut self, crashes: bool) -> Result<(), String> {
        if crashes {
            for client in &mut self.clients {
                if client.awaits().is_some_and(|id| !self.answers.contains_key(&id)) {
                    client.rejoin();
                }
            }
            self.asked.retain(|id, _| self.answers.contains_key(id));
        } else {
            let effects = self.coordinator.unload();
            self.carry_out(effects)?;
        }
        let survives = self.rng.index(self.appended.len() + 1);
        let how = if crashes { "crashes" } else { "is deposed" };
        let appended = self.appended.len();
        self.trace.note(format_args!("the coordinator {how}; {survives} of {appended} writes survive"));
        for write in self.appended.drain(..).take(survives).collect::<Vec<_>>() {
            self.keep(write.records());
        }
        self.appended.clear();
        if self.sabotage == Some(Sabotage::LoseCommittedOffsets) {
            let offset = self.log.iter().rposition(|record| record.key[1] == 1);
            offset.map(|at| self.log.remove(at));
        }
        self.incarnation += 1;
        self.coordinator = self.replayed(&self.log, self.incarnation)?;
        let effects = self.coordinator.loaded(self.clock.now());
        self.carry_out(effects)
    }

    /// The coordinator that `log` makes, not yet serving.
    pub(super) fn replayed(&self, log: &[Record], seed: u64) -> Result<GroupCoordinator, String> {
        // A coordinator that shared its seed with an earlier one would give out the same member ids.
        let mut coordinator = GroupCoordinator::new(self.config.clone(), seed.wrapping_add(1_000_003));
        for (offset, record) in (0..).map(Offset).zip(log) {
            coordinator
                .replay(offset, None, record)
                .map_err(|error| format!("REPLAY: the coordinator wrote what it cannot read: {error}"))?;
        }
        Ok(coordinator)
    }
}
