//! Loads the records of consumer groups, share groups and streams groups.

use std::sync::Arc;

use bytes::Bytes;

use super::GroupType;
use super::key::{Key, TypedKey};
use crate::group::coordinator::GroupCoordinator;
use crate::group::records::ReplayError;

impl GroupCoordinator {
    /// Replays one record. A value replaces a group of another type, whose tombstones compaction may have removed. A
    /// tombstone for something unknown is ignored.
    pub(crate) fn replay_modern(
        &mut self,
        id: &Arc<str>,
        TypedKey(group_type, key): &TypedKey,
        value: Option<&Bytes>,
    ) -> Result<(), ReplayError> {
        let is_obsolete = (*group_type, key) == (GroupType::Consumer, &Key::Topics);
        let exists = self.modern.of_type(*group_type, id).is_some();
        if is_obsolete || !exists && value.is_none() {
            return Ok(());
        } else if !exists {
            self.groups.remove(id);
            self.supersede_modern_group(id);
            self.modern.create(*group_type, id);
        }
        let Some(group) = self.modern.get_mut(id) else { return Ok(()) };
        match value {
            Some(value) => group.replay_value(key, value)?,
            None => group.replay_tombstone(key),
        }
        group.unwritten_mut().keys.clear();
        if *key == Key::Epoch && value.is_none() {
            self.modern.remove(id);
        }
        Ok(())
    }

    /// Drops a group for one of another type, and adds its tombstones to the next write. A load does this if the log lacks
    /// them: compaction would otherwise revive the group's members when the type changes back.
    pub(crate) fn supersede_modern_group(&mut self, id: &Arc<str>) {
        if let Some(group) = self.modern.get(id) {
            self.group_writes.entry(Arc::clone(id)).or_default().unwritten.extend(group.deletion_keys());
            self.modern.remove(id);
        }
    }
}
