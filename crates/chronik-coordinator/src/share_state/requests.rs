//! The requests of the share coordinator, each for one share partition (APIs 83 to 87).

use std::borrow::Cow;

use chronik_share::{NO_EPOCH, SharePartitionId, ShareState, StateRequest};
use chronik_types::{ErrorCode, Now};

use super::records::{Change, Stored, Update};
use super::{ShareCoordinator, StateResult};
use crate::runtime::{Effects, RequestId, Waiter};

/// The maximum number of uncommitted writes. A share partition has one at a time, unless replication has stalled.
const PENDING_WRITES_MAX: usize = 20_000;
/// The maximum number of batches in a state, so that its snapshot fits in a record batch. A leader has at most one per
/// record in flight.
const STATE_BATCHES_MAX: usize = 45_000;

impl ShareCoordinator {
    /// Handles one request. The response waits for the partition's uncommitted writes (GROUP-1).
    pub fn handle(
        &mut self,
        now: Now,
        request_id: RequestId,
        id: &SharePartitionId,
        request: &StateRequest,
    ) -> Effects<StateResult> {
        let mut fx = Effects::default();
        let (response, write) = match self.decide(now, id, request) {
            Ok((state, Some(change))) => (Ok(state), Some(self.write(now, id.clone(), change, &mut fx))),
            Ok((state, None)) => {
                (Ok(state), self.uncommitted.get(id).and_then(|writes| writes.last().copied()))
            }
            Err(error) => (Err(error), None),
        };
        self.env(now, &mut fx).reply_after(write, Waiter { request_id, api_version: 0 }, response);
        fx
    }

    pub(super) fn check_writing(&self) -> Result<(), ErrorCode> {
        self.phase.check_serving()?;
        if self.writes.pending.len() < PENDING_WRITES_MAX {
            Ok(())
        } else {
            Err(ErrorCode::CoordinatorNotAvailable)
        }
    }

    /// A partition's state once its uncommitted writes are committed.
    pub(super) fn latest(&self, id: &SharePartitionId) -> Option<Cow<'_, Stored>> {
        let mut latest = self.states.get(id).map(|(stored, _)| Cow::Borrowed(stored));
        let writes = self.uncommitted.get(id).into_iter().flatten();
        for pending in writes.filter_map(|write| self.writes.pending.get(write)) {
            match &pending.changes.1 {
                Change::Snapshot(stored) => latest = Some(Cow::Borrowed(stored)),
                Change::Update(update) => {
                    if let Some(stored) = &mut latest {
                        stored.to_mut().update(&update.state);
                    }
                }
                Change::Delete => latest = None,
            }
        }
        latest
    }

    /// Returns the response to a request, and the change to write.
    fn decide(
        &self,
        now: Now,
        id: &SharePartitionId,
        request: &StateRequest,
    ) -> Result<(ShareState, Option<Change>), ErrorCode> {
        self.check_writing()?;
        let epochs = match request {
            StateRequest::Initialize { state_epoch: epoch, .. }
            | StateRequest::Read { leader_epoch: epoch } => [*epoch; 2],
            StateRequest::Write(state) | StateRequest::WriteAfterRead(state) => {
                [state.state_epoch, state.leader_epoch]
            }
            StateRequest::Truncate { state_epoch, leader_epoch, .. } => [*state_epoch, *leader_epoch],
            StateRequest::Delete | StateRequest::Summarize => [0; 2],
        };
        if id.index < 0 || epochs.iter().any(|epoch| *epoch < 0) {
            return Err(ErrorCode::InvalidRequest);
        }
        let latest = self.latest(id);
        let check_leader = |leader_epoch| {
            let stored = latest.as_deref().ok_or(ErrorCode::InvalidRequest)?;
            if leader_epoch < stored.state.leader_epoch {
                Err(ErrorCode::FencedLeaderEpoch)
            } else {
                Ok(stored)
            }
        };
        let mut response = ShareState::default();
        let change = match request {
            &StateRequest::Initialize { state_epoch, start_offset } => {
                let before = latest.as_deref();
                if before.is_some_and(|stored| state_epoch < stored.state.state_epoch) {
                    return Err(ErrorCode::FencedStateEpoch);
                }
                // A delayed duplicate must not discard what was consumed since the first request. A reset has a new epoch.
                let is_duplicate = before.is_some_and(|stored| {
                    stored.state.state_epoch == state_epoch
                        && start_offset <= stored.state.start_offset.min(0)
                });
                (!is_duplicate).then(|| {
                    let mut initial = Stored::initial(now, before, state_epoch, start_offset);
                    // A reset refers to the current log, so an earlier loss of records must not truncate it.
                    if initial.state.leader_epoch != NO_EPOCH {
                        let current = self.config.catalog.leader_epoch(id.topic_id, id.index);
                        initial.state.leader_epoch = initial.state.leader_epoch.max(current);
                    }
                    Change::Snapshot(initial)
                })
            }
            &StateRequest::Read { leader_epoch } => {
                let stored = check_leader(leader_epoch)?;
                response = stored.state.clone();
                let claim = ShareState { leader_epoch, ..stored.state.summary() };
                (stored.state.leader_epoch < leader_epoch).then(|| self.update(now, stored, claim))
            }
            StateRequest::Write(state) | StateRequest::WriteAfterRead(state) => {
                let stored = check_leader(state.leader_epoch)?;
                let is_unread = matches!(request, StateRequest::WriteAfterRead(_))
                    && stored.state.leader_epoch < state.leader_epoch;
                if state.state_epoch < stored.state.state_epoch || is_unread {
                    return Err(ErrorCode::FencedStateEpoch);
                } else if STATE_BATCHES_MAX < stored.state.batches.len() + state.batches.len() {
                    return Err(ErrorCode::InvalidRequest);
                }
                // A delayed write must not lower the start offset, or finished records would be delivered again.
                let (start_offset, complete_count) = (state.start_offset, state.complete_count)
                    .max((stored.state.start_offset, stored.state.complete_count));
                let leader_epoch = stored.state.leader_epoch;
                Some(self.update(
                    now,
                    stored,
                    ShareState { leader_epoch, start_offset, complete_count, ..state.clone() },
                ))
            }
            &StateRequest::Truncate { state_epoch, leader_epoch, end_offset } => {
                let mut next =
                    latest.as_deref().filter(|_| 0 <= end_offset).ok_or(ErrorCode::InvalidRequest)?.clone();
                let is_current =
                    (next.state.state_epoch, next.state.leader_epoch) == (state_epoch, leader_epoch);
                next.state.truncate_to(end_offset);
                is_current.then(|| Change::Snapshot(next.into_next_snapshot(now)))
            }
            StateRequest::Delete => latest.is_some().then_some(Change::Delete),
            StateRequest::Summarize => {
                response =
                    latest.as_deref().map_or(ShareState::UNINITIALIZED, |stored| stored.state.summary());
                None
            }
        };
        match self.config.catalog.topic_by_id(id.topic_id) {
            Some((_, partition_count)) if id.index < partition_count => Ok((response, change)),
            Some(_) | None => Err(ErrorCode::UnknownTopicOrPartition),
        }
    }

    /// The record for an update: the update itself, or a snapshot that includes it.
    fn update(&self, now: Now, stored: &Stored, state: ShareState) -> Change {
        if stored.update_count < self.config.share_coordinator_snapshot_update_records_per_snapshot {
            return Change::Update(Update { snapshot_epoch: stored.snapshot_epoch, state });
        }
        let mut next = stored.clone();
        next.update(&state);
        Change::Snapshot(next.into_next_snapshot(now))
    }
}
