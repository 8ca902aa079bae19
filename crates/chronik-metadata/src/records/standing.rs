//! A node's standing, which orders the candidates of clean elections (ADR 96).

use std::collections::BTreeSet;
use std::fmt;

use chronik_types::NodeId;
use prost::Message;

use super::member::node_ids;
use super::{BrokerImage, ConfigResource, Record};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;

/// The format that has demoted and impaired nodes, and `leader.racks`.
pub const STANDING_FORMAT: u32 = 15;

/// The cluster-wide config that lists the nodes that an operator has demoted.
pub const NODES_DEMOTED_CONFIG: &str = "cluster.nodes.demoted";

/// How suitable a node is as a leader, best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Nothing speaks against it.
    #[default]
    Normal,
    /// It has just returned, or is still catching up. This is not stored: each node observes it.
    Settling,
    /// An operator has demoted it.
    Demoted,
    /// It was fenced repeatedly.
    Unstable,
    /// The other nodes wait for it, or cannot reach it.
    Degraded,
}

impl Standing {
    /// All standings, best first.
    pub const ALL: [Self; 5] = [Self::Normal, Self::Settling, Self::Demoted, Self::Unstable, Self::Degraded];

    /// The name in logs, metrics and responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Settling => "settling",
            Self::Demoted => "demoted",
            Self::Unstable => "unstable",
            Self::Degraded => "degraded",
        }
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// What the controller has found wrong with a node. It outlasts the node's restarts.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Impairment {
    /// The nodes that wait for a degraded node. Empty for an unstable one.
    #[prost(int32, repeated, tag = "1")]
    pub waiting_nodes: Vec<i32>,
    /// How long they wait, in milliseconds.
    #[prost(uint32, tag = "2")]
    pub wait_ms: u32,
    /// Whether it lowers the node's standing (`cluster.demote.enabled`). Otherwise it is only reported.
    #[prost(bool, tag = "3")]
    pub is_enforced: bool,
}

impl Impairment {
    /// The standing that it gives the node if it is enforced.
    pub fn standing(&self) -> Standing {
        if self.waiting_nodes.is_empty() { Standing::Unstable } else { Standing::Degraded }
    }
}

/// Sets or clears a node's impairment.
#[derive(Clone, PartialEq, Message)]
pub struct SetImpairment {
    /// The node id.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// The impairment; absent to clear it.
    #[prost(message, optional, tag = "2")]
    pub impairment: Option<Impairment>,
}

impl SetImpairment {
    /// Creates the command for this node.
    pub fn new(node: NodeId, impairment: Option<Impairment>) -> Self {
        Self { broker_id: node.get(), impairment }
    }
}

impl Record for SetImpairment {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let broker = draft.broker(NodeId(self.broker_id), None)?;
        if broker.impairment != self.impairment {
            let changed = BrokerImage { impairment: self.impairment.clone(), ..BrokerImage::clone(broker) };
            draft.put_broker(changed);
        }
        Ok(CommandOutput::Done)
    }
}

impl BrokerImage {
    /// The standing that its impairment gives it.
    pub fn automatic_standing(&self) -> Standing {
        self.impairment.as_ref().filter(|it| it.is_enforced).map_or(Standing::Normal, Impairment::standing)
    }
}

impl MetadataImage {
    /// The nodes that an operator has demoted. Earlier releases store the config like any unknown one.
    pub fn demoted(&self) -> BTreeSet<NodeId> {
        let list = self.config(&ConfigResource::BrokerDefault, NODES_DEMOTED_CONFIG);
        node_ids(list.filter(|_| STANDING_FORMAT <= self.format_version()).unwrap_or_default()).collect()
    }

    /// A node's stored standing, which is never [`Standing::Settling`].
    pub fn standing(&self, node: NodeId) -> Standing {
        let requested = if self.demoted().contains(&node) { Standing::Demoted } else { Standing::Normal };
        self.registration(node).map_or(requested, |broker| broker.automatic_standing().max(requested))
    }
}
