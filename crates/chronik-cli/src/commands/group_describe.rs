//! `group describe`: shows a group's offset, lag and assigned member for each partition, or its members.

use std::collections::BTreeMap;

use chronik_admin::{GroupDetail, GroupPartition, Member, counted, describe_group, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use crate::completion::groups;
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, partitions};
use crate::session::Session;

/// Show a consumer group's members, committed offsets and lag.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik group describe billing --all\n  chronik group describe billing --members\n  chronik group describe billing --max-lag 1000000"
)]
pub(crate) struct Arguments {
    /// Describe this group.
    #[arg(value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    group: String,
    /// Include partitions without lag, as piped output always does.
    #[arg(short, long)]
    all: bool,
    /// List the members with their current and target assignments, instead of the partitions.
    #[arg(long)]
    members: bool,
    /// Exit with code 10 if the lag exceeds N or is unknown.
    #[arg(long, value_name = "N")]
    max_lag: Option<u64>,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let group = session.execute(|client, deadline| describe_group(client, &arguments.group, deadline))?;
        if session.is_json() {
            session.output.json(&group)?;
        } else {
            print(session, &group, arguments)?;
        }
        let is_well = |max: u64| group.lag.is_some_and(|lag| lag <= max);
        Ok(Exit::from_health(arguments.max_lag.is_none_or(is_well)))
    })
}

fn print(session: &mut Session, group: &GroupDetail, arguments: &Arguments) -> Result<(), CliError> {
    session.output.line(&summary(group))?;
    if arguments.members || group.group_epoch.is_some() {
        session.output.line(&protocol_summary(group))?;
    }
    if let Some(why) = &group.members_error {
        session.output.remark(&format!("cannot describe the members of {}: {why}", group.group))?;
    }
    if arguments.members {
        if !group.members.is_empty() {
            session.output.table(&member_table(group))?;
        }
        return Ok(());
    }
    let with_all = arguments.all || !session.output.is_terminal();
    let (shown, hidden): (Vec<_>, Vec<_>) =
        group.partitions.iter().partition(|partition| with_all || partition.lag != Some(0));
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

/// Builds the table of the group's offsets for the given partitions.
pub(crate) fn table<'a>(group: &GroupDetail, partitions: impl Iterator<Item = &'a GroupPartition>) -> Table {
    let names = member_names(group);
    let mut table = Table::new(&["TOPIC", ">PARTITION", ">COMMITTED", ">END", ">LAG", "MEMBER", ""]);
    for partition in partitions {
        let offset = |offset: Option<i64>| {
            dash(offset.and_then(|offset| u64::try_from(offset).ok()).map(with_separators))
        };
        let name = |id: &str| names.get(id).cloned().unwrap_or_else(|| id.to_owned());
        let member = dash(partition.member.as_deref().map(name));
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
            dash(partition.lag.map(with_separators)),
            member,
            remark(partition).to_owned(),
        ]);
    }
    table
}

fn member_table(group: &GroupDetail) -> Table {
    let names = member_names(group);
    let mut table =
        Table::new(&["MEMBER", "HOST", "PROTOCOL", ">EPOCH", "SUBSCRIPTION", "CURRENT", "TARGET", ""]);
    for member in &group.members {
        let topics = member.subscribed_topics.iter().flatten().cloned();
        let subscription = topics.chain(member.subscribed_regex.iter().map(|regex| format!("/{regex}/")));
        let remark = if member.has_left() {
            "left temporarily"
        } else if member.revoking().next().is_some() {
            "revoking"
        } else {
            ""
        };
        table.row([
            names.get(member.id.as_str()).unwrap_or(&member.id).clone(),
            member.host.clone(),
            dash(member.protocol),
            dash(member.epoch),
            dash(subscription.reduce(|all, topic| all + "," + &topic)),
            partitions(&member.partitions),
            dash(member.target.as_deref().map(partitions)),
            remark.to_owned(),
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
        other => format!("{name} is in state {other}, with {members}."),
    };
    let lag = match group.lag {
        Some(lag) => format!("Its lag is {}.", with_separators(lag)),
        None => "Its lag is unknown because some nodes did not respond.".to_owned(),
    };
    format!("{state} {lag}")
}

fn remark(partition: &GroupPartition) -> &'static str {
    match (partition.committed, partition.start, partition.end) {
        (_, _, None) => "leader is not responding",
        (None, _, _) if partition.lag > Some(0) => "no committed offset; auto.offset.reset applies",
        (Some(committed), Some(start), _) if committed < start => {
            "records were deleted before they were read"
        }
        (Some(committed), _, Some(end)) if committed > end => "committed offset is beyond the log end",
        (_, _, _) => "",
    }
}

/// Chooses a display name for each member: its client id if that is unique, otherwise its client id and host. Members
/// that are still ambiguous get no entry and are shown by member id.
fn member_names(group: &GroupDetail) -> BTreeMap<&str, String> {
    let mut names = BTreeMap::new();
    for candidate in [
        |member: &Member| member.client_id.clone(),
        |member: &Member| format!("{} at {}", member.client_id, member.host),
    ] {
        let mut holders: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for member in group.members.iter().filter(|member| !names.contains_key(member.id.as_str())) {
            holders.entry(candidate(member)).or_default().push(&member.id);
        }
        let unique = holders.into_iter().filter_map(|(name, ids)| match ids.as_slice() {
            [only] if !name.is_empty() => Some((*only, name)),
            _ => None,
        });
        let unique: Vec<_> = unique.collect();
        names.extend(unique);
    }
    names
}
