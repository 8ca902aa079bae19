//! `topic trim`: deletes a topic's old records.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_admin::{Boundaries, RecordCounts, counted, fetch_groups, trim, validate_trim, with_separators};
use chronik_types::TopicPartition;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::position::{Position, Selection};
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, note, warn};
use crate::session::Session;

/// Delete a topic's old records to free disk space.
#[derive(Debug, Args)]
#[command(
    after_help = "An offset past the end of a partition is rejected. -N keeps the last N offsets of each partition, and +N \
     deletes the first N. Write milliseconds since 1970 as @1797888600000.\n\nExamples:\n  chronik topic trim clicks --before 2d --dry-run\n  chronik topic trim clicks --before end --yes"
)]
pub(crate) struct Arguments {
    /// Trim this topic.
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topic: String,
    /// Delete records before this offset or time; 'end' deletes all records.
    #[arg(long, alias = "offset", value_name = "POSITION", allow_hyphen_values = true)]
    #[arg(value_parser = super::position::parse)]
    before: Position,
    /// Trim only these partitions.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Serialize)]
struct Change {
    partition: i32,
    start: i64,
    becomes: i64,
    /// The groups that have not read all of the deleted offsets.
    unread_by: Vec<String>,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    if let Some(time) = arguments.before.as_iso_time() {
        note(&format!("before {time}"));
    }
    let topics = [arguments.topic.clone()];
    let selection = Selection { topics: &topics, partitions: &arguments.partitions, group: None };
    let (layout, resolved) = session.execute(|client, deadline| {
        let layout = selection.layout(client, deadline)?;
        let resolved = arguments.before.resolve(client, &layout, &selection.ids(&layout)?, deadline)?;
        Ok((layout, resolved))
    })?;
    if let Some(problem) = arguments.before.past_end(&resolved, |_, it| it.start < it.end) {
        return Err(CliError::Usage(format!("nothing was changed: {problem}")));
    }
    let mut plan = Plan {
        changes: Vec::new(),
        table: Table::new(&["PARTITION", ">START", ">NEW START", ""]),
        deletes: topics.to_vec(),
    };
    let mut boundaries = Boundaries::default();
    for (id, found) in &resolved {
        boundaries.add(id, found.start, found.clamped(), found.end);
    }
    let counts = RecordCounts::default().update(&session.connect()?, &layout, boundaries, session.deadline());
    let ranges = resolved.iter().map(|(id, found)| (id.clone(), found.start..found.clamped()));
    let ranges: BTreeMap<_, _> = ranges.filter(|(_, range)| !range.is_empty()).collect();
    let mut readers = if ranges.is_empty() { BTreeMap::new() } else { affected_groups(session, &ranges)? };
    let mut offsets = BTreeMap::new();
    for (id, &Range { start, end: becomes }) in &ranges {
        let number = |offset: i64| with_separators(u64::try_from(offset).unwrap_or(0));
        let deleted = counts.between(id, start, becomes).describe();
        let unread_by = readers.remove(id).unwrap_or_default();
        let groups = match unread_by.as_slice() {
            [] => String::new(),
            [group] => format!("; affects {group}"),
            [group, others @ ..] => format!("; affects {group} and {}", counted(others.len(), "other group")),
        };
        plan.table.row([
            id.partition.0.to_string(),
            number(start),
            number(becomes),
            format!("deletes {deleted}{groups}"),
        ]);
        plan.changes.push(Change { partition: id.partition.0, start, becomes, unread_by });
        offsets.insert(id.clone(), becomes);
    }
    if offsets.is_empty() && session.is_json() {
        return Confirmation::nothing_to_do(session);
    }
    if offsets.is_empty() {
        session.output.line(&format!("{} has no records before that position.", arguments.topic))?;
        return Ok(Exit::Success);
    }
    super::table::note_kept_rows(session, &topics, "rebuild")?;
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| trim(client, &layout, &offsets, deadline))
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        validate_trim(client, &layout, &offsets, deadline)
    })
}

/// Warns about each group that has not read all of these offsets, and returns their ids by partition.
fn affected_groups<'a>(
    session: &mut Session,
    deleted: &'a BTreeMap<TopicPartition, Range<i64>>,
) -> Result<BTreeMap<&'a TopicPartition, Vec<String>>, CliError> {
    let listed = session.execute(|client, deadline| Ok(fetch_groups(client, deadline)))?;
    let mut affected: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for group in &listed.groups {
        let Some((partitions, warning)) = group.loss_by_trim(deleted) else { continue };
        warn([warning]);
        for id in partitions {
            affected.entry(id).or_default().push(group.id.clone());
        }
    }
    let unknown = listed.groups.iter().filter(|it| it.commits.is_none() || it.offsets_error.is_some());
    let unknown = unknown.map(|group| format!("cannot fetch the offsets of {}", group.id));
    let mut gaps = listed.missing.iter().cloned().chain(unknown);
    warn(gaps.next().map(|reason| format!("more groups may be affected: {reason}")));
    Ok(affected)
}
