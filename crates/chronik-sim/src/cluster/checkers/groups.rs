//! C10, GROUP-1 and GROUP-2 for groups with members. Each partition has one owner per generation, a generation is never
//! reused once a member has seen it, and the next owner reads the acknowledged offsets.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checkers, Rule};

/// A committed offset, and the generation of the member that committed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Commit {
    generation: i32,
    offset: i64,
}

/// The possible values of a partition's committed offset.
#[derive(Default)]
struct Committed {
    /// The last acknowledged commit.
    last: Option<Commit>,
    /// Commits with an unknown outcome. A delayed commit can take effect for as long as its generation lasts.
    unknown: BTreeSet<Commit>,
}

/// The assignments and commits that a group's members have observed.
#[derive(Default)]
pub(super) struct GroupHistory {
    /// The latest generation in which a member received an assignment.
    generation: i32,
    /// The owner of each partition in each generation.
    owners: BTreeMap<(i32, i32), String>,
    committed: BTreeMap<i32, Committed>,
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

    /// Records that a member is about to commit an offset.
    pub(in crate::cluster) fn commits(&mut self, group: &str, generation: i32, partition: i32, offset: i64) {
        let history = self.groups.entry(group.to_owned()).or_default();
        let committed = history.committed.entry(partition).or_default();
        committed.unknown.insert(Commit { generation, offset });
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
        let history = self.groups.entry(group.to_owned()).or_default();
        let committed = history.committed.entry(partition).or_default();
        let commit = Commit { generation, offset };
        committed.unknown.remove(&commit);
        if committed.last.is_none_or(|last| last.generation <= generation) {
            committed.last = Some(commit);
        }
        if generation < newest_before {
            let text = format!(
                "group {group}: a member of generation {generation} committed offset {offset} of partition \
                 {partition} after generation {newest_before} had started"
            );
            self.report(Rule::Groups, text);
        }
    }

    /// Checks the committed offset that a partition's owner fetched. An offset of -1 means that there is none.
    pub(in crate::cluster) fn group_fetched(
        &mut self,
        group: &str,
        generation: i32,
        partition: i32,
        offset: i64,
    ) {
        let history = self.groups.entry(group.to_owned()).or_default();
        // A member of a later generation may have committed since.
        if history.generation != generation {
            return;
        }
        let committed = history.committed.entry(partition).or_default();
        let is_last = offset == committed.last.map_or(-1, |last| last.offset);
        if !is_last && !committed.unknown.iter().any(|unknown| unknown.offset == offset) {
            let text = format!(
                "group {group}: the committed offset of partition {partition} is {:?} or one of {:?}, but \
                 its owner in generation {generation} fetched {offset}",
                committed.last, committed.unknown
            );
            self.report(Rule::Groups, text);
            return;
        }
        // Commits from earlier generations have either taken effect by now, or will be rejected.
        committed.unknown.retain(|unknown| unknown.generation >= generation);
        if offset >= 0 {
            committed.last = Some(Commit { generation, offset });
        }
    }
}
