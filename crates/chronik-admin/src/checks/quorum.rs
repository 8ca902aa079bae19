//! The `quorum` check: the metadata quorum must have a leader and enough active voters.

use std::cmp::Ordering;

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
