//! The metadata record types. Each file has its commands, its section of the image, and that section's snapshot
//! encoding.
//!
//! To add a record type, add a file and its rows in the two tables below, under a new format; [`FORMAT_VERSION_MAX`] is
//! derived from the table. Nodes write the record only once all registered nodes support its format, so a rolling
//! upgrade stops no node.

mod acl;
mod broker;
mod broker_directories;
mod build;
mod cluster;
mod config;
mod copied_group;
mod credential;
mod delegation_token;
mod deleted_topic;
mod deletion;
mod feature;
pub(crate) mod first_epochs;
mod link;
mod member;
mod min_isr;
mod mirror_reset;
mod partition;
mod producer_ids;
mod quota;
mod reassignment;
mod recovery;
mod remote;
mod remote_flush;
mod remote_head;
mod remote_restore;
mod remote_trust;
mod retention_settings;
mod roles;
mod schema_topic;
mod standing;
mod table;
mod topic;
mod topic_role;

use chronik_types::TopicId;
use prost::{Message, Oneof};

pub use acl::{AclMessage, AddAcl, RemoveAcl};
pub use broker::{
    BeginControlledShutdown, BrokerImage, Endpoint, FenceBroker, Incarnation, RegisterBroker, UnfenceBroker,
};
pub use broker_directories::{BrokerDirectories, ReplicaFault, SetBrokerDirectories};
pub use build::{Build, FINALIZE_ADVICE};
pub use cluster::{MEMBERS_FORMAT, SetClusterId, SetFormatVersion, cluster_identity, reported_cluster_id};
pub use config::{
    CONSOLE_STATE, ConfigMap, ConfigResource, ExpectedConfig, SetConfig, group_config_format, group_weight,
};
pub use copied_group::SetCopiedGroup;
pub use credential::{RemoveScramCredential, SetScramCredential, SetSecured};
pub use delegation_token::{RemoveDelegationToken, SetDelegationToken};
pub use deleted_topic::{
    DeletedPartition, DeletedTopic, ExpireDeletedTopic, NoteGroupsRestored, RestoreDeletedTopic,
    UndeleteTopic,
};
pub use deletion::{
    BeginDeletion, DELETION_FORMAT, FinishDeletion, SaveForUndelete, SavedGroup, SavedOffset, SealedLog,
};
pub use feature::{
    GROUP_VERSION, METADATA_VERSION, SHARE_VERSION, STREAMS_VERSION, SUPPORTED_FEATURES, SetFeatureLevel,
    SupportedFeature,
};
pub use first_epochs::FIRST_EPOCH_FORMAT;
pub use link::{
    BeginLeaderEpoch, LINK_FORMAT, LINK_OPTIONS_FORMAT, LinkImage, LinkSettings, MirrorImage, MirrorState,
    RemoveLink, RestoreMirror, SetLink, SetMirror, TopicIdMessage,
};
pub use member::{AdmitNode, ForgetNode, MemberImage, NODES_LEAVING_CONFIG, RemovedDisk};
pub use min_isr::SetSafeMinIsr;
pub(crate) use min_isr::lacks_spare_replica;
pub use mirror_reset::{MirrorReset, MirrorResets, ResetMirror};
pub use partition::{AssignPartition, PartitionImage, SetPartitionLeader, UpdateIsr};
pub use producer_ids::AllocateProducerIds;
pub use quota::{QuotaEntityMessage, QuotaMap, QuotaNameMessage, SetClientQuota};
pub use reassignment::{Reassignment, SetReplicas};
pub use recovery::{ElectedLog, KeepSyncedReplicas, LogGap, LogReport, RECOVERY_FORMAT, ReportLog};
pub use remote::{NoteCheckpoint, REMOTE_FORMAT, RemoteState, SetRemoteLocation, SetRemoteState};
pub use remote_flush::{NoteFlush, ReportFlush};
pub use remote_head::{
    CommitRemote, EPOCHS_MAX, EpochStart, MarkCheckpointed, PartitionKey, PartitionMessage, RemoteContents,
    RemoteHead, RemoteSize, RestoreHead, SetLogStart,
};
pub use remote_restore::{RaiseLeaderEpoch, RaiseProducerId, RestoreSource, SetRestoredEnds};
pub use remote_trust::{AddCheckpointWriter, Lineage, REMOTE_TRUST_FORMAT, ReportBucket};
pub use retention_settings::{CONSISTENT_RESTORE_FORMAT, ReportRetentionSettings};
pub use roles::Roles;
pub use schema_topic::{SCHEMA_REGISTRY_FORMAT, SCHEMA_REGISTRY_MANAGED, UPLOAD_FIRST};
pub use standing::{Impairment, NODES_DEMOTED_CONFIG, STANDING_FORMAT, SetImpairment, Standing};
pub use table::{AddTable, RemoveTable, TABLE_FIELDS_FORMAT, TABLE_FORMAT, TABLE_TYPES_FORMAT, TableImage};
pub use topic::{CreateTopic, DeleteTopic, TopicImage};
pub use topic_role::{
    DELETION_PROTECTION, META_TOPIC, METADATA_LOG_TOPIC, NamedTopic, OFFSETS_TOPIC, SHARE_STATE_TOPIC,
    TRANSACTIONS_TOPIC, TopicRole,
};

