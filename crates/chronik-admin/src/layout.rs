//! Which topics and partitions there are, and who leads them.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Client, Deadline, Node};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use chronik_protocol::messages::{MetadataRequest, MetadataResponse};
use chronik_types::{ErrorCode, TopicPartition};

use crate::error::{AdminError, error_of};
use crate::pulse::Operations;

/// The cluster as its metadata describe it.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// The node that takes changes.
    pub controller: Option<i32>,
    /// The nodes in service.
    pub nodes: Vec<Node>,
    /// Topics by name.
    pub topics: BTreeMap<Arc<str>, Topic>,
}

/// A topic.
#[derive(Clone, Debug, Default)]
pub struct Topic {
    /// Whether it belongs to the cluster itself, such as `__consumer_offsets`.
    pub is_internal: bool,
    /// Its partitions, in order.
    pub partitions: Vec<Partition>,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// Its number.
    pub index: i32,
    /// Who leads it; `None` while it is offline.
    pub leader: Option<i32>,
    /// The brokers that have a replica, the preferred leader first.
    pub replicas: Vec<i32>,
    /// Whose copy is complete.
    pub in_sync: Vec<i32>,
}

impl Layout {
    /// Asks about all topics.
    pub fn of_all(client: &Client, deadline: Deadline) -> Result<Self, AdminError> {
        let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
        Ok(Self::read(client.metadata(&request, deadline)?, client))
    }

    /// The same, with the topics whose configs the user may read.
    pub(crate) fn with_readable_configs(
        client: &Client,
        deadline: Deadline,
    ) -> Result<(Self, Vec<Arc<str>>), AdminError> {
        let request = MetadataRequest {
            topics: None,
            include_topic_authorized_operations: true,
            ..MetadataRequest::default()
        };
        let answer = client.metadata(&request, deadline)?;
        let readable = answer
            .topics
            .iter()
            .filter(|topic| Operations::of(topic.topic_authorized_operations).may_describe_configs());
        let readable = readable.filter_map(|topic| topic.name.as_deref().map(Arc::from)).collect();
        Ok((Self::read(answer, client), readable))
    }

    /// Asks about some topics, each of which must exist.
    pub fn of(
        client: &Client,
        names: impl IntoIterator<Item = impl Into<String>>,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        let answer = ask_about(client, names, deadline)?;
        for topic in &answer.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            match error_of(topic.error_code) {
                None | Some(ErrorCode::LeaderNotAvailable) => {}
                Some(ErrorCode::UnknownTopicOrPartition) => return Err(AdminError::no_topic(name)),
                Some(_) => {
                    return Err(AdminError::refused(
                        format!("cannot describe {name}"),
                        topic.error_code,
                        None,
                    ));
                }
            }
        }
        Ok(Self::read(answer, client))
    }

    /// Asks again about topics of an earlier layout. Those that were deleted since have no partitions.
    pub(crate) fn of_remaining(
        client: &Client,
        names: impl IntoIterator<Item = impl Into<String>>,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        Ok(Self::read(ask_about(client, names, deadline)?, client))
    }

    fn read(answer: MetadataResponse, client: &Client) -> Self {
        let topics = answer.topics.into_iter().filter_map(|topic| {
            let name = topic.name.as_deref().map(Arc::from)?;
            Some((name, Topic::read(topic)))
        });
        Self {
            cluster_id: answer.cluster_id,
            controller: Some(answer.controller_id).filter(|id| *id >= 0),
            nodes: client.nodes(),
            topics: topics.collect(),
        }
    }

    /// One partition.
    pub fn partition(&self, id: &TopicPartition) -> Option<&Partition> {
        let partitions = &self.topics.get(&id.topic)?.partitions;
        let place = partitions.binary_search_by_key(&id.partition.0, |partition| partition.index).ok()?;
        partitions.get(place)
    }

    /// All partitions of all topics, with the names of their topics.
    pub fn partitions(&self) -> impl Iterator<Item = (&Arc<str>, &Partition)> {
        self.topics
            .iter()
            .flat_map(|(name, topic)| topic.partitions.iter().map(move |partition| (name, partition)))
    }

    /// The ids of all partitions.
    pub fn ids(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions().map(|(name, partition)| TopicPartition::new(Arc::clone(name), partition.index))
    }

    /// Whether a node is in service.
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

    /// How many replicas its partitions have; the fewest, should they differ.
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
        }
    }

    /// Whether a replica lacks records.
    pub fn is_behind(&self) -> bool {
        self.in_sync.len() < self.replicas.len()
    }
}

fn ask_about(
    client: &Client,
    names: impl IntoIterator<Item = impl Into<String>>,
    deadline: Deadline,
) -> Result<MetadataResponse, AdminError> {
    let topics = names
        .into_iter()
        .map(|name| MetadataRequestTopic { name: Some(name.into()), ..MetadataRequestTopic::default() });
    // A question must not create what it asks about.
    let request = MetadataRequest {
        topics: Some(topics.collect()),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    Ok(client.metadata(&request, deadline)?)
}
