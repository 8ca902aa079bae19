//! `group reset`: resets a group's committed offsets, or a share group's start offsets.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use chronik_admin::{
    AdminError, GroupDetail, Resolved, active_members_error, commit_offsets, counted, describe_group,
    reset_share_offsets, with_separators,
};
use chronik_types::TopicPartition;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::group_describe::offset_header;
use super::position::{Position, Selection};
use crate::completion::{groups, topics};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;

/// Reset a group's offsets to replay or skip records.
#[derive(Debug, Args)]
#[command(
    after_help = "The group must have no active members. An offset past the end of a partition is rejected. +N and -N \
     move the committed offsets, at most to the end or the start. Write milliseconds since 1970 as \
     @1797888600000.\n\nA share group gets new start offsets, and loses the acknowledgements and delivery counts in \
     these partitions. A streams group is reset in its source topics by default, and keeps its state stores.\n\nExamples:\n  chronik group reset billing --to 2h --dry-run\n \
     chronik group reset billing --to start --topic orders -p 5 --yes"
)]
pub(crate) struct Arguments {
    /// Reset this group; a new group requires --topic.
    #[arg(value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    group: String,
    #[command(flatten)]
    target: ResetTarget,
    /// Reset all topics that the group consumes.
    #[arg(long, hide = true, conflicts_with = "topics")]
    all_topics: bool,
    /// Reset only this topic, or its partitions as in orders:0,1. [default: all topics that the group consumes]
    #[arg(long = "topic", value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Reset only these partitions.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Create a share group instead of a consumer group if the group does not exist.
    #[arg(long)]
    share: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// `--to`, or one of its equivalents in `kafka-consumer-groups.sh`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ResetTarget {
    /// Reset to 'start', 'end', an offset or a time, or shift by +N or -N.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    #[arg(value_parser = super::position::parse)]
    to: Option<Position>,
    /// Reset to the start.
    #[arg(long, hide = true)]
    to_earliest: bool,
    /// Reset to the end.
    #[arg(long, hide = true)]
    to_latest: bool,
    /// Keep the committed offsets.
    #[arg(long, hide = true)]
    to_current: bool,
    /// Reset to this offset.
    #[arg(long, hide = true, value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Reset to this time, or to this long ago.
    #[arg(long, hide = true, alias = "by-duration", value_name = "TIME", value_parser = time)]
    to_datetime: Option<Position>,
    /// Shift the committed offsets.
    #[arg(long, hide = true, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
}

impl ResetTarget {
    fn position(&self) -> Position {
        let choices = [
            self.to.or(self.to_datetime),
            self.to_earliest.then_some(Position::Start),
            self.to_latest.then_some(Position::End),
            self.to_offset.map(Position::Offset),
            self.shift_by.map(Position::Shift),
        ];
        // The only other choice is `--to-current`.
        choices.into_iter().flatten().next().unwrap_or(Position::Shift(0))
    }
}

fn time(text: &str) -> Result<Position, String> {
    let position = super::position::parse(text).ok().filter(|position| matches!(position, Position::Time(_)));
    position
        .ok_or_else(|| "expected a time such as 2026-12-21T21:30:00.000, @1797888600000 or PT2H".to_owned())
}

