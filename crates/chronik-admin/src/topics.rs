//! Lists and describes topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;

use crate::assessment::Assessment;
use crate::configs::{Config, Resource, Source, describe_configs};
use crate::counts::Count;
use crate::disks::{disks, replica_bytes};
use crate::error::AdminError;
use crate::layout::{Layout, Partition, Topic};
use crate::links::mirror_links;
use crate::offsets::{OffsetSpec, in_partition_order, local_starts, offsets_at};
use crate::probe::cluster_operations;
use crate::remote_status::{RemoteReport, RemoteStatus};
use crate::snapshot::{Snapshot, TIERING};

/// A topic's entry in the topic list.
#[derive(Clone, Debug, Serialize)]
pub struct TopicSummary {
    /// The topic name.
    pub topic: Arc<str>,
    /// Whether this is an internal topic.
    pub is_internal: bool,
    /// The number of partitions.
    pub partition_count: usize,
    /// The replication factor.
    pub replica_count: usize,
    /// The number of under-replicated partitions.
    pub behind_count: usize,
    /// The fewest in-sync replicas that a partition has.
    pub in_sync_min: usize,
    /// The most in-sync replicas that a partition has.
    pub in_sync_max: usize,
    /// The number of partitions without a leader.
    pub offline_count: usize,
    /// The number of records.
    pub record_count: Option<u64>,
    /// Whether `record_count` is only an upper bound, because of compaction, or of markers that were not counted.
    pub is_record_count_bound: bool,
    /// The size on disk, counting one replica per partition.
    pub size_bytes: Option<u64>,
    /// The groups that consume the topic.
    pub groups: Vec<String>,
    /// The link, if the topic is a read-only mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror_of_link: Option<String>,
}

impl Snapshot {
    /// Returns the number of records in a topic, if all its leaders have responded.
    pub fn records_of(&self, name: &Arc<str>) -> Option<Count> {
        let (mut starts, mut ends) =
            (in_partition_order(&self.starts, name), in_partition_order(&self.ends, name));
        let count = |partition: &Partition| {
            let id = TopicPartition::new(Arc::clone(name), partition.index);
            Some(self.counts.between(&id, starts(partition.index)?.offset, ends(partition.index)?.offset))
        };
        self.layout.topics.get(name)?.partitions.iter().map(count).sum()
    }

    /// Returns a topic's size on disk, counting one replica per partition, if it is known.
    pub fn bytes_of(&self, name: &Arc<str>) -> Option<u64> {
        let size = |partition: &Partition| {
            let id = TopicPartition::new(Arc::clone(name), partition.index);
            replica_bytes(&self.disks, &id, partition.leader)
        };
        self.layout.topics.get(name)?.partitions.iter().map(size).sum()
    }
}

/// Summarizes all topics, sorted by name.
pub fn summarize_topics(snapshot: &Snapshot) -> Vec<TopicSummary> {
    let mut readers: BTreeMap<&Arc<str>, BTreeSet<&str>> = BTreeMap::new();
    for group in &snapshot.groups.groups {
        for topic in group.topics() {
            readers.entry(topic).or_default().insert(&group.id);
        }
    }
    let summarize = |(name, topic): (&Arc<str>, &Topic)| {
        let count = snapshot.records_of(name);
        let in_sync = || topic.partitions.iter().map(|partition| partition.in_sync.len());
        TopicSummary {
            topic: Arc::clone(name),
            is_internal: topic.is_internal,
            mirror_of_link: snapshot.mirrors.get(&**name).cloned(),
            partition_count: topic.partitions.len(),
            replica_count: topic.replica_count(),
            behind_count: topic.partitions.iter().filter(|partition| partition.is_under_replicated()).count(),
            in_sync_min: in_sync().min().unwrap_or(0),
            in_sync_max: in_sync().max().unwrap_or(0),
            offline_count: topic.partitions.iter().filter(|partition| partition.leader.is_none()).count(),
            record_count: count.map(|it| it.records),
            is_record_count_bound: snapshot.is_compacted(name) || count.is_some_and(|it| it.is_bound),
            size_bytes: snapshot.bytes_of(name),
            groups: readers.get(name).into_iter().flatten().map(|group| (*group).to_owned()).collect(),
        }
    };
    snapshot.layout.topics.iter().map(summarize).collect()
}

/// A topic with its configs and partitions.
#[derive(Clone, Debug, Serialize)]
pub struct TopicDetail {
    /// The topic name.
    pub topic: String,
    /// The replication factor.
    pub replica_count: usize,
    /// All configs, including inherited ones.
    pub configs: Vec<Config>,
    /// The partitions.
    pub partitions: Vec<PartitionDetail>,
    /// Why they may be out of date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale_warning: Option<String>,
    /// The link, if the topic is a read-only mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror_of_link: Option<String>,
}

