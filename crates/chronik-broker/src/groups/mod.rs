//! The group coordinator, for the partitions of `__consumer_offsets` that this broker leads.
//!
//! [`GroupCoordinator`] implements the protocol, and the `coordination` module runs it. This module routes requests to
//! the right shard and sends the responses.

mod catalog;
pub(crate) mod overrides;
pub(crate) mod pattern;
mod protocols;
mod reply;
pub(crate) mod share_settings;
mod share_state;
pub(crate) mod streams;
mod undeletion;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_controller::OFFSETS_TOPIC;
use chronik_coordinator::{
    Effects, FirstGroups, GroupConfig, GroupCoordinator, RebalanceCounts, RequestContext as GroupContext,
    RequestId, Response, SharedCatalog, Topics,
};
use chronik_log::AppendOrigin;
use chronik_metadata::{Delta, MetadataImage};
use chronik_protocol::api::ApiKey;
use chronik_protocol::messages::ConsumerGroupHeartbeatRequest;
use chronik_security::{Operation, Resource};
use chronik_types::{ErrorCode, LeaderEpoch, Now, PartitionIndex, TopicId};

use crate::authorization::Permissions;
use crate::cluster::Cluster;
use crate::connection::ConnectionId;
use crate::context::RequestContext;
use crate::coordination::{ResponseCallback, Shard, Shards, coordinator_context};
use crate::partition::{MarkerDone, TransactionEnd};
use crate::partitions::Partitions;
use crate::share_state::ShareStates;

use catalog::ImageCatalog;
use share_state::StateChanger;

/// The requests that may change a group without the quorum lease (ADR 98).
const LEASELESS_APIS: [ApiKey; 7] = [
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::OffsetCommit,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::StreamsGroupHeartbeat,
];

/// The groups that this broker coordinates.
pub struct Groups {
    partitions: Arc<Partitions>,
    /// The shards of `__consumer_offsets`.
    shards: Shards<GroupCoordinator>,
    /// The metadata index at which a topic was last created or deleted.
    topics_changed_at: AtomicU64,
}

/// One partition of `__consumer_offsets` that this broker leads.
pub(crate) type GroupShard = Shard<GroupCoordinator>;

/// Gives the coordinator access to the topics of a metadata image.
pub(crate) struct ImageTopics(pub(crate) Arc<MetadataImage>);

impl Topics for ImageTopics {
    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        self.0.topic_by_id(id).map(|topic| Arc::clone(&topic.name))
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.0.topic(name).map(|topic| topic.id)
    }

    fn partition_count(&self, name: &str) -> i32 {
        let count = self.0.topic(name).map_or(0, |topic| topic.partition_count());
        i32::try_from(count).unwrap_or(i32::MAX)
    }
}

