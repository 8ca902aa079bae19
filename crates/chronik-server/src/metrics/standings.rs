//! The nodes' standings, and whether a partition has the leader that the ranking prefers.

use std::fmt;

use chronik_controller::{ElectionError, ElectionType, Preferences, Ranking, RequestedElections};
use chronik_metadata::{Impairment, MetadataImage, PartitionImage, Standing};
use chronik_types::PartitionIndex;

use super::NodeSources;
use super::exposition::Exposition;

pub(super) fn collect(into: &mut Exposition<'_>, node: &NodeSources, image: &MetadataImage) -> fmt::Result {
    let help = "1 for a node's standing. It is degraded or unstable also if cluster.demote.enabled is false.";
    let preferences = node.broker.controller.preferences();
    let ranking = Ranking::new(image, &preferences);
    into.gauges("chronik_node_standing", help, |sample| {
        image.registrations().try_for_each(|it| {
            let reported = it.impairment.as_ref().map_or(Standing::Normal, Impairment::standing);
            let standing = ranking.standing(it.id).max(reported);
            sample(&[("node", &it.id.to_string()), ("standing", standing.name())], 1_u64)
        })
    })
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
