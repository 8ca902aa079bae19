//! The member tables of `group describe --members`.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::{GroupDetail, Member, TaskId};

use crate::output::{Table, dash, partitions};

/// Builds the table of a group's members, with the columns that its type has.
pub(super) fn member_table(group: &GroupDetail) -> Table {
    if group.is_share() {
        share_table(group)
    } else if group.topology.is_some() {
        streams_table(group)
    } else {
        consumer_table(group)
    }
}

fn consumer_table(group: &GroupDetail) -> Table {
    let names = member_names(group);
    let mut table =
        Table::new(&["MEMBER", "HOST", "PROTOCOL", ">EPOCH", "SUBSCRIPTION", "CURRENT", "TARGET", ""]);
    for member in &group.members {
        let topics = member.subscribed_topics.iter().flatten().cloned();
        let subscription = topics.chain(member.subscribed_regex.iter().map(|regex| format!("/{regex}/")));
        let remark = if member.has_left() {
            "left temporarily"
        } else if member.revoking().next().is_some() {
            "revoking"
        } else {
            ""
        };
        table.row([
            names.get(member.id.as_str()).unwrap_or(&member.id).clone(),
            member.host.clone(),
            dash(member.protocol),
            dash(member.epoch),
            dash(subscription.reduce(|all, topic| all + "," + &topic)),
            partitions(&member.partitions),
            dash(member.target.as_deref().map(partitions)),
            remark.to_owned(),
        ]);
    }
    table
}

fn share_table(group: &GroupDetail) -> Table {
    let names = member_names(group);
    let mut table = Table::new(&["MEMBER", "HOST", ">EPOCH", "SUBSCRIPTION", "ASSIGNMENT"]);
    for member in &group.members {
        table.row([
            names.get(member.id.as_str()).unwrap_or(&member.id).clone(),
            member.host.clone(),
            dash(member.epoch),
            dash(member.subscribed_topics.as_ref().map(|topics| topics.join(","))),
            partitions(&member.partitions),
        ]);
    }
    table
}

fn streams_table(group: &GroupDetail) -> Table {
    let names = member_names(group);
    let mut table = Table::new(&["MEMBER", "HOST", "PROCESS", ">EPOCH", "ACTIVE", "STANDBY", "WARM-UP", ""]);
    for (member, streams) in group.members.iter().filter_map(|it| Some((it, it.streams.as_ref()?))) {
        let (current, target) = (&streams.tasks, &streams.target_tasks);
        let remark = if member.has_left() {
            "left temporarily"
        } else if group.topology.as_ref().is_some_and(|it| streams.topology_epoch < it.epoch) {
            "outdated topology"
        } else if streams.is_behind {
            "reconciling"
        } else if current != target {
            "waiting for tasks"
        } else {
            ""
        };
        table.row([
            names.get(member.id.as_str()).unwrap_or(&member.id).clone(),
            member.host.clone(),
            streams.process_id.clone(),
            dash(member.epoch),
            tasks(&current.active, &target.active),
            tasks(&current.standby, &target.standby),
            tasks(&current.warmup, &target.warmup),
            remark.to_owned(),
        ]);
    }
    table
}

/// Formats the current tasks, followed by the target if it differs: `0_0,0_1 -> 0_0`.
fn tasks(current: &BTreeSet<TaskId>, target: &BTreeSet<TaskId>) -> String {
    let list = |tasks: &BTreeSet<TaskId>| {
        dash(tasks.iter().map(ToString::to_string).reduce(|all, id| all + "," + &id))
    };
    if current == target { list(current) } else { format!("{} -> {}", list(current), list(target)) }
}

/// Chooses a display name for each member: its client id if that is unique, otherwise its client id and host. Members
/// that are still ambiguous get no entry and are shown by member id.
pub(super) fn member_names(group: &GroupDetail) -> BTreeMap<&str, String> {
    let mut names = BTreeMap::new();
    for candidate in [
        |member: &Member| member.client_id.clone(),
        |member: &Member| format!("{} at {}", member.client_id, member.host),
    ] {
        let mut holders: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for member in group.members.iter().filter(|member| !names.contains_key(member.id.as_str())) {
            holders.entry(candidate(member)).or_default().push(&member.id);
        }
        let unique = holders.into_iter().filter_map(|(name, ids)| match ids.as_slice() {
            [only] if !name.is_empty() => Some((*only, name)),
            _ => None,
        });
        let unique: Vec<_> = unique.collect();
        names.extend(unique);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_tasks_are_shown_only_if_they_differ() {
        let ids = |partitions: &[i32]| {
            partitions.iter().map(|it| TaskId { subtopology: "1".into(), partition: *it }).collect()
        };
        assert_eq!(tasks(&ids(&[10, 2]), &ids(&[2, 10])), "1_2,1_10");
        assert_eq!(tasks(&ids(&[]), &ids(&[0])), "- -> 1_0");
    }
}
