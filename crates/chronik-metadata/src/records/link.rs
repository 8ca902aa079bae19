//! Links to other clusters, and the topics that they mirror.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use chronik_security::JaasEntry;
use chronik_types::{LeaderEpoch, LogIndex, PartitionIndex, TopicId};
use prost::{Enumeration, Message};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::{
    PARITY_FORMAT, PartitionKey, PartitionMessage, RECOVERY_FORMAT, Record, Section, TopicImage, join, split,
};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// The first format with links.
pub const LINK_FORMAT: u32 = 8;
/// The first format in which links have excluded topics, topic configs, copied groups and OAUTHBEARER.
pub const LINK_OPTIONS_FORMAT: u32 = 9;

/// The client properties and files with which a link connects. They contain credentials, so `Debug` omits them.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct LinkSettings {
    /// The values, by name.
    #[prost(btree_map = "string, bytes", tag = "1")]
    pub values: BTreeMap<String, Vec<u8>>,
}

impl fmt::Debug for LinkSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LinkSettings(hidden)")
    }
}

/// A link to a source cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LinkImage {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A random number that changes with the settings, and is never 0.
    #[prost(fixed64, tag = "2")]
    pub revision: u64,
    /// The source's bootstrap addresses, as `HOST:PORT`.
    #[prost(string, repeated, tag = "3")]
    pub sources: Vec<String>,
    /// The source's cluster id.
    #[prost(string, tag = "4")]
    pub source_cluster_id: String,
    /// How to connect.
    #[prost(message, required, tag = "5")]
    pub settings: LinkSettings,
    /// Matches the whole names of the topics to mirror.
    #[prost(string, tag = "6")]
    pub topics_regex: String,
    /// Matches the whole ids of the groups whose offsets are copied.
    #[prost(string, tag = "7")]
    pub groups_regex: String,
    /// The limit on the records that all brokers copy together, or 0.
    #[prost(uint64, tag = "8")]
    pub bytes_per_second: u64,
    /// The warnings from the last copy of ACLs and quotas.
    #[prost(string, repeated, tag = "9")]
    pub access_warnings: Vec<String>,
    /// The warnings from the last copy of topics and configs.
    #[prost(string, repeated, tag = "10")]
    pub topic_warnings: Vec<String>,
    /// Matches the whole names of topics that are not mirrored, although they match `topics_regex`.
    #[prost(string, tag = "30")]
    pub excluded_topics_regex: String,
    /// The configs that mirrors get instead of the source's.
    #[prost(btree_map = "string, string", tag = "31")]
    pub topic_configs: BTreeMap<String, String>,
}

impl LinkImage {
    /// Whether it authenticates with Kerberos or a delegation token, which needs [`PARITY_FORMAT`].
    pub fn has_newer_login(&self) -> bool {
        let values = &self.settings.values;
        let text = |name: &str| str::from_utf8(values.get(name)?).ok().map(str::trim);
        let mechanism = text("sasl.mechanism").or_else(|| text("sasl.mechanisms")).unwrap_or_default();
        let is_token = |entry: JaasEntry| {
            entry.options.get("tokenauth").is_some_and(|it| it.expose().eq_ignore_ascii_case("true"))
        };
        // Earlier releases stored `tokenauth` with OAUTHBEARER, which ignores it.
        values.keys().any(|name| name.starts_with("sasl.kerberos."))
            || mechanism.starts_with("SCRAM-")
                && text("sasl.jaas.config").and_then(JaasEntry::parse).is_some_and(is_token)
    }

    /// Whether it needs [`LINK_OPTIONS_FORMAT`].
    pub fn has_newer_options(&self) -> bool {
        let mechanism =
            ["sasl.mechanism", "sasl.mechanisms"].iter().find_map(|it| self.settings.values.get(*it));
        mechanism.is_some_and(|it| it.trim_ascii().eq_ignore_ascii_case(b"OAUTHBEARER"))
            || !self.excluded_topics_regex.is_empty()
            || !self.topic_configs.is_empty()
    }
}

