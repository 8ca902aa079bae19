//! `group describe`: shows a group's offset, lag and assigned member for each partition, or its members.

use chronik_admin::{Count, GroupDetail, GroupPartition, Outside, counted, describe_groups, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::group_members::{member_names, member_table};
use super::name_patterns::NamePattern;
use crate::completion::groups;
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;

/// Show the members, offsets and lag of groups.
#[derive(Debug, Args)]
#[command(
    after_help = "A share group has a start offset instead of a committed offset, and its lag counts the records that still \
    await delivery or acknowledgement. For a streams group, --members shows the tasks, and a group that is not ready is \
    shown with the cause.\n\nExamples:\n  chronik group describe billing --all\n  chronik group describe billing --members\n  chronik group describe billing --max-lag 1000000\n  chronik group describe --regex 'bill.*'"
)]
pub(crate) struct Arguments {
    /// Describe these groups.
    #[arg(required_unless_present = "patterns", value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    groups: Vec<String>,
    /// Describe the groups whose whole id matches this regular expression.
    #[arg(long = "regex", value_name = "REGEX", value_parser = NamePattern::parse)]
    patterns: Vec<NamePattern>,
    /// Include partitions without lag, as piped output always does.
    #[arg(short, long)]
    all: bool,
    /// List the members with their current and target assignments, instead of the partitions.
    #[arg(long)]
    members: bool,
    /// Exit with code 10 if a group's lag, with its deleted unread offsets, exceeds N or is unknown.
    #[arg(long, value_name = "N", value_parser = crate::arguments::integer::<u64>)]
    max_lag: Option<u64>,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

#[derive(Serialize)]
struct DescribeOutput<'a> {
    groups: &'a [GroupDetail],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    if arguments.watch && arguments.max_lag.is_some() {
        note("warning: --max-lag has no effect with --watch, which never exits");
    }
    if arguments.all && arguments.members {
        note("warning: --all has no effect with --members, which lists no partitions");
    }
    let is_single = arguments.groups.len() == 1 && arguments.patterns.is_empty();
    session.show(arguments.watch, |session| {
        let groups = describe_selected(session, &arguments.groups, &arguments.patterns)?;
        match groups.as_slice() {
            [group] if is_single && session.is_json() => session.output.json(group)?,
            groups if session.is_json() => session.output.json(&DescribeOutput { groups })?,
            groups => {
                for (index, group) in groups.iter().enumerate() {
                    if index > 0 {
                        session.output.line("")?;
                    }
                    print(session, group, arguments)?;
                }
            }
        }
        let is_well = |max: u64| groups.iter().all(|group| group.unconsumed().is_some_and(|lag| lag <= max));
        Ok(Exit::from_health(arguments.max_lag.is_none_or(is_well)))
    })
}

/// Describes the named and the matching groups. Fails if a name or a pattern selects none.
pub(super) fn describe_selected(
    session: &mut Session,
    names: &[String],
    patterns: &[NamePattern],
) -> Result<Vec<GroupDetail>, CliError> {
    let is_match: &dyn Fn(&str) -> bool = &|id| patterns.iter().any(|pattern| pattern.matches(id));
    let is_match = (!patterns.is_empty()).then_some(is_match);
    let groups = session.execute(|client, deadline| describe_groups(client, names, is_match, deadline))?;
    match patterns.iter().find(|pattern| !groups.iter().any(|group| pattern.matches(&group.group))) {
        Some(pattern) => Err(pattern.no_match("group")),
        None => Ok(groups),
    }
}

/// Formats a lag for a table.
pub(super) fn lag(records: Option<u64>, is_bound: bool) -> String {
    dash(records.map(|records| Count { records, is_bound }))
}

fn print(session: &mut Session, group: &GroupDetail, arguments: &Arguments) -> Result<(), CliError> {
    session.output.data_line(&summary(group))?;
    if arguments.members || group.group_epoch.is_some() {
        session.output.data_line(&protocol_summary(group))?;
    }
    if let Some(why) = &group.members_error {
        session.output.remark(&format!("cannot describe the members of {}: {why}", group.group))?;
    }
    if let Some(why) = &group.offsets_error {
        session.output.remark(&format!("cannot describe the start offsets of {}: {why}", group.group))?;
    }
    if let Some(why) = &group.out_of_range {
        session.output.line(&format!("Out of range: {}.", why.reason))?;
        session.output.line(&format!("Remedy: {}", why.remedy))?;
    }
    if let Some(why) = &group.not_ready {
        session.output.line(&format!("Cause: {}.", why.reason))?;
        for (kind, topics) in
            [("source", &why.missing_source_topics), ("internal", &why.missing_internal_topics)]
        {
            if !topics.is_empty() {
                session.output.line(&format!("Missing {kind} topics: {}", topics.join(", ")))?;
            }
        }
        session.output.line(&format!("Remedy: {}", why.remedy))?;
    }
    if arguments.members {
        if !group.members.is_empty() {
            session.output.table(&member_table(group))?;
        }
        return Ok(());
    }
    let with_all = arguments.all || !session.output.is_terminal();
    let (shown, hidden): (Vec<_>, Vec<_>) =
        group.partitions.iter().partition(|it| with_all || it.lag != Some(0) || it.outside.is_some());
    let table = table(group, shown.into_iter());
    if !table.is_empty() {
        session.output.table(&table)?;
    }
    if !hidden.is_empty() {
        session
            .output
            .line(&format!("{} without lag (--all)", more_partitions(hidden.len(), table.is_empty())))?;
    }
    Ok(())
}

