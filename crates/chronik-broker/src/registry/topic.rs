//! Finds the registry's topic in the metadata, and tells who may write to it.

use std::sync::Arc;

use chronik_metadata::{
    FINALIZE_ADVICE, MetadataImage, MirrorState, PartitionImage, SCHEMA_REGISTRY_FORMAT, TopicImage,
};
use chronik_registry::Losses;
use chronik_types::{LeaderEpoch, NodeId, PartitionIndex, TopicId};

use super::{RETRY_MS, Registry, Unavailable};
use crate::controller::copy_position;

/// The only partition that a registry uses.
pub(super) const PARTITION: PartitionIndex = PartitionIndex(0);

/// Who writes to the registry's topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicOwner {
    /// The topic does not exist yet. The first change creates it.
    Missing,
    /// This cluster's registry.
    Managed,
    /// Another registry.
    External,
    /// A link.
    Mirror,
}

impl TopicOwner {
    /// The name in the registry's status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Managed => "managed",
            Self::External => "external",
            Self::Mirror => "mirror",
        }
    }
}

/// The registry's topic in one image.
pub(super) struct Located<'a> {
    pub(super) image: &'a MetadataImage,
    pub(super) name: &'a str,
    pub(super) topic: Option<&'a Arc<TopicImage>>,
    pub(super) owner: TopicOwner,
}

/// The leader of the registry's topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) topic_id: TopicId,
    pub(super) node: NodeId,
    pub(super) epoch: LeaderEpoch,
}

impl<'a> Located<'a> {
    fn new(image: &'a MetadataImage, name: &'a str) -> Self {
        let topic = image.topic(name);
        let owner = match topic {
            None => TopicOwner::Missing,
            Some(topic) if image.is_managed_schema_topic(topic) => TopicOwner::Managed,
            Some(topic) if image.read_only_mirror(topic).is_some() => TopicOwner::Mirror,
            Some(_) => TopicOwner::External,
        };
        Self { image, name, topic, owner }
    }

    pub(super) fn partition(&self) -> Option<&'a PartitionImage> {
        self.topic?.partition(PARTITION).map(|partition| &**partition)
    }

    pub(super) fn leadership(&self) -> Result<Leadership, Unavailable> {
        let found = self.topic.zip(self.partition()).and_then(|(topic, partition)| {
            Some(Leadership { topic_id: topic.id, node: partition.leader?, epoch: partition.leader_epoch })
        });
        found.ok_or_else(|| Unavailable(format!("the topic {} has no leader; start its replicas", self.name)))
    }

    /// Why the cluster's format allows no registry to write yet.
    pub(super) fn format_obstacle(&self) -> Option<String> {
        let format = self.image.format_version();
        (format < SCHEMA_REGISTRY_FORMAT).then(|| {
            format!(
                "Changing schemas requires data format {SCHEMA_REGISTRY_FORMAT}, but the cluster uses format {format}. \
                 {FINALIZE_ADVICE}."
            )
        })
    }

    /// Why this cluster's registry may not write, with the remedy.
    pub(super) fn write_obstacle(&self) -> Option<String> {
        let name = self.name;
        match self.owner {
            TopicOwner::Managed | TopicOwner::Missing => self.format_obstacle(),
            TopicOwner::External => Some(format!(
                "The registry is read-only, because another registry may write to the topic {name}. Stop that registry, \
                 then run `chronik schema adopt`."
            )),
            TopicOwner::Mirror => Some(format!(
                "The registry is read-only, because the topic {name} is a mirror. Change the schemas at the source, or \
                 promote the topic with `chronik link promote`."
            )),
        }
    }

    /// How often the log may have lost records whose ids are in use.
    pub(super) fn losses(&self) -> Losses {
        // A restore begins a generation of the bucket, and resets the partition's own count.
        let generation = self.image.remote_generation().max(1);
        // A failover records no end offsets. After another promotion, a reason reports late records at the source.
        let lacks_source_records =
            self.topic.and_then(|topic| self.image.mirror(topic)).is_some_and(|mirror| {
                mirror.state() == MirrorState::Promoted
                    && (mirror.promoted_offsets.is_empty() || !mirror.reason.is_empty())
            });
        let recoveries = self.partition().map_or(0, |partition| partition.recovery_count);
        Losses {
            log_id: self.topic.map_or_default(|topic| format!("{}/{generation}", topic.id)),
            count: generation - 1 + u64::from(lacks_source_records) + u64::from(recoveries),
            copy_position: copy_position(self.image),
        }
    }
}

impl Registry {
    /// The topic that `schema.registry.topic` names. A node that lacks the setting, or has a wrong one, uses the topic
    /// that the cluster's registry owns: a second registry would assign the same ids again.
    pub(super) fn locate<'a>(&'a self, image: &'a MetadataImage) -> Located<'a> {
        let settings = &self.cluster.config;
        let own = Located::new(image, &settings.schema_registry_topic);
        let is_doubtful = own.owner == TopicOwner::Missing
            || own.owner == TopicOwner::External && settings.schema_registry_port.is_none();
        let managed = is_doubtful.then(|| image.managed_schema_topic()).flatten();
        managed.map_or(own, |topic| Located::new(image, &topic.name))
    }

    /// Whether this node serves the registry's API. Another registry's topic is served only by nodes with the port.
    pub(crate) fn is_enabled(&self, image: &MetadataImage) -> bool {
        self.cluster.config.schema_registry_port.is_some() || self.locate(image).owner == TopicOwner::Managed
    }

    /// Completes once the topic has another leader, or after `delay_ms`. A leader that hangs never closes its connections.
    pub(super) async fn leader_changed(&self, leadership: Leadership, delay_ms: u64) {
        let deadline = self.now().plus_ms(delay_ms);
        while self.now() < deadline
            && self.locate(&self.cluster.metadata.image()).leadership().is_ok_and(|now| now == leadership)
        {
            self.cluster.sleep_ms(RETRY_MS).await;
        }
    }
}