/// The state of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum MirrorState {
    /// Its leaders copy the source's records.
    Mirroring = 0,
    /// They copy the last records before a promotion.
    Promoting = 1,
    /// It is an ordinary topic.
    Promoted = 2,
    /// It is neither copied nor writable.
    Stopped = 3,
}

impl MirrorState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Mirroring, Self::Promoting, Self::Promoted, Self::Stopped];

    /// The name in responses and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mirroring => "mirroring",
            Self::Promoting => "promoting",
            Self::Promoted => "promoted",
            Self::Stopped => "stopped",
        }
    }

    /// Whether records are copied.
    pub const fn is_copying(self) -> bool {
        matches!(self, Self::Mirroring | Self::Promoting)
    }
}

/// The stored form of a topic id.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TopicIdMessage {
    #[prost(fixed64, tag = "1")]
    high: u64,
    #[prost(fixed64, tag = "2")]
    low: u64,
}

impl From<TopicId> for TopicIdMessage {
    fn from(id: TopicId) -> Self {
        let (high, low) = split(id.0);
        Self { high, low }
    }
}

impl TopicIdMessage {
    /// The id.
    pub fn get(self) -> TopicId {
        TopicId(join(self.high, self.low))
    }
}

/// A topic that a link has created. It outlives the topic as long as the link exists, so that a deleted topic is not
/// copied again. It outlives the link as long as the topic exists, because the logs still have the source's records.
#[derive(Clone, PartialEq, Eq, Message)]
#[expect(clippy::struct_excessive_bools, reason = "the flags of a stored record are independent")]
pub struct MirrorImage {
    /// The topic's name, which is the same in both clusters.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// The link's name, or empty once the link is deleted.
    #[prost(string, tag = "2")]
    pub link: String,
    /// Increases with each change, from 1.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// The topic's id here.
    #[prost(message, required, tag = "4")]
    pub topic_id: TopicIdMessage,
    /// Its id at the source, or zero if the source has no topic ids.
    #[prost(message, required, tag = "5")]
    pub source_topic_id: TopicIdMessage,
    /// A [`MirrorState`].
    #[prost(enumeration = "MirrorState", tag = "6")]
    pub state: i32,
    /// Why it is stopped, or what was written to the source after its promotion.
    #[prost(string, tag = "7")]
    pub reason: String,
    /// The configs that were last copied. Only their changes are applied, so that local changes stay.
    #[prost(btree_map = "string, string", tag = "8")]
    pub copied_configs: BTreeMap<String, String>,
    /// Whether the logs have offset gaps although the topic is not compacted.
    #[prost(bool, tag = "9")]
    pub has_gaps: bool,
    /// When the controller ends an unfinished promotion or truncation, or stops looking for late records; else 0.
    #[prost(int64, tag = "10")]
    pub deadline_ms: i64,
    /// Whether a promotion has added a DENY ACL at the source.
    #[prost(bool, tag = "11")]
    pub denies_writes: bool,
    /// Whether the leaders may remove records that differ from the source's.
    #[prost(bool, tag = "12")]
    pub may_truncate: bool,
    /// The first leader epoch of each partition in which it was writable.
    #[prost(int32, repeated, tag = "13")]
    pub promoted_epochs: Vec<i32>,
    /// The source's end offset of each partition at the promotion. Empty after a failover.
    #[prost(int64, repeated, tag = "14")]
    pub promoted_offsets: Vec<i64>,
    /// Whether that promotion has also added an ALLOW ACL, because the topic had been open to everyone.
    #[prost(bool, tag = "15")]
    pub allows_everyone: bool,
}

pub(super) fn changed(resource: &str, name: &str) -> CommandError {
    CommandError::ConfigChanged { resource: format!("{resource} '{name}'"), key: "state".to_owned() }
}

/// Creates or replaces a link, if it has the expected revision.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetLink {
    /// The link.
    #[prost(message, required, tag = "1")]
    pub link: LinkImage,
    /// Its current revision, or 0 if it is new.
    #[prost(fixed64, tag = "2")]
    pub expected_revision: u64,
    /// New producer ids are at least this, so that they differ from those in the source's records.
    #[prost(int64, tag = "3")]
    pub producer_id_floor: i64,
}

