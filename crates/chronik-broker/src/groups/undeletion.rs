//! The group coordinator's part in the deletion and the undeletion of a topic.

use std::sync::Arc;

use chronik_coordinator::{CopiedOffset, RequestContext, RequestId, Response};
use chronik_types::{ErrorCode, Now, PartitionIndex};

use super::{GroupShard, Groups};

impl Groups {
    /// The shard of a partition of `__consumer_offsets`, if this broker leads it.
    pub(crate) fn shard_at(&self, now: Now, index: PartitionIndex) -> Option<Arc<GroupShard>> {
        self.shards.of_partition(&self.partitions, now, index).ok()
    }

    /// Stores a group's offsets in an undeleted topic.
    pub(crate) fn restore_offsets(
        &self,
        now: Now,
        (group_id, is_share): (&str, bool),
        offsets: Vec<CopiedOffset>,
        done: impl FnOnce(ErrorCode) + Send + 'static,
    ) {
        let request_id = RequestId(self.partitions.cluster.next_parked_id());
        let (client_id, client_host) = Default::default();
        let caller = RequestContext { request_id, api_version: 0, client_id, client_host, connection: 0 };
        let respond =
            Box::new(move |response| done(error_of(&response).unwrap_or(ErrorCode::UnknownServerError)));
        let shard = self.shards.coordinating(&self.partitions, now, group_id);
        shard.submit(request_id, None, respond, |coordinator, now| {
            if is_share {
                coordinator.restore_share_offsets(now, &caller, group_id, &offsets)
            } else {
                coordinator.restore_offsets(now, &caller, group_id, offsets)
            }
        });
    }
}

fn error_of(response: &Response) -> Option<ErrorCode> {
    if let Response::AlterShareGroupOffsets(response) = response {
        return ErrorCode::from_code(response.error_code);
    }
    let Response::OffsetCommit(response) = response else { return None };
    ErrorCode::from_code(response.topics.first()?.partitions.first()?.error_code)
}