/// Returns the header of the column with a group's offsets.
pub(super) const fn offset_header(is_share: bool) -> &'static str {
    if is_share { ">START" } else { ">COMMITTED" }
}

/// Builds the table of the group's offsets for the given partitions.
pub(crate) fn table<'a>(group: &GroupDetail, partitions: impl Iterator<Item = &'a GroupPartition>) -> Table {
    let names = member_names(group);
    let members = if group.is_share() { "MEMBERS" } else { "MEMBER" };
    let mut table =
        Table::new(&["TOPIC", ">PARTITION", offset_header(group.is_share()), ">END", ">LAG", members, ""]);
    for partition in partitions {
        let offset = |offset: Option<i64>| {
            dash(offset.and_then(|offset| u64::try_from(offset).ok()).map(with_separators))
        };
        let name = |id: &str| names.get(id).cloned().unwrap_or_else(|| id.to_owned());
        let member = partition.member.iter().chain(partition.members.iter().flatten());
        let member = dash(member.map(|id| name(id)).reduce(|all, name| all + ", " + &name));
        let member = match partition.target_member.as_deref() {
            Some(target) if partition.member != partition.target_member => {
                format!("{member} -> {}", name(target))
            }
            Some(_) | None => member,
        };
        table.row([
            partition.topic.to_string(),
            partition.partition.to_string(),
            offset(partition.committed),
            offset(partition.end),
            lag(partition.lag, partition.is_lag_bound),
            member,
            remark(group, partition).to_owned(),
        ]);
    }
    table
}

/// Summarizes how the group assigns partitions: `Type consumer, assignor uniform, group epoch 3, assignment epoch 3.`
fn protocol_summary(group: &GroupDetail) -> String {
    let parts = [
        Some(format!("Type {}", group.kind)),
        group.assignor.as_ref().map(|name| format!("assignor {name}")),
        group.group_epoch.map(|epoch| format!("group epoch {epoch}")),
        group.assignment_epoch.map(|epoch| format!("assignment epoch {epoch}")),
        group.topology.as_ref().map(|topology| format!("topology epoch {}", topology.epoch)),
    ];
    format!("{}.", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

fn more_partitions(count: usize, is_all: bool) -> String {
    let more = if is_all { "" } else { "more " };
    counted(count, &format!("{more}partition"))
}

/// Summarizes the group: `billing has no members. Its lag is 5,000.`
fn summary(group: &GroupDetail) -> String {
    let name = &group.group;
    let members = match group.members_error {
        Some(_) => "unknown members".to_owned(),
        None => counted(group.members.len(), "member"),
    };
    let state = match group.state.as_str() {
        "Empty" => format!("{name} has no members."),
        "Stable" => format!("{name} is stable with {members}."),
        "PreparingRebalance" | "CompletingRebalance" | "Assigning" | "Reconciling" => {
            format!("{name} is rebalancing, with {members}.")
        }
        "NotReady" => format!("{name} is not ready, with {members}."),
        other => format!("{name} is in state {other}, with {members}."),
    };
    let lag = match group.lag {
        Some(lag) if group.is_lag_bound => format!("Its lag is at most {}.", with_separators(lag)),
        Some(lag) => format!("Its lag is {}.", with_separators(lag)),
        None if group.offsets_error.is_some() => "Its lag is unknown.".to_owned(),
        None => "Its lag is unknown because some nodes did not respond.".to_owned(),
    };
    format!("{state} {lag}")
}

fn remark(group: &GroupDetail, partition: &GroupPartition) -> &'static str {
    match (partition.committed, partition.outside, partition.end) {
        (_, _, None) => "leader is not responding",
        (None, _, _) if group.is_share() && partition.lag.is_some() => {
            "no start offset; share.auto.offset.reset applies"
        }
        (None, _, _) if partition.lag > Some(0) => "no committed offset; auto.offset.reset applies",
        (_, Some(Outside::BeforeStart), _) if group.is_share() => {
            "records were deleted before they were acknowledged"
        }
        (_, Some(Outside::BeforeStart), _) => "records were deleted before they were read",
        (_, Some(Outside::AfterEnd), _) if group.is_share() => "start offset is beyond the log end",
        (_, Some(Outside::AfterEnd), _) => "committed offset is beyond the log end",
        (_, None, _) => "",
    }
}