impl Record for SetLink {
    fn format_version(&self, first: u32) -> u32 {
        if self.link.has_newer_login() {
            PARITY_FORMAT
        } else if self.link.has_newer_options() {
            LINK_OPTIONS_FORMAT
        } else {
            first
        }
    }

    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let name = &self.link.name;
        if draft.next.link(name).map_or(0, |link| link.revision) != self.expected_revision {
            return Err(changed("link", name));
        }
        draft.next.sections.producer_ids.raise_to(self.producer_id_floor);
        let links = draft.links_mut();
        links.producer_id_floor = links.producer_id_floor.max(self.producer_id_floor);
        links.by_name.insert_mut(name.clone(), Arc::new(self.link.clone()));
        Ok(CommandOutput::Done)
    }
}

/// Removes a link, unless one of its topics exists and is not promoted.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemoveLink {
    /// The link's name.
    #[prost(string, tag = "1")]
    pub name: String,
}

impl Record for RemoveLink {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let mirrors: Vec<_> = draft.next.mirrors_of(&self.name).cloned().collect();
        for mirror in mirrors {
            if draft.topic_id_of(&mirror.topic) != Some(mirror.topic_id.get()) {
                draft.links_mut().remove_mirror(&mirror.topic);
            } else if mirror.state() == MirrorState::Promoted {
                let kept =
                    MirrorImage { link: String::new(), version: mirror.version + 1, ..(*mirror).clone() };
                draft.links_mut().put_mirror(kept);
            } else {
                return Err(changed("mirror", &mirror.topic));
            }
        }
        draft.forget_copied_groups(&self.name);
        draft.links_mut().by_name.remove_mut(&self.name);
        Ok(CommandOutput::Done)
    }
}

/// Creates, replaces or removes a mirror of an existing link, if it has the expected version.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetMirror {
    /// The mirror. Its version is the current one, or 0 if it is new, and is raised by this command.
    #[prost(message, required, tag = "1")]
    pub mirror: MirrorImage,
    /// Whether to remove it instead.
    #[prost(bool, tag = "2")]
    pub removes: bool,
}

impl Record for SetMirror {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let mirror = &self.mirror;
        let current = draft.next.mirror_named(&mirror.topic);
        let version = current.map_or(0, |current| current.version);
        // The versions of a mirror that replaces another begin at 1 again.
        let is_replaced = RECOVERY_FORMAT <= draft.base.format_version()
            && current.is_some_and(|current| current.topic_id != mirror.topic_id);
        if version != mirror.version || is_replaced || draft.next.link(&mirror.link).is_none() {
            return Err(changed("mirror", &mirror.topic));
        }
        let links = draft.links_mut();
        if self.removes {
            links.remove_mirror(&mirror.topic);
        } else {
            let next = MirrorImage { version: version.saturating_add(1), ..mirror.clone() };
            links.put_mirror(next);
            links.used_topic_ids.insert_mut(mirror.topic_id.get());
        }
        Ok(CommandOutput::Done)
    }
}

/// Records that a restored topic was a mirror. It is promoted, and has no link.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreMirror {
    /// The mirror.
    #[prost(message, required, tag = "1")]
    pub mirror: MirrorImage,
}

impl RestoreMirror {
    /// The first format with this command.
    pub const FORMAT: u32 = 9;

    /// The command for a topic of an old image, if a link has created it. `first_epoch` is a partition's first leader
    /// epoch after the restore.
    pub fn of(
        old: &MetadataImage,
        topic: &TopicImage,
        first_epoch: impl Fn(PartitionKey) -> i32,
    ) -> Option<Self> {
        let before = old.mirror(topic)?;
        let promoted_epochs = if before.state() == MirrorState::Promoted {
            before.promoted_epochs.clone()
        } else {
            topic
                .partitions()
                .map(|(index, _)| first_epoch(PartitionKey { topic_id: topic.id, index }))
                .collect()
        };
        let mirror = MirrorImage {
            topic: before.topic.clone(),
            topic_id: before.topic_id,
            state: MirrorState::Promoted.into(),
            has_gaps: before.has_gaps,
            promoted_epochs,
            ..MirrorImage::default()
        };
        Some(Self { mirror })
    }
}

