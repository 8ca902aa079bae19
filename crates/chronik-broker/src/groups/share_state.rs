//! Carries out a group coordinator's changes to the state of share partitions.

use std::sync::Arc;

use chronik_coordinator::{GroupCoordinator, StateChange};
use chronik_types::{ErrorCode, Now};

use super::GroupShard;
use crate::coordination::ActionRunner;
use crate::share_state::ShareStates;

/// Sends the changes to the share coordinators.
pub(super) struct StateChanger(pub(super) Arc<ShareStates>);

impl ActionRunner<GroupCoordinator> for StateChanger {
    fn run(&self, now: Now, shard: &Arc<GroupShard>, change: StateChange) {
        let shard = Arc::clone(shard);
        self.0.call_all(now, change.requests.clone(), move |_, results| {
            let errors: Vec<_> =
                results.into_iter().map(|result| result.err().unwrap_or(ErrorCode::None)).collect();
            shard.notify(|coordinator, now| coordinator.share_state_changed(now, &change, &errors));
        });
    }
}
