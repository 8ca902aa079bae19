//! `topic trim`: deletes a topic's old records.

use std::collections::BTreeMap;

use chronik_admin::{OffsetSpec, counted, missing_offset_error, offsets_at, trim, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::position::{Position, Selection};
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::session::Session;

/// Delete a topic's old records to free disk space.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik topic trim clicks --before 2d --dry-run\n  chronik topic trim clicks --before end --yes"
)]
pub(crate) struct Arguments {
    /// Trim this topic.
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topic: String,
    /// Delete records before this offset or time; 'end' deletes all records.
    #[arg(long, value_name = "POSITION")]
    before: Position,
    /// Trim only these partitions.
    #[arg(short, long, value_name = "N,…", value_delimiter = ',')]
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
    let (layout, starts, ends, wanted) = session.execute(|client, deadline| {
        let layout = selection.layout(client, deadline)?;
        let ids = selection.ids(&layout)?;
        let starts = offsets_at(client, &layout, ids.clone(), OffsetSpec::Start, deadline)?;
        let ends = offsets_at(client, &layout, ids.clone(), OffsetSpec::End, deadline)?;
        let wanted = arguments.before.offsets(client, &layout, &ids, deadline)?;
        let is_known = |id| starts.contains_key(id) && ends.contains_key(id) && wanted.contains_key(id);
        if let Some(id) = ids.iter().find(|id| !is_known(*id)) {
            return Err(missing_offset_error(client, &layout, id, deadline));
        }
        Ok((layout, starts, ends, wanted))
    })?;
    let mut plan = Plan {
        changes: Vec::new(),
        table: Table::new(&["PARTITION", ">START", ">NEW START", ""]),
        deletes: topics.to_vec(),
    };
    let mut offsets = BTreeMap::new();
    for (id, start) in &starts {
        let (Some(end), Some(wanted)) = (ends.get(id), wanted.get(id)) else { continue };
        let becomes = (*wanted).min(end.offset);
        if becomes <= start.offset {
            continue;
        }
        let number = |offset: i64| with_separators(u64::try_from(offset).unwrap_or(0));
        let deleted = counted(becomes - start.offset, "record");
        plan.table.row([
            id.partition.0.to_string(),
            number(start.offset),
            number(becomes),
            format!("deletes {deleted}"),
        ]);
        plan.changes.push(Change { partition: id.partition.0, start: start.offset, becomes });
        offsets.insert(id.clone(), becomes);
    }
    if offsets.is_empty() && !session.is_json() {
        session.output.line(&format!("{} has no records before that position.", arguments.topic))?;
        return Ok(Exit::Success);
    }
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| trim(client, &layout, &offsets, deadline))
    })
}
