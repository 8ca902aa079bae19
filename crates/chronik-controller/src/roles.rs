//! Decides which operations a topic allows (ADR 78).
//!
//! [`refusal`] has a cell for every role and operation, and no wildcard, so a new role must answer for every operation.
//! Callers keep the checks that do not depend on a role, such as ACLs and leadership, in Kafka's order.

use chronik_metadata::{
    DELETION_PROTECTION, METADATA_LOG_TOPIC, MetadataImage, NamedTopic, TopicRole as Role,
};
use chronik_types::ErrorCode;

use crate::api_error::ApiError;
use crate::configs::is_safe_change;

/// An operation that the roles of its topic may refuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicOperation<'a> {
    /// `CreateTopics`.
    Create,
    /// The creation of a missing topic for a Metadata or Produce request.
    AutoCreate,
    /// Giving this name to an undeleted topic.
    Undelete,
    /// Copying a source's topic of this name through a link.
    Link,
    /// Naming the topic in the topology of a streams group.
    UseInTopology,
    /// Keeping a registry's schemas in the topic.
    HoldSchemas,
    /// `Produce`.
    Produce,
    /// `Produce`, with the client id of Kafka's own tools.
    ProduceAsAdmin,
    /// A client's `AddPartitionsToTxn`.
    AddToTransaction,
    /// Writing a share group's dead letters.
    WriteDeadLetters,
    /// `DeleteRecords`.
    DeleteRecords,
    /// `CreatePartitions`.
    AddPartitions,
    /// A client's change of the named config to a canonical value, or its removal.
    SetConfig(&'a str, Option<&'a str>),
    /// Subjecting the topic to the topic policy.
    ApplyPolicy,
    /// Enabling tiered storage.
    Tier,
    /// Uploading the records for a backup.
    BackUp,
    /// Writing the records to an Iceberg table.
    HaveTable,
    /// `DeleteTopics`, or a link's replacement of a mirror.
    Delete,
    /// Keeping a deleted topic for an undeletion.
    KeepAfterDeletion,
}

use TopicOperation as Op;

/// Why a role refuses an operation.
#[derive(Clone, Copy)]
enum Refusal {
    Internal,
    /// Keys are hashed over the partition count. The text is the harm of changing it.
    FixedPartitions(&'static str),
    /// The only safe value of the config.
    RequiredConfig(&'static str),
    Reserved,
    Deleting,
    Promoting,
    Mirror,
    Managed,
    Protected,
}

/// Fails if one of a topic's roles refuses an operation.
#[inline]
pub fn check<'a>(
    image: &MetadataImage,
    topic: impl Into<NamedTopic<'a>>,
    operation: Op<'_>,
) -> Result<(), ApiError> {
    let topic = topic.into();
    first_refusal(image, topic, operation).map_or(Ok(()), |it| Err(error(image, topic.name(), operation, it)))
}

/// Whether [`check`] succeeds, for callers that report no error.
pub fn allows<'a>(image: &MetadataImage, topic: impl Into<NamedTopic<'a>>, operation: Op<'_>) -> bool {
    first_refusal(image, topic.into(), operation).is_none()
}

/// Whether an error of [`check`] precedes `NOT_LEADER_OR_FOLLOWER`, as Kafka's own errors do. The others come from roles
/// that can end, which a node other than the leader may not know yet.
pub fn precedes_leadership(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::InvalidTopicException | ErrorCode::UnknownTopicOrPartition)
}

/// Looks up only the roles that would refuse the operation.
#[inline]
fn first_refusal(image: &MetadataImage, topic: NamedTopic<'_>, operation: Op<'_>) -> Option<Refusal> {
    Role::ALL.iter().find_map(|role| refusal(*role, operation).filter(|_| image.has_role(topic, *role)))
}

