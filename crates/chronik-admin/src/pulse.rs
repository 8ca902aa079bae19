//! Which nodes answer, and what the user may know of them: questions whose cost does not grow with partitions or groups.

use std::collections::BTreeMap;

use chronik_client::{Address, Client, Deadline};
use chronik_protocol::messages::{DescribeClusterRequest, MetadataRequest};

/// What the ACLs let a user do with a resource, as bits by the codes of the operations (KIP-430). Where a broker does not tell,
/// everything is worth a try.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations(Option<i32>);

impl Operations {
    const DESCRIBE: i32 = 1 << 8;
    const DESCRIBE_CONFIGS: i32 = 1 << 10;

    pub(crate) fn of(bits: i32) -> Self {
        Self(Some(bits).filter(|bits| *bits >= 0))
    }

    /// Whether the user has `DESCRIBE`.
    pub fn may_describe(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::DESCRIBE != 0)
    }

    /// Whether the user has `DESCRIBE_CONFIGS`.
    pub fn may_describe_configs(self) -> bool {
        self.0.is_none_or(|bits| bits & Self::DESCRIBE_CONFIGS != 0)
    }
}

/// What `DescribeCluster` tells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Described {
    /// The registered nodes that are out of service. Only Kafka 4.0 and later tell.
    pub(crate) fenced: BTreeMap<i32, Address>,
    /// What the user may do with the cluster; `None` where no node tells.
    pub(crate) operations: Option<Operations>,
}

pub(crate) fn describe_cluster(client: &Client, deadline: Deadline) -> Described {
    let request = DescribeClusterRequest {
        include_fenced_brokers: true,
        include_cluster_authorized_operations: true,
        ..DescribeClusterRequest::default()
    };
    let Ok(answer) = client.any(&request, deadline) else { return Described::default() };
    let fenced = answer.brokers.into_iter().filter(|broker| broker.is_fenced).map(|broker| {
        let port = u16::try_from(broker.port).unwrap_or(0);
        (broker.broker_id, Address { host: broker.host, port })
    });
    let operations =
        Some(Operations::of(answer.cluster_authorized_operations)).filter(|told| told.0.is_some());
    Described { fenced: fenced.collect(), operations }
}

/// What the user may do with the cluster; `None` where no node tells.
pub fn cluster_operations(client: &Client, deadline: Deadline) -> Option<Operations> {
    describe_cluster(client, deadline).operations
}

/// Asks nodes what every user may ask. A node that does not answer has its reason in the result.
pub(crate) fn probe(
    client: &Client,
    nodes: impl Iterator<Item = i32>,
    deadline: Deadline,
) -> impl Iterator<Item = (i32, Result<(), String>)> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let answers = client.each(nodes.map(|node| (node, request.clone())).collect(), deadline);
    answers.into_iter().map(|(node, answer)| (node, answer.map(drop).map_err(|error| error.to_string())))
}
