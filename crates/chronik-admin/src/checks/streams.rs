//! Part of the `groups` check: finds streams groups that are not ready, and members that block a revocation of tasks.

use std::collections::{BTreeMap, BTreeSet};

use super::groups::{Blocker, CHECK, NAMED_MAX};
use super::{Finding, Subject};
use crate::groups::{Group, Member, StreamsMember, TaskId};
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, counted};

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let groups = snapshot.groups.groups.iter();
    let mut not_ready = groups.filter_map(|group| Some((&group.id, group.not_ready(&snapshot.layout)?)));
    let named = not_ready.by_ref().take(NAMED_MAX).map(|(id, why)| {
        let finding = Finding::warning(CHECK, format!("{id} is not ready: {}", why.reason));
        finding.advise(why.remedy).about(Subject::Group(id.clone()))
    });
    let mut findings: Vec<Finding> = named.collect();
    let more = not_ready.count();
    if more > 0 {
        let sentence = format!("{} cannot start either", counted(more, "more streams group"));
        findings.push(Finding::warning(CHECK, sentence).advise("chronik group list --type streams"));
    }
    findings
}

fn members(group: &Group) -> impl Iterator<Item = (&Member, &StreamsMember)> {
    group.members.iter().filter_map(|member| Some((member, member.streams.as_ref()?)))
}

/// Returns the members that hold tasks for which others wait, and whose epoch has not advanced between the samples.
///
/// Once the coordinator has told a member to revoke a task, it describes the task as nobody's. Such tasks can only be
/// attributed to the members that are behind the assignment epoch.
pub(super) fn blockers<'a>(first: &Group, later: &'a Group) -> Vec<Blocker<'a>> {
    let is_behind = |(_, streams): &(&Member, &StreamsMember)| streams.is_behind;
    let epochs: BTreeMap<&str, Option<i32>> =
        members(first).filter(is_behind).map(|(member, _)| (member.id.as_str(), member.epoch)).collect();
    let assigned: BTreeSet<&TaskId> = members(later).flat_map(|(_, it)| &it.tasks.active).collect();
    let reconciled = members(later).filter(|it| !is_behind(it));
    let awaited: BTreeSet<&TaskId> = reconciled.flat_map(|(_, it)| &it.target_tasks.active).collect();
    let unattributed: Vec<&TaskId> = awaited.difference(&assigned).copied().collect();
    let stuck: Vec<_> = members(later)
        .filter(is_behind)
        .filter(|(member, _)| epochs.get(member.id.as_str()) == Some(&member.epoch))
        .collect();
    let is_only_one_behind = members(later).filter(is_behind).count() == 1;
    let blockers = stuck.into_iter().filter_map(|(member, streams)| {
        let (current, target) = (&streams.tasks, &streams.target_tasks);
        let visible =
            current.active.difference(&target.active).chain(current.standby.difference(&target.standby));
        let mut held: Vec<&TaskId> = visible.collect();
        let is_certain = !held.is_empty() || is_only_one_behind;
        if held.is_empty() {
            held.clone_from(&unattributed);
        }
        let held = match held.as_slice() {
            [] => return None,
            _ if !is_certain => "its tasks".to_owned(),
            [only] => format!("task {only}"),
            _ => format!("tasks {}", abbreviated_list(&held)),
        };
        Some(Blocker { member, held })
    });
    blockers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::{Subtopology, Tasks, Topology};

    const ASSIGNMENT_EPOCH: i32 = 5;

    /// Builds a group from each member's id, epoch, and current and target active tasks.
    fn group(members: &[(&str, i32, &[i32], &[i32])]) -> Group {
        let tasks = |partitions: &[i32]| Tasks {
            active: partitions.iter().map(|it| TaskId { subtopology: "0".into(), partition: *it }).collect(),
            ..Tasks::default()
        };
        let members = members.iter().map(|(id, epoch, current, target)| Member {
            id: (*id).to_owned(),
            epoch: Some(*epoch),
            streams: Some(StreamsMember {
                tasks: tasks(current),
                target_tasks: tasks(target),
                is_behind: *epoch < ASSIGNMENT_EPOCH,
                ..StreamsMember::default()
            }),
            ..Member::default()
        });
        Group { members: members.collect(), ..Group::default() }
    }

    fn held(first: &Group, later: &Group) -> Vec<String> {
        blockers(first, later).iter().map(|it| format!("{}: {}", it.member.id, it.held)).collect()
    }

    #[test]
    fn member_behind_the_assignment_epoch_blocks_the_tasks_that_others_await() {
        let silent = group(&[("a", 4, &[0, 1], &[0]), ("b", 5, &[], &[1])]);
        let told = group(&[("a", 4, &[0], &[0]), ("b", 5, &[], &[1])]);
        assert_eq!(held(&silent, &silent), ["a: task 0_1"]);
        assert_eq!(held(&silent, &told), ["a: task 0_1"]);
        let two = group(&[("a", 4, &[0], &[0]), ("b", 5, &[], &[1, 3]), ("c", 4, &[2], &[2])]);
        assert_eq!(held(&two, &two), ["a: its tasks", "c: its tasks"]);
    }

    #[test]
    fn member_that_advances_or_holds_nothing_is_no_blocker() {
        let told = |epoch| group(&[("a", epoch, &[0], &[0]), ("b", 5, &[], &[1])]);
        assert_eq!(held(&told(3), &told(4)), [""; 0]);
        assert_eq!(held(&told(4), &told(5)), [""; 0]);
        let late = group(&[("a", 4, &[0], &[0, 2]), ("b", 5, &[1], &[1])]);
        assert_eq!(held(&late, &late), [""; 0]);
    }

    #[test]
    fn only_the_first_groups_that_are_not_ready_are_named() {
        let subtopology = Subtopology { source_topics: vec!["clicks".into()], ..Subtopology::default() };
        let topology = Topology { epoch: 0, subtopologies: vec![subtopology] };
        let mut snapshot = Snapshot::default();
        for (id, state) in ["Empty", "NotReady", "NotReady", "NotReady", "NotReady"].into_iter().enumerate() {
            let (id, state, topology) = (format!("app{id}"), state.to_owned(), Some(topology.clone()));
            snapshot.groups.groups.push(Group { id, state, topology, ..Group::default() });
        }
        let findings = check(&snapshot);
        assert_eq!(findings[0].sentence, "app1 is not ready: source topic clicks does not exist");
        assert_eq!(findings[0].advice.as_deref(), Some("chronik topic create clicks --if-not-exists"));
        assert_eq!((findings.len(), &*findings[3].sentence), (4, "1 more streams group cannot start either"));
    }
}