#[inline]
#[expect(clippy::match_same_arms, reason = "the cells are grouped by role")]
fn refusal(role: Role, operation: Op<'_>) -> Option<Refusal> {
    let fixed = |harm| Some(Refusal::FixedPartitions(harm));
    match (role, operation) {
        // As in Kafka, an operator may create, repair and delete an internal topic.
        (
            Role::Meta | Role::Offsets | Role::Transactions | Role::ShareState,
            Op::Create | Op::ProduceAsAdmin | Op::Delete,
        )
        | (Role::Meta, Op::AddPartitions)
        | (Role::Offsets | Role::ShareState, Op::BackUp) => None,
        (Role::Offsets, Op::AddPartitions) => fixed("groups would lose their offsets"),
        (Role::Transactions, Op::AddPartitions) => fixed("producers would lose their transactions"),
        (Role::ShareState, Op::AddPartitions) => fixed("share groups would lose their state"),
        (Role::Meta | Role::Offsets | Role::Transactions | Role::ShareState, Op::SetConfig(name, value)) => {
            let &(_, required) = required_configs_of(role).iter().find(|(required, _)| *required == name)?;
            (value != Some(required)).then_some(Refusal::RequiredConfig(required))
        }
        // A restored cluster has other nodes, and no open transactions.
        (Role::Meta | Role::Transactions, Op::BackUp)
        | (
            Role::Meta | Role::Offsets | Role::Transactions | Role::ShareState,
            Op::AutoCreate
            | Op::Undelete
            | Op::Link
            | Op::UseInTopology
            | Op::HoldSchemas
            | Op::Produce
            | Op::AddToTransaction
            | Op::WriteDeadLetters
            | Op::DeleteRecords
            | Op::ApplyPolicy
            | Op::Tier
            | Op::HaveTable
            | Op::KeepAfterDeletion,
        ) => Some(Refusal::Internal),

        (Role::MetadataLog, Op::Create | Op::AutoCreate | Op::Undelete | Op::Link | Op::UseInTopology) => {
            Some(Refusal::Reserved)
        }
        // The deletion may have been acknowledged already, and an undeletion must return the topic as it was.
        (
            Role::Deleting,
            Op::Produce
            | Op::ProduceAsAdmin
            | Op::WriteDeadLetters
            | Op::DeleteRecords
            | Op::AddPartitions
            | Op::SetConfig(..),
        ) => Some(Refusal::Deleting),
        (Role::Promoting, Op::Produce | Op::ProduceAsAdmin) => Some(Refusal::Promoting),
        (
            Role::Mirror,
            Op::Produce
            | Op::ProduceAsAdmin
            | Op::WriteDeadLetters
            | Op::DeleteRecords
            | Op::AddPartitions
            | Op::ApplyPolicy,
        ) => Some(Refusal::Mirror),
        (
            Role::Registry,
            Op::Produce
            | Op::ProduceAsAdmin
            | Op::WriteDeadLetters
            | Op::DeleteRecords
            | Op::AddPartitions
            | Op::Delete,
        ) => Some(Refusal::Managed),
        (Role::Registry | Role::RegistryMirror, Op::SetConfig(name, value)) => {
            (!is_safe_change(name, value)).then_some(Refusal::Managed)
        }
        (Role::Protected, Op::Delete) => Some(Refusal::Protected),

        // The other cells allow. A topic that exists fails to be created for that reason, and a transaction that
        // includes a read-only topic can write nothing to it.
        (
            Role::Deleting
            | Role::Promoting
            | Role::Mirror
            | Role::RegistryMirror
            | Role::Registry
            | Role::Protected,
            Op::Create | Op::AutoCreate | Op::Undelete | Op::Link | Op::UseInTopology,
        )
        | (
            Role::MetadataLog
            | Role::Deleting
            | Role::Promoting
            | Role::Mirror
            | Role::RegistryMirror
            | Role::Registry
            | Role::Protected,
            Op::HoldSchemas
            | Op::AddToTransaction
            | Op::Tier
            | Op::BackUp
            | Op::HaveTable
            | Op::KeepAfterDeletion,
        )
        | (Role::MetadataLog | Role::RegistryMirror | Role::Protected, Op::Produce | Op::ProduceAsAdmin)
        | (
            Role::MetadataLog | Role::Promoting | Role::RegistryMirror | Role::Protected,
            Op::WriteDeadLetters | Op::DeleteRecords | Op::AddPartitions,
        )
        | (Role::MetadataLog | Role::Promoting | Role::Mirror | Role::Protected, Op::SetConfig(..))
        | (
            Role::MetadataLog
            | Role::Deleting
            | Role::Promoting
            | Role::RegistryMirror
            | Role::Registry
            | Role::Protected,
            Op::ApplyPolicy,
        )
        | (
            Role::MetadataLog | Role::Deleting | Role::Promoting | Role::Mirror | Role::RegistryMirror,
            Op::Delete,
        ) => None,
    }
}

