//! Probes node liveness and the user's permissions, with requests whose cost does not grow with partitions or groups.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Address, Client, ClientError, Deadline, startup_reason};
use chronik_protocol::messages::{ApiVersionsRequest, DescribeClusterRequest, MetadataRequest};

use crate::error::{AdminError, node_failure_message};

/// How long a node that is starting may take to say why.
const STARTUP_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl AdminError {
    /// If a node has accepted a connection and sent nothing, asks whether it is still starting. Returns an error with what
    /// it is waiting for.
    pub fn with_startup_reason(&self) -> Option<Self> {
        let Self::Client(ClientError::Timeout { address, request: "ApiVersions", .. }) = self else {
            return None;
        };
        let reason = startup_reason(address, Deadline::after(STARTUP_PROBE_TIMEOUT))?;
        Some(Self::Unavailable { operation: format!("{address} does not serve clients yet"), reason })
    }
}

/// The operations that the user is authorized for on a resource, as a bit field (KIP-430). If the broker does not
/// report them, all operations are assumed to be allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations(Option<i32>);

impl Operations {
    const READ: i32 = 1 << 3;
    const WRITE: i32 = 1 << 4;
    const DELETE: i32 = 1 << 6;
    const ALTER: i32 = 1 << 7;
    const DESCRIBE: i32 = 1 << 8;
    const DESCRIBE_CONFIGS: i32 = 1 << 10;

    pub(crate) fn from_bits(bits: i32) -> Self {
        Self(Some(bits).filter(|bits| *bits >= 0))
    }

    /// Whether the user has `READ`.
    pub fn may_read(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::READ != 0)
    }

    /// Whether the user has `WRITE`.
    pub fn may_write(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::WRITE != 0)
    }

    /// Whether the user has `DELETE`.
    pub fn may_delete(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::DELETE != 0)
    }

    /// Whether the user has `ALTER`.
    pub fn may_alter(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::ALTER != 0)
    }

    /// Whether the user has `DESCRIBE`.
    pub fn may_describe(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::DESCRIBE != 0)
    }

    /// Whether the user has `DESCRIBE_CONFIGS`.
    pub fn may_describe_configs(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::DESCRIBE_CONFIGS != 0)
    }

    /// Whether the user has both, which on the cluster allows seeing all events and errors of the nodes.
    pub fn may_describe_events(self) -> bool {
        self.may_describe() && self.may_describe_configs()
    }
}

/// The relevant parts of a `DescribeCluster` response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterDescription {
    /// The fenced nodes. Kafka reports them from version 4.0.
    pub(crate) fenced: BTreeMap<i32, Address>,
    /// The user's authorized operations on the cluster, or `None` if they were not reported.
    pub(crate) operations: Option<Operations>,
}

pub(crate) fn describe_cluster(client: &Client, deadline: Deadline) -> ClusterDescription {
    let request = DescribeClusterRequest {
        include_fenced_brokers: true,
        include_cluster_authorized_operations: true,
        ..DescribeClusterRequest::default()
    };
    let Ok(response) = client.any(&request, deadline) else { return ClusterDescription::default() };
    let fenced = response.brokers.into_iter().filter(|broker| broker.is_fenced).map(|broker| {
        let port = u16::try_from(broker.port).unwrap_or(0);
        (broker.broker_id, Address { host: broker.host, port })
    });
    let operations = Some(Operations::from_bits(response.cluster_authorized_operations))
        .filter(|reported| reported.0.is_some());
    ClusterDescription { fenced: fenced.collect(), operations }
}

/// Returns the user's authorized operations on the cluster, or `None` if they were not reported.
pub fn cluster_operations(client: &Client, deadline: Deadline) -> Option<Operations> {
    describe_cluster(client, deadline).operations
}

/// Returns whether the cluster runs Chronik. Kafka can have plug-ins, which give other names and principals a meaning.
pub(crate) fn is_chronik(client: &Client, deadline: Deadline) -> Result<bool, AdminError> {
    let request = ApiVersionsRequest {
        client_software_name: "chronik".to_owned(),
        client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let features = client.any(&request, deadline)?.finalized_features;
    Ok(features.iter().any(|feature| feature.name.starts_with("chronik.")))
}

/// Returns the nodes that respond, in the order of their ids. The client also lists nodes that have just stopped.
pub fn responding_nodes(client: &Client, deadline: Deadline) -> impl Iterator<Item = i32> {
    let responses = probe(client, client.nodes().into_iter().map(|node| node.id), deadline);
    responses.filter_map(|(node, response)| response.is_ok().then_some(node))
}

/// Sends each node a request that needs no authorization. A node that fails maps to its error message.
pub(crate) fn probe(
    client: &Client,
    nodes: impl Iterator<Item = i32>,
    deadline: Deadline,
) -> impl Iterator<Item = (i32, Result<(), String>)> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let responses = client.each(nodes.map(|node| (node, request.clone())).collect(), deadline);
    responses.into_iter().map(|(node, response)| {
        (node, response.map(drop).map_err(|error| node_failure_message(node, &error)))
    })
}