use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::requests::Requests;
use crate::snapshot::SnapshotError;

/// The format that has several log directories, delegation tokens, client metrics subscriptions and topic policies.
pub const PARITY_FORMAT: u32 = 10;
/// The format that has groups in ACLs and single sign-on. A node that lacks it would ignore a DENY for a group.
pub const ACCESS_FORMAT: u32 = 12;
/// The format in which no single replica's fault loses an acknowledged record.
pub const GUARANTEE_FORMAT: u32 = 17;
/// The format in which the journal of a log directory has the ends of cleaned segments.
pub const KEPT_END_FORMAT: u32 = 20;
/// The format in which the journal confirms the gaps of appends, and the recovery checkpoint the cleaner's offsets.
pub const CONFIRMATION_FORMAT: u32 = 21;
/// The format in which the files with a node's directory ids and its members have a checksum.
pub const CHECKED_IDS_FORMAT: u32 = 22;

/// A command's effect on the metadata.
pub(crate) trait Record {
    /// Applies the command to the draft. An error rejects the whole batch. It must make no decisions and read no clock.
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError>;

    /// The lowest format that can hold this command. `first` introduced its type; fields added later need a later
    /// format.
    fn format_version(&self, first: u32) -> u32 {
        first
    }
}

/// The part of the image that one record type owns.
pub(crate) trait Section: Sized {
    /// The section's snapshot fields. A snapshot concatenates the messages of all sections, so their tags must not
    /// overlap.
    type Message: Message + Default;

    fn to_message(&self) -> Self::Message;

    fn from_message(message: Self::Message) -> Result<Self, SnapshotError>;
}

macro_rules! records {
    ($(format $format:literal { $($number:tt $name:ident,)* })*) => {
        /// The newest batch format that this build reads. It writes the image's format, which is the newest one that
        /// all registered nodes support.
        pub const FORMAT_VERSION_MAX: u32 = *[$($format),*].last().expect("there is a format");

        /// One command.
        #[derive(Clone, PartialEq, Message)]
        pub struct Command {
            /// The command; absent if a newer node wrote a type that this build does not support.
            #[prost(oneof = "CommandKind", tags($($($number,)*)*))]
            pub kind: Option<CommandKind>,
        }

        /// The command types.
        #[derive(Clone, PartialEq, Oneof)]
        pub enum CommandKind {
            $($(#[doc = concat!("See [`", stringify!($name), "`].")]
            #[prost(message, tag($number))]
            $name($name),)*)*
        }

        $($(impl From<$name> for Command {
            fn from(command: $name) -> Self {
                Self { kind: Some(CommandKind::$name(command)) }
            }
        })*)*

        impl Command {
            /// The command's name, for logs and errors.
            pub fn name(&self) -> &'static str {
                match &self.kind {
                    $($(Some(CommandKind::$name(_)) => stringify!($name),)*)*
                    None => "unknown command",
                }
            }

            /// The first format that has this command.
            pub fn format_version(&self) -> u32 {
                let Some(kind) = &self.kind else { return u32::MAX };
                match kind {
                    $($(CommandKind::$name(command) => Record::format_version(command, $format),)*)*
                }
            }
        }

        impl Record for CommandKind {
            fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
                match self {
                    $($(Self::$name(command) => command.apply(draft),)*)*
                }
            }
        }
    };
}

