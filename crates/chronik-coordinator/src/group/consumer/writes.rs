//! Writes the changed records of consumer groups (ADR 48).
//!
//! A request changes the group in memory, and its response waits for the group's last write (GROUP-1). A failed write
//! is not undone. Its keys are written again from the current state, and later responses wait for that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::{ErrorCode, Now};

use super::ConsumerGroup;
use super::records::Key;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::{Changes, Effects};
use crate::group::timers::Timer;
use crate::runtime::{BATCH_BYTES_MAX, Record, WriteId, append_error};

/// The delay before the keys of a failed write are written again, unless a request does so first.
const RETRY_MS: u64 = 1_000;
/// A write repeats the keys of pending writes only up to this count, so that a burst of joins costs linear time.
const REPEATED_KEYS_MAX: usize = 64;

/// The writes of one group that are not committed yet. They outlive a consumer group that becomes a classic one.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupWrites {
    /// The keys of failed writes and of conversions.
    pub(super) unwritten: BTreeSet<Key>,
    /// The keys of each pending write, unless a later one repeats them.
    pending: BTreeMap<WriteId, Vec<Key>>,
    /// Whether a failure was logged since the last commit.
    is_failing: bool,
}

impl GroupCoordinator {
    /// Writes a group's changed records. Returns the write that a response about the group must wait for, if any.
    pub(crate) fn write_changes(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) -> Option<WriteId> {
        let mut keys = self
            .group_writes
            .get_mut(id)
            .map(|writes| std::mem::take(&mut writes.unwritten))
            .unwrap_or_default();
        if keys.contains(&Key::Classic) && self.record_of(id, &Key::Classic).is_none() {
            // The tombstones of a downgrade alone would leave the log without the members.
            self.timers.schedule(Timer::Rewrite { group: Arc::clone(id) }, now.monotonic.plus_ms(RETRY_MS));
            let writes = self.group_writes.entry(Arc::clone(id)).or_default();
            writes.unwritten = keys;
            return writes.pending.keys().next_back().copied();
        }
        if let Some(group) = self.consumer_groups.get_mut(id)
            && !(keys.is_empty() && group.changed.is_empty())
        {
            if group.tombstone_write.take().is_some() {
                // These records follow the group's tombstones in the log.
                keys.append(&mut group.keys());
            }
            keys.append(&mut group.changed);
            group.update_usage(&self.config.limits);
        }
        if !keys.is_empty()
            && let Some(writes) = self.group_writes.get_mut(id)
            && writes.pending.values().flatten().nth(REPEATED_KEYS_MAX).is_none()
        {
            // A pending write may still fail, and the log should not have this one without its changes.
            keys.extend(writes.pending.values_mut().flat_map(std::mem::take));
        }
        let mut records: Vec<(Key, Record)> =
            keys.into_iter().filter_map(|key| self.record_of(id, &key).map(|record| (key, record))).collect();
        records.sort_by_key(|(key, record)| record.value.as_ref().map(|_| key.value_order()));
        let mut records = records.into_iter().peekable();
        while let Some(first) = records.next() {
            let mut batch_bytes = first.1.size_bytes();
            let fits = std::iter::from_fn(|| {
                records.next_if(|(_, record)| {
                    batch_bytes += record.size_bytes();
                    batch_bytes <= BATCH_BYTES_MAX
                })
            });
            let (keys, batch): (Vec<_>, Vec<_>) = std::iter::once(first).chain(fits).unzip();
            let changes = Changes { consumer: Some((Arc::clone(id), keys.clone())), ..Changes::default() };
            let write = env!(self, now, *fx).write(batch, changes);
            self.group_writes.entry(Arc::clone(id)).or_default().pending.insert(write, keys);
        }
        let last = self.group_writes.get(id)?.pending.keys().next_back().copied();
        if last.is_none() {
            self.group_writes.remove(id);
        }
        last
    }

    /// Drops a replayed consumer group for a classic record. If its tombstones are missing from the log, they are
    /// written after the load: compaction would otherwise revive its members in the next upgrade.
    pub(crate) fn supersede_consumer_group(&mut self, id: &Arc<str>) {
        if let Some(group) = self.consumer_groups.remove(id) {
            self.group_writes.entry(Arc::clone(id)).or_default().unwritten.extend(group.deletion_keys());
        }
    }

    /// The record that stores the current state of a key. `None` if a classic group writes its own.
    fn record_of(&self, id: &str, key: &Key) -> Option<Record> {
        if let (Key::Classic, Some(classic)) = (key, self.groups.get(id)) {
            return classic.current_record();
        }
        let value = self.consumer_groups.get(id).and_then(|group| group.value_of(key));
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
        (id, keys): (Arc<str>, Vec<Key>),
        write: WriteId,
        error: ErrorCode,
        fx: &mut Effects,
    ) {
        let writes = self.group_writes.entry(Arc::clone(&id)).or_default();
        if !std::mem::replace(&mut writes.is_failing, true) {
            tracing::warn!(group = %id, %error, "cannot write group metadata; will retry");
        }
        writes.pending.remove(&write);
        writes.unwritten.extend(keys);
        for later in writes.pending.range(write..).map(|(later, _)| *later).collect::<Vec<_>>() {
            self.fail_responses(now, later, append_error(error), fx);
        }
        self.timers.schedule(Timer::Rewrite { group: id }, now.monotonic.plus_ms(RETRY_MS));
    }

    /// Refuses a new member or regex while the group's writes fail, because its keys would outlive it in `unwritten`.
    pub(super) fn check_new_keys(
        &self,
        id: &str,
        member_id: &str,
        regex: Option<&str>,
    ) -> Result<(), ErrorCode> {
        let is_known = |group: &ConsumerGroup| {
            group.members.contains_key(member_id)
                && regex.is_none_or(|regex| regex.is_empty() || group.regexes.0.contains_key(regex))
        };
        let is_failing = self.group_writes.get(id).is_some_and(|writes| writes.is_failing);
        if is_failing && !self.consumer_groups.get(id).is_some_and(is_known) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        Ok(())
    }

    /// Whether the log may lack changes of the group.
    pub(crate) fn has_uncommitted_changes(&self, id: &str) -> bool {
        self.group_writes.contains_key(id)
    }
}