impl Record for RestoreMirror {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.put_mirror_without_link(self.mirror.clone());
        Ok(CommandOutput::Done)
    }
}

/// Begins a leader epoch with the same leader. It is rejected unless that epoch is later than the current one.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BeginLeaderEpoch {
    /// The partition.
    #[prost(message, required, tag = "1")]
    pub partition: PartitionMessage,
    /// The new epoch.
    #[prost(int32, tag = "2")]
    pub leader_epoch: i32,
}

impl Record for BeginLeaderEpoch {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (PartitionKey { topic_id, index }, proposed) = (self.partition.key(), self.leader_epoch);
        draft.change_partition(topic_id, index, None, |topic, partition| {
            let current = partition.leader_epoch.get();
            if proposed <= current {
                let topic = topic.to_owned();
                return Err(CommandError::StaleLeaderEpoch { topic, partition: index, proposed, current });
            }
            (partition.leader_epoch, partition.dropped) = (LeaderEpoch(proposed), Arc::default());
            Ok(true)
        })
    }
}

/// The section of the image with links and mirrors.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Links {
    by_name: RedBlackTreeMapSync<String, Arc<LinkImage>>,
    mirrors: RedBlackTreeMapSync<String, Arc<MirrorImage>>,
    /// The topic ids of the `mirrors` that are not promoted. Derived, so that Produce compares no names.
    read_only_ids: RedBlackTreeSetSync<TopicId>,
    /// The ids of all mirrors that links have created. Earlier releases read them to avoid reusing one.
    used_topic_ids: RedBlackTreeSetSync<TopicId>,
    producer_id_floor: i64,
    changed_at: LogIndex,
}

impl Links {
    fn put_mirror(&mut self, mirror: MirrorImage) {
        self.remove_mirror(&mirror.topic);
        if mirror.state() != MirrorState::Promoted {
            self.read_only_ids.insert_mut(mirror.topic_id.get());
        }
        self.mirrors.insert_mut(mirror.topic.clone(), Arc::new(mirror));
    }

    fn remove_mirror(&mut self, topic: &str) {
        if let Some(mirror) = self.mirrors.get(topic) {
            self.read_only_ids.remove_mut(&mirror.topic_id.get());
            self.mirrors.remove_mut(topic);
        }
    }
}

impl Draft<'_> {
    fn links_mut(&mut self) -> &mut Links {
        self.next.sections.links.changed_at = self.next.applied_index;
        &mut self.next.sections.links
    }

    /// Records that an undeleted topic has a source's records. It replaces the mirror of a deleted topic of that name.
    pub(super) fn put_mirror_without_link(&mut self, mut mirror: MirrorImage) {
        mirror.version = self.next.mirror_named(&mirror.topic).map_or(0, |old| old.version).saturating_add(1);
        self.links_mut().put_mirror(mirror);
    }

    /// Updates the mirror of a deleted topic, if it has one.
    pub(super) fn forget_mirror_without_link(&mut self, topic: &str) {
        if let Some(is_unlinked) = self.next.mirror_named(topic).map(|mirror| mirror.link.is_empty()) {
            let links = self.links_mut();
            if is_unlinked {
                links.remove_mirror(topic);
            }
        }
    }
}

impl MirrorImage {
    /// The leader epoch from which a partition's records were written here, if the topic is promoted.
    pub fn promoted_epoch(&self, index: PartitionIndex) -> Option<LeaderEpoch> {
        self.promoted_epochs.get(usize::try_from(index.get()).ok()?).copied().map(LeaderEpoch)
    }
}

impl MetadataImage {
    /// The link of this name.
    pub fn link(&self, name: &str) -> Option<&Arc<LinkImage>> {
        self.sections.links.by_name.get(name)
    }

