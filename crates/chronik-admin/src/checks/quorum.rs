//! `quorum`: do enough voters of the metadata log take part?

use std::cmp::Ordering;

use super::Finding;
use crate::snapshot::Snapshot;
use crate::text::some_of;

const CHECK: &str = "quorum";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    if snapshot.is_leaderless {
        let sentence =
            "nobody leads the metadata log: nothing can be changed until a majority of the voters is back";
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
                "{here} of {voters} voters take part, and {majority} are needed: nothing can be changed without {back}"
            );
            Finding::error(CHECK, sentence)
        }
        Ordering::Equal => {
            let sentence = format!("{here} of {voters} voters take part: the next loss stops every change");
            Finding::warning(CHECK, sentence)
        }
        Ordering::Greater => Finding::warning(CHECK, format!("{here} of {voters} voters take part")),
    };
    vec![finding]
}
