//! Selects, lists and deletes the groups of one type, for `kafka-share-groups` and `kafka-streams-groups`.

use chronik_admin::{Group, fetch_selected_groups};

use super::Call;
use super::connect::Cluster;
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::print::{header, or_dash, row};

pub(super) const FLAGS: &str =
    "list describe delete group= all-groups offsets members state=? timeout= verbose";

/// Returns the existing groups of a type that the flags select.
pub(super) fn fetch(cluster: &Cluster, flags: &Flags, kind: &str) -> Result<Vec<Group>, ToolError> {
    let is_all = flags.has("list") || flags.action(&["group", "all-groups"])? == "all-groups";
    let named = flags.all("group");
    let is_selected = |group: &Group| group.kind == kind && (is_all || named.contains(&group.id.as_str()));
    let list = fetch_selected_groups(&cluster.client, is_selected, cluster.deadline());
    let mut causes = list.missing.iter().chain(list.groups.iter().filter_map(|it| it.members_error.as_ref()));
    if let Some(cause) = causes.next() {
        return fail(format!("cannot describe the {kind} groups: {cause}"));
    }
    // A reset creates its group.
    if !flags.has("reset-offsets")
        && let Some(id) = named.iter().find(|id| list.get(id).is_none())
    {
        return fail(format!("Group '{id}' is not a {kind} group."));
    }
    Ok(list.groups)
}

pub(super) fn list(call: &mut Call, flags: &Flags, groups: &[Group]) -> Result<(), ToolError> {
    let Some(states) = flags.one("state")? else {
        for group in groups {
            call.out.line(&group.id);
        }
        return Ok(());
    };
    let is_wanted = |group: &&Group| {
        states.is_empty() || states.split(',').any(|it| it.trim().eq_ignore_ascii_case(&group.state))
    };
    let mut rows = header("GROUP,STATE");
    rows.extend(groups.iter().filter(is_wanted).map(|group| row(&[&group.id, &group.state])));
    call.out.table(&[15], " ", &rows);
    Ok(())
}

pub(super) fn delete(
    call: &mut Call,
    cluster: &Cluster,
    kind: &str,
    groups: &[Group],
) -> Result<(), ToolError> {
    let ids: Vec<&str> = groups.iter().map(|group| group.id.as_str()).collect();
    if super::consumer_groups::delete(call, cluster, kind, &ids) { Ok(()) } else { Err(ToolError::Reported) }
}

/// Returns the cells of `--state --verbose`. `gap` separates the coordinator's address from its id.
pub(super) fn state_row(cluster: &Cluster, group: &Group, gap: &str) -> Vec<String> {
    let node = cluster.client.nodes().into_iter().find(|node| node.id == group.coordinator);
    let coordinator = format!("{}{gap}({})", or_dash(node.map(|node| node.address)), group.coordinator);
    let [epoch, target_epoch] = [group.group_epoch, group.assignment_epoch].map(or_dash);
    row(&[&group.id, &coordinator, &group.state, &epoch, &target_epoch, &group.members.len()])
}

/// Prints a table. `columns` has each name with its minimum width; a name that starts with `+` needs `--verbose`.
pub(super) fn print(call: &mut Call, flags: &Flags, columns: &[(&str, usize)], rows: Vec<Vec<String>>) {
    let is_shown = |name: &str| flags.has("verbose") || !name.starts_with('+');
    let names: Vec<String> =
        columns.iter().map(|(name, _)| name.trim_start_matches('+').to_owned()).collect();
    let shown = |cells: Vec<String>| -> Vec<String> {
        cells
            .into_iter()
            .zip(columns)
            .filter(|(_, column)| is_shown(column.0))
            .map(|(cell, _)| cell)
            .collect()
    };
    let widths: Vec<usize> = columns.iter().filter(|it| is_shown(it.0) && it.1 > 0).map(|it| it.1).collect();
    call.out.table(&widths, " ", &[names].into_iter().chain(rows).map(shown).collect::<Vec<_>>());
}
