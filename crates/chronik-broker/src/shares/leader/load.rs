//! Reads a share partition's stored state.
//!
//! If the partition has lost records, new ones reuse their offsets, and must not count as finished. The state is
//! therefore first truncated at the end of its leader epoch, like a follower's log. Reading it replaces that epoch.

use std::sync::Arc;

use chronik_coordinator::StateResult;
use chronik_share::{NO_START_OFFSET, ShareState, StateRequest};
use chronik_types::{ErrorCode, LeaderEpoch, Now};

use super::ShareLeader;
use crate::shares::Shares;

impl ShareLeader {
    pub(super) fn load(self: &Arc<Self>, now: Now, shares: &Shares) {
        let cluster = &shares.partitions.cluster;
        let image = cluster.metadata.image();
        let first_epoch = image.topic_by_id(self.id.topic_id).map(|topic| topic.first_leader_epoch());
        let Some((first_epoch, loss_epoch)) =
            first_epoch.zip(cluster.loss_epoch(&image, self.partition.key()))
        else {
            return self.read_state(now);
        };
        self.call(now, StateRequest::Summarize, move |leader, now, result| match result {
            Ok(stored) => leader.truncate_state(now, &stored, first_epoch, loss_epoch),
            Err(error) => leader.failed(now, error),
        });
    }

    fn truncate_state(
        self: &Arc<Self>,
        now: Now,
        stored: &ShareState,
        first_epoch: LeaderEpoch,
        loss_epoch: LeaderEpoch,
    ) {
        let &ShareState { state_epoch, leader_epoch, start_offset, .. } = stored;
        let precedes_loss = start_offset != NO_START_OFFSET && (0..loss_epoch.get()).contains(&leader_epoch);
        // A state that no leader has read has epoch 0, also in a recreated topic.
        let end = self.partition.log().end_offset_for_epoch(LeaderEpoch(leader_epoch).max(first_epoch));
        let Some(end) = end.filter(|_| precedes_loss) else { return self.read_state(now) };
        // A deposed leader may have truncated its log.
        if self.retire_if_deposed(now).is_err() {
            return;
        }
        let request = StateRequest::Truncate { state_epoch, leader_epoch, end_offset: end.end_offset.get() };
        self.call(now, request, |leader, now, result| match result {
            // A coordinator of an earlier release cannot truncate.
            Ok(_) | Err(ErrorCode::InvalidRequest) => leader.read_state(now),
            Err(error) => leader.failed(now, error),
        });
    }

    fn read_state(self: &Arc<Self>, now: Now) {
        self.call(now, StateRequest::Read { leader_epoch: self.leader_epoch.get() }, Self::loaded);
    }

    /// Sends a request to the share partition's coordinator.
    pub(super) fn call(
        self: &Arc<Self>,
        now: Now,
        request: StateRequest,
        done: impl FnOnce(&Arc<Self>, Now, StateResult) + Send + 'static,
    ) {
        let Some(shares) = self.shares.upgrade() else { return };
        let leader = Arc::clone(self);
        shares.states.call(now, self.id.clone(), request, move |now, result| done(&leader, now, result));
    }
}
