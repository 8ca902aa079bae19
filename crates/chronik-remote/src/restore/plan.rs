//! Plans the commands of a restore. The settings can be applied again, and the topics continue from the image, so a new
//! controller resumes where the last one stopped.

use std::sync::Arc;

use chronik_metadata::{
    AddAcl, AddTable, Command, ConfigResource, CreateTopic, GUARANTEE_FORMAT, METADATA_VERSION,
    MetadataImage, NODES_LEAVING_CONFIG, PartitionKey, RaiseLeaderEpoch, RaiseProducerId, RemoteHead,
    RestoreHead, RestoreMirror, SUPPORTED_FEATURES, SetClientQuota, SetConfig, SetDelegationToken,
    SetFeatureLevel, SetRestoredEnds, SetSafeMinIsr, SetScramCredential, TopicImage,
};
use chronik_types::{PartitionIndex, TopicId};
use prost::Message as _;

use super::{POSITION_TOPICS, Source, is_internal_topic};
use crate::flush;

/// Exceeds the elections that a partition can have had after the last checkpoint.
pub const LEADER_EPOCH_MARGIN: i32 = 10_000;
/// Exceeds the producer ids that a cluster can have allocated after the last checkpoint.
const PRODUCER_ID_MARGIN: i64 = 1_000_000_000;
/// The number of restores whose log end offsets a partition remembers.
const RESTORES_MAX: usize = 8;
/// The maximum number of partitions in a batch.
const PARTITIONS_MAX: usize = 500;
/// A batch is complete at this size.
const BATCH_BYTES: usize = 256 << 10;
/// The configs that name the lost cluster's nodes, or that concern only its operation.
const SKIPPED_CONFIGS: [&str; 10] = [
    NODES_LEAVING_CONFIG,
    chronik_metadata::NODES_DEMOTED_CONFIG,
    "cluster.nodes.joining",
    "cluster.moves.cancelled",
    "follower.replication.throttled.replicas",
    "leader.replication.throttled.replicas",
    // The operator has accepted an earlier loss, and must be told of a new one.
    "remote.lost.objects.skip",
    flush::RECLAIM_CONFIG,
    flush::REQUEST_CONFIG,
    flush::RESULT_CONFIG,
];

/// Places partitions on the new cluster's brokers.
pub trait Place {
    /// The commands that assign `count` partitions from `first` on, with at most `replication_factor` replicas each.
    /// `None` if there is no broker.
    fn place(
        &mut self,
        topic_id: TopicId,
        first: i32,
        count: i32,
        replication_factor: i32,
    ) -> Option<Vec<Command>>;
}

/// Whether a cluster has topics that a restore would conflict with.
pub fn has_user_topics(image: &MetadataImage) -> bool {
    image.topics().any(|topic| !is_internal_topic(&topic.name))
}

pub(crate) fn is_restored_config(name: &str) -> bool {
    !SKIPPED_CONFIGS.contains(&name)
}

/// A leader epoch above all that a partition of a checkpoint has had.
pub(crate) fn next_leader_epoch(checkpoint: &MetadataImage, key: PartitionKey) -> i32 {
    let partition = checkpoint.topic_by_id(key.topic_id).and_then(|topic| topic.partition(key.index));
    partition.map_or(0, |partition| partition.leader_epoch.get()).saturating_add(LEADER_EPOCH_MARGIN)
}

/// The batches with everything but the topics. They come first, because topics inherit the cluster-wide configs.
pub fn settings_batches(source: &Source, image: &MetadataImage) -> Vec<Vec<Command>> {
    let old = &source.newest.image;
    let next_producer_id = old.next_producer_id().get().saturating_add(PRODUCER_ID_MARGIN);
    let mut commands: Vec<Command> = vec![RaiseProducerId { next_producer_id }.into()];
    let features = SUPPORTED_FEATURES.iter().chain([&METADATA_VERSION]);
    for feature in features.filter(|it| it.format_version <= old.format_version()) {
        if old.feature_level(feature) != image.feature_level(feature) {
            commands.push(SetFeatureLevel::new(feature.name, old.feature_level(feature)).into());
        }
    }
    for (resource, configs) in old.config_resources() {
        if !matches!(resource, ConfigResource::Topic(_) | ConfigResource::Broker(_)) {
            let configs = configs.iter().filter(|(name, _)| is_restored_config(name));
            commands.extend(
                configs.map(|(name, value)| SetConfig::new(resource, name, Some(value.clone())).into()),
            );
        }
    }
    if old.has_safe_min_isr() != image.has_safe_min_isr() && GUARANTEE_FORMAT <= image.format_version() {
        commands.push(SetSafeMinIsr { is_enabled: old.has_safe_min_isr() }.into());
    }
    let deleted_topics = old.deleted_topics_to_restore().map(Command::from);
    let tables = old.tables().map(|table| Command::from(AddTable::new(table)));
    commands.extend(
        deleted_topics.chain(tables).filter(|command| command.format_version() <= image.format_version()),
    );
    commands.extend(old.acls().iter().map(|acl| AddAcl::new(&acl).into()));
    for (user, mechanism, credential) in old.scram_credentials() {
        commands.push(SetScramCredential::new(user, mechanism, credential).into());
    }
    commands.extend(old.delegation_tokens().map(|token| Command::from(SetDelegationToken::new(token))));
    for (entity, quotas) in old.all_client_quotas() {
        commands.extend(
            quotas.iter().map(|(name, value)| SetClientQuota::new(entity, name, Some(*value)).into()),
        );
    }
    let mut size_bytes = 0;
    let is_same_batch = |command: &Command, _: &Command| {
        size_bytes += command.encoded_len();
        size_bytes = if size_bytes < BATCH_BYTES { size_bytes } else { 0 };
        size_bytes != 0
    };
    commands.chunk_by(is_same_batch).map(<[_]>::to_vec).collect()
}

