//! Membership records: the cluster's nodes, their addresses, and the disks of removed nodes.
//!
//! A node is identified by its id and its disk id. If node 4 joins nodes 1 to 3 and node 2 is removed, the members are
//! 1, 3 and 4, and a node that connects with node 2's disk is told that it was removed. A standalone node has no member
//! list. Neither does a cluster below format 3, until its controller has recorded all voters as members.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{DiskId, NodeId};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{ConfigMap, ConfigResource, Record, Section, join, split};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::{SnapshotError, inconsistent};

/// The cluster-wide broker config that lists the nodes to decommission, such as `4,5`. Setting it requests their
/// removal, and each id is dropped from it when that node is unregistered.
pub const NODES_LEAVING_CONFIG: &str = "cluster.nodes.leaving";

/// How many removed disk ids are remembered. A node with an older one counts as unknown, and is rejected too.
const REMOVED_DISKS_MAX: usize = 1_000;

/// Admits a node to the cluster, or updates a member's address or disk.
#[derive(Clone, PartialEq, Message)]
pub struct AdmitNode {
    /// The node.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// The upper half of its disk's id.
    #[prost(fixed64, tag = "2")]
    pub disk_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "3")]
    pub disk_id_low: u64,
    /// The host name or address at which the other nodes reach it.
    #[prost(string, tag = "4")]
    pub host: String,
    /// Its Kafka port, 1 to 65535.
    #[prost(uint32, tag = "5")]
    pub kafka_port: u32,
    /// Its Raft port, 1 to 65535.
    #[prost(uint32, tag = "6")]
    pub raft_port: u32,
    /// The upper half of the id of the disk that this one replaces.
    #[prost(fixed64, tag = "7")]
    pub replaced_disk_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "8")]
    pub replaced_disk_id_low: u64,
}

impl AdmitNode {
    /// Creates a command that admits this member.
    pub fn new(member: &MemberImage) -> Self {
        let (disk_id_high, disk_id_low) = split(member.disk_id.0);
        Self {
            node_id: member.id.get(),
            disk_id_high,
            disk_id_low,
            host: member.host.clone(),
            kafka_port: member.kafka_port.into(),
            raft_port: member.raft_port.into(),
            replaced_disk_id_high: 0,
            replaced_disk_id_low: 0,
        }
    }

    /// Marks the member's disk as the replacement for `disk_id`.
    #[must_use]
    pub fn replacing(mut self, disk_id: DiskId) -> Self {
        (self.replaced_disk_id_high, self.replaced_disk_id_low) = split(disk_id.0);
        self
    }
}

impl Record for AdmitNode {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let id = NodeId(self.node_id);
        let invalid = |reason: &str| CommandError::InvalidMember { node: id, reason: reason.to_owned() };
        let port = |port: u32| u16::try_from(port).ok().filter(|port| *port != 0);
        if self.node_id < 0 {
            return Err(invalid("the node id is negative"));
        }
        if self.host.is_empty() {
            return Err(invalid("it has no host"));
        }
        let (Some(kafka_port), Some(raft_port)) = (port(self.kafka_port), port(self.raft_port)) else {
            return Err(invalid("a port is outside 1 to 65535"));
        };
        let disk_id = DiskId(join(self.disk_id_high, self.disk_id_low));
        let replaced = DiskId(join(self.replaced_disk_id_high, self.replaced_disk_id_low));
        let members = &draft.next.sections.members;
        if members.removed.iter().any(|removed| removed.disk_id == disk_id) {
            return Err(CommandError::DiskRemoved { node: id, disk_id });
        }
        let known = members.by_id.get(&id).map_or(DiskId::UNKNOWN, |known| known.disk_id);
        if known != disk_id && known != replaced {
            return Err(CommandError::OtherDisk { node: id, disk_id: known });
        }
        let is_other = |other: &&Arc<MemberImage>| other.id != id && other.disk_id == disk_id;
        if disk_id != DiskId::UNKNOWN
            && let Some(other) = members.by_id.values().find(is_other)
        {
            return Err(invalid(&format!("its disk belongs to node {}", other.id)));
        }
        let member = MemberImage { id, disk_id, host: self.host.clone(), kafka_port, raft_port };
        draft.next.sections.members.by_id.insert_mut(id, Arc::new(member));
        draft.touched.members.insert(id);
        Ok(CommandOutput::Done)
    }
}

