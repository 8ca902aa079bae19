//! `kafka-share-groups`: lists, describes and deletes share groups, and changes their start offsets.

use std::collections::BTreeSet;

use chronik_admin::{Group, delete_share_offsets, reset_share_offsets, share_start_offsets};
use chronik_protocol::messages::DescribeShareGroupOffsetsRequest;
use chronik_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;

use super::connect::{self, Cluster};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::group_selection::{self, print, state_row};
use super::print::{header, join, or_dash, row};
use super::{Call, group_reset};
use crate::output::note;

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let own = "reset-offsets delete-offsets";
    let flags = Flags::parse(call, &[connect::FLAGS, group_selection::FLAGS, group_reset::FLAGS, own])?;
    let action = flags.action(&["list", "describe", "delete", "reset-offsets", "delete-offsets"])?;
    if action != "reset-offsets" {
        flags.reject_with(action, &["dry-run", "all-topics", "from-file", "export"])?;
    }
    if action == "delete" {
        flags.reject_with(action, &["topic"])?;
    }
    let cluster = Cluster::connect(call, &flags)?;
    let groups = group_selection::fetch(&cluster, &flags, "share")?;
    match action {
        "list" => group_selection::list(call, &flags, &groups),
        "delete" => group_selection::delete(call, &cluster, "share", &groups),
        "reset-offsets" => reset(call, &cluster, &flags, groups.first()),
        "delete-offsets" => delete_offsets(call, &cluster, &flags),
        _ => groups.iter().try_for_each(|group| describe(call, &cluster, &flags, group)),
    }
}

fn describe(call: &mut Call, cluster: &Cluster, flags: &Flags, group: &Group) -> Result<(), ToolError> {
    const STATE: [(&str, usize); 6] = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("STATE", 15),
        ("+GROUP-EPOCH", 12),
        ("+ASSIGNMENT-EPOCH", 17),
        ("#MEMBERS", 0),
    ];
    const MEMBERS: [(&str, usize); 7] = [
        ("GROUP", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 15),
        ("#PARTITIONS", 12),
        ("+MEMBER-EPOCH", 13),
        ("ASSIGNMENT", 0),
    ];
    if !flags.has("members") && !flags.has("state") {
        return describe_offsets(call, cluster, flags, group);
    }
    if !group.is_active() {
        note(&format!("Share group '{}' has no active members.", group.id));
    }
    if !flags.has("members") {
        call.out.line("");
        print(call, flags, &STATE, vec![state_row(cluster, group, "  ")]);
    } else if group.is_active() {
        let rows = group.members.iter().map(|it| {
            let topics = it.partitions.chunk_by(|left, right| left.topic == right.topic);
            let topics = topics
                .map(|ids| format!("{}:{}", ids[0].topic, join(ids.iter().map(|id| id.partition.0), ",")));
            let (host, epoch) = (format!("/{}", it.host), or_dash(it.epoch));
            row(&[&group.id, &it.id, &host, &it.client_id, &it.partitions.len(), &epoch, &join(topics, ";")])
        });
        call.out.line("");
        print(call, flags, &MEMBERS, rows.collect());
    }
    Ok(())
}

fn describe_offsets(
    call: &mut Call,
    cluster: &Cluster,
    flags: &Flags,
    group: &Group,
) -> Result<(), ToolError> {
    const COLUMNS: [(&str, usize); 6] = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("+LEADER-EPOCH", 13),
        ("START-OFFSET", 13),
        ("LAG", 0),
    ];
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: group.id.clone(), topics: None }];
    let request = DescribeShareGroupOffsetsRequest { groups };
    let mut described = cluster
        .client
        .node(group.coordinator, &request, cluster.deadline())?
        .groups
        .pop()
        .unwrap_or_default();
    check(described.error_code, described.error_message.as_deref())?;
    described.topics.sort_by(|left, right| left.topic_name.cmp(&right.topic_name));
    let mut rows = Vec::new();
    for mut topic in described.topics {
        topic.partitions.sort_by_key(|it| it.partition_index);
        for it in &topic.partitions {
            check(it.error_code, it.error_message.as_deref())?;
            let known = |number: i64| or_dash((number >= 0 && it.start_offset >= 0).then_some(number));
            let [epoch, start, lag] = [i64::from(it.leader_epoch), it.start_offset, it.lag].map(known);
            rows.push(row(&[&group.id, &topic.topic_name, &it.partition_index, &epoch, &start, &lag]));
        }
    }
    call.out.line("");
    if rows.is_empty() {
        call.out.line(&format!("Share group '{}' has no offset information.", group.id));
    } else {
        print(call, flags, &COLUMNS, rows);
    }
    Ok(())
}

fn reset(call: &mut Call, cluster: &Cluster, flags: &Flags, group: Option<&Group>) -> Result<(), ToolError> {
    let (id, target) = (flags.required("group")?, group_reset::Target::new(flags)?);
    if group.is_some_and(Group::is_active) {
        return fail(format!("Share group '{id}' is not empty."));
    }
    let all = share_start_offsets(&cluster.client, id, cluster.deadline())?;
    let current = all.iter().filter_map(|(id, offset)| Some((id.clone(), (*offset)?))).collect();
    let Some(offsets) = target.offsets(cluster, flags, id, all.keys(), &current)? else {
        return fail(format!("No reset plan for group {id} found"));
    };
    if flags.has("execute") && !offsets.is_empty() {
        reset_share_offsets(&cluster.client, id, &offsets, cluster.deadline())?;
    }
    group_reset::print(call, flags, &[(id, offsets)])
}

fn delete_offsets(call: &mut Call, cluster: &Cluster, flags: &Flags) -> Result<(), ToolError> {
    let topics: BTreeSet<&str> = flags.all("topic").into_iter().collect();
    if topics.is_empty() {
        return fail("--delete-offsets requires --topic");
    }
    delete_share_offsets(&cluster.client, flags.required("group")?, &topics, cluster.deadline())?;
    let mut rows = header("TOPIC,STATUS");
    rows.extend(topics.iter().map(|topic| row(&[topic, &"Successful"])));
    call.out.line("");
    call.out.table(&[15], " ", &rows);
    Ok(())
}
