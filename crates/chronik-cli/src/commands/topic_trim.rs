//! `topic trim`: deletes a topic's old records.

use std::collections::BTreeMap;

use chronik_admin::{Boundaries, RecordCounts, trim, validate_trim, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::position::{Position, Selection};
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, note};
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
    let mut offsets = BTreeMap::new();
    for (id, found) in &resolved {
        let (start, becomes) = (found.start, found.clamped());
        if becomes <= start {
            continue;
        }
        let number = |offset: i64| with_separators(u64::try_from(offset).unwrap_or(0));
        let deleted = counts.between(id, start, becomes).describe();
        plan.table.row([
            id.partition.0.to_string(),
            number(start),
            number(becomes),
            format!("deletes {deleted}"),
        ]);
        plan.changes.push(Change { partition: id.partition.0, start, becomes });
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
