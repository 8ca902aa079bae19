//! The groups that this broker coordinates, in the partitions of `__consumer_offsets` that it leads.
//!
//! The rules of groups are those of [`GroupCoordinator`], and `coordination` runs it; here the requests and their answers
//! find the way to it and back.

mod reply;

use std::sync::Arc;

use chronik_coordinator::{
    Effects, GroupConfig, GroupCoordinator, GroupStats, RequestContext as GroupContext, RequestId, Response,
    Topics,
};
use chronik_log::AppendOrigin;
use chronik_metadata::{Delta, MetadataImage};
use chronik_security::{Operation, Resource};
use chronik_types::{ErrorCode, LeaderEpoch, Now, PartitionIndex, TopicId};

use crate::authorization::Permissions;
use crate::context::RequestContext;
use crate::coordination::{NoActions, ResponseCallback, Shard, Shards, coordinator_context};
use crate::partition::{MarkerDone, TransactionEnd};
use crate::partitions::Partitions;

/// The groups that this broker coordinates.
pub struct Groups {
    partitions: Arc<Partitions>,
    /// Those of `__consumer_offsets`.
    shards: Shards<GroupCoordinator>,
}

/// One partition of `__consumer_offsets` that this broker leads.
pub(crate) type GroupShard = Shard<GroupCoordinator>;

/// The metadata image, as the coordinator asks it.
pub(crate) struct ImageTopics(pub(crate) Arc<MetadataImage>);

impl Topics for ImageTopics {
    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        self.0.topic_by_id(id).map(|topic| Arc::clone(&topic.name))
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.0.topic(name).map(|topic| topic.id)
    }

    fn partition_count(&self, name: &str) -> i32 {
        let count = self.0.topic(name).map_or(0, |topic| topic.partitions().count());
        i32::try_from(count).unwrap_or(i32::MAX)
    }
}

/// The metadata image for a client that may not do this to every topic.
pub(crate) struct AllowedTopics<'a> {
    pub(crate) topics: ImageTopics,
    pub(crate) permissions: Permissions<'a>,
    pub(crate) operation: Operation,
    /// Whether the client has named topics, and hears of those that it may not have. Otherwise they are left out.
    pub(crate) are_named: bool,
}

impl Topics for AllowedTopics<'_> {
    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        self.topics.name_of(id)
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.topics.id_of(name)
    }

    fn is_allowed(&self, name: &str) -> bool {
        let topic = Resource::topic(name);
        if self.are_named {
            self.permissions.authorize(self.operation, topic)
        } else {
            self.permissions.is_visible(self.operation, topic)
        }
    }

    fn partition_count(&self, name: &str) -> i32 {
        self.topics.partition_count(name)
    }
}

impl Groups {
    /// No groups, with the settings that the broker has started with.
    pub(crate) fn new(partitions: &Arc<Partitions>, config: GroupConfig) -> Self {
        Self {
            partitions: Arc::clone(partitions),
            shards: Shards::new(Arc::downgrade(partitions), config, Arc::new(NoActions)),
        }
    }

    /// Records the topics that an entry deletes, so that their offsets are deleted. Called on the Raft thread.
    pub(crate) fn record_deletions(&self, image: &MetadataImage, delta: &Delta) {
        self.shards.record_deletions(&self.partitions.cluster, image, delta);
    }

    /// Follows a change of the image.
    pub(crate) fn apply(&self, delta: &Delta) {
        self.shards.apply(&self.partitions, delta);
    }

    /// Sends away the members of groups that another broker may coordinate by now, since this one has no contact with the
    /// cluster.
    pub(crate) fn on_lease_lost(&self, now: Now) {
        self.shards.on_lease_lost(now, &self.partitions.cluster.metadata.image());
    }

    /// Hurries the load of a group's shard, which has not begun, as a request does; `interleaved` happens in the middle of that.
    #[cfg(test)]
    pub(crate) fn prioritize_around(&self, group_id: &str, interleaved: impl FnOnce()) {
        self.shards.prioritize_around(&self.partitions, group_id, interleaved);
    }

    /// What the coordinator asks of the image as it is now.
    pub(crate) fn topics(&self) -> ImageTopics {
        ImageTopics(self.partitions.cluster.metadata.image())
    }

    /// The shard of a group. Where this broker does not coordinate the group it is one that refuses
    /// everything with `NOT_COORDINATOR`, in the form of each request.
    pub(crate) fn shard_of(&self, now: Now, group_id: &str) -> Arc<GroupShard> {
        self.shards.coordinating(&self.partitions, now, group_id)
    }

    /// Every shard of groups that this broker leads, loaded or not.
    pub(crate) fn shards_led(&self, now: Now) -> Vec<Arc<GroupShard>> {
        self.shards.all_led(&self.partitions, now)
    }

