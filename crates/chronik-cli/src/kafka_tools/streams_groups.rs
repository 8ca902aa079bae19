//! `kafka-streams-groups`: lists, describes and deletes streams groups.

use chronik_admin::{Group, Layout, OffsetSpec, TaskId, Tasks, missing_offset_error, offsets_at};

use super::Call;
use super::connect::{self, Cluster};
use super::consumer_groups::print_error;
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::group_selection::{self, print, state_row};
use super::print::{join, row};

const STATE: [(&str, usize); 7] = [
    ("GROUP", 15),
    ("COORDINATOR (ID)", 25),
    ("ASSIGNOR", 15),
    ("STATE", 25),
    ("+GROUP-EPOCH", 15),
    ("+TARGET-ASSIGNMENT-EPOCH", 25),
    ("#MEMBERS", 0),
];
const MEMBERS: [(&str, usize); 5] =
    [("GROUP", 15), ("MEMBER", 15), ("PROCESS", 15), ("CLIENT-ID", 15), ("ASSIGNMENTS", 0)];
const OFFSETS: [(&str, usize); 4] = [("GROUP", 15), ("TOPIC", 15), ("PARTITION", 10), ("OFFSET-LAG", 0)];

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, group_selection::FLAGS])?;
    let action = flags.action(&["list", "describe", "delete"])?;
    if flags.has("verbose") && !flags.has("state") {
        return Err(ToolError::Unsupported("the flag --verbose without --state".to_owned()));
    }
    let cluster = Cluster::connect(call, &flags)?;
    let groups = group_selection::fetch(&cluster, &flags, "streams")?;
    match action {
        "list" => group_selection::list(call, &flags, &groups),
        "delete" => group_selection::delete(call, &cluster, "streams", &groups),
        _ => groups.iter().try_for_each(|group| describe(call, &cluster, &flags, group)),
    }
}

fn describe(call: &mut Call, cluster: &Cluster, flags: &Flags, group: &Group) -> Result<(), ToolError> {
    if flags.has("state") {
        if !group.is_active() {
            print_error(call, &format!("Streams group '{}' has no active members.", group.id));
        }
        let mut cells = state_row(cluster, group, " ");
        cells.insert(2, group.assignor.clone().unwrap_or_default());
        print(call, flags, &STATE, vec![cells]);
    } else if group.is_active() && flags.has("members") {
        let members = group.members.iter().filter_map(|member| Some((member, member.streams.as_ref()?)));
        let rows = members.map(|(member, it)| {
            row(&[&group.id, &member.id, &it.process_id, &member.client_id, &assignment(&it.tasks)])
        });
        print(call, flags, &MEMBERS, rows.collect());
    } else if group.is_active() {
        print(call, flags, &OFFSETS, lag_rows(cluster, group)?);
    }
    Ok(())
}

/// Formats tasks as `ACTIVE: 0:[0,1]; STANDBY: 0:[2]; `.
fn assignment(tasks: &Tasks) -> String {
    let mut parts = Vec::new();
    for (role, ids) in [("ACTIVE", &tasks.active), ("STANDBY", &tasks.standby), ("WARMUP", &tasks.warmup)] {
        let ids: Vec<&TaskId> = ids.iter().collect();
        parts.extend(ids.first().map(|_| format!("{role}: ")));
        for ids in ids.chunk_by(|left, right| left.subtopology == right.subtopology) {
            parts.push(format!(
                "{}:[{}]; ",
                ids[0].subtopology,
                join(ids.iter().map(|id| id.partition), ",")
            ));
        }
    }
    parts.concat()
}

fn lag_rows(cluster: &Cluster, group: &Group) -> Result<Vec<Vec<String>>, ToolError> {
    let Some(commits) = &group.commits else {
        return fail(format!("cannot fetch the offsets of group {}", group.id));
    };
    let (client, deadline) = (&cluster.client, cluster.deadline());
    let layout = Layout::fetch_all(client, deadline)?;
    let ids = || group.members.iter().flat_map(|member| member.partitions.iter().cloned());
    let starts = offsets_at(client, &layout, ids(), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, &layout, ids(), OffsetSpec::End, deadline)?;
    let mut rows = Vec::new();
    for id in ids() {
        let Some((start, end)) = starts.get(&id).zip(ends.get(&id)) else {
            return Err(missing_offset_error(client, &layout, &id, deadline).into());
        };
        let lag = end.offset.saturating_sub(commits.get(&id).copied().unwrap_or(start.offset));
        rows.push(row(&[&group.id, &id.topic, &id.partition.0, &lag]));
    }
    Ok(rows)
}
