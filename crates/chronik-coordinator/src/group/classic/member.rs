//! One member of a group.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::describe_groups_response::DescribedGroupMember;
use chronik_protocol::messages::join_group_request::JoinGroupRequestProtocol;

use crate::runtime::Waiter;

/// A protocol (for consumers, an assignor) that a member supports, with the member's metadata for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Protocol {
    pub(crate) name: String,
    pub(crate) metadata: Bytes,
}

impl Protocol {
    /// The protocols of a request, in the member's order of preference.
    pub(crate) fn from_request(protocols: &[JoinGroupRequestProtocol]) -> Vec<Self> {
        let protocol = |protocol: &JoinGroupRequestProtocol| Self {
            name: protocol.name.clone(),
            // Copied, so that a long-lived member does not keep the request buffer alive.
            metadata: Bytes::copy_from_slice(&protocol.metadata),
        };
        protocols.iter().map(protocol).collect()
    }
}

/// A member that has joined. Pending member ids are not members.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: Arc<str>,
    /// Set for static members (KIP-345).
    pub(crate) instance_id: Option<Arc<str>>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) session_timeout_ms: i32,
    /// In order of preference. After a replay, only the selected protocol.
    pub(crate) protocols: Vec<Protocol>,
    /// Empty until the leader's assignment is committed.
    pub(crate) assignment: Bytes,
    /// A `JoinGroup` that waits for the join phase to end.
    pub(crate) awaiting_join: Option<Waiter>,
    /// A `SyncGroup` that waits for the leader's assignment.
    pub(crate) awaiting_sync: Option<Waiter>,
    /// Whether no join phase has completed since it joined. A new member can expire even while its request is parked.
    pub(crate) is_new: bool,
    /// Whether this coordinator has received a request from it. A member loaded from the log may already be gone.
    pub(crate) has_contacted: bool,
}

impl Member {
    /// Whether it is exempt from its session timeout, because it is waiting for the coordinator.
    pub(crate) fn is_session_exempt(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }

    /// Its metadata for the protocol `name`; empty if it does not support the protocol.
    pub(crate) fn metadata(&self, name: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|protocol| protocol.name == name)
            .map_or_default(|protocol| protocol.metadata.clone())
    }

    /// Its most preferred protocol among `candidates`.
    pub(crate) fn vote<'a>(&'a self, candidates: &BTreeSet<&str>) -> Option<&'a str> {
        self.protocols.iter().map(|protocol| protocol.name.as_str()).find(|name| candidates.contains(name))
    }

    /// Its entry in a `DescribeGroups` response. `protocol_name` is given only in the Stable state, as in Kafka.
    pub(crate) fn describe(&self, protocol_name: Option<&str>) -> DescribedGroupMember {
        DescribedGroupMember {
            member_id: self.id.to_string(),
            group_instance_id: self.instance_id.as_deref().map(str::to_owned),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            member_metadata: protocol_name.map_or_default(|name| self.metadata(name)),
            member_assignment: self.assignment.clone(),
        }
    }
}