/// The next batch of topics and partitions that `image` lacks, which is empty once it has all. Each partition gets its
/// leader and its head together. `None` if there is no broker.
pub fn next_batch(source: &Source, image: &MetadataImage, placer: &mut impl Place) -> Option<Vec<Command>> {
    let (mut commands, mut room, mut size_bytes) = (Vec::new(), PARTITIONS_MAX, 0);
    // A coordinator that loads its state must find the topics that it refers to.
    let old = &source.newest.image;
    let user_topics = old.topics().filter(|topic| !is_internal_topic(&topic.name));
    for topic in user_topics.chain(POSITION_TOPICS.iter().filter_map(|name| old.topic(name))) {
        if room == 0 || BATCH_BYTES <= size_bytes {
            break;
        }
        let (existing, planned_count) = (image.topic(&topic.name), commands.len());
        let first = existing.map_or(0, |existing| existing.partition_count());
        let count = topic.partition_count().saturating_sub(first).min(room);
        if existing.is_some_and(|existing| count == 0 || existing.id != topic.id) {
            continue;
        }
        let replication_factor = replication_factor(topic);
        if existing.is_none() {
            commands.push(create_topic(source, topic, replication_factor).into());
            let mirror = RestoreMirror::of(old, topic, |key| next_leader_epoch(old, key));
            commands.extend(
                mirror.filter(|_| RestoreMirror::FORMAT <= image.format_version()).map(Command::from),
            );
        }
        room -= count.max(1);
        let (first, count) = (i32::try_from(first).ok()?, i32::try_from(count).ok()?);
        if 0 < count {
            commands.extend(placer.place(topic.id, first, count, replication_factor)?);
        }
        for index in (first..first + count).map(PartitionIndex) {
            restore_partition(source, topic, index, image.remote_generation(), &mut commands);
        }
        size_bytes += commands.iter().skip(planned_count).map(Command::encoded_len).sum::<usize>();
    }
    Some(commands)
}

/// The number of replicas that a topic should have. A smaller cluster adds them when it grows.
fn replication_factor(topic: &TopicImage) -> i32 {
    let wanted = topic.partitions().map(|(_, partition)| topic.wanted_replica_count(partition).max(1)).max();
    wanted.and_then(|count| i32::try_from(count).ok()).unwrap_or(topic.requested_replication_factor)
}

fn create_topic(source: &Source, topic: &TopicImage, replication_factor: i32) -> CreateTopic {
    let mut create =
        CreateTopic::new(&*topic.name, topic.id, topic.requested_partition_count, replication_factor);
    if let Some(configs) = source.newest.image.configs(&ConfigResource::Topic(Arc::clone(&topic.name))) {
        create.configs.clone_from(configs);
        create.configs.retain(|name, _| is_restored_config(name));
    }
    create
}

fn restore_partition(
    source: &Source,
    topic: &TopicImage,
    index: PartitionIndex,
    generation: u64,
    commands: &mut Vec<Command>,
) {
    let (old, key) = (&source.newest.image, PartitionKey { topic_id: topic.id, index });
    let partition = key.into();
    commands.push(RaiseLeaderEpoch { partition, leader_epoch: next_leader_epoch(old, key) }.into());
    let Some(newest) = old.remote_head(key) else {
        if !old.restored_ends(key).is_empty() {
            commands.push(restored_ends(old, key, 0).into());
        }
        return;
    };
    let mut head = source.head(topic, index).map_or_default(|head| RemoteHead::clone(head));
    // With a commit of the new generation, everything that the lost cluster has uploaded later becomes garbage.
    (head.generation, head.version) = (generation, newest.version.saturating_add(1));
    head.checkpointed_end_offset = head.contents.as_ref().map_or(0, |contents| contents.end_offset);
    commands.push(restored_ends(old, key, head.end_offset()).into());
    commands.push(RestoreHead { partition, head }.into());
}

fn restored_ends(old: &MetadataImage, key: PartitionKey, end_offset: i64) -> SetRestoredEnds {
    let all = [end_offset].into_iter().chain(old.restored_ends(key).iter().copied());
    SetRestoredEnds { partition: key.into(), end_offsets: all.take(RESTORES_MAX).collect() }
}