/// A partition of a topic.
#[derive(Clone, Debug, Serialize)]
pub struct PartitionDetail {
    /// The partition index.
    pub partition: i32,
    /// The leader.
    pub leader: Option<i32>,
    /// The replicas.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub in_sync: Vec<i32>,
    /// The log start offset.
    pub start: Option<i64>,
    /// The high watermark.
    pub end: Option<i64>,
    /// The size of one replica on its disk.
    pub size_bytes: Option<u64>,
    /// The first offset on the leader's disk, if the topic is tiered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_start: Option<i64>,
    /// The uploaded bytes, if the topic is tiered. Records that are not evicted yet count in both sizes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_bytes: Option<u64>,
}

impl TopicDetail {
    /// Returns the value of a config.
    pub fn config(&self, name: &str) -> Option<&str> {
        self.configs.iter().find(|config| config.name == name)?.value.as_deref()
    }

    /// Returns whether the topic has `remote.storage.enable`.
    pub fn is_tiered(&self) -> bool {
        self.config(TIERING) == Some("true")
    }

    /// Returns the topic's config overrides.
    pub fn own_configs(&self) -> impl Iterator<Item = &Config> {
        self.configs.iter().filter(|config| config.source == Source::Topic)
    }
}

/// Describes topics, in the order of `names`.
pub fn describe_topics(
    client: &Client,
    names: &[String],
    deadline: Deadline,
) -> Result<Vec<TopicDetail>, AdminError> {
    let (assessment, client) = Assessment::take(client, deadline)?;
    let client = &client;
    let layout = assessment.correct(client, Layout::fetch(client, names, deadline)?, deadline);
    let resources: Vec<Resource> = names.iter().cloned().map(Resource::Topic).collect();
    let configs = describe_configs(client, &resources, None, deadline)?;
    let disks = disks(client, &layout, Some(names), deadline);
    let starts = offsets_at(client, &layout, layout.ids(), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, &layout, layout.ids(), OffsetSpec::End, deadline)?;
    let mirrors = mirror_links(client, layout.nodes.iter().map(|node| node.id), deadline);
    let detail = |(name, configs): (&String, Result<Vec<Config>, String>)| {
        let topic = layout.topics.get(name.as_str()).cloned().unwrap_or_default();
        let replica_count = topic.replica_count();
        let partitions = topic.partitions.into_iter().map(|partition| {
            let id = TopicPartition::new(name.as_str(), partition.index);
            PartitionDetail {
                partition: partition.index,
                leader: partition.leader,
                start: starts.get(&id).map(|found| found.offset),
                end: ends.get(&id).map(|found| found.offset),
                size_bytes: replica_bytes(&disks, &id, partition.leader),
                local_start: None,
                remote_bytes: None,
                replicas: partition.replicas,
                in_sync: partition.in_sync,
            }
        });
        TopicDetail {
            topic: name.clone(),
            replica_count,
            configs: configs.unwrap_or_default(),
            partitions: partitions.collect(),
            mirror_of_link: mirrors.get(name).cloned(),
            stale_warning: assessment.stale_warning(),
        }
    };
    Ok(names.iter().zip(configs).map(detail).collect())
}

/// Adds the local start offsets and the remote sizes of the tiered topics, as far as the cluster reports them.
pub fn add_tiers(client: &Client, topics: &mut [TopicDetail], deadline: Deadline) -> Result<(), AdminError> {
    let names: Vec<String> = topics.iter().filter(|it| it.is_tiered()).map(|it| it.topic.clone()).collect();
    let wanted = match names.as_slice() {
        [] => return Ok(()),
        [name] => name.as_str(),
        _ => RemoteReport::ALL_TOPICS,
    };
    let layout = Layout::fetch(client, &names, deadline)?;
    let starts = local_starts(client, &layout, names.iter().map(String::as_str), deadline);
    let operations = cluster_operations(client, deadline).unwrap_or_default();
    let remote = RemoteStatus::fetch(client, operations, Some(wanted), None, deadline).unwrap_or_default();
    for topic in topics.iter_mut().filter(|topic| topic.is_tiered()) {
        for partition in &mut topic.partitions {
            let id = TopicPartition::new(topic.topic.as_str(), partition.partition);
            partition.local_start = starts.get(&id).map(|found| found.offset);
            partition.remote_bytes = remote.uploaded_bytes(&topic.topic, partition.partition);
        }
    }
    Ok(())
}
