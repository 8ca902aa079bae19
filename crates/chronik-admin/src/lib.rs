//! Admin operations and health checks for the CLI and the console, with results that serialize to JSON.
//!
//! The crate works with Chronik and with Apache Kafka through the Kafka protocol. Only events, clients and a few checks
//! use Chronik's HTTP ports. It prints nothing and never reads the wall clock: callers pass in the time. Scripts depend
//! on the JSON fields, so fields may be added but never renamed or removed.

mod changes;
mod checks;
mod clients;
mod configs;
mod disks;
mod doctor;
mod error;
mod events;
mod groups;
mod layout;
mod moves;
mod nodes;
mod offsets;
mod overview;
mod ports;
mod progress;
mod pulse;
mod records;
mod snapshot;
mod text;
mod time;
mod topics;

pub use changes::{
    NewTopic, add_partitions, commit_offsets, create_topics, delete_group, delete_topics, trim,
};
pub use checks::{Finding, Level, Subject, check, check_without};
pub use clients::{ClientSummary, Clients, Connected, NodeClients, clients, summarize_clients};
pub use configs::{Config, Resource, Source, alter_configs, describe_configs};
pub use disks::{NodeDisks, copy_bytes, disks};
pub use doctor::{CHECKS, Examination, doctor};
pub use error::{AdminError, reason};
pub use events::{Event, EventKind, Events, events, events_by_query};
pub use groups::{
    Gathered, GatheredGroup, GroupDetail, GroupPartition, GroupSummary, Member, describe_group,
    gather_groups, members_refusal,
};
pub use layout::{Layout, Partition, Topic};
pub use moves::{Move, list_moves, moves, reassign, spread};
pub use nodes::{MemberNode, QuorumRole, lost_rack, member_nodes, remove_node};
pub use offsets::{Found, Offsets, Place, offsets_at, why_missing};
pub use overview::{NodeState, NodeSummary, Overview};
pub use progress::{Progress, Selection};
pub use pulse::{Operations, cluster_operations};
pub use records::{
    BATCH_BYTES_MAX, NewRecord, Producer, Range, Reader, Record, RecordHeader, Sent, last_records,
};
pub use snapshot::{Snapshot, TopicSettings};
pub use text::{counted, grouped, shell_word};
pub use time::{iso_time, parse_moment, parse_span, short_time};
pub use topics::{PartitionDetail, TopicDetail, TopicSummary, describe_topics, summarize_topics};
