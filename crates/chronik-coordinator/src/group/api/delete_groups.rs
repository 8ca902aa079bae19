//! `DeleteGroups` (42), versions 0–3: deletes empty groups and all of their offsets.
//!
//! A request may name groups of several shards; the broker splits it and merges the responses.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::delete_groups_response_v3::DeletableGroupResult;
use chronik_types::{ErrorCode, Now};

use crate::group::classic::State;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::Rejection;
use crate::group::offsets::{OffsetKey, Value};
use crate::group::response::Response;
use crate::group::share::ShareGroup;
use crate::runtime::{BATCH_BYTES_MAX, RequestContext, Waiter, WriteId};

impl GroupCoordinator {
    /// Handles this shard's part of a `DeleteGroups`. The state of share groups is deleted first.
    pub fn delete_groups(&mut self, now: Now, context: &RequestContext, group_ids: &[String]) -> Effects {
        let mut fx = Effects::default();
        if !self.park_group_deletion(now, context.waiter(), group_ids, &mut fx) {
            self.delete_group_records(now, context.waiter(), group_ids, &mut fx);
        }
        fx
    }

    /// Deletes the groups that are empty and have no share state, and responds.
    pub(crate) fn delete_group_records(
        &mut self,
        now: Now,
        waiter: Waiter,
        group_ids: &[String],
        fx: &mut Effects,
    ) {
        let mut seen: BTreeSet<&str> = BTreeSet::new();
        let mut results = Vec::with_capacity(group_ids.len());
        let mut deleted: Vec<Arc<str>> = Vec::new();
        for id in group_ids.iter().filter(|id| seen.insert(id)) {
            let mut result = DeletableGroupResult { group_id: id.clone(), ..Default::default() };
            match self.check_delete(id) {
                Ok(id) => deleted.push(id),
                Err(Rejection(error, message)) => {
                    (result.error_code, result.error_message) = (error.code(), message);
                }
            }
            results.push(result);
        }
        let offsets: Vec<OffsetKey> = deleted.iter().flat_map(|id| self.offset_keys(id)).collect();
        if !deleted.is_empty() {
            tracing::info!(groups = ?deleted, offsets = offsets.len(), "deleting groups");
        }
        let write = self.write_tombstones(now, offsets, deleted, BATCH_BYTES_MAX, fx);
        env!(self, now, *fx).reply_after(write, waiter, Response::DeleteGroups(results));
    }

    fn check_delete(&self, id: &str) -> Result<Arc<str>, Rejection> {
        self.check_writing()?;
        let Some(group) = self.modern.get(id) else {
            let group = self.groups.get(id).ok_or(ErrorCode::GroupIdNotFound)?;
            return if group.is(State::Empty) {
                Ok(Arc::clone(&group.id))
            } else {
                Err(ErrorCode::NonEmptyGroup.into())
            };
        };
        if !group.is_empty() {
            Err(ErrorCode::NonEmptyGroup.into())
        } else if self.modern.share.get(id).is_some_and(ShareGroup::has_state) {
            let message = "The share coordinators have not deleted the group's state yet. Try again.";
            Err(Rejection::new(ErrorCode::CoordinatorNotAvailable, message))
        } else if self.has_uncommitted_changes(id) {
            // The log may still have members, which the group's tombstones would not delete.
            Err(ErrorCode::CoordinatorLoadInProgress.into())
        } else {
            Ok(Arc::clone(group.id()))
        }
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
