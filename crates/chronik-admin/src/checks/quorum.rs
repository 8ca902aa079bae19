//! The `quorum` check: the metadata quorum must have a leader and enough active voters.

use std::cmp::Ordering;

use super::Finding;
use crate::snapshot::Snapshot;
use crate::text::some_of;

const CHECK: &str = "quorum";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    if snapshot.is_leaderless {
        let sentence = "the metadata quorum has no leader: metadata changes are blocked until a majority of the voters \
             is online";
        return vec![Finding::error(CHECK, sentence)];
    }
    let silent: Vec<i32> = snapshot.voters.iter().filter(|(_, here)| !**here).map(|(id, _)| *id).collect();
    if silent.is_empty() {
        return Vec::new();
    }
    let (voters, here) = (snapshot.voters.len(), snapshot.voters.len() - silent.len());
    let majority = voters / 2 + 1;
    let finding = match here.cmp(&majority) {
        Ordering::Less => {
            let back = some_of(&silent);
            let sentence = format!(
                "{here} of {voters} voters are active, but {majority} are required: metadata changes are \
                 blocked; offline voters: {back}"
            );
            Finding::error(CHECK, sentence)
        }
        Ordering::Equal => {
            let sentence =
                format!("{here} of {voters} voters are active: losing another blocks all metadata changes");
            Finding::warning(CHECK, sentence)
        }
        Ordering::Greater => Finding::warning(CHECK, format!("{here} of {voters} voters are active")),
    };
    vec![finding]
}
