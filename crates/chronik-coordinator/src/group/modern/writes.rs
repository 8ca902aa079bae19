//! Writes the changed records of consumer groups, share groups and streams groups (ADR 48).
//!
//! A request changes the group in memory, and its response waits for the group's last write (GROUP-1). A failed write
//! is not undone. Its keys are written again from the current state, and later responses wait for that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::{ErrorCode, Now};

use super::GroupType;
use super::key::{Key, TypedKey};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Changes, Effects};
use crate::group::timers::Timer;
use crate::runtime::{BATCH_BYTES_MAX, Record, WriteId, append_error};

/// The delay before the keys of a failed write are written again, unless a request does so first.
const RETRY_MS: u64 = 1_000;
/// A write repeats the keys of pending writes only up to this count, so that a burst of joins costs linear time.
const REPEATED_KEYS_MAX: usize = 64;

/// The writes of one group that are not committed yet. They outlive a group that becomes a classic one.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupWrites {
    /// The keys of failed writes and of conversions.
    pub(crate) unwritten: BTreeSet<TypedKey>,
    /// The keys of each pending write, unless a later one repeats them.
    pending: BTreeMap<WriteId, Vec<TypedKey>>,
    /// Whether a failure was logged since the last commit.
    is_failing: bool,
}

impl GroupCoordinator {
    /// Writes a group's changed records. Returns the write that a response about the group must wait for, if any.
    pub(crate) fn write_changes(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) -> Option<WriteId> {
        let has_classic_key = |writes: &GroupWrites| writes.unwritten.iter().any(|key| key.1 == Key::Classic);
        if self.group_writes.get(id).is_some_and(has_classic_key)
            && self.groups.get(id).is_some_and(|classic| classic.current_record().is_none())
        {
            // The tombstones of a downgrade alone would leave the log without the members.
            self.timers.schedule(Timer::Rewrite { group: Arc::clone(id) }, now.monotonic.plus_ms(RETRY_MS));
        } else {
            let keys = self.take_changed_keys(id);
            if keys.iter().any(|key| key.1 == Key::Epoch) {
                self.track_subscriptions(now, id);
            }
            let mut records: Vec<(TypedKey, Record)> = keys
                .into_iter()
                .filter_map(|key| self.record_of(id, &key).map(|record| (key, record)))
                .collect();
            records.sort_by_key(|(key, record)| record.value.as_ref().map(|_| key.1.value_order()));
            for (keys, batch) in batches(records) {
                let changes = Changes { modern_group: Some(Arc::clone(id)), ..Changes::default() };
                let write = env!(self, now, *fx).write(batch, changes);
                self.group_writes.entry(Arc::clone(id)).or_default().pending.insert(write, keys);
            }
        }
        let writes = self.group_writes.get(id)?;
        let last = writes.pending.keys().next_back().copied();
        if last.is_none() && writes.unwritten.is_empty() {
            self.group_writes.remove(id);
        }
        last
    }

    /// Takes the keys for a group's next write.
    fn take_changed_keys(&mut self, id: &str) -> BTreeSet<TypedKey> {
        let mut writes = self.group_writes.get_mut(id);
        let mut keys = writes.as_mut().map_or_default(|writes| std::mem::take(&mut writes.unwritten));
        if let Some(group) = self.modern.get_mut(id)
            && !(keys.is_empty() && group.unwritten().keys.is_empty())
        {
            let mut changed = std::mem::take(&mut group.unwritten_mut().keys);
            if group.unwritten_mut().tombstone_write.take().is_some() {
                // These records follow the group's tombstones in the log.
                changed.append(&mut group.keys());
            }
            keys.extend(changed.into_iter().map(|key| TypedKey(group.group_type(), key)));
            group.update_usage(&self.config.limits);
        }
        if !keys.is_empty()
            && let Some(writes) = writes
            && writes.pending.values().flatten().nth(REPEATED_KEYS_MAX).is_none()
        {
            // A pending write may still fail, and the log should not have this one without its changes.
            keys.extend(writes.pending.values_mut().flat_map(std::mem::take));
        }
        keys
    }

    /// The record that stores the current state of a key. `None` if a classic group writes its own.
    fn record_of(&self, id: &str, key: &TypedKey) -> Option<Record> {
        if let (Key::Classic, Some(classic)) = (&key.1, self.groups.get(id)) {
            return classic.current_record();
        }
        let value = self.modern.of_type(key.0, id).and_then(|group| group.value_of(&key.1));
        Some(Record { key: key.encode(id), value })
    }

    /// Handles the commit of a write of [`Self::write_changes`].
    pub(crate) fn changes_committed(&mut self, id: &Arc<str>, write: WriteId) {
        let Some(writes) = self.group_writes.get_mut(id) else { return };
        writes.pending.remove(&write);
        writes.is_failing = false;
        if writes.pending.is_empty() && writes.unwritten.is_empty() {
            self.group_writes.remove(id);
        }
    }

    /// Handles the failure of a write of [`Self::write_changes`]. The responses that wait for the group's later writes
    /// fail too, because they may show the same changes.
    pub(crate) fn changes_failed(
        &mut self,
        now: Now,
        id: Arc<str>,
        write: WriteId,
        error: ErrorCode,
        fx: &mut Effects,
    ) {
        let writes = self.group_writes.entry(Arc::clone(&id)).or_default();
        if !std::mem::replace(&mut writes.is_failing, true) {
            tracing::warn!(group = %id, %error, "cannot write group metadata; will retry");
        }
        writes.unwritten.extend(writes.pending.remove(&write).unwrap_or_default());
        for later in writes.pending.range(write..).map(|(later, _)| *later).collect::<Vec<_>>() {
            self.fail_responses(now, later, append_error(error), fx);
        }
        self.timers.schedule(Timer::Rewrite { group: id }, now.monotonic.plus_ms(RETRY_MS));
    }

    /// Refuses a request that adds keys, such as a new member's, while the group's writes fail. Those keys would
    /// outlive the member in `unwritten`.
    pub(crate) fn check_adding_keys(&self, id: &str) -> Result<(), ErrorCode> {
        let is_failing = self.group_writes.get(id).is_some_and(|writes| writes.is_failing);
        if is_failing { Err(ErrorCode::CoordinatorNotAvailable) } else { Ok(()) }
    }

    /// Whether the log may lack changes of the group.
    pub(crate) fn has_uncommitted_changes(&self, id: &str) -> bool {
        self.group_writes.contains_key(id)
    }

    /// Whether the log may lack the current value of one of these keys.
    pub(crate) fn is_uncommitted(&self, id: &str, group_type: GroupType, keys: &[Key]) -> bool {
        self.group_writes.get(id).is_some_and(|writes| {
            let mut all = writes.pending.values().flatten().chain(&writes.unwritten);
            all.any(|key| key.0 == group_type && keys.contains(&key.1))
        })
    }
}

/// Splits records into batches of a size that the log accepts, each with its keys.
fn batches(records: Vec<(TypedKey, Record)>) -> Vec<(Vec<TypedKey>, Vec<Record>)> {
    let mut batches: Vec<(Vec<TypedKey>, Vec<Record>)> = Vec::new();
    let mut batch_bytes = 0;
    for (key, record) in records {
        batch_bytes += record.size_bytes();
        if let Some((keys, batch)) = batches.last_mut().filter(|_| batch_bytes <= BATCH_BYTES_MAX) {
            keys.push(key);
            batch.push(record);
        } else {
            batch_bytes = record.size_bytes();
            batches.push((vec![key], vec![record]));
        }
    }
    batches
}