    /// Whether another broker may coordinate groups by now that this one has coordinated: this one has no contact with the
    /// cluster.
    pub(crate) fn may_be_coordinated_elsewhere(&self) -> bool {
        Shards::<GroupCoordinator>::may_be_deposed(&self.partitions)
    }

    /// Whether another broker may take over the groups of a partition that this one leads without any client's noticing. Where
    /// the shard is in use the answer is no, and the controller asks again: it must not wait for the shard's disk.
    pub(crate) fn are_stable(&self, now: Now, topic_id: TopicId, index: PartitionIndex) -> bool {
        let shard = self.shards.get(topic_id, index);
        shard
            .and_then(|shard| shard.try_read(now, |coordinator| coordinator.is_at_rest(now)))
            .unwrap_or(false)
    }

    /// Begins to load every shard of groups that this broker leads, so that members' sessions and the retention of offsets run
    /// from its start and not from the first request. The loads go on with the timers.
    pub fn load(&self, now: Now) {
        let shard_count = self.shards_led(now).len();
        tracing::debug!(shard_count, "coordinating groups");
    }

    /// Changes the settings of groups, for those that there are and those to come. A session that has begun keeps
    /// its timeout; everything else counts from now on.
    pub fn set_config(&self, now: Now, config: &GroupConfig) {
        self.shards.set_config(now, config);
    }

    /// The settings of groups that are in force.
    pub fn config(&self) -> GroupConfig {
        self.shards.config()
    }

    /// The groups that this broker coordinates, shard by shard and in the order of their ids within each. Partitions without a
    /// shard are left alone.
    pub fn stats(&self) -> Vec<GroupStats> {
        let now = self.partitions.cluster.clock.now();
        self.shards.all().iter().flat_map(|shard| shard.read(now, GroupCoordinator::group_stats)).collect()
    }

    /// Hands a request to its group's shard. The answer comes at once or later, in the form of the request's
    /// version; it is dropped if the client goes first.
    pub(crate) fn run(
        &self,
        context: RequestContext,
        group_id: &str,
        run: impl FnOnce(&mut GroupCoordinator, Now, &GroupContext) -> Effects<Response>,
    ) {
        self.run_as(context, AppendOrigin::Coordinator, group_id, run);
    }

    /// The same for a request that writes in the transaction of a producer: what it writes is appended as `origin`.
    pub(crate) fn run_as(
        &self,
        context: RequestContext,
        origin: AppendOrigin,
        group_id: &str,
        run: impl FnOnce(&mut GroupCoordinator, Now, &GroupContext) -> Effects<Response>,
    ) {
        let shard = self.shard_of(context.now, group_id);
        let caller = coordinator_context(&self.partitions.cluster, &context);
        let (now, connection) = (context.now, Arc::clone(&context.connection));
        let respond: ResponseCallback<Response> = Box::new(move |response| reply::send(context, response));
        shard.submit_as(now, origin, caller.request_id, Some(&connection), respond, |coordinator| {
            // The request may have waited for the shard while that waited for its disk, and is heard only now.
            run(coordinator, self.partitions.cluster.clock.now(), &caller)
        });
    }

    /// Ends a transaction in a partition of `__consumer_offsets`: the offsets in it are committed, or go. `done` hears what a leader
    /// of any other partition would say.
    pub(crate) fn end_transaction(
        &self,
        now: Now,
        index: PartitionIndex,
        only_in: Option<LeaderEpoch>,
        end: TransactionEnd,
        done: MarkerDone,
    ) {
        let shard = match self.shards.of_partition(&self.partitions, now, index) {
            Ok(shard) if only_in.is_none_or(|epoch| epoch == shard.leader_epoch()) => shard,
            Ok(_) | Err(ErrorCode::NotCoordinator) => {
                done(now, ErrorCode::NotLeaderOrFollower);
                return;
            }
            Err(error) => {
                done(now, error);
                return;
            }
        };
        let cluster = Arc::clone(&self.partitions.cluster);
        let request_id = RequestId(cluster.next_parked_id());
        let respond = Box::new(move |response| {
            let Response::Ended(code) = response else { return };
            let is_elsewhere = matches!(
                code,
                ErrorCode::CoordinatorLoadInProgress
                    | ErrorCode::CoordinatorNotAvailable
                    | ErrorCode::NotCoordinator
            );
            let code = if is_elsewhere {
                ErrorCode::NotLeaderOrFollower
            } else if code == ErrorCode::DuplicateSequenceNumber {
                // It has ended already.
                ErrorCode::None
            } else {
                code
            };
            done(cluster.clock.now(), code);
        });
        shard.submit_as(now, end.origin, request_id, None, respond, |coordinator| {
            coordinator.end_transaction(now, request_id, end.producer, end.marker)
        });
    }
}
