//! The nodes' standings, the ranking of leaders that follows from them, and the demotion of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Client, ClientError, Deadline};
use chronik_controller::LEADER_RACKS;
use chronik_controller::configs::list_items;
use chronik_metadata::Standing;
use chronik_protocol::messages::{AlterStandingRequest, DescribeStandingsRequest};
use chronik_types::TopicPartition;
use serde::Serialize;

use crate::access::check_cluster_response;
use crate::configs::{Config, Resource, describe_configs};
use crate::error::AdminError;
use crate::layout::{Layout, Partition};
use crate::quorum::quorum;
use crate::text::{abbreviated_list, counted};

pub(crate) const DEGRADED: &str = Standing::Degraded.name();

/// How suitable a node is as a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeStanding {
    /// `normal`, `settling`, `demoted`, `unstable` or `degraded`.
    pub standing: String,
    /// Whether an operator has demoted the node. Its standing may be worse than that.
    pub is_demoted: bool,
    /// Why the node is unstable or degraded. With `cluster.demote.enabled=false`, the standing ignores it.
    pub impairment: Option<String>,
    /// The node's rack, also if it is offline or only a controller.
    #[serde(skip)]
    pub(crate) rack: Option<String>,
}

impl NodeStanding {
    /// Returns whether the node hands over its leaderships.
    pub fn is_low(&self) -> bool {
        self.level().is_some()
    }

    /// The standing, if it is low. A settling node keeps its leaderships.
    fn level(&self) -> Option<Standing> {
        Standing::ALL.into_iter().find(|it| Standing::Settling < *it && it.name() == self.standing)
    }
}

/// Returns the standings by node. Kafka and earlier releases have none, and they need `DESCRIBE` on the cluster.
pub(crate) fn standings(
    client: &Client,
    deadline: Deadline,
) -> Result<BTreeMap<i32, NodeStanding>, ClientError> {
    let nodes = match client.any(&DescribeStandingsRequest {}, deadline) {
        Err(ClientError::Unsupported { .. }) => Vec::new(),
        response => response?.nodes,
    };
    let nodes = nodes.into_iter().map(|it| {
        let (standing, is_demoted, impairment) = (it.standing, it.is_demoted, it.impairment);
        (it.node_id, NodeStanding { standing, is_demoted, impairment, rack: it.rack })
    });
    Ok(nodes.collect())
}

/// The order in which Chronik prefers leaders: by standing, then by `leader.racks`, then the first replica. Without
/// standings, it is Kafka's order.
#[derive(Clone, Debug, Default)]
pub struct Ranking {
    pub(crate) nodes: BTreeMap<i32, NodeStanding>,
    /// The `leader.racks` of the topics that have any.
    pub(crate) racks: BTreeMap<Arc<str>, Vec<String>>,
}

impl Ranking {
    /// Fetches the ranking for the topics of `layout`.
    pub fn fetch(client: &Client, layout: &Layout, deadline: Deadline) -> Result<Self, AdminError> {
        let nodes = standings(client, deadline)?;
        if nodes.values().all(|node| node.rack.is_none()) {
            return Ok(Self { nodes, ..Self::default() });
        }
        let topics: Vec<_> = layout.topics.keys().map(|name| Resource::Topic(name.to_string())).collect();
        let configs = describe_configs(client, &topics, Some(&[LEADER_RACKS]), deadline)?;
        Ok(Self::new(nodes, layout.topics.keys().zip(&configs)))
    }

    pub(crate) fn new<'a>(
        nodes: BTreeMap<i32, NodeStanding>,
        configs: impl Iterator<Item = (&'a Arc<str>, &'a Result<Vec<Config>, String>)>,
    ) -> Self {
        let racks = configs.filter_map(|(topic, configs)| {
            let config = configs.iter().flatten().find(|config| config.name == LEADER_RACKS)?;
            let racks: Vec<String> = list_items(config.value.as_deref()?).map(str::to_owned).collect();
            (!racks.is_empty()).then(|| (Arc::clone(topic), racks))
        });
        Self { nodes, racks: racks.collect() }
    }

    /// Returns whether a standing or a rack can outrank a first replica.
    pub(crate) fn has_preferences(&self) -> bool {
        !self.racks.is_empty() || self.nodes.values().any(NodeStanding::is_low)
    }

    pub(crate) fn rack(&self, node: i32) -> Option<&str> {
        self.nodes.get(&node)?.rack.as_deref()
    }

    fn level(&self, node: i32) -> Option<Standing> {
        self.nodes.get(&node)?.level()
    }

    /// Orders a topic's replicas by standing and rack. Lower is better.
    pub(crate) fn rank(&self, topic: &str, node: i32) -> (Option<Standing>, usize) {
        let position = self.racks.get(topic).into_iter().flatten().position(|it| self.rack(node) == Some(it));
        (self.level(node), position.unwrap_or(usize::MAX))
    }

    /// Returns the replica that a preferred election chooses: the best one that ranks above the leader, if possible an
    /// in-sync one. Returns `None` if no election is needed.
    pub fn preferred_successor(&self, topic: &str, partition: &Partition) -> Option<i32> {
        let rank = |node: i32| (self.rank(topic, node), partition.replicas.first() != Some(&node));
        let is_better = |node: &i32| partition.leader.is_none_or(|leader| rank(*node) < rank(leader));
        let better = partition.replicas.iter().copied().filter(is_better);
        better.min_by_key(|node| (!partition.in_sync.contains(node), rank(*node)))
    }
}

