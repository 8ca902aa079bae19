//! Routes the heartbeats of streams groups, and tracks the creation of their internal topics in the coordinator.

use std::sync::Arc;

use chronik_coordinator::{Effects, InternalTopic, Response};
use chronik_protocol::messages::{StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1};
use chronik_types::Now;

use super::{GroupShard, Groups, reply};
use crate::cluster::Cluster;
use crate::context::RequestContext;
use crate::coordination::coordinator_context;
use crate::timers::Expire;

/// The internal topics that a streams group lacks.
pub(crate) struct MissingTopics {
    pub(crate) group_id: String,
    pub(crate) topics: Arc<[InternalTopic]>,
    shard: Arc<GroupShard>,
}

impl Groups {
    /// Passes a heartbeat to its group's shard. `respond` is called without the shard's lock, unless the client
    /// disconnects first.
    pub(crate) fn streams_heartbeat(
        &self,
        context: RequestContext,
        request: &StreamsGroupHeartbeatRequestV1,
        respond: impl FnOnce(RequestContext, StreamsGroupHeartbeatResponseV1) + Send + 'static,
    ) {
        let cluster = &self.partitions.cluster;
        let (now, connection) = (context.now, context.cancelled_by());
        let caller = coordinator_context(cluster, &context);
        let respond = Box::new(move |response| {
            if let Response::StreamsGroupHeartbeat(response) = response {
                respond(context, *response);
            } else {
                reply::send(context, response);
            }
        });
        let shard = self.shard_of(now, &request.group_id);
        shard.submit(caller.request_id, connection.as_ref(), respond, |coordinator, now| {
            coordinator.streams_group_heartbeat(now, &caller, request)
        });
    }

    /// Returns the internal topics that a group lacked at its last heartbeat.
    pub(crate) fn missing_internal_topics(&self, now: Now, group_id: String) -> MissingTopics {
        let shard = self.shard_of(now, &group_id);
        let topics = shard.read(now, |coordinator| coordinator.missing_internal_topics(&group_id));
        MissingTopics { group_id, topics, shard }
    }
}

impl MissingTopics {
    /// Returns whether the caller may create the topics now. It must then call [`Self::end_creation`].
    pub(crate) fn begin_creation(&self) -> bool {
        let mut may_begin = false;
        self.shard.notify(|coordinator, now| {
            may_begin = coordinator.begin_topic_creation(now, &self.group_id);
            Effects::default()
        });
        may_begin
    }

    /// Reports the result. The group's members see an error in their status. Does not block: the metadata log's thread
    /// calls this, and the timer thread takes the shard's lock.
    pub(crate) fn end_creation(&self, cluster: &Cluster, result: Result<(), String>) {
        let (shard, group_id) = (Arc::clone(&self.shard), self.group_id.clone());
        cluster
            .timers
            .arm(cluster.clock.now().monotonic, Arc::new(CreationResult { shard, group_id, result }));
    }
}

struct CreationResult {
    shard: Arc<GroupShard>,
    group_id: String,
    result: Result<(), String>,
}

impl Expire for CreationResult {
    fn expire(self: Arc<Self>, _now: Now) {
        self.shard.notify(|coordinator, now| {
            coordinator.end_topic_creation(now, &self.group_id, self.result.clone());
            Effects::default()
        });
    }
}
