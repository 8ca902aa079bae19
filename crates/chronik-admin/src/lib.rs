//! Admin operations and health checks for the CLI and the console, with results that serialize to JSON.
//!
//! The crate works with Chronik and with Apache Kafka through the Kafka protocol. Only events, clients, the state of
//! remote storage and a few checks use Chronik's HTTP ports. It prints nothing and never reads the wall clock: callers
//! pass in the time. Scripts depend on the JSON fields, so fields may be added but never renamed or removed.

mod access;
mod apply;
mod assessment;
mod changes;
mod checks;
mod clients;
mod configs;
mod consumer;
mod coordinators;
mod counts;
mod diagnostics;
mod disks;
mod doctor;
mod error;
mod events;
mod groups;
mod http_port;
mod layout;
mod links;
mod nodes;
mod offsets;
mod overview;
mod permissions;
mod position;
mod probe;
mod quorum;
mod reassignments;
mod records;
mod released;
mod remote_operation;
mod remote_status;
pub mod schemas;
mod set_aside;
mod share_member;
mod snapshot;
mod standings;
mod tables;
mod text;
mod time;
mod topics;
mod transactions;
mod undelete;
mod units;
mod update;
mod upgrade;

pub use access::{
    AclBinding, AclReview, CLUSTER_RESOURCE, NodeScope, Quota, QuotaEntity, QuotaEntityType, ScramUser,
    UserCredential, UserSession, UserSessions, alter_quotas, check_new_acl, check_new_quota, create_acls,
    delete_acls, delete_credential, format_quota, ineffective_acls, is_same_name, list_acls, list_quotas,
    list_users, parse_acl_host, parse_acl_operation, parse_mechanism, parse_principal, parse_quota,
    parse_resource_type, quota_key, review_new_acls, revoke_sessions, same_acl_host, set_password,
    survivor_warnings, validate_acl_change, validate_user_change,
};
pub use apply::{
    ApplyError, ApplyPlan, Declared, DeclaredTopic, DeclaredUser, DeclaredValues, LineError, Located,
    PlannedChange,
};
pub use assessment::{Assessment, NodeState};
pub use changes::elections::{ElectionType, elect_leaders, validate_elections};
pub use changes::group_offsets::{CommittedOffset, committed_offsets, copy_offsets, delete_offsets};
pub use changes::members::{GroupChange, Removal};
pub use changes::reset::{OffsetChange, OffsetTarget, PlanError, ResetPlan, ResetScope};
pub use changes::share_offsets::{delete_share_offsets, reset_share_offsets, share_start_offsets};
pub use changes::topic_deletion::{check_topic_deletion, managed_topics};
pub use changes::{
    Creation, NewTopic, add_partitions, commit_offsets, commit_request, coordinator, create_each_topic,
    create_topics, delete_group, delete_topics, trim, validate_trim,
};
pub use checks::{Finding, Level, Subject, check, check_without};
pub use clients::{ClientConnection, ClientSummary, Clients, NodeClients, clients, summarize_clients};
pub use configs::{
    Alteration, Config, ConfigReview, Resource, Source, THROTTLE_RATES, alter_configs, config_consequences,
    configs_of, describe_configs, review_configs,
};
pub use consumer::{GroupMember, Heartbeat};
pub use counts::{Boundaries, Count, RecordCounts};
pub use diagnostics::{Inventory, NodePort, topic_overrides};
pub use disks::{LogDirUsage, NodeDisks, disks, replica_bytes};
pub use doctor::{CHECKS, DoctorReport, doctor};
pub use error::{AdminError, reason, to_error};
pub use events::{Event, EventKind, Events, events, events_by_query};
pub use groups::{
    GROUP_TYPES, Group, GroupDetail, GroupList, GroupPartition, GroupSummary, Member, NotReady, OutOfRange,
    Outside, Progress, ShareLag, StreamsMember, Subtopology, TaskId, Tasks, Topology, describe_group,
    describe_groups, fetch_groups, fetch_selected_groups, list_groups,
};
pub use layout::{Layout, Partition, Topic};
pub use links::{
    CatchUp, Link, LinkChange, LinkOptions, LinkOutcome, Mirror, Promotion, alter_link, describe_link,
    list_links, source_deny_notice,
};
pub use nodes::{MemberNode, QuorumRole, member_nodes, offline_nodes, removal_consequences, remove_node};
pub use offsets::{OffsetAndTimestamp, OffsetSpec, Offsets, missing_offset_error, offsets_at};
pub use overview::{NodeSummary, Overview};
pub use permissions::{require_visible_group, topic_operations};
pub use position::{Position, Resolved, Selection};
pub use probe::{Operations, cluster_operations, responding_nodes};
pub use reassignments::{
    Reassignment, list_reassignments, plan_replication_factor, reassign, reassignments, replica_consequences,
    validate_cancellations, validate_reassignments,
};
pub use records::{
    BATCH_BYTES_MAX, Filter, HeldBack, IncompleteReplay, Isolation, NewRecord, OffsetRanges, Originals,
    PartitionSource, Partitioner, PlannedReplay, Producer, Range, Reader, Record, RecordHeader,
    RecordMetadata, Replay, ReplayOptions, ReplayPlan, ReplayProgress, TimestampCheck, WriteCheck, WriteTool,
    dead_letter_origin, dead_letter_partition, hex, init_producer, is_binary, is_share_letter, last_records,
    schema_id, with_error_headers,
};
pub use remote_operation::RemoteOperation;
pub use remote_status::{
    BucketState, BucketStatus, DiskForecast, NodeUploads, RemoteError, RemoteHold, RemoteReport,
    RemoteStatus, RemoteSummary,
};
pub use set_aside::{SetAside, SetAsideFile, SetAsideReader, StrayDirectory, find_split_commits};
pub use share_member::{Acknowledgement, ShareMember};
pub use snapshot::{Retention, Snapshot, TopicSettings};
pub use standings::{Handover, NodeStanding, Ranking, StayingLeader, alter_standing};
pub use tables::{
    IcebergTable, IcebergTables, TableChange, TableColumn, TableGap, TableOperation, catalog_query,
    catalog_url, find_tables, list_tables, topics_with_tables,
};
pub use text::{counted, format_span, name_nodes, parse_integer, shell_quote, similar_name, with_separators};
pub use time::{iso_time, parse_timestamp, short_time};
pub use topics::{PartitionDetail, TopicDetail, TopicSummary, add_tiers, describe_topics, summarize_topics};
pub use transactions::{
    ActiveProducer, Transaction, TransactionPartitions, abort_transaction, commit_transaction,
    describe_producers, describe_transaction, find_hanging, list_transactions, owning_transaction,
    terminate_transaction, validate_abort, validate_termination,
};
pub use undelete::{DeletedTopicSummary, deleted_topics, undelete_topic};
pub use units::{Quantity, parse_duration, parse_rate, parse_size, without_units};
pub use update::{SnapshotUpdate, UpdateScope};
pub use upgrade::{NodeBuild, Versions, finalize_upgrade};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{NodeState, QuorumRole, Source};

    #[test]
    fn json_values_that_differ_from_their_variant_names_are_stable() {
        assert_eq!(json!([NodeState::Unreachable, NodeState::Offline]), json!(["silent", "away"]));
        let roles = [QuorumRole::Leader, QuorumRole::Voter, QuorumRole::Learner];
        assert_eq!(json!(roles), json!(["leads", "votes", "learns"]));
        assert_eq!(json!(Source::Static), json!("start"));
    }
}