/// Demotes a node, or ends its demotion and its impairment. Returns whether that changes anything. With
/// `validate_only`, nothing is changed.
pub fn alter_standing(
    client: &Client,
    node: i32,
    is_demoted: bool,
    validate_only: bool,
    deadline: Deadline,
) -> Result<bool, AdminError> {
    let operation = format!("cannot {} node {node}", if is_demoted { "demote" } else { "reinstate" });
    let request = AlterStandingRequest { node_id: node, is_demoted, validate_only };
    let response = match client.any_once(&request, deadline) {
        Err(ClientError::Unsupported { address, .. }) => {
            let reason = format!(
                "the broker at {address} does not support demotion. If it is Chronik, upgrade all nodes and run \
                 'chronik upgrade finalize'; on Kafka, reorder the replicas with kafka-reassign-partitions.sh"
            );
            return Err(AdminError::Rejected { operation, reason });
        }
        response => response?,
    };
    let message = response.error_message.as_deref();
    check_cluster_response(&operation, "ALTER_CONFIGS", response.error_code, message)?;
    Ok(response.has_changed)
}

/// The leaderships that a demoted node still has, or that another node would have to hand over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Handover {
    /// The number of leaderships that can move.
    pub moving_count: usize,
    /// Whether the node is the controller, and a voter with a better standing can take over.
    pub moves_controller: bool,
    /// The leaderships that cannot move.
    pub staying: Vec<StayingLeader>,
}

/// A partition that a demoted node keeps leading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StayingLeader {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: i32,
    /// Why no other replica can lead it.
    pub reason: &'static str,
}

impl Handover {
    /// Fetches the current state.
    pub fn fetch(client: &Client, node: i32, deadline: Deadline) -> Result<Self, AdminError> {
        let ranking = Ranking { nodes: standings(client, deadline)?, ..Ranking::default() };
        let quorum = quorum(client, deadline).filter(|it| it.leader == Some(node)).unwrap_or_default();
        let voters = quorum.voters.into_iter().filter(|(_, is_active)| *is_active).map(|(voter, _)| voter);
        Ok(Self::new(&Layout::fetch_all(client, deadline)?, &ranking, node, voters))
    }

    /// `voters` has the active voters if the node is the controller.
    pub(crate) fn new(
        layout: &Layout,
        ranking: &Ranking,
        node: i32,
        mut voters: impl Iterator<Item = i32>,
    ) -> Self {
        let is_better = |other: i32| {
            other != node && ranking.level(other) < ranking.level(node).max(Some(Standing::Demoted))
        };
        let mut handover = Self { moves_controller: voters.any(is_better), ..Self::default() };
        for (topic, partition) in layout.partitions().filter(|(_, it)| it.leader == Some(node)) {
            let reason = if partition.in_sync.iter().copied().any(is_better) {
                handover.moving_count += 1;
                continue;
            } else if partition.replicas.len() == 1 {
                "no other replica exists"
            } else if partition.in_sync.len() == 1 {
                "no other replica is in sync"
            } else {
                "no in-sync replica has a better standing"
            };
            let (topic, partition) = (Arc::clone(topic), partition.index);
            handover.staying.push(StayingLeader { topic, partition, reason });
        }
        handover
    }

    /// Returns whether everything that can move has moved.
    pub const fn is_complete(&self) -> bool {
        self.moving_count == 0 && !self.moves_controller
    }

    /// Describes the leaderships that stay, in one sentence for each reason.
    pub fn describe_staying(&self, node: i32) -> Vec<String> {
        let mut by_reason = BTreeMap::<_, Vec<_>>::new();
        for it in &self.staying {
            by_reason
                .entry(it.reason)
                .or_default()
                .push(TopicPartition::new(Arc::clone(&it.topic), it.partition));
        }
        let sentences = by_reason.into_iter().map(|(reason, ids)| {
            let count = counted(ids.len(), "partition");
            format!("node {node} keeps leading {count}, because {reason}: {}", abbreviated_list(&ids))
        });
        sentences.collect()
    }
}
