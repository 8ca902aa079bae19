//! Adds the current leader to error responses, which saves the client a `Metadata` request (KIP-951).

use std::collections::BTreeMap;

use chronik_metadata::{MetadataImage, TopicImage};
use chronik_protocol::produce::{LeaderIdAndEpoch, NodeEndpoint};
use chronik_types::{ErrorCode, NodeId, PartitionIndex};

use crate::broker::Broker;
use crate::connection::Connection;

/// The endpoints of the leaders that one response names.
#[derive(Debug, Default)]
pub(super) struct LeaderHints(BTreeMap<NodeId, NodeEndpoint>);

impl LeaderHints {
    /// Returns the partition's leader if `error` means that the client's leader information is stale.
    pub(super) fn hint(
        &mut self,
        broker: &Broker,
        connection: &Connection,
        image: &MetadataImage,
        (topic, index): (Option<&TopicImage>, PartitionIndex),
        error: ErrorCode,
    ) -> Option<LeaderIdAndEpoch> {
        if !matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch) {
            return None;
        }
        let partition = topic?.partition(index)?;
        // A broker that just returned `NOT_LEADER_OR_FOLLOWER` must not name itself, even if its image does. The image
        // may be stale, or the partition may not have applied it yet.
        let is_other =
            |leader: &NodeId| *leader != broker.cluster.node_id() || error == ErrorCode::FencedLeaderEpoch;
        let leader = partition.leader.filter(is_other)?;
        let registered = image.broker(leader).filter(|leader| !leader.fenced)?;
        let (host, port) = broker.cluster.endpoint_for(registered, connection)?;
        let node_id = registered.id;
        self.0.insert(node_id, NodeEndpoint { node_id, host, port, rack: registered.rack.clone() });
        Some(LeaderIdAndEpoch { leader_id: node_id, leader_epoch: partition.leader_epoch })
    }

    /// Returns the leaders' endpoints, without duplicates.
    pub(super) fn endpoints(self) -> Vec<NodeEndpoint> {
        self.0.into_values().collect()
    }
}
