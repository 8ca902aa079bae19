//! `DeleteGroups` (42), versions 0–2: deletes empty groups and all of their offsets.
//!
//! A request may name groups of several shards; the broker splits it and merges the responses.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::delete_groups_response::DeletableGroupResult;
use chronik_types::{ErrorCode, Now};

use crate::group::classic::State;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::offsets::{OffsetKey, Value};
use crate::group::response::Response;
use crate::runtime::{BATCH_BYTES_MAX, RequestContext, WriteId};

impl GroupCoordinator {
    /// Handles this shard's part of a `DeleteGroups`.
    pub fn delete_groups(&mut self, now: Now, context: &RequestContext, group_ids: &[String]) -> Effects {
        let mut fx = Effects::default();
        let mut seen: BTreeSet<&str> = BTreeSet::new();
        let mut results = Vec::with_capacity(group_ids.len());
        let mut deleted: Vec<Arc<str>> = Vec::new();
        for id in group_ids.iter().filter(|id| seen.insert(id)) {
            let error = match self.check_delete(id) {
                Ok(id) => {
                    deleted.push(id);
                    ErrorCode::None
                }
                Err(error) => error,
            };
            results.push(DeletableGroupResult { group_id: id.clone(), error_code: error.code() });
        }
        let offsets: Vec<OffsetKey> = deleted.iter().flat_map(|id| self.offset_keys(id)).collect();
        if !deleted.is_empty() {
            tracing::info!(groups = ?deleted, offsets = offsets.len(), "deleting groups");
        }
        let write = self.write_tombstones(now, offsets, deleted, BATCH_BYTES_MAX, &mut fx);
        env!(self, now, fx).reply_after(write, context.waiter(), Response::DeleteGroups(results));
        fx
    }

    fn check_delete(&self, id: &str) -> Result<Arc<str>, ErrorCode> {
        self.check_writing()?;
        if let Some(group) = self.consumer_groups.get(id) {
            return match group.is_empty() {
                false => Err(ErrorCode::NonEmptyGroup),
                // The log may still have members, which the group's tombstones would not delete.
                true if self.has_uncommitted_changes(id) => Err(ErrorCode::CoordinatorLoadInProgress),
                true => Ok(Arc::clone(&group.id)),
            };
        }
        let group = self.groups.get(id).ok_or(ErrorCode::GroupIdNotFound)?;
        if group.is(State::Empty) { Ok(Arc::clone(&group.id)) } else { Err(ErrorCode::NonEmptyGroup) }
    }

    /// The keys of all offsets of the group, including uncommitted ones.
    pub(crate) fn offset_keys(&self, id: &Arc<str>) -> Vec<OffsetKey> {
        let slots = self.offsets.of_group(id);
        slots
            .map(|(topic, partition, ..)| OffsetKey {
                group: Arc::clone(id),
                topic: Arc::clone(topic),
                partition,
            })
            .collect()
    }

    /// Writes tombstones for offsets and then for groups. Nothing changes until they are committed; a group that is
    /// used again before then survives.
    pub(crate) fn write_tombstones(
        &mut self,
        now: Now,
        offsets: Vec<OffsetKey>,
        groups: Vec<Arc<str>>,
        batch_bytes_max: usize,
        fx: &mut Effects,
    ) -> Option<WriteId> {
        self.write_offsets(
            now,
            None,
            offsets.into_iter().map(|key| (key, Value::Plain(None))),
            groups,
            batch_bytes_max,
            fx,
        )
    }
}