/// Removes a member, with its broker registration and its configs. It must have no replicas left.
#[derive(Clone, PartialEq, Message)]
pub struct ForgetNode {
    /// The node.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// The upper half of the expected disk id. A node that has since rejoined with another disk is not removed.
    #[prost(fixed64, tag = "2")]
    pub disk_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "3")]
    pub disk_id_low: u64,
}

impl ForgetNode {
    /// Creates a command that removes the member with this id and disk.
    pub fn new(node_id: NodeId, disk_id: DiskId) -> Self {
        let (disk_id_high, disk_id_low) = split(disk_id.0);
        Self { node_id: node_id.get(), disk_id_high, disk_id_low }
    }
}

impl Record for ForgetNode {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (node, disk_id) = (NodeId(self.node_id), DiskId(join(self.disk_id_high, self.disk_id_low)));
        let members = &draft.next.sections.members;
        let known = members.by_id.get(&node).ok_or(CommandError::NotMember { node })?;
        if known.disk_id != disk_id {
            return Err(CommandError::OtherDisk { node, disk_id: known.disk_id });
        }
        if members.by_id.size() == 1 {
            return Err(CommandError::LastMember { node });
        }
        if let Some((topic, partition)) = draft.partition_of(node) {
            return Err(CommandError::HoldsPartition { node, topic, partition });
        }
        let members = &mut draft.next.sections.members;
        members.by_id.remove_mut(&node);
        if disk_id != DiskId::UNKNOWN {
            let excess = members.removed.len().saturating_add(1).saturating_sub(REMOVED_DISKS_MAX);
            let kept = members.removed.iter().skip(excess).copied();
            members.removed = kept.chain([RemovedDisk { node_id: node, disk_id }]).collect();
        }
        draft.touched.members.insert(node);
        draft.remove_broker(node);
        draft.put_configs(ConfigResource::Broker(node), ConfigMap::new());
        draft.remove_from_list(NODES_LEAVING_CONFIG, node);
        if draft.next.demoted().contains(&node) {
            draft.remove_from_list(super::NODES_DEMOTED_CONFIG, node);
        }
        Ok(CommandOutput::Done)
    }
}

impl Draft<'_> {
    /// Drops a removed node from a cluster-wide config that lists nodes.
    fn remove_from_list(&mut self, name: &str, node: NodeId) {
        let all = ConfigResource::BrokerDefault;
        let Some(configs) = self.next.configs(&all).filter(|configs| configs.contains_key(name)) else {
            return;
        };
        let mut configs = ConfigMap::clone(configs);
        let list = configs.remove(name).unwrap_or_default();
        let others: Vec<String> = node_ids(&list).filter(|id| *id != node).map(|id| id.to_string()).collect();
        if !others.is_empty() {
            configs.insert(name.to_owned(), others.join(","));
        }
        self.put_configs(all, configs);
    }
}

/// Parses a list of node ids such as `4, 5`, skipping invalid items.
pub(super) fn node_ids(list: &str) -> impl Iterator<Item = NodeId> {
    list.split(',').filter_map(|id| id.trim().parse().ok()).map(NodeId)
}

/// A cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberImage {
    /// Its id.
    pub id: NodeId,
    /// Its disk id; [`DiskId::UNKNOWN`] until a node of an upgraded cluster has reported it.
    pub disk_id: DiskId,
    /// The host name or address at which the other nodes reach it.
    pub host: String,
    /// Its Kafka port.
    pub kafka_port: u16,
    /// Its Raft port.
    pub raft_port: u16,
}

/// A disk that was removed from the cluster with its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovedDisk {
    /// The node that owned it. The id may have been reused since.
    pub node_id: NodeId,
    /// The disk.
    pub disk_id: DiskId,
}

/// The current members, and the disks of removed members.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Members {
    by_id: RedBlackTreeMapSync<NodeId, Arc<MemberImage>>,
    /// In removal order, oldest first.
    removed: Arc<[RemovedDisk]>,
}