    /// All links, by name.
    pub fn links(&self) -> impl Iterator<Item = &Arc<LinkImage>> {
        self.sections.links.by_name.values()
    }

    /// The mirror that has or had this topic name. Its topic may be deleted.
    pub fn mirror_named(&self, topic: &str) -> Option<&Arc<MirrorImage>> {
        self.sections.links.mirrors.get(topic)
    }

    /// The mirror of a topic, if a link has created the topic.
    pub fn mirror(&self, topic: &TopicImage) -> Option<&Arc<MirrorImage>> {
        self.mirror_named(&topic.name).filter(|mirror| mirror.topic_id.get() == topic.id)
    }

    /// The mirror of a topic, if it is not promoted, so that nothing else may change its records or partitions.
    pub fn read_only_mirror(&self, topic: &TopicImage) -> Option<&Arc<MirrorImage>> {
        self.sections.links.read_only_ids.contains(&topic.id).then(|| self.mirror(topic)).flatten()
    }

    /// The mirrors of a link, by topic name. Their topics may be deleted.
    pub fn mirrors_of<'a>(&'a self, link: &'a str) -> impl Iterator<Item = &'a Arc<MirrorImage>> {
        self.sections.links.mirrors.values().filter(move |mirror| mirror.link == link)
    }

    /// This image without the links' settings, for a copy that leaves the cluster. They contain credentials.
    #[must_use]
    pub fn without_link_settings(&self) -> Self {
        let mut image = self.clone();
        for link in self.links() {
            let link = LinkImage { settings: LinkSettings::default(), ..LinkImage::clone(link) };
            image.sections.links.by_name.insert_mut(link.name.clone(), Arc::new(link));
        }
        image
    }

    /// Whether a link has ever created a mirror with this topic id, or a restored or undeleted mirror has it.
    pub fn was_mirror_id(&self, topic_id: TopicId) -> bool {
        let Links { used_topic_ids, mirrors, .. } = &self.sections.links;
        used_topic_ids.contains(&topic_id) || mirrors.values().any(|it| it.topic_id.get() == topic_id)
    }

    /// Producer ids below this one must no longer be issued, because mirrored records may have them.
    pub fn producer_id_floor(&self) -> i64 {
        self.sections.links.producer_id_floor
    }

    /// The index of the last entry that has changed a link or a mirror, or has deleted a mirror's topic.
    pub fn links_changed_at(&self) -> LogIndex {
        self.sections.links.changed_at
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LinksMessage {
    #[prost(message, repeated, tag = "30")]
    links: Vec<LinkImage>,
    #[prost(message, repeated, tag = "31")]
    mirrors: Vec<MirrorImage>,
    #[prost(message, repeated, tag = "32")]
    used_topic_ids: Vec<TopicIdMessage>,
    #[prost(int64, tag = "33")]
    producer_id_floor: i64,
    #[prost(uint64, tag = "34")]
    changed_at: u64,
}

impl Section for Links {
    type Message = LinksMessage;

    fn to_message(&self) -> LinksMessage {
        LinksMessage {
            links: self.by_name.values().map(|link| LinkImage::clone(link)).collect(),
            mirrors: self.mirrors.values().map(|mirror| MirrorImage::clone(mirror)).collect(),
            used_topic_ids: self.used_topic_ids.iter().copied().map(Into::into).collect(),
            producer_id_floor: self.producer_id_floor,
            changed_at: self.changed_at.get(),
        }
    }

    fn from_message(message: LinksMessage) -> Result<Self, SnapshotError> {
        let mut links = Self {
            by_name: message.links.into_iter().map(|link| (link.name.clone(), Arc::new(link))).collect(),
            used_topic_ids: message.used_topic_ids.into_iter().map(TopicIdMessage::get).collect(),
            producer_id_floor: message.producer_id_floor,
            changed_at: LogIndex(message.changed_at),
            ..Self::default()
        };
        for mirror in message.mirrors {
            links.put_mirror(mirror);
        }
        Ok(links)
    }
}
