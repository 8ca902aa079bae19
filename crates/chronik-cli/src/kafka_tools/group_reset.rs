//! `kafka-consumer-groups --reset-offsets`.

use std::collections::BTreeMap;

use chronik_admin::{Group, Layout, OffsetSpec, commit_offsets, missing_offset_error, offsets_at};
use chronik_types::TopicPartition;

use super::Call;
use super::connect::Cluster;
use super::consumer_groups::print_error;
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::print::row;
use crate::output::note;

pub(super) const FLAGS: &str =
    "topic= all-topics execute dry-run to-earliest to-latest to-current to-offset= shift-by=";

/// Resets each group, which need not exist yet.
pub(super) fn run<'a>(
    call: &mut Call,
    cluster: &Cluster,
    flags: &Flags,
    groups: impl Iterator<Item = (&'a str, Option<&'a Group>)>,
) -> Result<(), ToolError> {
    let target = flags.action(&["to-earliest", "to-latest", "to-current", "to-offset", "shift-by"])?;
    flags.action(&["topic", "all-topics"])?;
    if flags.has("execute") {
        flags.reject_with("execute", &["dry-run"])?;
    } else if !flags.has("dry-run") {
        note("WARN: No action will be performed as the --execute option is missing.");
    }
    let mut rows = vec![row(&[&"GROUP", &"TOPIC", &"PARTITION", &"NEW-OFFSET"])];
    for (id, group) in groups {
        if let Some(Group { state, .. }) = group.filter(|group| group.is_active()) {
            let text = format!(
                "Assignments can only be reset if the group '{id}' is inactive, but the current state is {state}."
            );
            print_error(call, &text);
            continue;
        }
        let Some(commits) = group.map_or(Some(BTreeMap::new()), |group| group.commits.clone()) else {
            return fail(format!("cannot fetch the offsets of group {id}"));
        };
        let offsets = new_offsets(cluster, flags, target, &commits)?;
        if flags.has("execute") && !offsets.is_empty() {
            commit_offsets(&cluster.client, id, &offsets, cluster.deadline())?;
        }
        rows.extend(offsets.iter().map(|(it, offset)| row(&[&id, &it.topic, &it.partition.0, offset])));
    }
    call.out.line("");
    call.out.table(&[15, 15, 10], " ", &rows);
    Ok(())
}

fn new_offsets(
    cluster: &Cluster,
    flags: &Flags,
    target: &str,
    commits: &BTreeMap<TopicPartition, i64>,
) -> Result<BTreeMap<TopicPartition, i64>, ToolError> {
    let (client, deadline) = (&cluster.client, cluster.deadline());
    let layout = Layout::fetch_all(client, deadline)?;
    let mut ids: Vec<TopicPartition> =
        if flags.has("all-topics") { commits.keys().cloned().collect() } else { Vec::new() };
    for text in flags.all("topic") {
        let (topic, indexes) = text.split_once(':').map_or((text, None), |(topic, list)| (topic, Some(list)));
        if !layout.topics.contains_key(topic) {
            return fail(format!("topic {topic} does not exist"));
        }
        match indexes.map(|list| list.split(',').map(str::parse).collect::<Result<Vec<i32>, _>>()) {
            None => ids.extend(layout.ids().filter(|id| *id.topic == *topic)),
            Some(Ok(indexes)) => {
                ids.extend(indexes.into_iter().map(|index| TopicPartition::new(topic, index)));
            }
            Some(Err(_)) => return fail(format!("invalid --topic '{text}'; expected TOPIC or TOPIC:0,1,2")),
        }
    }
    let starts = offsets_at(client, &layout, ids.iter().cloned(), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, &layout, ids.iter().cloned(), OffsetSpec::End, deadline)?;
    let (absolute, shift) = (flags.number::<i64>("to-offset")?, flags.number::<i64>("shift-by")?);
    let offset = |id: TopicPartition| {
        let Some((start, end)) = starts.get(&id).zip(ends.get(&id)).map(|(a, b)| (a.offset, b.offset)) else {
            return Err(missing_offset_error(client, &layout, &id, deadline).into());
        };
        let wanted = match (target, commits.get(&id)) {
            ("to-earliest", _) => start,
            ("to-offset", _) => absolute.unwrap_or_default(),
            ("to-latest", _) | ("to-current", None) => end,
            (_, Some(committed)) => committed.saturating_add(shift.unwrap_or_default()),
            (_, None) => {
                return fail(format!(
                    "Cannot shift offset for partition {id} since there is no current committed offset"
                ));
            }
        };
        let offset = wanted.min(end).max(start);
        if offset != wanted {
            note(&format!(
                "WARN New offset ({wanted}) is out of range for {id}. Value will be set to {offset}"
            ));
        }
        Ok((id, offset))
    };
    ids.into_iter().map(offset).collect()
}
