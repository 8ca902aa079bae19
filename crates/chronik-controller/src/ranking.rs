//! The one order of the candidates of a clean election: by standing, then by `leader.racks`, then the first replica
//! before the others (ADR 96). Ties are spread over the brokers.
//!
//! LEAD-1: callers pass only clean candidates, and always get one of them back.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::{
    ConfigResource, MetadataImage, OFFSETS_TOPIC, PartitionImage, STANDING_FORMAT, SetPartitionLeader,
    Standing,
};
use chronik_types::{MonotonicMs, NodeId, PartitionIndex};

use crate::configs::list_items;

/// The topic config and the broker config with the preferred racks.
pub const LEADER_RACKS: &str = "leader.racks";

/// The inputs of the ranking that are not in the image.
#[derive(Clone, Debug, Default)]
pub struct Preferences {
    /// The settling brokers, and when they returned. Clients reach the earliest one first.
    pub settling: BTreeMap<NodeId, MonotonicMs>,
    /// `leader.racks` in this node's own configuration.
    pub static_racks: String,
}

/// The ranking for one image.
pub struct Ranking<'a> {
    image: &'a MetadataImage,
    preferences: &'a Preferences,
    /// The stored standings other than normal.
    standings: BTreeMap<NodeId, Standing>,
    has_racks: bool,
}

/// A replica's stored standing, the position of its rack, and whether another replica is the first.
type LastingRank = (Standing, usize, bool);

impl<'a> Ranking<'a> {
    /// Creates the ranking.
    pub fn new(image: &'a MetadataImage, preferences: &'a Preferences) -> Self {
        let has_racks = STANDING_FORMAT <= image.format_version()
            && (!preferences.static_racks.is_empty() || image.is_config_in_use(LEADER_RACKS));
        Self { image, preferences, standings: low_standings(image), has_racks }
    }

    pub(crate) fn image(&self) -> &'a MetadataImage {
        self.image
    }

    /// Whether any topic prefers racks, so that its first replicas may not be its preferred leaders.
    pub fn has_racks(&self) -> bool {
        self.has_racks
    }

    /// A node's standing.
    pub fn standing(&self, node: NodeId) -> Standing {
        let settling = self.preferences.settling.get(&node).map(|_| Standing::Settling);
        self.standings.get(&node).copied().or(settling).unwrap_or_default()
    }

    fn racks_of(&self, topic: &Arc<str>) -> &'a str {
        if !self.has_racks {
            return "";
        }
        let own = self.image.config(&ConfigResource::Topic(Arc::clone(topic)), LEADER_RACKS);
        let stored = own.or_else(|| self.image.config(&ConfigResource::BrokerDefault, LEADER_RACKS));
        // Each coordinator hands over by itself, so two with different static values would never stop.
        stored.unwrap_or(if &**topic == OFFSETS_TOPIC { "" } else { &self.preferences.static_racks })
    }

    fn lasting_rank(&self, racks: &str, state: &PartitionImage, node: NodeId) -> LastingRank {
        let rack = || self.image.broker(node)?.rack.as_deref();
        let position = list_items(racks).position(|preferred| rack() == Some(preferred));
        let standing = self.standings.get(&node).copied().unwrap_or_default();
        (standing, position.unwrap_or(usize::MAX), state.replicas.first() != Some(&node))
    }

    /// Narrows the `eligible` replicas of a partition that needs a new leader to the best ones, in the given order.
    pub(crate) fn shortlist(
        &self,
        topic: &Arc<str>,
        state: &PartitionImage,
        eligible: impl Iterator<Item = NodeId>,
    ) -> Vec<NodeId> {
        let racks = self.racks_of(topic);
        best(eligible, |node| {
            (self.standing(node), self.preferences.settling.get(&node), self.lasting_rank(racks, state, node))
        })
    }

    /// The best of the `eligible` replicas, if they rank above the leader for a reason that lasts. So a settling leader
    /// stays. Settling replicas are among them only if all are settling.
    pub(crate) fn above_leader(
        &self,
        topic: &Arc<str>,
        state: &PartitionImage,
        eligible: impl Iterator<Item = NodeId>,
    ) -> Vec<NodeId> {
        let racks = self.racks_of(topic);
        let rank = |node| self.lasting_rank(racks, state, node);
        let current = state.leader.map(rank);
        best(eligible.filter(|node| Some(rank(*node)) < current), |node| (rank(node), self.standing(node)))
    }

    /// Whether the partition of a preferred election has a leader that ranks no lower than the planned one. A leader that
    /// gets a forwarded election may break a tie differently, and a failover may have chosen a worse replica.
    pub fn is_fulfilled(&self, election: &SetPartitionLeader) -> bool {
        let topic = self.image.topic_by_id(election.topic_id());
        let found =
            topic.and_then(|topic| Some((topic, topic.partition(PartitionIndex(election.partition))?)));
        found.is_some_and(|(topic, state)| {
            let planned = election.leader.map(NodeId).into_iter();
            state.leader.is_some() && self.above_leader(&topic.name, state, planned).is_empty()
        })
    }

    /// The voter that should be the controller instead of `node`, which has a failed disk or stands worse than it.
    ///
    /// The metadata does not say which other disks are full, but those brokers have left most ISRs. So the successor of a
    /// node with a failed disk must be in more ISRs than that node, and full brokers do not pass the role around.
    pub fn controller_successor(
        &self,
        node: NodeId,
        has_failed_disk: bool,
        voters: &[NodeId],
    ) -> Option<NodeId> {
        let counts = |node: NodeId| self.image.node_counts(node);
        let is_better = |other: &NodeId| {
            if has_failed_disk {
                counts(node).replicated_in_sync < counts(*other).replicated_in_sync
            } else {
                self.standings.get(other) < self.standings.get(&node)
                    && counts(*other).out_of_sync <= counts(*other).replicated_in_sync
            }
        };
        self.best_controller(voters.iter().copied().filter(is_better))
    }

    /// The active node among `voters` that is best suited as the controller.
    pub fn best_controller(&self, voters: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let active = voters.filter(|node| self.image.registration(*node).is_some_and(|it| it.is_active()));
        active.min_by_key(|node| {
            let counts = self.image.node_counts(*node);
            (counts.in_sync < counts.out_of_sync, self.standing(*node))
        })
    }
}

/// The stored standings other than normal.
pub(crate) fn low_standings(image: &MetadataImage) -> BTreeMap<NodeId, Standing> {
    let demoted = image.demoted().into_iter().map(|it| (it, Standing::Demoted));
    let automatic = image.registrations().map(|node| (node.id, node.automatic_standing()));
    demoted.chain(automatic.filter(|(_, standing)| *standing != Standing::Normal)).collect()
}

/// The nodes with the lowest rank.
fn best<R: Ord>(nodes: impl Iterator<Item = NodeId>, rank: impl Fn(NodeId) -> R) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = nodes.collect();
    let lowest = nodes.iter().copied().map(&rank).min();
    nodes.retain(|node| Some(rank(*node)) == lowest);
    nodes
}

#[cfg(test)]
pub(crate) mod tests;
