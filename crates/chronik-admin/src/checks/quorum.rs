//! The `quorum` check: the metadata quorum must have a leader and enough active voters.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

pub(super) const CHECK: &str = "quorum";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    if !snapshot.assessment.is_quorum_lost {
        return check_voters(&snapshot.assessment.quorum.voters);
    }
    let sentence = "the metadata quorum has no leader: metadata changes are blocked until a majority of the voters \
         is online";
    let advice = format!(
        "{}, and restart no running node; if a majority is lost permanently, see docs/troubleshooting.md#quorum",
        remedy(snapshot)
    );
    let stale = snapshot.assessment.stale_warning().map(|sentence| Finding::warning(CHECK, sentence));
    [Finding::error(CHECK, sentence).advise(advice)].into_iter().chain(stale).collect()
}

/// Says what brings a lost quorum back.
pub(crate) fn remedy(snapshot: &Snapshot) -> String {
    let assessment = &snapshot.assessment;
    let mut candidates: BTreeSet<i32> = assessment.quorum.voters.keys().copied().collect();
    let knows_voters = !candidates.is_empty();
    if !knows_voters {
        candidates.extend(assessment.reports.keys().chain(&snapshot.offline_nodes()));
    }
    let absent: Vec<String> =
        candidates.into_iter().filter(|id| !assessment.is_running(*id)).map(|id| id.to_string()).collect();
    match absent.as_slice() {
        [] if knows_voters => "repair the network between the voters, which are all running".to_owned(),
        [] => "start the controllers, or repair the network between the nodes".to_owned(),
        [one] => format!("start or reconnect node {one}"),
        several => format!("start or reconnect nodes {}", several.join(", ")),
    }
}

fn check_voters(voters: &BTreeMap<i32, bool>) -> Vec<Finding> {
    let inactive: Vec<i32> = voters.iter().filter(|(_, active)| !**active).map(|(id, _)| *id).collect();
    if inactive.is_empty() {
        return Vec::new();
    }
    let (voters, active) = (voters.len(), voters.len() - inactive.len());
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
    let voters = &snapshot.assessment.quorum.voters;
    let count_in = |rack: &str| voters.keys().filter(|id| rack_of.get(id) == Some(&rack)).count();
    let (count, rack) = racks.iter().rev().map(|rack| (count_in(rack), rack)).max_by_key(|it| it.0)?;
    let total = voters.len();
    // Kafka does not report the racks of its controllers.
    let has_no_rack = |id: &&i32| snapshot.ranking.nodes.get(id).is_some_and(|node| node.rack.is_none());
    let rackless: Vec<_> = voters.keys().filter(has_no_rack).collect();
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
