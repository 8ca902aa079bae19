//! `group reset`: resets a consumer group's committed offsets.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use chronik_admin::{
    AdminError, OffsetSpec, active_members_error, commit_offsets, counted, describe_group,
    missing_offset_error, offsets_at, with_separators,
};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::position::{Position, Selection};
use crate::completion::{groups, topics};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;

/// Reset a consumer group's offsets to replay or skip records.
#[derive(Debug, Args)]
#[command(
    after_help = "The group must have no active members.\n\nExamples:\n  chronik group reset billing --to 2h --dry-run\n \
     chronik group reset billing --to start --topic orders -p 5 --yes"
)]
pub(crate) struct Arguments {
    /// Reset this group; a new group requires --topic.
    #[arg(value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    group: String,
    /// Reset to 'start', 'end', an offset or a time.
    #[arg(long, value_name = "POSITION")]
    to: Position,
    /// Reset only this topic. [default: all topics that the group consumes]
    #[arg(long = "topic", value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Reset only these partitions.
    #[arg(short, long, value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Serialize)]
struct Change {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    becomes: i64,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    if let Some(time) = arguments.to.as_iso_time() {
        note(&format!("to {time}"));
    }
    let name = &arguments.group;
    let group = match session.execute(|client, deadline| describe_group(client, name, deadline)) {
        Ok(group) => Some(group),
        // The first commit creates the group.
        Err(CliError::Rejected(AdminError::Invalid(_))) if !arguments.topics.is_empty() => None,
        Err(error) => return Err(error),
    };
    if let Some(error) = group.as_ref().and_then(active_members_error) {
        return Err(CliError::Rejected(error));
    }
    let selection =
        Selection { topics: &arguments.topics, partitions: &arguments.partitions, group: Some(name) };
    let (starts, ends, wanted) = session.execute(|client, deadline| {
        let layout = selection.layout(client, deadline)?;
        let ids = selection.ids(&layout)?;
        let starts = offsets_at(client, &layout, ids.clone(), OffsetSpec::Start, deadline)?;
        let ends = offsets_at(client, &layout, ids.clone(), OffsetSpec::End, deadline)?;
        if let Some(id) = ids.iter().find(|id| !starts.contains_key(id) || !ends.contains_key(id)) {
            return Err(missing_offset_error(client, &layout, id, deadline));
        }
        Ok((starts, ends, arguments.to.offsets(client, &layout, &ids, deadline)?))
    })?;
    let partitions = group.iter().flat_map(|group| &group.partitions);
    let commits: BTreeMap<(&str, i32), i64> = partitions
        .filter_map(|partition| Some(((&*partition.topic, partition.partition), partition.committed?)))
        .collect();

    let mut plan = Plan {
        changes: Vec::new(),
        table: Table::new(&["TOPIC", ">PARTITION", ">COMMITTED", ">NEW", ""]),
        deletes: Vec::new(),
    };
    let mut offsets = BTreeMap::new();
    for (id, wanted) in wanted {
        let (start, end) =
            (starts.get(&id).map_or(0, |it| it.offset), ends.get(&id).map_or(0, |it| it.offset));
        let becomes = wanted.min(end).max(start);
        let committed = commits.get(&(&*id.topic, id.partition.0)).copied();
        let number = |offset: i64| with_separators(u64::try_from(offset).unwrap_or(0));
        let (topic, partition) = (id.topic.to_string(), id.partition.0.to_string());
        plan.table.row([
            topic,
            partition,
            dash(committed.map(number)),
            number(becomes),
            effect(committed, becomes),
        ]);
        plan.changes.push(Change {
            topic: id.topic.to_string(),
            partition: id.partition.0,
            committed,
            becomes,
        });
        offsets.insert(id, becomes);
    }
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| commit_offsets(client, name, &offsets, deadline))
    })
}

fn effect(committed: Option<i64>, becomes: i64) -> String {
    let Some(committed) = committed else { return "first commit".to_owned() };
    let records = counted(committed.abs_diff(becomes), "record");
    let are = if committed.abs_diff(becomes) == 1 { "is" } else { "are" };
    match becomes.cmp(&committed) {
        Ordering::Less => format!("{records} {are} replayed"),
        Ordering::Equal => "no change".to_owned(),
        Ordering::Greater => format!("{records} {are} skipped"),
    }
}
