//! The nodes, topics and partition assignments from a `Metadata` response.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Address, Client, Deadline, Node};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use chronik_protocol::messages::{MetadataRequest, MetadataResponse};
use chronik_types::{ErrorCode, TopicPartition};

use crate::error::{AdminError, to_error};
use crate::probe::Operations;

/// The cluster's metadata.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// The controller's node id.
    pub controller: Option<i32>,
    /// The active nodes.
    pub nodes: Vec<Node>,
    /// Topics by name.
    pub topics: BTreeMap<Arc<str>, Topic>,
}

/// A topic.
#[derive(Clone, Debug, Default)]
pub struct Topic {
    /// Whether this is an internal topic such as `__consumer_offsets`.
    pub is_internal: bool,
    /// The partitions, sorted by index.
    pub partitions: Vec<Partition>,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// The partition index.
    pub index: i32,
    /// The leader, or `None` if the partition is offline.
    pub leader: Option<i32>,
    /// The brokers that have a replica, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub in_sync: Vec<i32>,
    /// The replicas whose broker or log is unavailable.
    pub offline: Vec<i32>,
}

impl Layout {
    /// Fetches the metadata of all topics.
    pub fn fetch_all(client: &Client, deadline: Deadline) -> Result<Self, AdminError> {
        let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
        Ok(Self::read(client.metadata(&request, deadline)?, client))
    }

    /// Fetches the metadata of all topics, and the names of those whose configs the user may describe.
    pub(crate) fn with_readable_configs(
        client: &Client,
        deadline: Deadline,
    ) -> Result<(Self, Vec<Arc<str>>), AdminError> {
        let request = MetadataRequest {
            topics: None,
            include_topic_authorized_operations: true,
            ..MetadataRequest::default()
        };
        let response = client.metadata(&request, deadline)?;
        let readable = response
            .topics
            .iter()
            .filter(|topic| Operations::from_bits(topic.topic_authorized_operations).may_describe_configs());
        let readable = readable.filter_map(|topic| topic.name.as_deref().map(Arc::from)).collect();
        Ok((Self::read(response, client), readable))
    }

    /// Fetches the metadata of the named topics. Fails if one does not exist.
    pub fn fetch(
        client: &Client,
        names: impl IntoIterator<Item = impl Into<String>>,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        let response = request_metadata(client, names, deadline)?;
        for topic in &response.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            match to_error(topic.error_code) {
                None | Some(ErrorCode::LeaderNotAvailable) => {}
                Some(ErrorCode::UnknownTopicOrPartition) => return Err(AdminError::no_topic(name)),
                Some(error) => {
                    let need = error.is_denial().then(|| format!("it requires DESCRIBE on topic {name}"));
                    return Err(AdminError::rejected(
                        format!("cannot describe {name}"),
                        topic.error_code,
                        need.as_deref(),
                    ));
                }
            }
        }
        Ok(Self::read(response, client))
    }

    /// Fetches the metadata of previously known topics. Deleted topics are returned without partitions.
    pub(crate) fn fetch_existing(
        client: &Client,
        names: impl IntoIterator<Item = impl Into<String>>,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        Ok(Self::read(request_metadata(client, names, deadline)?, client))
    }

    pub(crate) fn read(response: MetadataResponse, client: &Client) -> Self {
        let topics = response.topics.into_iter().filter_map(|topic| {
            let name = topic.name.as_deref().map(Arc::from)?;
            Some((name, Topic::read(topic)))
        });
        Self {
            cluster_id: response.cluster_id,
            controller: Some(response.controller_id).filter(|id| *id >= 0),
            nodes: client.nodes(),
            topics: topics.collect(),
        }
    }

    /// Looks up a partition.
    pub fn partition(&self, id: &TopicPartition) -> Option<&Partition> {
        let partitions = &self.topics.get(&id.topic)?.partitions;
        let index = partitions.binary_search_by_key(&id.partition.0, |partition| partition.index).ok()?;
        partitions.get(index)
    }

    /// Iterates over all partitions with their topic names.
    pub fn partitions(&self) -> impl Iterator<Item = (&Arc<str>, &Partition)> {
        self.topics
            .iter()
            .flat_map(|(name, topic)| topic.partitions.iter().map(move |partition| (name, partition)))
    }

    /// Iterates over the ids of all partitions.
    pub fn ids(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions().map(|(name, partition)| TopicPartition::new(Arc::clone(name), partition.index))
    }

    /// Omits the fenced nodes, which Metadata responses list for some more seconds.
    pub(crate) fn without(mut self, fenced: &BTreeMap<i32, Address>) -> Self {
        self.nodes.retain(|node| !fenced.contains_key(&node.id));
        self
    }

    /// Returns whether a node is active.
    pub fn has_node(&self, id: i32) -> bool {
        self.nodes.iter().any(|node| node.id == id)
    }
}

impl Topic {
    fn read(topic: MetadataResponseTopic) -> Self {
        let mut partitions: Vec<_> = topic.partitions.into_iter().map(Partition::read).collect();
        partitions.sort_by_key(|partition| partition.index);
        Self { is_internal: topic.is_internal, partitions }
    }

    /// Returns the replication factor: the smallest replica count of any partition.
    pub fn replica_count(&self) -> usize {
        self.partitions.iter().map(|partition| partition.replicas.len()).min().unwrap_or(0)
    }
}

impl Partition {
    fn read(partition: MetadataResponsePartition) -> Self {
        Self {
            index: partition.partition_index,
            leader: Some(partition.leader_id).filter(|id| *id >= 0),
            replicas: partition.replica_nodes,
            in_sync: partition.isr_nodes,
            offline: partition.offline_replicas,
        }
    }

    /// Returns whether the partition is under-replicated.
    pub fn is_under_replicated(&self) -> bool {
        self.in_sync.len() < self.replicas.len()
    }
}

pub(crate) fn request_metadata(
    client: &Client,
    names: impl IntoIterator<Item = impl Into<String>>,
    deadline: Deadline,
) -> Result<MetadataResponse, AdminError> {
    let topics = names
        .into_iter()
        .map(|name| MetadataRequestTopic { name: Some(name.into()), ..MetadataRequestTopic::default() });
    // Describing a topic must not create it.
    let request = MetadataRequest {
        topics: Some(topics.collect()),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    Ok(client.metadata(&request, deadline)?)
}
