//! C10, GROUP-1 and GROUP-2 for groups with members. Each partition has one owner per generation, a generation is never
//! reused once a member has seen it, and earlier generations commit nothing.

use std::collections::BTreeMap;

use super::{Checkers, Rule};

/// The assignments that a group's members have observed.
#[derive(Default)]
pub(super) struct GroupHistory {
    /// The latest generation in which a member received an assignment.
    generation: i32,
    /// The owner of each partition in each generation.
    owners: BTreeMap<(i32, i32), String>,
}

impl Checkers {
    /// The latest generation in which a member of the group received an assignment, or 0 if there is none.
    pub(in crate::cluster) fn newest_generation(&self, group: &str) -> i32 {
        self.groups.get(group).map_or(0, |history| history.generation)
    }

    /// The number of partitions that have an owner in the latest generation.
    pub(in crate::cluster) fn owned_count(&self, group: &str) -> usize {
        let Some(history) = self.groups.get(group) else { return 0 };
        history.owners.keys().filter(|(generation, _)| *generation == history.generation).count()
    }

    /// Checks an assignment that a member received. `newest_before` was the latest generation when it sent the request.
    pub(in crate::cluster) fn assigned(
        &mut self,
        group: &str,
        member: &str,
        generation: i32,
        newest_before: i32,
        partitions: &[u8],
    ) {
        let history = self.groups.entry(group.to_owned()).or_default();
        let mut findings = Vec::new();
        if generation < newest_before {
            findings.push(format!(
                "group {group}: {member} received an assignment for generation {generation} after generation \
                 {newest_before} had started"
            ));
        }
        history.generation = history.generation.max(generation);
        for partition in partitions {
            let key = (generation, i32::from(*partition));
            let owner = history.owners.entry(key).or_insert_with(|| member.to_owned());
            if owner != member {
                findings.push(format!(
                    "group {group}: partition {partition} belongs to {owner} and {member} in generation {generation}"
                ));
            }
        }
        for finding in findings {
            self.report(Rule::Groups, finding);
        }
    }

    /// Checks an acknowledged commit. `newest_before` was the latest generation when the member sent it.
    pub(in crate::cluster) fn group_committed(
        &mut self,
        group: &str,
        generation: i32,
        newest_before: i32,
        partition: i32,
        offset: i64,
    ) {
        if generation < newest_before {
            let text = format!(
                "group {group}: a member of generation {generation} committed offset {offset} of partition \
                 {partition} after generation {newest_before} had started"
            );
            self.report(Rule::Groups, text);
        }
    }
}
