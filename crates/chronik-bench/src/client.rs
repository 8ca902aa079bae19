//! A minimal Kafka client for benchmarks: one blocking connection that sends encoded requests.

use std::io::{Read as _, Write as _};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::BytesMut;
use chronik_client::Security;
use chronik_protocol::frame;
use chronik_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, CreateTopicsRequest, CreateTopicsResponse, ListOffsetsRequest,
    ListOffsetsResponse, Message, MetadataRequest, MetadataResponse,
};

use crate::stream::{self, Stream};

/// The `ListOffsets` timestamp that requests the latest offset.
const LATEST_TIMESTAMP: i64 = -1;
/// The retry limit and backoff for operations that take a moment to complete.
const TRIES_MAX: u32 = 1_000;
const PAUSE: Duration = Duration::from_millis(20);

/// One connection to a broker on this machine.
pub(crate) struct Connection {
    stream: Box<dyn Stream>,
}

impl Connection {
    pub(crate) fn open(port: u16) -> Result<Self> {
        Self::open_with(port, None)
    }

    /// Opens a connection, with TLS and authentication if `security` is set.
    pub(crate) fn open_with(port: u16, security: Option<&Security>) -> Result<Self> {
        Ok(match security {
            None => Self { stream: Box::new(stream::plain(port)?) },
            Some(security) => Self { stream: Box::new(stream::secured(port, security)?) },
        })
    }

    /// Opens a connection and returns two handles to it, for a sending and a receiving thread.
    pub(crate) fn open_shared(port: u16) -> Result<[Self; 2]> {
        let socket = stream::plain(port)?;
        Ok([socket.try_clone()?, socket].map(|socket| Self { stream: Box::new(socket) }))
    }

    /// Sends a whole frame.
    pub(crate) fn send(&mut self, frame: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(frame)?)
    }

    /// Reads one frame into `buffer`, without its size prefix.
    pub(crate) fn receive(&mut self, buffer: &mut BytesMut) -> Result<()> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length).context("the broker closed the connection")?;
        let length = usize::try_from(i32::from_be_bytes(length)).context("the frame length is negative")?;
        buffer.resize(length, 0);
        self.stream.read_exact(buffer)?;
        Ok(())
    }

    /// Sends a request and reads its response.
    pub(crate) fn call<Q: Message, A: Message>(&mut self, request: &Q, version: i16) -> Result<A> {
        self.send(&frame::encode_request(1, Some("chronik-bench"), request, version)?)?;
        let mut buffer = BytesMut::new();
        self.receive(&mut buffer)?;
        let (_, response) = frame::decode_response(&buffer.freeze(), version)?;
        Ok(response)
    }

    pub(crate) fn api_versions(&mut self) -> Result<ApiVersionsResponse> {
        self.call(&ApiVersionsRequest::default(), 0)
    }

    /// Creates a topic and waits until every partition has a leader. Retries on errors, because brokers may still be
    /// starting.
    pub(crate) fn create_topic(&mut self, name: &str, layout: &Layout) -> Result<()> {
        let configs = layout.min_in_sync.map(|count| CreatableTopicConfig {
            name: "min.insync.replicas".to_owned(),
            value: Some(count.to_string()),
        });
        let assignments = layout.assignments.iter().zip(0..).map(|(replicas, partition)| {
            CreatableReplicaAssignment { partition_index: partition, broker_ids: replicas.clone() }
        });
        let is_assigned = !layout.assignments.is_empty();
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: if is_assigned { -1 } else { layout.partition_count },
            replication_factor: if is_assigned { -1 } else { layout.replication_factor },
            assignments: assignments.collect(),
            configs: configs.into_iter().collect(),
        };
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, ..Default::default() };
        let mut tries = 0;
        loop {
            let response: CreateTopicsResponse = self.call(&request, 5)?;
            let Some(failed) = response.topics.iter().find(|topic| topic.error_code != 0) else { break };
            if tries == TRIES_MAX {
                bail!("cannot create {name}: error {} ({:?})", failed.error_code, failed.error_message);
            }
            tries += 1;
            thread::sleep(PAUSE);
        }
        for _ in 0..TRIES_MAX {
            let partitions = self.partitions(name)?;
            if partitions.len() == usize::try_from(layout.partition_count).unwrap_or(0)
                && partitions.iter().all(|partition| partition.leader_port.is_some())
            {
                return Ok(());
            }
            thread::sleep(PAUSE);
        }
        bail!("timed out waiting for the partitions of {name} to get leaders")
    }

    /// Returns the end offsets of partitions that this broker leads, as `(partition, offset)` pairs.
    pub(crate) fn end_offsets(&mut self, topic: &str, partitions: &[i32]) -> Result<Vec<(i32, i64)>> {
        let requested = partitions.iter().map(|partition| ListOffsetsPartition {
            partition_index: *partition,
            timestamp: LATEST_TIMESTAMP,
            ..Default::default()
        });
        let topic = ListOffsetsTopic { name: topic.to_owned(), partitions: requested.collect() };
        let request = ListOffsetsRequest { replica_id: -1, topics: vec![topic], ..Default::default() };
        let response: ListOffsetsResponse = self.call(&request, 5)?;
        let results = response.topics.iter().flat_map(|topic| &topic.partitions);
        results
            .map(|partition| {
                if partition.error_code != 0 {
                    bail!("ListOffsets failed with error {}", partition.error_code);
                }
                Ok((partition.partition_index, partition.offset))
            })
            .collect()
    }

    /// Returns a topic's partitions in order, from this broker's metadata.
    pub(crate) fn partitions(&mut self, topic: &str) -> Result<Vec<PartitionState>> {
        let response: MetadataResponse =
            self.call(&MetadataRequest { topics: None, ..Default::default() }, 4)?;
        let port_of = |node: i32| {
            let broker = response.brokers.iter().find(|broker| broker.node_id == node)?;
            u16::try_from(broker.port).ok()
        };
        let mut partitions: Vec<_> = response
            .topics
            .iter()
            .filter(|found| found.name.as_deref() == Some(topic))
            .flat_map(|found| &found.partitions)
            .map(|partition| PartitionState {
                index: partition.partition_index,
                leader_port: port_of(partition.leader_id),
                in_sync: partition.isr_nodes.clone(),
            })
            .collect();
        partitions.sort_by_key(|partition| partition.index);
        Ok(partitions)
    }
}

/// The partitions and replicas of a topic to create.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub(crate) partition_count: i32,
    pub(crate) replication_factor: i16,
    /// The topic's `min.insync.replicas` override, if any.
    pub(crate) min_in_sync: Option<i32>,
    /// The replicas of each partition, preferred leader first. If empty, the cluster assigns them.
    pub(crate) assignments: Vec<Vec<i32>>,
}

impl Layout {
    /// Returns a layout with replication factor 1.
    pub(crate) fn unreplicated(partition_count: i32) -> Self {
        Self { partition_count, replication_factor: 1, ..Self::default() }
    }
}

/// A partition's state in a Metadata response.
pub(crate) struct PartitionState {
    pub(crate) index: i32,
    /// The leader's port, if the partition has a live leader.
    pub(crate) leader_port: Option<u16>,
    pub(crate) in_sync: Vec<i32>,
}
