//! The nodes' standings, and whether a partition has the leader that the ranking prefers.

use std::fmt;

use chronik_controller::{
    ElectionError, ElectionType, LEADER_RACKS, Preferences, Ranking, RequestedElections,
};
use chronik_metadata::{ConfigResource, Impairment, MetadataImage, PartitionImage, Standing};
use chronik_types::PartitionIndex;

use super::NodeSources;
use super::exposition::Exposition;

pub(super) fn collect(into: &mut Exposition<'_>, node: &NodeSources, image: &MetadataImage) -> fmt::Result {
    let help = "1 for a node's standing. It is degraded or unstable also if cluster.demote.enabled is false.";
    into.gauges("chronik_node_standing", help, |sample| {
        image.registrations().try_for_each(|it| {
            let reported = it.impairment.as_ref().map_or(Standing::Normal, Impairment::standing);
            let standing = node.broker.controller.standing(it.id).max(reported);
            sample(&[("node", &it.id.to_string()), ("standing", standing.name())], 1_u64)
        })
    })
}

/// Returns the inputs of the ranking that decide whether a leader is preferred. Settling does not.
pub(super) fn preferences(image: &MetadataImage) -> Preferences {
    let default_racks = image.config(&ConfigResource::BrokerDefault, LEADER_RACKS).unwrap_or_default();
    Preferences { default_racks: default_racks.to_owned(), ..Preferences::default() }
}

/// Finds the partitions that need no preferred election.
pub(super) struct PreferredLeaders<'a>(Ranking<'a>, RequestedElections<'a>);

impl<'a> PreferredLeaders<'a> {
    pub(super) fn new(image: &'a MetadataImage, preferences: &'a Preferences) -> Self {
        Self(
            Ranking::new(image, preferences),
            RequestedElections::new(image, preferences, ElectionType::Preferred),
        )
    }

    /// Returns whether the partition has a leader, and no replica ranks above it.
    pub(super) fn leads(&mut self, topic: &str, index: PartitionIndex, state: &PartitionImage) -> bool {
        let Self(ranking, elections) = self;
        state.leader.is_some_and(|leader| {
            let is_first = state.replicas.first() == Some(&leader);
            is_first && !ranking.has_racks() && ranking.standing(leader) == Standing::Normal
                || elections.elect(topic, index) == Err(ElectionError::NotNeeded)
        })
    }
}