impl Members {
    /// Whether a node may register: it is a member, or there is no member list yet.
    pub(super) fn may_register(&self, node_id: NodeId) -> bool {
        self.by_id.is_empty() || self.by_id.contains_key(&node_id)
    }
}

impl MetadataImage {
    /// The cluster's members, sorted by id. Empty on a standalone node and below format 3.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Arc<MemberImage>> {
        self.sections.members.by_id.values()
    }

    /// The member of this id.
    pub fn member(&self, node_id: NodeId) -> Option<&Arc<MemberImage>> {
        self.sections.members.by_id.get(&node_id)
    }

    /// The members that are being decommissioned. They receive no new replicas or leaderships, and are unregistered
    /// once they have no replicas.
    pub fn leaving(&self) -> BTreeSet<NodeId> {
        let list = self.config(&ConfigResource::BrokerDefault, NODES_LEAVING_CONFIG).unwrap_or_default();
        node_ids(list).filter(|node| self.member(*node).is_some()).collect()
    }

    /// The disks that were removed from the cluster, oldest first.
    pub fn removed_disks(&self) -> &[RemovedDisk] {
        &self.sections.members.removed
    }

    /// Whether this disk was removed from the cluster.
    pub fn is_removed(&self, disk_id: DiskId) -> bool {
        self.removed_disks().iter().any(|removed| removed.disk_id == disk_id)
    }
}

#[derive(Clone, PartialEq, Message)]
struct MemberMessage {
    #[prost(int32, tag = "1")]
    id: i32,
    #[prost(fixed64, tag = "2")]
    disk_id_high: u64,
    #[prost(fixed64, tag = "3")]
    disk_id_low: u64,
    #[prost(string, tag = "4")]
    host: String,
    #[prost(uint32, tag = "5")]
    kafka_port: u32,
    #[prost(uint32, tag = "6")]
    raft_port: u32,
}

#[derive(Clone, PartialEq, Message)]
struct RemovedDiskMessage {
    #[prost(int32, tag = "1")]
    node_id: i32,
    #[prost(fixed64, tag = "2")]
    disk_id_high: u64,
    #[prost(fixed64, tag = "3")]
    disk_id_low: u64,
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MembersMessage {
    #[prost(message, repeated, tag = "10")]
    members: Vec<MemberMessage>,
    #[prost(message, repeated, tag = "11")]
    removed: Vec<RemovedDiskMessage>,
}

impl Section for Members {
    type Message = MembersMessage;

    fn to_message(&self) -> MembersMessage {
        let members = self.by_id.values().map(|member| {
            let (disk_id_high, disk_id_low) = split(member.disk_id.0);
            MemberMessage {
                id: member.id.get(),
                disk_id_high,
                disk_id_low,
                host: member.host.clone(),
                kafka_port: member.kafka_port.into(),
                raft_port: member.raft_port.into(),
            }
        });
        let removed = self.removed.iter().map(|removed| {
            let (disk_id_high, disk_id_low) = split(removed.disk_id.0);
            RemovedDiskMessage { node_id: removed.node_id.get(), disk_id_high, disk_id_low }
        });
        MembersMessage { members: members.collect(), removed: removed.collect() }
    }

    fn from_message(message: MembersMessage) -> Result<Self, SnapshotError> {
        let port = |port: u32| {
            u16::try_from(port).map_err(|_| inconsistent(format!("a member has the invalid port {port}")))
        };
        let mut members = Self::default();
        for member in message.members {
            let member = MemberImage {
                id: NodeId(member.id),
                disk_id: DiskId(join(member.disk_id_high, member.disk_id_low)),
                host: member.host,
                kafka_port: port(member.kafka_port)?,
                raft_port: port(member.raft_port)?,
            };
            members.by_id.insert_mut(member.id, Arc::new(member));
        }
        let removed = message.removed.into_iter().map(|removed| RemovedDisk {
            node_id: NodeId(removed.node_id),
            disk_id: DiskId(join(removed.disk_id_high, removed.disk_id_low)),
        });
        members.removed = removed.collect();
        Ok(members)
    }
}