/// The configs without which a coordinator would lose state.
const fn required_configs_of(role: Role) -> &'static [(&'static str, &'static str)] {
    match role {
        // The last record of each key must be kept forever.
        Role::Offsets | Role::Transactions => &[("cleanup.policy", "compact")],
        // Updates of one key build on each other. The share coordinator deletes those that are obsolete.
        Role::ShareState => {
            &[("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")]
        }
        Role::Meta
        | Role::MetadataLog
        | Role::Deleting
        | Role::Promoting
        | Role::Mirror
        | Role::RegistryMirror
        | Role::Registry
        | Role::Protected => &[],
    }
}

/// The configs that a new topic of this name must have.
pub(crate) fn required_configs(
    image: &MetadataImage,
    topic: &str,
) -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    Role::ALL.into_iter().flat_map(move |role| {
        required_configs_of(role).iter().filter(move |_| image.has_role(topic.into(), role))
    })
}

/// The error for a producer whose mirror is being promoted. It makes the producer retry.
pub fn promotion_error(topic: &str) -> ApiError {
    ApiError::new(ErrorCode::NotEnoughReplicas, format!("Topic '{topic}' is being promoted."))
}

#[cold]
fn error(image: &MetadataImage, topic: &str, operation: Op<'_>, refusal: Refusal) -> ApiError {
    let action = match operation {
        Op::Create | Op::AutoCreate => "create",
        Op::Undelete => "give an undeleted topic the name of",
        Op::Link => "mirror",
        Op::UseInTopology => "use",
        Op::HoldSchemas => "keep schemas in",
        Op::Produce | Op::ProduceAsAdmin | Op::AddToTransaction | Op::WriteDeadLetters => "append to",
        Op::DeleteRecords => "delete records of",
        Op::AddPartitions => "add partitions to",
        Op::SetConfig(name, _) => &format!("change {name} of"),
        Op::ApplyPolicy => "apply the topic policy to",
        Op::Tier => "enable remote log storage for",
        Op::BackUp | Op::KeepAfterDeletion => "back up",
        Op::HaveTable => "write a table of",
        Op::Delete => "delete",
    };
    let (code, message) = match refusal {
        Refusal::Internal => {
            let code = if operation == Op::Tier {
                ErrorCode::InvalidConfig
            } else {
                ErrorCode::InvalidTopicException
            };
            (code, format!("Cannot {action} internal topic {topic}"))
        }
        Refusal::FixedPartitions(harm) => (
            ErrorCode::InvalidPartitions,
            format!("The number of partitions of {topic} cannot be changed: {harm}."),
        ),
        Refusal::RequiredConfig(value) => (
            ErrorCode::PolicyViolation,
            format!(
                "Cannot {action} internal topic {topic}, because its coordinator would lose state. Set it to {value}."
            ),
        ),
        Refusal::Reserved => (
            ErrorCode::InvalidRequest,
            format!("Creation of internal topic {METADATA_LOG_TOPIC} is prohibited."),
        ),
        Refusal::Deleting => {
            (ErrorCode::UnknownTopicOrPartition, format!("Topic '{topic}' is being deleted."))
        }
        Refusal::Promoting => return promotion_error(topic),
        Refusal::Mirror => {
            let link = image.mirror_named(topic).map_or("", |mirror| &mirror.link);
            let remedy = format!("Run `chronik link promote {link} {topic}` first.");
            (ErrorCode::PolicyViolation, format!("Topic '{topic}' is a read-only mirror. {remedy}"))
        }
        Refusal::Managed => (
            ErrorCode::PolicyViolation,
            format!(
                "Cannot {action} topic '{topic}', because the schema registry manages it. To hand the topic to Kafka \
                 clients or another registry, run `chronik schema release`."
            ),
        ),
        Refusal::Protected => (
            ErrorCode::PolicyViolation,
            format!(
                "The topic '{topic}' has {DELETION_PROTECTION}=true; to delete it, first run `chronik topic alter {topic} \
                 {DELETION_PROTECTION}=false`."
            ),
        ),
    };
    ApiError::new(code, message)
}

#[cfg(test)]
mod tests;
