//! `kafka-consumer-groups`: lists, describes and deletes consumer groups.

use chronik_admin::{Group, Layout, OffsetSpec, delete_group, fetch_selected_groups, offsets_at};
use chronik_types::TopicPartition;

use super::connect::{self, Cluster};
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::print::{header, join, or_dash, row};
use super::{Call, group_reset};
use crate::output::{note, partitions};

const FLAGS: &str = "list describe delete reset-offsets delete-offsets group= all-groups offsets members \
                     state=? type=? timeout= verbose";

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, FLAGS, group_reset::FLAGS])?;
    let action = flags.action(&["list", "describe", "delete", "reset-offsets", "delete-offsets"])?;
    if action != "list" && flags.has("group") == flags.has("all-groups") {
        return fail(format!("Option [{action}] takes one of these options: [all-groups], [group]"));
    }
    if action == "delete-offsets" {
        return delete_offsets(call, &flags);
    }
    if action != "reset-offsets" {
        flags.reject_with(action, &["topic", "all-topics", "from-file", "export"])?;
    }
    if flags.has("verbose") && !(action == "describe" && (flags.has("members") || flags.has("state"))) {
        return Err(ToolError::Unsupported(
            "the flag --verbose without --describe and --members or --state".to_owned(),
        ));
    }
    let cluster = Cluster::connect(call, &flags)?;
    let is_consumer_group = |group: &Group| !["share", "streams"].contains(&group.kind.as_str());
    let list = fetch_selected_groups(&cluster.client, is_consumer_group, cluster.deadline());
    if let Some(cause) = list.missing.first() {
        return fail(format!("cannot list the groups: {cause}"));
    }
    let all = || list.groups.iter().map(|group| group.id.as_str()).collect();
    let ids: Vec<&str> = if flags.has("group") { flags.all("group") } else { all() };
    let find = |id: &str| list.groups.iter().find(|group| group.id == id);
    match action {
        "list" => print_list(call, &flags, &list.groups),
        "delete" => {
            delete(call, &cluster, "consumer", &ids);
        }
        "reset-offsets" => {
            return group_reset::run(call, &cluster, &flags, ids.iter().map(|id| (*id, find(id))));
        }
        _ => {
            for id in ids {
                match find(id) {
                    Some(group) => describe(call, &cluster, &flags, group)?,
                    None => print_error(call, &format!("Consumer group '{id}' does not exist.")),
                }
            }
        }
    }
    Ok(())
}

/// Prints an error after which Kafka's script still exits with 0.
pub(super) fn print_error(call: &mut Call, text: &str) {
    call.out.line("");
    call.out.line(&format!("Error: {text}"));
}

fn print_list(call: &mut Call, flags: &Flags, groups: &[Group]) {
    let selects = |flag: &str, value: &str| {
        let mut wanted = flags
            .all(flag)
            .into_iter()
            .flat_map(|list| list.split(','))
            .filter(|it| !it.is_empty())
            .peekable();
        wanted.peek().is_none() || wanted.any(|wanted| wanted.trim().eq_ignore_ascii_case(value))
    };
    let cells = |id: &str, kind: &str, state: &str| {
        let cells = [Some(id), flags.has("type").then_some(kind), flags.has("state").then_some(state)];
        cells.into_iter().flatten().map(str::to_owned).collect::<Vec<_>>()
    };
    let groups = groups.iter().filter(|group| selects("state", &group.state) && selects("type", &group.kind));
    if !flags.has("type") && !flags.has("state") {
        return groups.for_each(|group| call.out.line(&group.id));
    }
    let mut rows = vec![cells("GROUP", "TYPE", "STATE")];
    rows.extend(
        groups.map(|it| cells(&it.id, if it.kind == "consumer" { "Consumer" } else { "Classic" }, &it.state)),
    );
    call.out.table(&[25, 20, 20], " ", &rows);
}

fn delete_offsets(call: &mut Call, flags: &Flags) -> Result<(), ToolError> {
    flags.reject_with("delete-offsets", &["dry-run", "all-topics", "from-file", "export"])?;
    if !flags.has("topic") {
        return fail("--delete-offsets requires --topic");
    }
    let (group, cluster) = (flags.required("group")?, Cluster::connect(call, flags)?);
    let ids = group_reset::partitions(&cluster, flags, std::iter::empty())?;
    chronik_admin::delete_offsets(&cluster.client, group, &ids, cluster.deadline())?;
    call.out.line(&format!("Request succeeded for deleting offsets from group {group}."));
    call.out.line("");
    let mut rows = header("TOPIC,PARTITION,STATUS");
    rows.extend(ids.iter().map(|id| row(&[&id.topic, &id.partition.0, &"Successful"])));
    call.out.table(&[15, 10, 15], " ", &rows);
    Ok(())
}

/// Deletes groups of one type. Returns whether all of them were deleted.
pub(super) fn delete(call: &mut Call, cluster: &Cluster, kind: &str, ids: &[&str]) -> bool {
    let results = ids.iter().map(|id| (id, delete_group(&cluster.client, id, cluster.deadline())));
    let (deleted, failed): (Vec<_>, Vec<_>) = results.partition(|(_, result)| result.is_ok());
    let names = join(deleted.iter().map(|(id, _)| format!("'{id}'")), ", ");
    if failed.is_empty() {
        call.out.line(&format!("Deletion of requested {kind} groups ({names}) was successful."));
        return true;
    }
    print_error(call, &format!("Deletion of some {kind} groups failed:"));
    for (id, error) in failed.into_iter().filter_map(|(id, result)| Some((id, result.err()?))) {
        call.out.line(&format!("* Group '{id}' could not be deleted due to: {error}"));
    }
    if !deleted.is_empty() {
        call.out.line("");
        call.out.line(&format!("These {kind} groups were deleted successfully: {names}"));
    }
    false
}

