//! The sections on groups of the table in `options.rs`.

/// Passes a table to `options!`, with these sections in place of `@groups`. Names resolve in `options.rs`.
macro_rules! with_group_options {
    ($($before:literal $before_rows:tt)+ @groups $($after:literal $after_rows:tt)+) => { options! {
    $($before $before_rows)+
    "Groups" {
        /// How long the first rebalance of an empty classic group waits for more members, in milliseconds.
        "group.initial.rebalance.delay.ms" group_initial_rebalance_delay_ms: u64 = "3000" in 0..=INT;
        /// How long a dynamic member stays in its group after its last connection to the coordinator has closed, in
        /// milliseconds. With -1 it stays until its session expires, as in Kafka. `chronik dev` sets 1000. Do not set it
        /// in production, where a brief network fault would cause a rebalance.
        "group.disconnected.member.timeout.ms" group_disconnected_member_timeout_ms: i64 = "-1" in -1..=INT;
        /// The minimum session timeout that a member of the classic protocol may request, in milliseconds.
        "group.min.session.timeout.ms" group_min_session_timeout_ms: i32 = "6000" in 0..=INT;
        /// The maximum session timeout that a member of the classic protocol may request, in milliseconds.
        "group.max.session.timeout.ms" group_max_session_timeout_ms: i32 = "1800000" in 1..=INT;
        /// The maximum number of members in one classic group.
        "group.max.size" group_max_size: usize = "2147483647" in 1..=INT;
        /// The maximum size of the metadata committed with an offset.
        "offset.metadata.max.bytes" offset_metadata_max_bytes: usize = "4096" in 0..=INT;
        /// How long an offset commit or another group request waits for its records to be replicated, in milliseconds.
        "offsets.commit.timeout.ms" offsets_commit_timeout_ms: u64 = "5000" in 1..=INT;
        /// How long the offsets of a group are kept once it has no members, in minutes.
        "offsets.retention.minutes" offsets_retention_minutes: i32 = "10080" in 1..=INT;
        /// How often to check for expired offsets, in milliseconds.
        "offsets.retention.check.interval.ms" offsets_retention_check_interval_ms: u64 = "600000" in 1..=LONG;
        /// The number of partitions of `__consumer_offsets`. The topic is created on the first lookup of a group
        /// coordinator; do not change the number afterwards.
        "offsets.topic.num.partitions" offsets_topic_num_partitions: i32 = "50" in 1..=INT;
        /// The replication factor of `__consumer_offsets`, capped at the number of nodes.
        "offsets.topic.replication.factor" offsets_topic_replication_factor: i16 = "3" in 1..=32_767;
        /// The size of the segments of `__consumer_offsets`, in bytes.
        "offsets.topic.segment.bytes" offsets_topic_segment_bytes: i32 = "104857600" in 1_048_576..=INT;
    }
    "Consumer group protocol" {
        /// The group protocols that this node serves as a coordinator. `classic` is required. `consumer` also needs the
        /// feature `group.version` at level 1, and `streams` needs `streams.version` at level 1. `share` is accepted, but
        /// has no effect: share groups depend only on `share.version`.
        "group.coordinator.rebalance.protocols" group_coordinator_rebalance_protocols: RebalanceProtocols = "classic,consumer,streams";
        /// The time without a heartbeat after which a member is removed from its consumer group, in milliseconds. The
        /// group config `consumer.session.timeout.ms` overrides it.
        "group.consumer.session.timeout.ms" group_consumer_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The minimum session timeout that this node or a group config may set, in milliseconds.
        "group.consumer.min.session.timeout.ms" group_consumer_min_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The maximum session timeout that this node or a group config may set, in milliseconds.
        "group.consumer.max.session.timeout.ms" group_consumer_max_session_timeout_ms: i32 = "60000" in 1..=INT;
        /// The heartbeat interval of the members of consumer groups, in milliseconds. The group config
        /// `consumer.heartbeat.interval.ms` overrides it.
        "group.consumer.heartbeat.interval.ms" group_consumer_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The minimum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.consumer.min.heartbeat.interval.ms" group_consumer_min_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The maximum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.consumer.max.heartbeat.interval.ms" group_consumer_max_heartbeat_interval_ms: i32 = "15000" in 1..=INT;
        /// The minimum time between two target assignments of a consumer group, in milliseconds. If it is unset, groups
        /// of up to 20 members are assigned at once. The group config `consumer.assignment.interval.ms` overrides it.
        "group.consumer.assignment.interval.ms" group_consumer_assignment_interval_ms: i32 = "1000" in 0..=INT, shown "1000, or 0 for up to 20 members" => Dynamic;
        /// The minimum assignment interval that this node or a group config may set, in milliseconds.
        "group.consumer.min.assignment.interval.ms" group_consumer_min_assignment_interval_ms: i32 = "0" in 0..=INT;
        /// The maximum assignment interval that this node or a group config may set, in milliseconds.
        "group.consumer.max.assignment.interval.ms" group_consumer_max_assignment_interval_ms: i32 = "15000" in 0..=INT;
        /// The maximum number of members in one consumer group.
        "group.consumer.max.size" group_consumer_max_size: usize = "2147483647" in 1..=INT;
        /// The assignors that members may select; the first is the default. The class names of Kafka's
        /// `UniformAssignor` and `RangeAssignor` are accepted too, but no other classes.
        "group.consumer.assignors" group_consumer_assignors: Assignors = "uniform,range";
        /// Which conversions a group with members may undergo: `upgrade` from a classic group to a consumer group,
        /// `downgrade` for the reverse, `bidirectional` for both, or `disabled`. An empty group always converts.
        "group.consumer.migration.policy" group_consumer_migration_policy: MigrationPolicy = "bidirectional";
        /// How often a subscribed regular expression is resolved again if no topic or ACL changes, in milliseconds.
        "group.consumer.regex.refresh.interval.ms" group_consumer_regex_refresh_interval_ms: u64 = "600000" in 10_000..=INT;
    }
    "Share groups" {
        /// The time without a heartbeat after which a member is removed from its share group, in milliseconds. The
        /// group config `share.session.timeout.ms` overrides it.
        "group.share.session.timeout.ms" group_share_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The minimum session timeout that this node or a group config may set, in milliseconds.
        "group.share.min.session.timeout.ms" group_share_min_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The maximum session timeout that this node or a group config may set, in milliseconds.
        "group.share.max.session.timeout.ms" group_share_max_session_timeout_ms: i32 = "60000" in 1..=INT;
        /// The heartbeat interval of the members of share groups, in milliseconds. The group config
        /// `share.heartbeat.interval.ms` overrides it.
        "group.share.heartbeat.interval.ms" group_share_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The minimum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.share.min.heartbeat.interval.ms" group_share_min_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The maximum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.share.max.heartbeat.interval.ms" group_share_max_heartbeat_interval_ms: i32 = "15000" in 1..=INT;
        /// The minimum time between two target assignments of a share group, in milliseconds. If it is unset, groups of
        /// up to 20 members are assigned at once. The group config `share.assignment.interval.ms` overrides it.
        "group.share.assignment.interval.ms" group_share_assignment_interval_ms: i32 = "1000" in 0..=INT, shown "1000, or 0 for up to 20 members" => Dynamic;
        /// The minimum assignment interval that this node or a group config may set, in milliseconds.
        "group.share.min.assignment.interval.ms" group_share_min_assignment_interval_ms: i32 = "0" in 0..=INT;
        /// The maximum assignment interval that this node or a group config may set, in milliseconds.
        "group.share.max.assignment.interval.ms" group_share_max_assignment_interval_ms: i32 = "15000" in 0..=INT;
        /// The maximum number of members in one share group.
        "group.share.max.size" group_share_max_size: usize = "200" in 1..=1000;
        /// How long a member may hold a record before it is delivered again, in milliseconds. The group config
        /// `share.record.lock.duration.ms` overrides it.
        "group.share.record.lock.duration.ms" group_share_record_lock_duration_ms: i32 = "30000" in 1000..=3_600_000;
        /// The minimum lock duration that this node or a group config may set, in milliseconds.
        "group.share.min.record.lock.duration.ms" group_share_min_record_lock_duration_ms: i32 = "15000" in 1000..=30_000;
        /// The maximum lock duration that this node or a group config may set, in milliseconds.
        "group.share.max.record.lock.duration.ms" group_share_max_record_lock_duration_ms: i32 = "60000" in 30_000..=3_600_000;
        /// How often a record is delivered to a share group before it is archived. The group config
        /// `share.delivery.count.limit` overrides it.
        "group.share.delivery.count.limit" group_share_delivery_count_limit: i32 = "5" in 2..=10;
        /// The minimum delivery count limit that this node or a group config may set.
        "group.share.min.delivery.count.limit" group_share_min_delivery_count_limit: i32 = "2" in 2..=5;
        /// The maximum delivery count limit that this node or a group config may set.
        "group.share.max.delivery.count.limit" group_share_max_delivery_count_limit: i32 = "10" in 5..=25;
        /// The maximum number of records of one partition that are in flight for one share group. The group config
        /// `share.partition.max.record.locks` overrides it.
        "group.share.partition.max.record.locks" group_share_partition_max_record_locks: i32 = "2000" in 100..=10_000;
        /// The minimum limit on records in flight that this node or a group config may set.
        "group.share.min.partition.max.record.locks" group_share_min_partition_max_record_locks: i32 = "100" in 100..=2000;
        /// The maximum limit on records in flight that this node or a group config may set.
        "group.share.max.partition.max.record.locks" group_share_max_partition_max_record_locks: i32 = "4000" in 2000..=10_000;
        /// The maximum number of share sessions on this node. A share consumer has one on each node that it fetches
        /// from.
        "group.share.max.share.sessions" group_share_max_share_sessions: usize = "2000" in 1..=INT;
        /// Whether a missing dead-letter queue topic is created when a share group first writes to it.
        "errors.deadletterqueue.auto.create.topics.enable" errors_deadletterqueue_auto_create_topics_enable: bool = "false";
        /// The prefix that the names of dead-letter queue topics must have. In a `server.properties`, an
        /// empty value allows any name.
        "errors.deadletterqueue.topic.name.prefix" errors_deadletterqueue_topic_name_prefix: Option<String> = "dlq.";
        /// How long a change of share state waits for its record to be replicated, in milliseconds.
        "share.coordinator.write.timeout.ms" share_coordinator_write_timeout_ms: u64 = "5000" in 1..=INT;
        /// The number of updates of a share partition after which the share coordinator writes a snapshot.
        "share.coordinator.snapshot.update.records.per.snapshot" share_coordinator_snapshot_update_records_per_snapshot: u32 = "500" in 0..=500;
        /// How often the share coordinator renews old snapshots and deletes obsolete records from
        /// `__share_group_state`, in milliseconds.
        "share.coordinator.state.topic.prune.interval.ms" share_coordinator_state_topic_prune_interval_ms: u64 = "300000" in 1..=INT;
        /// The number of partitions of `__share_group_state`. The topic is created when a share group first needs it;
        /// do not change the number afterwards.
        "share.coordinator.state.topic.num.partitions" share_coordinator_state_topic_num_partitions: i32 = "50" in 1..=INT;
        /// The replication factor of `__share_group_state`, capped at the number of nodes.
        "share.coordinator.state.topic.replication.factor" share_coordinator_state_topic_replication_factor: i16 = "3" in 1..=32_767;
        /// The minimum number of in-sync replicas of `__share_group_state` for acknowledgements to succeed.
        "share.coordinator.state.topic.min.isr" share_coordinator_state_topic_min_isr: i32 = "2" in 1..=32_767;
        /// The size of the segments of `__share_group_state`, in bytes. Values below 1048576 count as 1048576.
        "share.coordinator.state.topic.segment.bytes" share_coordinator_state_topic_segment_bytes: i32 = "104857600" in 1..=INT;
    }
    "Streams groups" {
        /// The time without a heartbeat after which a member is removed from its streams group, in milliseconds. The
        /// group config `streams.session.timeout.ms` overrides it.
        "group.streams.session.timeout.ms" group_streams_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The minimum session timeout that this node or a group config may set, in milliseconds.
        "group.streams.min.session.timeout.ms" group_streams_min_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The maximum session timeout that this node or a group config may set, in milliseconds.
        "group.streams.max.session.timeout.ms" group_streams_max_session_timeout_ms: i32 = "60000" in 1..=INT;
        /// The heartbeat interval of the members of streams groups, in milliseconds. The group config
        /// `streams.heartbeat.interval.ms` overrides it.
        "group.streams.heartbeat.interval.ms" group_streams_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The minimum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.streams.min.heartbeat.interval.ms" group_streams_min_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The maximum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.streams.max.heartbeat.interval.ms" group_streams_max_heartbeat_interval_ms: i32 = "15000" in 1..=INT;
        /// The minimum time between two target assignments of a streams group, in milliseconds. If it is unset, groups
        /// of up to 20 members are assigned at once. The group config `streams.assignment.interval.ms` overrides it.
        "group.streams.assignment.interval.ms" group_streams_assignment_interval_ms: i32 = "1000" in 0..=INT, shown "1000, or 0 for up to 20 members" => Dynamic;
        /// The minimum assignment interval that this node or a group config may set, in milliseconds.
        "group.streams.min.assignment.interval.ms" group_streams_min_assignment_interval_ms: i32 = "0" in 0..=INT;
        /// The maximum assignment interval that this node or a group config may set, in milliseconds.
        "group.streams.max.assignment.interval.ms" group_streams_max_assignment_interval_ms: i32 = "15000" in 0..=INT;
        /// The maximum number of members in one streams group.
        "group.streams.max.size" group_streams_max_size: usize = "2147483647" in 1..=INT;
        /// The number of standby replicas of each stateful task. The group config `streams.num.standby.replicas`
        /// overrides it.
        "group.streams.num.standby.replicas" group_streams_num_standby_replicas: i32 = "0" in 0..=INT;
        /// The maximum number of standby replicas that this node or a group config may set.
        "group.streams.max.standby.replicas" group_streams_max_standby_replicas: i32 = "2" in 0..=INT;
        /// How long an empty streams group waits for more members before it assigns tasks, in milliseconds. The group
        /// config `streams.initial.rebalance.delay.ms` overrides it.
        "group.streams.initial.rebalance.delay.ms" group_streams_initial_rebalance_delay_ms: i32 = "3000" in 0..=INT;
        /// How often members report the offsets of their tasks, in milliseconds. The group config
        /// `streams.task.offset.interval.ms` overrides it.
        "group.streams.task.offset.interval.ms" group_streams_task_offset_interval_ms: i32 = "60000" in 1..=INT;
        /// The minimum task offset interval that this node or a group config may set, in milliseconds.
        "group.streams.min.task.offset.interval.ms" group_streams_min_task_offset_interval_ms: i32 = "15000" in 1..=INT;
        /// The changelog lag up to which members consider a task caught up, in offsets. The group config
        /// `streams.acceptable.recovery.lag` overrides it.
        "group.streams.acceptable.recovery.lag" group_streams_acceptable_recovery_lag: i64 = "10000" in 0..=LONG;
        /// The keys of the client tags that members are expected to have, as a comma-separated list. The group config
        /// `streams.rack.aware.assignment.tags` overrides it.
        "group.streams.rack.aware.assignment.tags" group_streams_rack_aware_assignment_tags: TagKeys = "";
    }
    $($after $after_rows)+
    } };
}

pub(super) use with_group_options;