/// Like [`ImageTopics`], but also authorizes `operation` on each topic for a client.
pub(crate) struct AllowedTopics<'a> {
    pub(crate) topics: ImageTopics,
    pub(crate) permissions: Permissions<'a>,
    pub(crate) operation: Operation,
    /// Whether the client requested specific topics, so that denials are counted and logged. Otherwise unauthorized
    /// topics are silently omitted.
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
    /// Gives coordinators access to the cluster's current topics and group configs.
    pub(crate) fn catalog(cluster: &Arc<Cluster>) -> SharedCatalog {
        SharedCatalog::new(Arc::new(ImageCatalog(Arc::downgrade(cluster))))
    }

    /// Creates the component, with no shards yet.
    pub(crate) fn new(partitions: &Arc<Partitions>, share_states: &Arc<ShareStates>) -> Self {
        let broker = &partitions.cluster.config;
        let config = GroupConfig {
            settings: Arc::clone(&broker.settings),
            catalog: Self::catalog(&partitions.cluster),
            limits: broker.group_limits.clone(),
            rebalances: broker.rebalances.clone(),
        };
        Self {
            partitions: Arc::clone(partitions),
            shards: Shards::new(
                Arc::downgrade(partitions),
                config,
                Arc::new(StateChanger(Arc::clone(share_states))),
            ),
            topics_changed_at: AtomicU64::new(0),
        }
    }

    /// Records the topics that an entry deletes, so that their offsets are deleted, and that regexes may match other
    /// topics. Called on the Raft thread.
    pub(crate) fn record_topic_changes(&self, image: &MetadataImage, delta: &Delta) {
        if !(delta.topics_created.is_empty() && delta.topics_deleted.is_empty()) {
            self.topics_changed_at.store(image.applied_index().get(), Ordering::Relaxed);
        }
        self.shards.record_deletions(&self.partitions.cluster, image, delta);
    }

    /// Applies a metadata change.
    pub(crate) fn apply(&self, delta: &Delta) {
        self.shards.apply(&self.partitions, delta);
    }

    /// Unloads the groups that may have a new coordinator now that the quorum lease has expired.
    pub(crate) fn on_lease_lost(&self, now: Now) {
        self.shards.on_lease_lost(now, &self.partitions);
    }

    /// Tells the coordinators about a closed connection, if they remove disconnected members.
    pub(crate) fn connection_closed(&self, connection: ConnectionId) {
        let cluster = &self.partitions.cluster;
        if cluster.config.disconnected_member_timeout_ms().is_none() {
            return;
        }
        for shard in self.shards.all() {
            shard.notify(|coordinator, now| {
                coordinator.connection_closed(now, connection.0);
                Effects::default()
            });
        }
    }

    /// Prioritizes the unstarted load of a group's shard, as a request does, and calls `interleaved` in the middle of
    /// that.
    #[cfg(test)]
    pub(crate) fn prioritize_around(&self, group_id: &str, interleaved: impl FnOnce()) {
        self.shards.prioritize_around(&self.partitions, group_id, interleaved);
    }

    /// Returns the regex that must be resolved before a heartbeat is passed to its coordinator, if any.
    pub(crate) fn claim_regex(&self, now: Now, request: &ConsumerGroupHeartbeatRequest) -> Option<String> {
        let acls_changed_at = self.partitions.cluster.metadata.image().acls_changed_at().get();
        let changed_at = self.topics_changed_at.load(Ordering::Relaxed).max(acls_changed_at);
        let mut regex = None;
        self.shard_of(now, &request.group_id).notify(|coordinator, now| {
            regex = coordinator.claim_regex(now, request, changed_at);
            Effects::default()
        });
        regex
    }

    /// Returns the topics of the current image.
    pub(crate) fn topics(&self) -> ImageTopics {
        ImageTopics(self.partitions.cluster.metadata.image())
    }

    /// Returns a group's shard. If this broker is not the coordinator, returns a placeholder that fails every request
    /// with `NOT_COORDINATOR`. So it does until the group has its offsets in an undeleted topic, so that no member resets
    /// its position.
    pub(crate) fn shard_of(&self, now: Now, group_id: &str) -> Arc<GroupShard> {
        if self.partitions.cluster.metadata.image().awaits_undeleted_offsets(group_id) {
            return self.shards.placeholder(&self.partitions);
        }
        self.shards.coordinating(&self.partitions, now, group_id)
    }

    /// Like [`Self::shard_of`], for requests that are not served without the quorum lease (ADR 98).
    pub(crate) fn leased_shard_of(&self, now: Now, group_id: &str) -> Arc<GroupShard> {
        let shard = self.shard_of(now, group_id);
        let has_lease = self.coordinates(group_id) == Some(true);
        if has_lease { shard } else { self.shards.placeholder(&self.partitions) }
    }

    /// Returns whether this broker coordinates a group, as far as it knows. `None` if no broker does.
    pub(crate) fn coordinates(&self, group_id: &str) -> Option<bool> {
        let leader = Shards::<GroupCoordinator>::leader(&self.partitions, group_id)?;
        Some(leader == self.partitions.cluster.node_id())
    }

    /// Passes a request of this broker itself to a group's shard.
    pub(crate) fn run_own(
        &self,
        group_id: &str,
        respond: ResponseCallback<Response>,
        run: impl FnOnce(&mut GroupCoordinator, Now, &GroupContext) -> Effects<Response>,
    ) {
        let (cluster, none) = (&self.partitions.cluster, String::new);
        let (now, request_id) = (cluster.clock.now(), RequestId(cluster.next_parked_id()));
        let caller = GroupContext {
            request_id,
            api_version: 0,
            client_id: none(),
            client_host: none(),
            connection: 0,
        };
        self.leased_shard_of(now, group_id)
            .submit(request_id, None, respond, |coordinator, now| run(coordinator, now, &caller));
    }

    /// Returns the open partition of `__consumer_offsets` that stores a group.
    pub(crate) fn partition_of(&self, group_id: &str) -> Option<Arc<crate::partition::Partition>> {
        Shards::<GroupCoordinator>::partition_of(&self.partitions, group_id)
    }

    /// Returns all group shards that this broker leads, loaded or not.
    pub(crate) fn shards_led(&self, now: Now) -> Vec<Arc<GroupShard>> {
        self.shards.all_led(&self.partitions, now)
    }

    /// Returns whether this broker's groups may have a new coordinator, because its quorum lease has expired.
    pub(crate) fn may_be_coordinated_elsewhere(&self) -> bool {
        Shards::<GroupCoordinator>::may_be_deposed(&self.partitions)
    }

    /// Returns whether a partition's groups can move to another coordinator without disturbing any client. Returns
    /// false if the shard is locked: the controller must not block on disk IO, and checks again later.
    pub(crate) fn are_stable(&self, now: Now, topic_id: TopicId, index: PartitionIndex) -> bool {
        let shard = self.shards.get(topic_id, index);
        shard
            .and_then(|shard| shard.try_read(now, |coordinator| coordinator.is_quiescent(now)))
            .unwrap_or(false)
    }

    /// Starts loading all group shards that this broker leads, so that session timeouts and offset retention run
    /// without waiting for a request. The loads continue in the background.
    pub fn load(&self, now: Now) {
        let shard_count = self.shards_led(now).len();
        tracing::debug!(shard_count, "coordinating groups");
    }

    /// Applies new settings to all current and future groups. Existing sessions keep their timeouts; all other settings
    /// take effect at once.
    pub fn set_config(&self, now: Now, config: &GroupConfig) {
        self.shards.set_config(now, config);
    }

    /// Returns the current group settings.
    pub fn config(&self) -> GroupConfig {
        self.shards.config()
    }

    /// The rebalances that this broker has started, by cause. Takes no lock.
    pub fn rebalance_counts(&self) -> &RebalanceCounts {
        &self.partitions.cluster.config.rebalances
    }

    /// Returns statistics of this broker's first groups, as in [`FirstGroups::new`]. Does not create missing shards.
    pub fn stats(&self, count_max: usize, id_bytes_max: usize) -> FirstGroups {
        let now = self.partitions.cluster.clock.now();
        let mut first = FirstGroups::new(count_max, id_bytes_max);
        for shard in self.shards.all() {
            shard.read(now, |coordinator| coordinator.add_group_stats(&mut first));
        }
        first
    }

    /// Returns this broker's share groups, each with its member count.
    pub fn share_group_sizes(&self) -> Vec<(Arc<str>, usize)> {
        let now = self.partitions.cluster.clock.now();
        self.shards
            .all()
            .iter()
            .flat_map(|shard| shard.read(now, GroupCoordinator::share_group_sizes))
            .collect()
    }

    /// Passes a request to its group's shard. The response is sent at once or later, and dropped if the client
    /// disconnects first.
    pub(crate) fn run(
        &self,
        context: RequestContext,
        group_id: &str,
        run: impl FnOnce(&mut GroupCoordinator, Now, &GroupContext) -> Effects<Response>,
    ) {
        self.run_as(context, AppendOrigin::Coordinator, group_id, run);
    }

    /// Like [`Self::run`], but appends with `origin`. For requests that write in a producer's transaction.
    pub(crate) fn run_as(
        &self,
        context: RequestContext,
        origin: AppendOrigin,
        group_id: &str,
        run: impl FnOnce(&mut GroupCoordinator, Now, &GroupContext) -> Effects<Response>,
    ) {
        let shard = if LEASELESS_APIS.contains(&context.api_key()) {
            self.shard_of(context.now, group_id)
        } else {
            self.leased_shard_of(context.now, group_id)
        };
        let caller = coordinator_context(&self.partitions.cluster, &context);
        let connection = context.cancelled_by();
        let respond: ResponseCallback<Response> = Box::new(move |response| reply::send(context, response));
        shard.submit_as(origin, caller.request_id, connection.as_ref(), respond, |coordinator, now| {
            run(coordinator, now, &caller)
        });
    }

    /// Ends a transaction in a partition of `__consumer_offsets`, which commits or discards its pending offsets. `done`
    /// gets the error codes that the leader of an ordinary partition would return.
    pub(crate) fn end_transaction(
        &self,
        now: Now,
        index: PartitionIndex,
        only_in: Option<LeaderEpoch>,
        end: TransactionEnd,
        done: MarkerDone,
    ) {
        // A deposed coordinator would take a new transaction's marker for a repeated one, and write nothing.
        let has_lease = || {
            self.partitions.open_partition(OFFSETS_TOPIC, index.get()).is_some_and(|it| !it.may_be_deposed())
        };
        let shard = match self.shards.of_partition(&self.partitions, now, index) {
            Ok(shard) if only_in.is_none_or(|epoch| epoch == shard.leader_epoch()) && has_lease() => shard,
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
                // The transaction has already ended.
                ErrorCode::None
            } else {
                code
            };
            done(cluster.clock.now(), code);
        });
        shard.submit_as(end.origin, request_id, None, respond, |coordinator, now| {
            coordinator.end_transaction(now, request_id, end.producer, end.marker)
        });
    }
}