fn describe(call: &mut Call, cluster: &Cluster, flags: &Flags, group: &Group) -> Result<(), ToolError> {
    let id = &group.id;
    if let Some(why) = &group.members_error {
        return fail(format!("cannot describe group {id}: {why}"));
    }
    match group.state.as_str() {
        "Empty" => note(&format!("Consumer group '{id}' has no active members.")),
        "Stable" => {}
        _ => note(&format!("Warning: Consumer group '{id}' is rebalancing.")),
    }
    let (mut rows, widths): (Vec<Vec<String>>, &[usize]);
    if flags.has("members") && flags.has("verbose") {
        (rows, widths) = verbose_member_rows(group);
    } else if flags.has("members") {
        (rows, widths) = (header("GROUP,CONSUMER-ID,HOST,CLIENT-ID,#PARTITIONS,"), &[15; 5]);
        rows.extend(group.members.iter().map(|it| {
            row(&[id, &it.id, &format!("/{}", it.host), &it.client_id, &it.partitions.len(), &""])
        }));
    } else if flags.has("state") {
        let node = cluster.client.nodes().into_iter().find(|node| node.id == group.coordinator);
        let coordinator = format!("{}  ({})", or_dash(node.map(|node| node.address)), group.coordinator);
        let mut cells = row(&[id, &coordinator, &or_dash(group.assignor.as_ref()), &group.state]);
        let mut names = "GROUP,COORDINATOR (ID),ASSIGNMENT-STRATEGY,STATE".to_owned();
        widths = if flags.has("verbose") {
            names.push_str(",GROUP-EPOCH,TARGET-ASSIGNMENT-EPOCH");
            cells.extend([group.group_epoch, group.assignment_epoch].map(or_dash));
            &[15, 25, 20, 20, 15, 25]
        } else {
            &[15, 25, 20, 20]
        };
        cells.push(group.members.len().to_string());
        rows = header(&format!("{names},#MEMBERS"));
        rows.push(cells);
    } else {
        rows = header("GROUP,TOPIC,PARTITION,CURRENT-OFFSET,LOG-END-OFFSET,LAG,CONSUMER-ID,HOST,CLIENT-ID");
        widths = &[15, 15, 10, 15, 15, 15, 15, 15];
        rows.extend(offset_rows(cluster, group)?);
    }
    if rows.len() > 1 || flags.has("members") {
        call.out.line("");
        call.out.table(widths, " ", &rows);
    }
    Ok(())
}

/// Returns the table of `--members --verbose`, and its column widths.
fn verbose_member_rows(group: &Group) -> (Vec<Vec<String>>, &'static [usize]) {
    const HEADER: &str = "GROUP,CONSUMER-ID,HOST,CLIENT-ID,#PARTITIONS,CURRENT-EPOCH,CURRENT-ASSIGNMENT,TARGET-EPOCH,\
                          TARGET-ASSIGNMENT,UPGRADED";
    let mut rows: Vec<Vec<String>> = vec![HEADER.split(',').map(str::to_owned).collect()];
    rows.extend(group.members.iter().map(|it| {
        let mut cells =
            row(&[&group.id, &it.id, &format!("/{}", it.host), &it.client_id, &it.partitions.len()]);
        cells.extend([
            or_dash(it.epoch),
            partitions(&it.partitions),
            or_dash(group.assignment_epoch),
            or_dash(it.target.as_deref().map(partitions)),
            or_dash(it.protocol.map(|protocol| protocol == "consumer")),
        ]);
        cells
    }));
    // Kafka shows the last column only during a migration.
    let is_used = |protocol| group.members.iter().any(|it| it.protocol == Some(protocol));
    if !(is_used("classic") && is_used("consumer")) {
        for cells in &mut rows {
            cells.pop();
        }
    }
    (rows, &[15, 15, 15, 15, 15, 15, 20, 15, 20])
}

fn offset_rows(cluster: &Cluster, group: &Group) -> Result<Vec<Vec<String>>, ToolError> {
    let Some(commits) = &group.commits else {
        return fail(format!("cannot fetch the offsets of group {}", group.id));
    };
    let assigned = group.members.iter().flat_map(|member| &member.partitions);
    let ids: std::collections::BTreeSet<&TopicPartition> = commits.keys().chain(assigned).collect();
    let (client, deadline) = (&cluster.client, cluster.deadline());
    let layout = Layout::fetch_all(client, deadline)?;
    let ends = offsets_at(client, &layout, ids.iter().copied().cloned(), OffsetSpec::End, deadline)?;
    let rows = ids.into_iter().map(|id| {
        let (committed, end) = (commits.get(id), ends.get(id).map(|end| end.offset));
        let member = group.members.iter().find(|member| member.partitions.contains(id));
        vec![
            group.id.clone(),
            id.topic.to_string(),
            id.partition.0.to_string(),
            or_dash(committed),
            or_dash(end),
            or_dash(end.zip(committed).map(|(end, committed)| end.saturating_sub(*committed))),
            or_dash(member.map(|member| &member.id)),
            or_dash(member.map(|member| format!("/{}", member.host))),
            or_dash(member.map(|member| &member.client_id)),
        ]
    });
    Ok(rows.collect())
}
