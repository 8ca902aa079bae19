//! `group reset`: resets a group's committed offsets, or a share group's start offsets.

use chronik_admin::{OffsetTarget, PlanError, ResetPlan, ResetScope, with_separators};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::group_describe::offset_header;
use super::position::Position;
use crate::completion::{groups, topics};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::offsets_file::{self, OffsetsFile};
use crate::output::{Table, dash, note};
use crate::session::Session;

/// Reset a group's offsets to replay or skip records.
#[derive(Debug, Args)]
#[command(
    after_help = "The group must have no members, unless you remove them. An offset past the end of a partition is rejected. +N and -N \
     move the committed offsets, at most to the end or the start. Write milliseconds since 1970 as \
     @1797888600000.\n\n--export and --from-file use the CSV of kafka-consumer-groups.sh: lines of TOPIC,PARTITION,OFFSET, or of \
     GROUP,TOPIC,PARTITION,OFFSET. Without a position, --export prints the current offsets. It changes nothing without \
     --yes.\n\nA share group gets new start offsets, and loses the acknowledgements and delivery counts in \
     these partitions. A streams group is reset in its source topics by default, and keeps its state stores.\n\nExamples:\n  chronik group reset billing --to 2h --dry-run\n  \
     chronik group reset billing --to start --topic orders -p 5 --yes\n  \
     chronik group reset billing --to +1 --topic orders -p 5 --remove-members --yes"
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
    /// Print the new offsets as CSV instead of the plan.
    #[arg(long)]
    export: bool,
    #[command(flatten)]
    members: MemberOption,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// The option of the commands that a group's members prevent.
#[derive(Debug, Args)]
pub(super) struct MemberOption {
    /// Remove the group's members first, instead of waiting until the sessions of killed consumers expire.
    #[arg(long, alias = "force")]
    pub(super) remove_members: bool,
}

/// `--to`, or one of its equivalents in `kafka-consumer-groups.sh`.
#[derive(Debug, Args)]
#[group(multiple = false)]
struct ResetTarget {
    /// Reset to 'start', 'end', an offset or a time, or shift by +N or -N.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    #[arg(value_parser = super::position::parse)]
    #[arg(required_unless_present_any = ["export", "from_file", "to_earliest", "to_latest", "to_current", "to_offset",
          "to_datetime", "shift_by"])]
    to: Option<Position>,
    /// Reset to the offsets in this CSV file, or in standard input for '-'.
    #[arg(long, value_name = "FILE")]
    from_file: Option<String>,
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
    #[arg(long, hide = true, value_name = "OFFSET", value_parser = crate::arguments::integer::<i64>)]
    to_offset: Option<i64>,
    /// Reset to this time, or to this long ago.
    #[arg(long, hide = true, alias = "by-duration", value_name = "TIME", value_parser = time)]
    to_datetime: Option<Position>,
    /// Shift the committed offsets.
    #[arg(long, hide = true, value_name = "N", allow_negative_numbers = true, value_parser = crate::arguments::integer::<i64>)]
    shift_by: Option<i64>,
}

impl ResetTarget {
    /// Returns `None` for `--from-file`, and for `--to-current` or `--export` alone, which keep the offsets.
    fn position(&self) -> Option<Position> {
        let choices = [
            self.to.or(self.to_datetime),
            self.to_earliest.then_some(Position::Start),
            self.to_latest.then_some(Position::End),
            self.to_offset.map(Position::Offset),
            self.shift_by.map(Position::Shift),
        ];
        choices.into_iter().flatten().next()
    }
}

fn time(text: &str) -> Result<Position, String> {
    let position = super::position::parse(text).ok().filter(|position| matches!(position, Position::Time(_)));
    position
        .ok_or_else(|| "expected a time such as 2026-12-21T21:30:00.000, @1797888600000 or PT2H".to_owned())
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    if arguments.export && session.is_json() {
        return Err(CliError::Usage(
            "--export prints CSV, and cannot be combined with --format json".to_owned(),
        ));
    }
    let (group, to) = (&arguments.group, arguments.target.position());
    let file = arguments.target.from_file.as_deref().map(OffsetsFile::read).transpose()?;
    let offsets = file.as_ref().map(|file| {
        file.offsets(group).ok_or_else(|| {
            let remedy = if file.may_have_separators() {
                "four columns mean GROUP,TOPIC,PARTITION,OFFSET, so write offsets without separators: 1234, not 1,234"
            } else {
                "check its first column"
            };
            CliError::Usage(format!(
                "nothing was changed: the file has no offsets for group {group}; {remedy}"
            ))
        })
    });
    let offsets = offsets.transpose()?;
    if let Some(time) = to.and_then(Position::as_iso_time) {
        note(&format!("to {time}"));
    }
    let (topics, partitions) = (arguments.topics.as_slice(), arguments.partitions.as_slice());
    let target = find_target(session, group, arguments.share, &arguments.members)?;
    let reset = prepare(session, |client, deadline| match (offsets, to) {
        (Some(offsets), _) => ResetPlan::to_offsets(client, target, offsets, (topics, partitions), deadline),
        (None, Some(to)) => ResetPlan::new(client, target, ResetScope { to, topics, partitions }, deadline),
        (None, None) => ResetPlan::unchanged(client, target, (topics, partitions), deadline),
    })?;
    for text in &reset.notes {
        note(text);
    }
    if arguments.export {
        return export(session, &reset, arguments.confirmation);
    }
    let mut table = Table::new(&["TOPIC", ">PARTITION", offset_header(reset.target.is_share), ">NEW", ""]);
    let number = |offset: i64| with_separators(u64::try_from(offset).unwrap_or(0));
    for change in &reset.changes {
        table.row([
            change.topic.clone(),
            change.partition.to_string(),
            dash(change.committed.map(number)),
            number(change.becomes),
            change.effect.clone(),
        ]);
    }
    let plan = Plan { changes: reset.changes.clone(), table, deletes: Vec::new() };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| reset.apply(client, deadline))
    })
}

/// Prints the new offsets as CSV. As in Kafka, it applies them only on request, and never prompts.
fn export(session: &mut Session, reset: &ResetPlan, confirmation: Confirmation) -> Result<Exit, CliError> {
    session.announce_plan()?;
    if confirmation.is_given(session, &[]) {
        session.execute(|client, deadline| reset.apply(client, deadline))?;
    } else if !confirmation.dry_run && reset.changes.iter().any(|it| it.committed != Some(it.becomes)) {
        note("nothing was changed; to apply these offsets, add --yes");
    }
    for change in &reset.changes {
        let id = TopicPartition::new(change.topic.as_str(), change.partition);
        session.output.raw(offsets_file::line(None, &id, change.becomes).as_bytes())?;
    }
    Ok(Exit::Success)
}

/// Checks that a group's offsets can be set.
pub(super) fn find_target(
    session: &mut Session,
    name: &str,
    is_share: bool,
    members: &MemberOption,
) -> Result<OffsetTarget, CliError> {
    prepare(session, |client, deadline| {
        OffsetTarget::find(client, name, is_share, members.remove_members, deadline)
    })
}

fn prepare<T>(
    session: &mut Session,
    step: impl FnOnce(&Client, Deadline) -> Result<T, PlanError>,
) -> Result<T, CliError> {
    let client = session.connect()?;
    step(&client, session.deadline()).map_err(|error| match error {
        PlanError::Usage(problem) => CliError::Usage(problem),
        PlanError::Failed(error) => session.failure(error),
    })
}
