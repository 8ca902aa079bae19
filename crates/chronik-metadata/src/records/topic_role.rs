//! The roles that make a topic special. They are derived from its name, its configs and other sections, and are not stored.
//!
//! `chronik-controller` decides which operations each role refuses.

use std::sync::Arc;

use super::{ConfigResource, MirrorState, TopicImage};
use crate::image::MetadataImage;

/// The first topic of every cluster. Its assignment shows that partitions can be assigned.
pub const META_TOPIC: &str = "__meta";
/// The topic that holds groups and offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The topic of transactional ids.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";
/// The topic that holds the delivery state of share partitions.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";
/// Kafka's name for the metadata log.
pub const METADATA_LOG_TOPIC: &str = "__cluster_metadata";
/// The topic config that forbids the deletion of its topic. Kafka has no such config.
pub const DELETION_PROTECTION: &str = "deletion.protection";

/// A role of a topic. An ordinary topic has none, and some combine: a mirror may be protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicRole {
    /// [`META_TOPIC`].
    Meta,
    /// [`OFFSETS_TOPIC`].
    Offsets,
    /// [`TRANSACTIONS_TOPIC`].
    Transactions,
    /// [`SHARE_STATE_TOPIC`].
    ShareState,
    /// The reserved name [`METADATA_LOG_TOPIC`].
    MetadataLog,
    /// Its deletion has begun.
    Deleting,
    /// A mirror whose promotion has begun.
    Promoting,
    /// A mirror that is not promoted.
    Mirror,
    /// A mirror that the schema registry will own after its promotion.
    RegistryMirror,
    /// The schema registry owns it.
    Registry,
    /// It has [`DELETION_PROTECTION`].
    Protected,
}

impl TopicRole {
    /// All roles, in order of precedence.
    pub const ALL: [Self; 11] = [
        Self::Meta,
        Self::Offsets,
        Self::Transactions,
        Self::ShareState,
        Self::MetadataLog,
        Self::Deleting,
        Self::Promoting,
        Self::Mirror,
        Self::RegistryMirror,
        Self::Registry,
        Self::Protected,
    ];
}

/// A topic whose roles are wanted.
#[derive(Clone, Copy, Debug)]
pub enum NamedTopic<'a> {
    /// It need not exist. It is looked up only for roles that do not follow from the name.
    Name(&'a str),
    /// It has been looked up.
    Found(&'a TopicImage),
}

impl<'a> NamedTopic<'a> {
    /// The topic's name.
    #[inline]
    pub fn name(self) -> &'a str {
        match self {
            Self::Name(name) => name,
            Self::Found(topic) => &topic.name,
        }
    }
}

impl<'a> From<&'a str> for NamedTopic<'a> {
    fn from(name: &'a str) -> Self {
        Self::Name(name)
    }
}

impl<'a> From<&'a Arc<TopicImage>> for NamedTopic<'a> {
    fn from(topic: &'a Arc<TopicImage>) -> Self {
        Self::Found(topic)
    }
}

impl MetadataImage {
    /// Whether a topic has a role. Produce calls this for every batch, so the roles that refuse it must be cheap to rule
    /// out.
    #[inline]
    pub fn has_role(&self, topic: NamedTopic<'_>, role: TopicRole) -> bool {
        let found = || match topic {
            NamedTopic::Name(name) => self.topic(name).map(Arc::as_ref),
            NamedTopic::Found(topic) => Some(topic),
        };
        let mirror = || self.read_only_mirror(found()?);
        match role {
            TopicRole::Meta => topic.name() == META_TOPIC,
            TopicRole::Offsets => topic.name() == OFFSETS_TOPIC,
            TopicRole::Transactions => topic.name() == TRANSACTIONS_TOPIC,
            TopicRole::ShareState => topic.name() == SHARE_STATE_TOPIC,
            TopicRole::MetadataLog => topic.name() == METADATA_LOG_TOPIC,
            TopicRole::Deleting => found().is_some_and(|topic| self.pending_deletion(topic.id).is_some()),
            TopicRole::Promoting => mirror().is_some_and(|mirror| mirror.state() == MirrorState::Promoting),
            TopicRole::Mirror => mirror().is_some(),
            TopicRole::RegistryMirror => {
                mirror().is_some() && found().is_some_and(|topic| self.has_managed_config(&topic.name))
            }
            TopicRole::Registry => found().is_some_and(|topic| self.is_managed_schema_topic(topic)),
            TopicRole::Protected => self
                .config(&ConfigResource::Topic(topic.name().into()), DELETION_PROTECTION)
                .is_some_and(|value| value.trim().eq_ignore_ascii_case("true")),
        }
    }
}