#[derive(Serialize)]
struct Change {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    becomes: i64,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let to = arguments.target.position();
    if let Some(time) = to.as_iso_time() {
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
    let is_share = is_share_target(group.as_ref(), arguments.share)?;
    let default_topics = group.as_ref().map(GroupDetail::reset_topics).unwrap_or_default();
    if default_topics.is_empty() && arguments.topics.is_empty() {
        let why =
            group.as_ref().and_then(|group| group.offsets_error.as_deref()).unwrap_or("it has no offsets");
        return Err(CliError::Usage(format!("cannot reset {name}: {why}; select topics with --topic")));
    }
    if is_share && group.is_some() {
        note("acknowledged records after the new start offsets will be delivered again");
    } else if group.as_ref().is_some_and(|group| group.topology.is_some()) {
        note("the state stores and internal topics are not reset");
    }
    let mut resolved = resolve(session, arguments, default_topics.into_iter().collect(), to)?;
    let partitions = group.iter().flat_map(|group| &group.partitions);
    let commits: BTreeMap<(&str, i32), i64> = partitions
        .filter_map(|partition| Some(((&*partition.topic, partition.partition), partition.committed?)))
        .collect();
    let committed = |id: &TopicPartition| commits.get(&(&*id.topic, id.partition.0)).copied();
    if let Position::Shift(by) = to {
        shift(&mut resolved, by, name, committed)?;
    } else if let Some(problem) = to.past_end(&resolved, |id, it| committed(id).unwrap_or(it.start) < it.end)
    {
        return Err(CliError::Usage(format!("nothing was changed: {problem}")));
    }

    let mut plan = Plan {
        changes: Vec::new(),
        table: Table::new(&["TOPIC", ">PARTITION", offset_header(is_share), ">NEW", ""]),
        deletes: Vec::new(),
    };
    let mut offsets = BTreeMap::new();
    for (id, found) in resolved {
        let (committed, becomes) = (committed(&id), found.clamped());
        let number = |offset: i64| with_separators(u64::try_from(offset).unwrap_or(0));
        let (topic, partition) = (id.topic.to_string(), id.partition.0.to_string());
        plan.table.row([
            topic,
            partition,
            dash(committed.map(number)),
            number(becomes),
            if is_share { share_effect(committed, becomes) } else { effect(committed, becomes) },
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
        let reset = if is_share { reset_share_offsets } else { commit_offsets };
        session.execute(|client, deadline| reset(client, name, &offsets, deadline))
    })
}

/// Returns whether offsets are written to a share group. `--share` decides this only for a group that does not exist.
pub(super) fn is_share_target(group: Option<&GroupDetail>, has_share_flag: bool) -> Result<bool, CliError> {
    match group {
        Some(group) if has_share_flag && !group.is_share() => Err(CliError::Usage(format!(
            "cannot use --share: {} is a {} group; choose another group id, or delete this group first",
            group.group, group.kind
        ))),
        Some(group) => Ok(group.is_share()),
        None => Ok(has_share_flag),
    }
}

/// Resolves the position in the selected partitions.
fn resolve(
    session: &mut Session,
    arguments: &Arguments,
    default_topics: Vec<String>,
    to: Position,
) -> Result<BTreeMap<TopicPartition, Resolved>, CliError> {
    let mut selections = Vec::new();
    for text in &arguments.topics {
        let (topic, partitions) = match text.split_once(':') {
            Some((topic, list)) => (topic, list.split(',').map(|it| it.trim().parse()).collect()),
            None => (text.as_str(), Ok(arguments.partitions.clone())),
        };
        let invalid = |_| CliError::Usage(format!("invalid --topic '{text}'; expected orders or orders:0,1"));
        selections.push((vec![topic.to_owned()], partitions.map_err(invalid)?));
    }
    if selections.is_empty() {
        selections.push((default_topics, arguments.partitions.clone()));
    }
    let mut resolved = BTreeMap::new();
    for (topics, partitions) in &selections {
        let selection = Selection { topics, partitions, group: None };
        resolved.extend(session.execute(|client, deadline| {
            let layout = selection.layout(client, deadline)?;
            to.resolve(client, &layout, &selection.ids(&layout)?, deadline)
        })?);
    }
    Ok(resolved)
}

/// Makes each position relative to the committed offset, and drops the partitions that have none.
fn shift(
    resolved: &mut BTreeMap<TopicPartition, Resolved>,
    by: i64,
    group: &str,
    committed: impl Fn(&TopicPartition) -> Option<i64>,
) -> Result<(), CliError> {
    if resolved.keys().all(|id| committed(id).is_none()) {
        return Err(CliError::Usage(format!(
            "cannot shift {group}: it has no committed offset in these partitions; reset it to an offset or a time"
        )));
    }
    resolved.retain(|id, found| {
        let Some(offset) = committed(id) else {
            note(&format!("{id} has no committed offset to shift"));
            return false;
        };
        found.wanted = offset.saturating_add(by);
        if found.clamped() != found.wanted {
            let limit = if found.wanted > found.end { "end" } else { "start" };
            note(&format!("the shift stops at the {limit} of {id}, offset {}", found.clamped()));
        }
        true
    });
    Ok(())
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

/// Describes a new start offset. The number of affected records is unknown, because some may have been acknowledged.
fn share_effect(start_offset: Option<i64>, becomes: i64) -> String {
    match start_offset.map(|offset| (becomes.cmp(&offset), counted(offset.abs_diff(becomes), "offset"))) {
        None => "first start offset".to_owned(),
        Some((Ordering::Less, offsets)) => format!("{offsets} back"),
        Some((Ordering::Equal, _)) => "same start offset".to_owned(),
        Some((Ordering::Greater, offsets)) => format!("{offsets} forward"),
    }
}
