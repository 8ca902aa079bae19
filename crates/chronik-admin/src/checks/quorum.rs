//! The `quorum` check: the metadata quorum must have a leader and enough active voters.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

const CHECK: &str = "quorum";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    if snapshot.is_leaderless {
        let sentence = "the metadata quorum has no leader: metadata changes are blocked until a majority of the voters \
             is online";
        return vec![Finding::error(CHECK, sentence)];
    }
    let inactive: Vec<i32> =
        snapshot.voters.iter().filter(|(_, active)| !**active).map(|(id, _)| *id).collect();
    if inactive.is_empty() {
        return Vec::new();
    }
    let (voters, active) = (snapshot.voters.len(), snapshot.voters.len() - inactive.len());
    let majority = voters / 2 + 1;
    let finding = match active.cmp(&majority) {
        Ordering::Less => {
            let offline = abbreviated_list(&inactive);
            let sentence = format!(
                "{active} of {voters} voters are active, but {majority} are required: metadata changes are \
                 blocked; offline voters: {offline}"
            );
            Finding::error(CHECK, sentence)
        }
        Ordering::Equal => {
            let sentence =
                format!("{active} of {voters} voters are active: losing another blocks all metadata changes");
            Finding::warning(CHECK, sentence)
        }
        Ordering::Greater => Finding::warning(CHECK, format!("{active} of {voters} voters are active")),
    };
    vec![finding]
}

/// Reports a rack without which the voters have no majority, if the cluster has other racks.
pub(super) fn check_racks(snapshot: &Snapshot) -> Option<Finding> {
    // Metadata omits offline nodes and dedicated controllers, but Kafka reports racks only there.
    let active = snapshot.layout.nodes.iter().map(|node| (node.id, &node.rack));
    let nodes = active.chain(snapshot.ranking.nodes.iter().map(|(id, node)| (*id, &node.rack)));
    let rack_of: BTreeMap<i32, &str> = nodes.filter_map(|(id, rack)| Some((id, rack.as_deref()?))).collect();
    let racks: BTreeSet<&str> = rack_of.values().copied().collect();
    let count_in = |rack: &str| snapshot.voters.keys().filter(|id| rack_of.get(id) == Some(&rack)).count();
    let (count, rack) = racks.iter().rev().map(|rack| (count_in(rack), rack)).max_by_key(|it| it.0)?;
    let total = snapshot.voters.len();
    // Kafka does not report the racks of its controllers.
    let has_no_rack = |id: &&i32| snapshot.ranking.nodes.get(id).is_some_and(|node| node.rack.is_none());
    let rackless: Vec<_> = snapshot.voters.keys().filter(has_no_rack).collect();
    if 1 < racks.len() && 2 * count < total && !rackless.is_empty() {
        let sentence = format!(
            "it is unknown whether the quorum survives the loss of a rack; voters without a rack: {}",
            abbreviated_list(&rackless)
        );
        return Some(
            Finding::note(CHECK, sentence).advise("set CHRONIK_RACK (broker.rack) on the controllers too"),
        );
    }
    (1 < racks.len() && 0 < count && total <= 2 * count).then(|| {
        let sentence = format!("rack {rack} has {count} of {total} voters, so its failure loses the metadata quorum");
        Finding::warning(CHECK, sentence).advise(
            "run nodes with the controller role in at least three racks, with cluster.voters.max of 3 or more; \
             Chronik then spreads the voters itself",
        )
    })
}