// The commands, with their tags in the log, grouped by the format that introduced them. Never reuse a tag.
records! {
    format 1 {
        1 RegisterBroker,
        2 FenceBroker,
        3 UnfenceBroker,
        4 CreateTopic,
        5 AssignPartition,
        6 SetPartitionLeader,
        7 UpdateIsr,
        8 DeleteTopic,
        9 SetConfig,
        10 AllocateProducerIds,
        11 SetClusterId,
        12 SetFormatVersion,
        13 BeginControlledShutdown,
    }
    format 2 {
        14 SetReplicas,
    }
    format 3 {
        15 AdmitNode,
        16 ForgetNode,
        17 SetFeatureLevel,
    }
    format 4 {
        18 AddAcl,
        19 RemoveAcl,
        20 SetScramCredential,
        21 RemoveScramCredential,
        22 SetSecured,
        23 SetClientQuota,
    }
    // No new command: `SetFeatureLevel` may set `group.version`, and `SetConfig` may name a group.
    format 5 {}
    // No new command: the features `share.version` and `streams.version`, and the configs of these groups.
    format 6 {}
    format 7 {
        24 SetRemoteLocation,
        25 SetRemoteState,
        26 NoteCheckpoint,
        27 CommitRemote,
        28 SetLogStart,
        29 MarkCheckpointed,
        30 RestoreHead,
        31 RaiseLeaderEpoch,
        32 RaiseProducerId,
        33 SetRestoredEnds,
        34 ReportFlush,
        35 NoteFlush,
    }
    format 8 {
        40 SetLink,
        41 RemoveLink,
        42 SetMirror,
        43 BeginLeaderEpoch,
    }
    format 9 {
        44 AddCheckpointWriter,
        45 ReportBucket,
        50 ReportRetentionSettings,
        55 BeginDeletion,
        56 SaveForUndelete,
        57 FinishDeletion,
        58 UndeleteTopic,
        59 NoteGroupsRestored,
        60 ExpireDeletedTopic,
        61 RestoreDeletedTopic,
        63 RestoreMirror,
        67 SetCopiedGroup,
    }
    // Also the feature `metadata.version`, client metrics subscriptions, and the configs that only these builds enforce.
    format 10 {
        70 SetDelegationToken,
        71 RemoveDelegationToken,
        72 SetBrokerDirectories,
    }
    // No new command: the topic configs of the schema registry, and its records in `_schemas`.
    format 11 {}
    // No new command: ACLs for groups take effect, and the console stores sessions from single sign-on.
    format 12 {}
    // Also the topic configs `iceberg.*`.
    format 13 {
        80 AddTable,
        81 RemoveTable,
    }
    // Also the recovery epoch of a partition.
    format 14 {
        90 ReportLog,
        91 KeepSyncedReplicas,
    }
    // Also the configs `cluster.nodes.demoted` and `leader.racks`.
    format 15 {
        95 SetImpairment,
    }
    // No new command: tables get declared types, key columns, converted columns and more properties.
    format 16 {}
    format 17 {
        105 SetSafeMinIsr,
        110 ResetMirror,
    }
    // No new command: a deletion records the leader epochs of the topic's name.
    format 18 {}
    // No new command: tables track their fields.
    format 19 {}
    // No new command: the journal of a log directory has the ends of cleaned segments.
    format 20 {}
    // No new command: files with a checksum confirm the gaps of appends and the cleaner's offsets.
    format 21 {}
    // No new command: the files with a node's directory ids and its members have a checksum.
    format 22 {}
}

macro_rules! sections {
    ($($name:ident: $section:ty,)*) => {
        /// The image's contents, without its log position.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub(crate) struct Sections {
            $(pub(crate) $name: $section,)*
        }

        impl Sections {
            /// Appends all sections to the body of a snapshot.
            pub(crate) fn encode(&self, body: &mut Vec<u8>) {
                $(body.extend_from_slice(&self.$name.to_message().encode_to_vec());)*
            }

            /// Decodes all sections from the body of a snapshot.
            pub(crate) fn decode(body: &[u8]) -> Result<Self, SnapshotError> {
                Ok(Self { $($name: Section::from_message(Message::decode(body)?)?,)* })
            }
        }
    };
}

// The sections of the image, in tag order.
sections! {
    cluster: cluster::Cluster,
    producer_ids: producer_ids::ProducerIds,
    brokers: broker::Brokers,
    topics: topic::Topics,
    configs: config::Configs,
    requests: Requests,
    members: member::Members,
    features: feature::Features,
    acls: acl::AclSection,
    credentials: credential::Credentials,
    quotas: quota::Quotas,
    remote: remote::Remote,
    links: link::Links,
    remote_trust: remote_trust::RemoteTrust,
    retention_settings: retention_settings::RetentionSettings,
    deletions: deletion::Deletions,
    deleted_topics: deleted_topic::DeletedTopics,
    copied_groups: copied_group::CopiedGroups,
    delegation_tokens: delegation_token::DelegationTokens,
    tables: table::Tables,
    safe_min_isr: min_isr::SafeMinIsr,
    mirror_resets: mirror_reset::ResetSection,
    first_epochs: first_epochs::FirstEpochs,
}

macro_rules! topic_id_field {
    ($($name:ident),*) => {
        $(impl $name {
            /// The id of the command's topic.
            pub fn topic_id(&self) -> TopicId {
                TopicId(join(self.topic_id_high, self.topic_id_low))
            }
        })*
    };
}

topic_id_field!(CreateTopic, AssignPartition, SetPartitionLeader, UpdateIsr, DeleteTopic, SetReplicas);

fn split(id: u128) -> (u64, u64) {
    #[expect(clippy::cast_possible_truncation, reason = "the truncation selects the lower half")]
    ((id >> 64) as u64, id as u64)
}

fn join(high: u64, low: u64) -> u128 {
    (u128::from(high) << 64) | u128::from(low)
}
